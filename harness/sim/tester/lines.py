"""Nodes on home lines: closed ports, NAT, changing addresses, nights off and slow uplinks. This phase ends a run.

A share counts only while a stranger can download it. What a node or the ledger says about it is not consulted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from dds.ledger.records import Holding
from dds.ledger.rules import witnesses
from harness.sim.tester.faults import SETTLING_S, Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.invariants import Invariants
from harness.sim.tester.payments import Payments
from harness.sim.tester.reading import Reading
from harness.sim.tester.users import Users
from harness.sim.tester.wages import Wages
from harness.sim.tester.world import ALL_INTERFACES, Host
from harness.sim.virtual.system import patch

CLOSED_PORTS: Final = "closed-ports"
NAT: Final = "nat"
ADDRESSES: Final = "addresses"
NIGHTS: Final = "nights"
UPLINKS: Final = "uplinks"
LINE_FAULTS: Final = {CLOSED_PORTS: 0.7, NAT: 0.4, ADDRESSES: 0.4, NIGHTS: 0.4, UPLINKS: 0.4}  # -> its chance
AUDITED: Final = frozenset((CLOSED_PORTS, NIGHTS))  # these need hours of audits, on a network where every node is a witness
LINE_NODES: Final = 5  # the fewest of which two are a minority; seven cost several times as much
# In place of a day, whose audits cost as much as several runs.
SHORT_WAITS: Final = {"down_epochs": 4, "offline_epochs": 3, "repair_turn_epochs": 1}
ENDING_CHANCE: Final = 0.4  # that any other unguided run ends with the other kinds, in place of long work
UPLINKS_BYTES_PER_S: Final = (250_000, 1_250_000, 5_000_000, 0)
SAMPLE_BYTES: Final = 100_000
PARITY: Final = 2
RELAYS: Final = 2  # so many nodes keep an open port, day and night
MOVE_S_MAX: Final = 10.0  # into the users' steps
DIAL_BACK_S: Final = 300.0  # a node has others test it so often
HEALING_S: Final = (0.0, *[DIAL_BACK_S] * 3)  # the leaps within which a node must become readable again by itself
WAKING_S: Final = 90.0  # of run time after each; a node that was suspended waits a minute before it is tested
TIMEOUTS_S: Final = 20.0  # of run time after a leap, in which a connection to a silent address times out
NOTICED_EPOCHS: Final = 3  # in which an unreadable holder may still be paid
TURNS_MAX: Final = 4  # of repairers
DAY_EPOCHS: Final = 2  # a sleeper is on for so many, and then off for as many
NIGHTS_MIN: Final = 2
SHOWN_EVENTS: Final = ("witness-report", "epoch-unknown", "withheld", "unreadable", "slash", "slash-bond", "redrawn")
Step = Callable[[], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class LinePlan:
    kinds: frozenset[str]
    seed: int
    is_certain: bool = False  # it takes the place of every other ending

    @property
    def is_audited(self) -> bool:
        return not AUDITED.isdisjoint(self.kinds)

    def stream(self, purpose: str) -> Random:
        return Random(f"lines {purpose} {self.seed}")  # noqa: S311 - it must repeat


def named_lines(seed: int, faults: Sequence[str]) -> LinePlan:
    kinds = frozenset(LINE_FAULTS.keys() & faults)
    return LinePlan(kinds, seed, is_certain=bool(kinds))


def drawn_lines(seed: int, *, is_theme: bool) -> LinePlan:
    """`is_theme`: the run is given to home lines, and has no other faults."""
    random = LinePlan(frozenset(), seed).stream("kinds")
    kinds = frozenset(name for name, chance in LINE_FAULTS.items() if random.random() < chance)
    if is_theme:
        return LinePlan(kinds if kinds & AUDITED else kinds | {CLOSED_PORTS}, seed, is_certain=True)
    return LinePlan(kinds - AUDITED if random.random() < ENDING_CHANCE else frozenset(), seed)


class Lines:
    """Needs a network on which nothing is broken."""

    def __init__(self, plan: LinePlan, users: Users, faults: Faults, ledger: Invariants, payments: Payments) -> None:
        self._kinds = plan.kinds
        self._random = plan.stream("events")
        self._is_audited = plan.is_audited
        self._users = users
        self._faults = faults
        self._ledger = ledger
        self._payments = payments
        self._world = users.world
        self._note = users.world.history.note
        self._closed: list[Host] = []  # unreadable for good
        self._sleepers: list[Host] = []

    async def play(self, steps: Step, reading: Reading) -> None:
        """`steps` lets the users work for a while."""
        world = self._world
        self._note(f"home lines: {', '.join(sorted(self._kinds))}")
        await world.leap(SETTLING_S)
        everywhere = await self._put(len(world.nodes))
        narrow = await self._put(1 + PARITY) if self._is_audited else everywhere
        if not (everywhere and narrow):  # earlier steps have left too few nodes or too little space
            return
        if self._is_audited:
            await world.pass_epochs(self._random.choice((0, 0, 2)))  # so that some have been observed before
        hidden, moving = self._cast(narrow)
        await self._change_lines(hidden, moving)
        await asyncio.gather(steps(), self._change_addresses(moving))
        await self._heal(everywhere)
        await reading.check(self._users.pick()[0], must_succeed=self._faults.is_survivable)
        if self._is_audited:
            await self._pass_days(narrow)
        for host in self._closed:
            self._note(f"{host.name}: its port is open again")
            host.machine.inbound = "open"
        if self._closed:
            await world.leap(DIAL_BACK_S)
            for user in self._users.all:
                await reading.check(user, must_succeed=True)
        world.history.counts.update(f"home lines: {each}" for each in self._kinds)

    async def _put(self, holders: int) -> str:
        file = self._users.write({"": self._random.randbytes(SAMPLE_BYTES)}, "file")
        put = await self._world.dds(self._world.founder, "put", file, "--class", "custom", "-k", 1, "-m", holders - 1, "--yes")
        return put.results[0]["content"] if put.ok else ""

    # -- faults -------------------------------------------------------------------------------------------------------------

    def _cast(self, narrow: str) -> tuple[list[Host], list[Host]]:
        """Choose who has which line. Returns the nodes that need a relay, and those whose address changes.

        The closed and the sleeping ones are a minority of the witnesses, and exactly one closed one holds `narrow`.
        """
        random = self._random
        nodes = random.sample(self._world.nodes, len(self._world.nodes))
        minority = (self._world.founding_nodes - 1) // 2
        if CLOSED_PORTS in self._kinds:
            holders = [*self._holders(narrow).values()]
            most = max(1, minority - (NIGHTS in self._kinds))
            self._closed = [random.choice(holders), *(each for each in nodes if each not in holders)][: random.randint(1, most)]
        rest = [each for each in nodes if each not in self._closed]
        if NIGHTS in self._kinds and len(self._closed) < minority:
            self._sleepers = [rest.pop()]
        hidden = rest[RELAYS:][: random.randint(1, 3)] if NAT in self._kinds else []
        moving = random.sample(rest, random.randint(1, 2)) if ADDRESSES in self._kinds else []
        return hidden, moving

    async def _change_lines(self, hidden: Sequence[Host], moving: Sequence[Host]) -> None:
        world = self._world
        random = self._random
        self._faults.lose_sight_of([*self._closed, *hidden, *moving])
        for host in world.nodes if UPLINKS in self._kinds else ():
            rate = host.machine.up_bytes_per_s = random.choice(UPLINKS_BYTES_PER_S)
            self._note(f"{host.name}: its uplink is " + (f"{8 * rate / 1e6:.0f} Mbit/s" if rate else "unlimited"))
        for host in self._closed:
            self._note(f"{host.name} uses no relays")
            await self._restart(host, use_relays=False)
            self._close_port(host)
        for host in hidden:
            if host in moving or random.random() < 1 / 2:
                self._note(f"{host.name} moves behind NAT, and no port is forwarded")
                await world.put_behind_nat(host, is_forwarded=False)
            else:
                self._close_port(host)
        for host in (each for each in moving if each not in hidden):
            if random.random() < 1 / 3:
                await self._restart(host, host=ALL_INTERFACES, advertised=())
            else:
                has_hairpin = random.random() < 1 / 2
                self._note(
                    f"{host.name} moves behind NAT {'with' if has_hairpin else 'without'} hairpin; its port is forwarded"
                )
                await world.put_behind_nat(host, is_forwarded=True, has_hairpin=has_hairpin)

    async def _restart(self, node: Host, **settings: object) -> None:
        await self._world.start(node).stop()
        self._world.reconfigure(node, **settings)
        await self._world.start(node).started()

    def _close_port(self, host: Host) -> None:
        host.machine.inbound = "refused" if self._random.random() < 1 / 2 else "dropped"
        self._world.network.break_connections(host.machine)
        self._note(f"{host.name}: connections to it are {host.machine.inbound}")

    async def _change_addresses(self, hosts: Sequence[Host]) -> None:
        for host in hosts:
            await asyncio.sleep(self._random.uniform(0, MOVE_S_MAX))
            ip = self._world.network.change_address(host.machine, is_silent=self._random.random() < 2 / 3)
            self._note(f"{host.name}: its line now has the address {ip}")

    # -- checks -------------------------------------------------------------------------------------------------------------

    def _holders(self, content: str) -> dict[int, Host]:
        """Those that the ledger pays, by index."""
        ((segment,),) = self._payments.copies(content)[:1]
        assigned = enumerate(self._payments.books().segments[segment].assignments)
        return {index: self._ledger.host(each.node) for index, each in assigned if each.state == Holding.ACTIVE}

    async def _serving(self, content: str) -> set[Host]:
        """The holders from which a new machine without tokens downloads their share."""
        world = self._world
        world.connect(reader := world.new_host(f"reader-{len(world.network.machines)}"))
        results = (await world.dds(reader, "audit", content, "--read")).results
        failed = {each["index"] for result in results for each in result["problems"]}
        holders = self._holders(content) if results and None not in failed else {}
        return {host for index, host in holders.items() if index not in failed}

    async def _heal(self, everywhere: str) -> None:
        """Without anybody's help, every node that may use relays must become readable."""
        world = self._world
        for pause_s in HEALING_S:
            await world.leap(pause_s)
            await asyncio.sleep(WAKING_S)
            self._faults.out = set(world.nodes) - await self._serving(everywhere)
            if not (lost := [each.name for each in world.nodes if each in self._faults.out and each not in self._closed]):
                return
        minutes = sum(each + WAKING_S for each in HEALING_S) / 60
        raise Violation(f"after {minutes:.0f} minutes, nobody can read from {', '.join(lost)}")

    async def _pass_days(self, narrow: str) -> None:
        """Pass audited hours until the nights are over, and the closed holder is replaced or should have been."""
        world = self._world
        params = self._ledger.replica.params
        if self._sleepers:
            patch(witnesses, EXCUSES_SAVED_MAX=0)  # as after weeks of such nights
        self._faults.blame(self._sleepers)
        wages = Wages(self._ledger, [each for each in world.nodes if each not in (*self._closed, *self._sleepers)])
        nights_epochs = (2 * NIGHTS_MIN + 1) * DAY_EPOCHS if self._sleepers else 0
        for hour in range(
            1, Wages.LAG_EPOCHS + NOTICED_EPOCHS + params.down_epochs + TURNS_MAX * params.repair_turn_epochs + 1
        ):
            await self._pass_hour()
            wages.check(unpaid=self._closed if hour > Wages.LAG_EPOCHS + NOTICED_EPOCHS else ())
            if hour % DAY_EPOCHS == 0 and hour < nights_epochs:
                await self._switch(is_night=hour // DAY_EPOCHS % 2 == 1)
            holders = [*self._holders(narrow).values()]
            is_replaced = len(holders) == 1 + PARITY and not any(each in self._closed for each in holders)
            if hour >= max(nights_epochs, Wages.LAG_EPOCHS + NOTICED_EPOCHS + 1) and is_replaced:
                break
        if self._closed and len(world.nodes) - len(self._closed) > PARITY:
            if (count := len(await self._serving(narrow))) <= PARITY:
                raise Violation(f"an unreadable holder is not replaced: after {hour} hours, {count} of 3 shares can be read")
            world.history.counts["unreadable holders replaced"] += 1

    async def _pass_hour(self) -> None:
        self._note("an epoch passes with its audits")
        first = len(self._ledger.events)
        await self._world.pass_epochs(1, awake_s=TIMEOUTS_S)
        for each in self._ledger.events[first:]:
            if each.name in SHOWN_EVENTS:
                who = self._ledger.host(each.node).name if each.node >= 0 else "the ledger"
                self._note(f"  {who}: {each.name}: {each.detail}")

    async def _switch(self, *, is_night: bool) -> None:
        for host in self._sleepers:
            self._note(f"{host.name} is switched {'off for the night' if is_night else 'on'}")
            if not is_night:
                await self._world.start(host).started()
            elif self._random.random() < 1 / 2:
                self._world.power_off(host)
            else:
                await self._world.start(host).stop()
