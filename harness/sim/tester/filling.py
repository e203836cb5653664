"""Fills a network of unequal disks, and checks what was promised about its space. The second half ends a run.

The figures that users are shown come from protocol/space.py. What follows from them is judged by the output of commands, and
by the ledger's assignments.
"""

from __future__ import annotations

import asyncio
import io
import re
import sys
from collections.abc import Sequence
from typing import Final

from dds.ledger.records import CHAIN, STANDINGS, Holding, Segment, Standing, number_key
from dds.ledger_client.disks import disk_of
from dds.placement.roles import SSN
from dds.primitives.units import KIB, MIB
from dds.protocol.space import Layout, layout
from harness.sim.tester.changes import Changes
from harness.sim.tester.disks import LARGE_BYTES, SMALL_BYTES, DiskPlan
from harness.sim.tester.faults import SETTLING_S, Faults
from harness.sim.tester.invariants import Invariants
from harness.sim.tester.objects import Objects
from harness.sim.tester.oracle import Object
from harness.sim.tester.payments import Payments
from harness.sim.tester.preludes.stage import expect
from harness.sim.tester.reading import Reading
from harness.sim.tester.repertoire import Step
from harness.sim.tester.small_segments import SEGMENT_BYTES
from harness.sim.tester.users import ALLOW_DEGRADED, UNFINISHED, User, Users, require
from harness.sim.tester.world import DAY_S, HOUR_S, Answer, Host
from harness.sim.virtual.system import patch

NO_SPACE: Final = re.compile(r"\b(room|space|full|fits?)\b")
TOOK_REPAIR_ROOM: Final = re.compile(r"(room|space)[^.\n]* repair")
TOOK_WEAKER: Final = re.compile(r"survives the loss of any \d+ nodes[^\n]* instead of")
NEEDS_NO_SPACE: Final = ("renew", "rm", "catalog sync")
LOSSES_SURVIVED: Final = 2  # by the weakest default
FIRST_PARTS: Final = (0.2, 0.4, 0.5)  # of the free space, filled before the random steps
WELL_WITHIN_PART: Final = 0.7  # of the free space, less a segment: shares are large beside these disks
STEP_BYTES_MAX: Final = 3 * MIB  # that one random step stores
LAST_PUT_BYTES: Final = 300 * KIB
LAST_PUTS_MAX: Final = 16  # after the free space is down to a segment or two
CATALOG_BYTES_MAX: Final = 256 * KIB  # of shares, which a failed put may leave behind
JOB_SEGMENTS: Final = 2  # a put is killed when it has paid for so many
POLL_S: Final = 0.01
AWAKE_S: Final = 5.0  # after an epoch, for the nodes' asks and repairs
LOSS_CHANCE: Final = 0.7  # where the room for repair is left; otherwise the network is filled up
REPAIR_EPOCHS_MAX: Final = 14
SAVED_DAYS: Final = 3  # the term of an object whose escrow pays for years
DEAR_PERCENT: Final = 250  # of the first price: above a contract's default limit, and below the market's ceiling
LONG_TERM: Final = ("--term", "3y")


