"""The ledger's host changes: by a vote, or by an appointment after it has died. Each time a minority of the bond tries first.

Nobody tells nodes or homes. The users' promises stay as they are, and invariants.py checks that a replaced host makes no block.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

from harness.sim.tester.faults import Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.users import Users, require
from harness.sim.tester.world import HOUR_S, PORT, Host

SETTLE_S: Final = 20.0  # longer than an approved change takes between nearby machines
MOVED_S: Final = 60.0  # users are told to try again after this
LAPSED_S: Final = 3 * HOUR_S

Operator = tuple[Host, tuple[str, ...]]  # the home that has its key, and the options that select it


class HostChanges:
    """`write` is something that users do meanwhile."""

    def __init__(self, users: Users, faults: Faults, write: Callable[[], Awaitable[None]]) -> None:
        self._users, self._faults, self._write = users, faults, write
        self._world, self._random, self._note = users.world, users.random, users.world.history.note

    async def vote(self) -> None:
        world, old = self._world, self._world.ledger
        await self._prepare()
        new = self._machine()
        address = require(await world.dds(new, "ledger prepare", "--advertise", f"{new.machine.ip}:{PORT}")).results[0][
            "ledger"
        ]
        await world.start(new).started()
        before, operators = await self._present(), self._operators()
        for home, options in operators:
            if (made := await world.dds(home, "ledger propose", "--add", address, "--remove", before, *options)).ok:
                break
        await self._require_host(before, "one operator has replaced the host")
        writing = asyncio.ensure_future(self._write())
        for home, options in operators:
            shown = await world.dds(world.founder, "ledger hosts")  # no host answers while the new one takes over
            proposals = shown.results[0]["proposals"] if shown.ok else []
            if not proposals or proposals[0]["stage"] != "voting":
                break
            await world.dds(home, "ledger vote", require(made).results[0]["proposal"], *options)
        await self._require_host(address, "the proposed host has not taken over")
        self._replaced(old, new)
        await writing
        if self._random.random() < 1 / 2:
            world.power_off(old)

    async def appointment(self) -> None:
        world, old = self._world, self._world.ledger
        await self._prepare()
        before = await self._present()
        await asyncio.sleep(SETTLE_S * 2)  # every node has a copy from then on
        joined = len(world.nodes)
        await self._write()
        self._note("the ledger's host dies")
        world.power_off(old)
        self._faults.blame_all()
        new = self._machine()
        offer = await world.dds(new, "ledger appoint", "--self", "--advertise", f"{new.machine.ip}:{PORT}", "--no-start")
        address = require(offer).results[0]["ledger"]
        await world.start(new).started()
        operators = self._operators()
        await self._sign(address, operators, until=lambda result: result["bond"] > 0)
        if self._random.random() < 1 / 3:
            await self._outlive(old, before, address, operators)
            return
        self._faults.rollbacks += 1
        await self._sign(address, operators, until=lambda result: result["appointed"])
        self._replaced(old, new)
        if self._random.random() < 1 / 2:
            self._note("the old host returns")
            await world.start(old).started()
        await self._faults.recover(joined)

    async def _outlive(self, old: Host, before: str, address: str, operators: Iterator[Operator]) -> None:
        """The host returns and runs on. The rest of the bond then signs the old nomination, which members must not follow."""
        world = self._world
        self._note("the host returns before two thirds have signed")
        await world.start(old).started()
        await self._require_host(before, "a minority has appointed a host")
        await world.leap(LAPSED_S)
        await asyncio.sleep(SETTLE_S * 2)
        for home, options in operators:
            await world.dds(home, "ledger appoint", address, "--force", *options)
        await self._require_host(before, "a lapsed appointment has taken effect")

    async def _sign(self, address: str, operators: Iterator[Operator], until: Callable[[dict[str, int]], object]) -> None:
        for home, options in operators:
            answer = await self._world.dds(home, "ledger appoint", address, *options)
            if answer.ok and until(answer.results[0]):
                return
        raise Violation("the operators cannot appoint a host")

    async def _prepare(self) -> None:
        await self._faults.end()
        await self._world.start(self._world.ledger).started()

    def _machine(self) -> Host:
        host = self._world.new_host(f"ledger-{len(self._world.network.machines)}")
        host.ledger_dir = host.home.root / "ledger"
        self._world.connect(host)
        return host

    def _operators(self) -> Iterator[Operator]:
        world = self._world
        founding = [(world.founder, ("--wallet", f"operator-{number}")) for number in range(world.founding_nodes)]
        found: list[Operator] = [*founding, *((host, ()) for host in world.nodes[world.founding_nodes :])]
        self._random.shuffle(found)
        return iter(found)

    async def _present(self) -> str:
        if not (shown := await self._world.dds(self._world.founder, "ledger hosts")).ok:
            await asyncio.sleep(MOVED_S - SETTLE_S)
            shown = require(await self._world.dds(self._world.founder, "ledger hosts"))
        (host,) = shown.results[0]["hosts"]
        return str(host["address"])

    async def _require_host(self, address: str, otherwise: str) -> None:
        await asyncio.sleep(SETTLE_S)
        if await self._present() != address:
            raise Violation(otherwise)

    def _replaced(self, old: Host, new: Host) -> None:
        self._world.ledger = new
        self._world.former_ledgers.append(old)
        self._world.history.counts["ledger: host replaced"] += 1