class Filling(Objects):
    """Its two users take no part in the random steps: `filler` stores the bulk, and `saver` one object."""

    def __init__(self, plan: DiskPlan, users: Users, faults: Faults, ledger: Invariants, payments: Payments) -> None:
        super().__init__(users)
        self._draws = plan.stream("events")
        self._faults = faults
        self._ledger = ledger
        self._payments = payments
        self._note = users.world.history.note
        self._counts = users.world.history.counts
        self._repairable: list[Object] = []  # stored while the network had a spare node
        self._has_repair_room = True  # no put has said that it took it

    @property
    def operations(self) -> list[Step]:
        """For a full network. The other steps demand that their puts succeed."""
        return [self.put, self.post, self.remove, self.remove, self.renew, self.synchronize]

    async def begin(self) -> None:
        """Call while the network is empty, and nothing is broken."""
        users = self._users
        users.losses_survived = min(users.losses_survived, LOSSES_SURVIVED)
        users.lacks_space = self._lacks_space
        self._saver = await self._user("saver", is_backed_up=False)
        self._filler = await self._user("filler", is_backed_up=self._draws.random() < 3 / 4)
        self._home = self._filler.homes[0]
        await self._save()
        await self._store(int(self._draws.choice(FIRST_PARTS) * self._shown().free_bytes))

    async def end(self, steps: Step, reading: Reading) -> None:
        """Needs a network on which nothing is broken. `steps` lets the users work for a while."""
        draws = self._draws
        self._note("the disks fill up")
        await self._world.leap(SETTLING_S)
        trials = [self._oversized_put, draws.choice((self._abandoned_put, self._abandoned_put, self._oversized_stream))]
        trials += [self._newcomer] * draws.choice((0, 1, 1, 2))
        for trial in draws.sample(trials, len(trials)):
            await trial()
        if draws.random() < LOSS_CHANCE and self._has_repair_room and self._shown().safe_bytes:
            await self._lose_node()
        else:
            await self._fill_up()
            await self._upkeep()
            await steps()
        await self._raise_prices()
        for user in (*self._users.all, self._filler):
            await reading.check(user, must_succeed=True)

    async def _user(self, name: str, *, is_backed_up: bool) -> User:
        self._world.connect(home := self._world.new_host(name))
        user = await self._users.add(name, home, is_backed_up=is_backed_up)
        self._users.all.remove(user)
        require(await self._world.pay(user.account))
        return user

    # -- what users are shown -----------------------------------------------------------------------------------------------

    def _shown(self, data_bytes: int = 0) -> Layout:
        replica = self._ledger.replica
        disks = (
            disk_of(node, replica.find(STANDINGS, number_key(node.number)) or Standing(), replica.params, SSN, replica.epoch)
            for node in self._ledger.open_hosts().values()
        )
        found = layout([each for each in disks if each is not None], data_bytes)
        assert found is not None
        return found

    def _with_returned(self, shown: Layout) -> Layout:
        """The same disks, with the nodes that have come back since. A put that has run meanwhile may have seen them."""
        online = {each.number for each in self._shown().disks if each.is_online}
        disks = [each._replace(is_online=each.is_online or each.number in online) for each in shown.disks]
        return layout(disks, shown.data_bytes) or shown

    def _sure_bytes(self) -> int:
        """The largest put that is well within the free space."""
        return int(WELL_WITHIN_PART * (self._shown().free_bytes - SEGMENT_BYTES))

    def _lacks_space(self, operation: str, words: Sequence[object], why: str) -> bool:
        """Whether a random step may be refused so. The free space says nothing about a class that the user names."""
        if operation in NEEDS_NO_SPACE or not NO_SPACE.search(why):
            return False
        return "custom" in words or self._sure_bytes() < STEP_BYTES_MAX

    # -- puts ---------------------------------------------------------------------------------------------------------------

    async def _store(self, size: int) -> bool:
        """Put a file, and check the outcome against the figures from before. Returns whether it is stored."""
        shown = self._shown(size)
        is_sure = size <= self._sure_bytes()
        fill = " ".join(f"{each.used_bytes / MIB:.1f}/{each.size_bytes / MIB:.0f}" for each in shown.disks)
        self._note(f"disks in MiB: {fill}; {size} bytes to put, {shown.free_bytes} free, {shown.safe_bytes} with repairs")
        files = {"": self._draws.randbytes(size)}
        path = self._users.write(files, "bulk")
        stored, write = self._begin(self._filler, path, files)
        balance = await self._balance()
        paid = set(self._world.history.payers)
        answer = await self._world.dds(self._home, "put", path, *LONG_TERM, "--yes")
        if is_asked := ALLOW_DEGRADED in answer.stderr:
            expect(not shown.is_ample, f"a put that fits at the usual geometry is refused: {answer.error}")
            expect(balance == await self._balance(), "a put has paid before it asked for consent")
            answer = await self._world.dds(self._home, "put", path, *LONG_TERM, "--yes", ALLOW_DEGRADED)
        if answer.ok:
            self._stored(self._filler, stored, write, self._home, answer)
            self._check_told(answer, shown, is_asked=is_asked)
            self._repairable += [stored] * (shown.safe_bytes is not None)
            return True
        write.withdraw()
        expect(not is_sure, f"a put of {size} bytes is refused, although {shown.free_bytes} are free: {answer.error}")
        cost = balance - await self._balance()
        held = self._held_bytes(self._paid_since(paid))
        expect(not (cost or held), f"a put that does not fit has paid {cost}, and holds {held} bytes: {answer.error}")
        expect(bool(NO_SPACE.search(answer.error)), f"a put that does not fit gives another reason: {answer.error}")
        self._counts["puts refused for space"] += 1
        return False

    def _check_told(self, answer: Answer, shown: Layout, *, is_asked: bool) -> None:
        result = answer.results[0]
        told = "\n".join([*result["notes"], answer.stderr])
        if TOOK_REPAIR_ROOM.search(told):
            expect(is_asked, "--yes has accepted the use of the room for repair")
            self._has_repair_room = False
            self._counts["puts into the room for repair"] += 1
        elif shown.needs_repair_room:
            expect(not self._with_returned(shown).needs_repair_room, "a put takes the room for repair, and does not say so")
        if result["parity"] is not None and result["parity"] < shown.usual.m:
            expect(bool(TOOK_WEAKER.search(told)), f"a put gets less parity than {shown.usual}, and does not say so")
            expect(is_asked or shown.fitting == shown.usual, "--yes has accepted lastingly less parity")
            self._counts["puts with a weaker geometry"] += 1

    async def _balance(self) -> int:
        return int(require(await self._world.dds(self._home, "wallet show")).results[0]["balance"])

    def _paid_since(self, before: set[bytes]) -> list[bytes]:
        payers = self._world.history.payers
        return [each for each, payer in payers.items() if each not in before and payer.startswith(f"{self._home.name}:")]

    def _held_bytes(self, segments: Sequence[bytes]) -> int:
        """The space that the ledger sets aside for them."""
        entries = filter(None, map(self._payments.books().segments.get, segments))
        return sum(
            each.bytes for entry in entries if not entry.room for each in entry.assignments if each.state != Holding.FREED
        )

    def _too_many_bytes(self) -> int:
        return int(self._shown().free_bytes / WELL_WITHIN_PART) + 2 * SEGMENT_BYTES

    async def _oversized_put(self) -> None:
        expect(not await self._store(self._too_many_bytes()), "a put is stored that is far larger than the free space")

    async def _oversized_stream(self) -> None:
        """Nobody knows its size, so it may fill the network before it fails."""
        paid = set(self._world.history.payers)
        stdin = sys.stdin
        patch(sys, stdin=io.TextIOWrapper(io.BytesIO(self._draws.randbytes(self._too_many_bytes()))))
        answer = await self._world.dds(self._home, "put", "-", *LONG_TERM, "--yes", ALLOW_DEGRADED)
        patch(sys, stdin=stdin)
        expect(not answer.ok, "a stream is stored that is far larger than the free space")
        await self._require_freed(self._paid_since(paid), "a stream has failed")

    async def _abandoned_put(self) -> None:
        world = self._world
        if (size := self._sure_bytes()) <= JOB_SEGMENTS * SEGMENT_BYTES:
            return
        paid = set(world.history.payers)
        path = self._users.write({"": self._draws.randbytes(size)}, "bulk")
        put = world.launch(self._home, "put", path, *LONG_TERM, "--yes", ALLOW_DEGRADED)
        while put.is_alive and len(self._paid_since(paid)) < JOB_SEGMENTS:
            await asyncio.wait([put.exited], timeout=POLL_S)
        await world.finish(put, 0)
        if require(await world.dds(self._home, "job list")).results[0]["jobs"]:
            require(await world.dds(self._home, "job abandon", path, "--yes"))
            await self._require_freed(self._paid_since(paid), "a put was abandoned")

    async def _require_freed(self, segments: Sequence[bytes], event: str) -> None:
        self._note("a day passes")
        for _ in range(2):  # a notice ends, and then the nodes' last audits
            await self._world.leap(DAY_S / 2)
        held = self._held_bytes(segments)
        expect(held <= CATALOG_BYTES_MAX, f"a day after {event}, it still holds {held} bytes")
        self._counts["unfinished puts freed"] += bool(segments)

    async def _newcomer(self) -> None:
        world = self._world
        world.capacities[len(world.nodes)] = size = self._draws.choice((SMALL_BYTES, 2 * LARGE_BYTES))
        self._note(f"a node with {size // MIB} MiB joins")
        await Changes(self._users, self._faults).grow(1)
        await world.leap(HOUR_S)
        self._counts["newcomers"] += 1

    # -- a full network -----------------------------------------------------------------------------------------------------

    async def _fill_up(self) -> None:
        while (size := self._sure_bytes()) > LAST_PUT_BYTES:
            await self._store(size)
        for _ in range(LAST_PUTS_MAX):
            if not await self._store(LAST_PUT_BYTES):
                self._counts["networks filled"] += 1
                return

    async def _upkeep(self) -> None:
        first, *_, last = [each for each in self._filler.promises.objects.values() if each.content] * 2
        await self._require_whole_job("renew", first.content, "--term", "4y", "--yes")
        last.is_stored.begin(False).acknowledge()
        await self._require_whole_job("rm", last.content, "--yes")
        if self._filler.is_backed_up:
            await self._require_whole_job("catalog sync")

    async def _require_whole_job(self, command: str, *words: object) -> None:
        answer = await self._world.dds(self._home, command, *words)
        is_done = answer.ok and not any(each in answer.stderr + str(answer.results) for each in UNFINISHED)
        expect(is_done, f"{command} does not work on a full network: {answer.error or answer.stderr}")

    async def _lose_node(self) -> None:
        """Use up nearly all the space that keeps room for a repair, and destroy a node."""
        world = self._world
        while (size := min(self._sure_bytes(), int(WELL_WITHIN_PART * (self._shown().safe_bytes or 0)))) > LAST_PUT_BYTES:
            await self._store(size)
        if not (self._has_repair_room and self._shown().safe_bytes):
            return
        nodes = self._ledger.open_hosts()
        host = self._draws.choice((max(nodes, key=lambda each: nodes[each].promised_bytes), self._draws.choice([*nodes])))
        await world.pass_epochs(1)
        self._note(f"{host.name} is gone for good, and all users' machines are off")
        self._faults.damage([host])
        for each in (host, *(home for user in self._users.all for home in user.homes)):
            world.power_off(each)
        for _ in range(REPAIR_EPOCHS_MAX):
            await world.pass_epochs(1)
            await asyncio.sleep(AWAKE_S)
            unrepaired = self._unrepaired(host)
            if all(self._lacks_taker(each, host) for each in unrepaired):
                self._counts["lost nodes repaired"] += not unrepaired
                self._counts["segments that no node can take"] += len(unrepaired)
                return
        expect(False, f"the room for repair was kept, and {len(unrepaired)} segments stay unrepaired without {host.name}")

    def _unrepaired(self, lost: Host) -> list[Segment]:
        entries = self._payments.books().segments
        names = {segment for each in self._repairable for segment in self._payments.copies(each.content)[0]}
        return [
            entries[name]
            for name in sorted(names)
            if any(each.state != Holding.ACTIVE or self._ledger.host(each.node) is lost for each in entries[name].assignments)
        ]

    def _lacks_taker(self, segment: Segment, lost: Host) -> bool:
        """A known gap: the room for repair is estimated without knowing which nodes hold which segments."""
        holders = {each.node for each in segment.assignments if each.state != Holding.FREED}
        share_bytes = max(each.bytes for each in segment.assignments)
        nodes = self._ledger.open_hosts()
        others = [each for each in self._shown().disks if each.number not in holders]
        living = {node.number for host, node in nodes.items() if host is not lost}
        takers = [each for each in others if each.number in living]
        return bool(takers) and all(each.free_bytes < share_bytes for each in takers)

    # -- prices -------------------------------------------------------------------------------------------------------------

    async def _save(self) -> None:
        world = self._world
        home = self._saver.homes[0]
        file = self._users.write({"": self._draws.randbytes(LAST_PUT_BYTES)}, "saved")
        require(await world.dds(home, "put", file, "--term", f"{SAVED_DAYS}d", "--yes"))
        for contract in await Changes(self._users, self._faults).contracts(home):
            require(await world.dds(home, "contract topup", contract, "0.01", "--yes"))

    async def _raise_prices(self) -> None:
        """The saver has named no limit. Its money lasts, so its object must."""
        world = self._world
        replica = self._ledger.replica
        ask = replica.params.price_start * DEAR_PERCENT // 100
        for host in self._faults.sound_nodes():
            require(await world.dds(host, "node set", "--price-min", ask, "--price-max", ask + 1))
        for days in (1 / 24, 1 / 24, SAVED_DAYS + 1):  # the asks follow the settings, and the price follows the asks
            await world.leap(days * DAY_S)
            await asyncio.sleep(AWAKE_S)
        chain = self._ledger.replica.find(CHAIN)
        assert chain is not None
        percent = 100 * chain.lane(SSN).price // replica.params.price_start
        self._note(f"the price is {percent} % of the first")
        rows = require(await world.dds(self._saver.homes[0], "list", "--no-health")).results[0]["contents"]
        is_kept = bool(rows) and all(each["term"] == "paid" and not each["in_grace"] for each in rows)
        expect(is_kept, f"a funded object is not renewed at {percent} % of the first price, and its owner has set no limit")
        self._counts["renewals at a high price"] += 1
