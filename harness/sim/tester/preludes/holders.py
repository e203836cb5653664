"""Holders that die, lie or lose a disk. Their objects must get all fragments back, and only the guilty may pay."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any, Final

from msgspec.structs import replace

from dds.client.session import open_client
from dds.engines.replay import ReplayedState
from dds.ledger.params import Params
from dds.node.audit import auditor
from dds.node.keep.service import NodeService
from dds.primitives.errors import NotFoundError, StorageError
from dds.primitives.money import share_ppm
from dds.primitives.units import MIB
from dds.storage.disk.fileops import FileOps
from dds.storage.homes.keyfile import load_key
from dds.wire.audit import LeafStatement
from dds.wire.ledger import ConvertAnchor, Redraw
from dds.wire.rooms import Room
from harness.sim.tester.changes import EXIT_S
from harness.sim.tester.disasters import CLAIM_EPOCHS, Disasters
from harness.sim.tester.mishaps import NOTICED_S, Mishaps
from harness.sim.tester.oracle import Object
from harness.sim.tester.preludes.stage import YEAR, Stage, expect
from harness.sim.tester.subnets import ANNOUNCED_S, NOTICED_EPOCHS, Subnets
from harness.sim.tester.users import LARGE_BYTES
from harness.sim.tester.world import CAPACITY_BYTES, DAY_S, HOUR_S, Host
from harness.sim.virtual.system import patch

DOWN_EPOCHS: Final = 3  # in place of a day, whose audits cost as much as several runs
GONE_EPOCHS: Final = 4  # in place of a month
VERDICT_EPOCHS: Final = 3  # from a put until the verdict on its first audit


class Holders(Stage):
    async def dead_holder(self) -> None:
        """It is replaced and fined. It returns, and must keep its old share when the successor fails too."""
        world = self._world
        stored, holders = await self._held()
        await self._outlast(stored, holders[:1], DOWN_EPOCHS)
        await self._require_whole(stored)
        expect(self._fines(holders[0]) > 0, "a dead holder is replaced without a fine")
        (successor,) = set(await self._holders(stored)) - set(holders)
        await self._start(holders[0])
        await world.pass_epochs(VERDICT_EPOCHS + Params().release_epochs + 1)
        files = self._fragment_files(holders[0])
        self._switch_off(successor)
        await world.pass_epochs(VERDICT_EPOCHS)
        await world.leap(8 * DAY_S)
        await asyncio.sleep(EXIT_S)
        expect(self._fragment_files(holders[0]) >= files, "a node deletes a share whose successor fails its audits")
        await self._start(successor)

    async def excused_holder(self) -> None:
        stored, holders = await self._held()
        await self._store(self._users.all[-1], self._file(), *self._narrow(2), *YEAR)  # which keeps it audited
        await self.dds(holders[0], "node away", "3d")
        await self._outlast(stored, holders[:1], DOWN_EPOCHS)
        await self._require_whole(stored)
        expect(not self._fines(holders[0]), "a holder is fined during its announced absence")
        await self._world.leap(4 * DAY_S)
        await self._world.pass_epochs(VERDICT_EPOCHS)
        expect(self._fines(holders[0]) > 0, "a holder overstays its absence without a fine")
        await self._start(holders[0])

    async def endangered(self) -> None:
        """With all parity gone, nobody waits for a day."""
        stored, holders = await self._held(k=3)
        await self._outlast(stored, holders[:2], 2)
        await self._require_whole(stored)
        expect(not self._moved("slash"), "a short absence is fined")
        await self._start(*holders)

    async def gone_holder(self) -> None:
        """No node is spare, so its shares stay assigned until the ledger gives it up."""
        stored, holders = await self._held(k=2)
        await self._outlast(stored, holders[:1], GONE_EPOCHS)
        await self._changes.grow(1)
        await self._world.pass_epochs(1)
        await self._world.dds(self._world.founder, "repair", stored.content)
        await self._require_whole(stored)
        expect(self._fines(holders[0]) > 0, "a node is given up without a fine")

    async def holder_returns(self) -> None:
        """It takes its share back from a successor that has not got it yet."""
        stored, holder, spares = await self._without_successor()
        await self._start(holder)
        await self._world.pass_epochs(2)
        await self._require_whole(stored)
        await self._start(*spares)

    async def late_successor(self) -> None:
        stored, holder, spares = await self._without_successor()
        await self._world.leap((Params().reservation_epochs + 1) * HOUR_S)
        await self._start(*spares)
        await self._world.pass_epochs(2)
        await self._world.dds(self._world.founder, "repair", stored.content)
        await self._require_whole(stored)
        await self._start(holder)

    async def false_proofs(self) -> None:
        """Bad memory turns a bit in the leaves that a node signs."""
        host = await self._misprove(lambda each: replace(each, data=bytes([each.data[0] ^ 1]) + each.data[1:]))
        due = share_ppm(Params().bond_min, Params().fraud_bond_ppm)
        expect((fined := self._fines(host, "slash-bond")) >= due, f"false proofs cost {fined} of the bond, and not {due}")

    async def hidden_loss(self) -> None:
        """A node neither proves nor serves a share, and does not report it."""
        host = await self._misprove(lambda each: None)
        expect(not self._fines(host, "slash-bond"), "a loss is fined as fraud")

    async def false_anchor(self) -> None:
        """A holder calls its share the filler of a head, which all holders could then delete."""
        world = self._world
        stored, (host, *_) = await self._held()
        (segment,) = world.history.payers
        key = load_key(host.home.node.key_file)

        async def claim() -> None:
            async with open_client(host.home) as client:
                await client.ledger().submit(key, ConvertAnchor(segment, Room(key.public, 0)))

        self._faults.damage([host])
        await self._script(host, claim())
        expect(self._fines(host) > 0, "a false claim costs nothing")
        await world.dds(world.founder, "repair", stored.content)
        await self._require_whole(stored)

    async def unreadable_ledger_copy(self) -> None:
        """Each node fails once to read its copy's state. The host must still be able to resume from those copies."""
        replay = ReplayedState.replay
        waiting = {each.machine.name for each in self._world.nodes}

        def failing(*arguments: Any) -> None:
            if (name := self._world.scheduler.current.machine.name) in waiting:
                waiting.remove(name)
                raise StorageError("input/output error")
            replay(*arguments)

        await self._world.leap(NOTICED_S)
        patch(ReplayedState, replay=failing)
        await self._held()
        await self._world.leap(NOTICED_S)
        await Mishaps(self._users, self._faults).host_damaged()

    async def crowded_holders(self) -> None:
        stored, holders = await self._held()
        for host in holders:
            Subnets(self._users, self._faults).move(host)
        await asyncio.sleep(ANNOUNCED_S)
        await self._world.pass_epochs(NOTICED_EPOCHS)
        await self.dds(self._world.founder, "repair", stored.content)
        expect(await self._holders(stored) != holders, "a repair leaves all fragments in one subnet")
        await self._require_whole(stored)

    async def provisional_share(self) -> None:
        """A share that was rebuilt while the ledger was dead is registered afterwards."""
        world = self._world
        stored, holders = await self._held()
        disasters = Disasters(self._users, self._faults, self._reading, self._ledger)
        await disasters.stop_ledger()
        await disasters.lose(holders[0])
        await world.start(world.ledger).started()
        await world.pass_epochs(CLAIM_EPOCHS)
        (segment,) = self._ledger.segments()
        paid = {self._ledger.host(each.node) for each in segment.assignments}
        expect(bool(paid - set(holders)), "nobody is paid for the share of a node that died while the ledger was out")
        await self._require_whole(stored)

    async def one_disk_of_two(self) -> None:
        """The node serves the other disk's shares meanwhile, and all of them when the disk is back."""
        world = self._world
        owner = self._users.all[0]
        host = self._random.choice(world.nodes)
        first = await self._store(owner, self._file(LARGE_BYTES[-1]), *YEAR)
        (place := host.machine.disk / "second").mkdir()
        free_bytes = FileOps.free_bytes
        patch(FileOps, free_bytes=lambda ops, path: CAPACITY_BYTES * (4 if path.resolve().is_relative_to(place) else 1))
        await self.dds(host, "node add-disk", place, "--capacity", CAPACITY_BYTES, "--yes")
        await world.leap(NOTICED_S)
        second = await self._store(owner, self._file(LARGE_BYTES[-1]), *YEAR)
        await world.leap(NOTICED_S)
        expect(any(place.rglob("*.frag")), "the emptier disk gets no fragment")
        for disk, served in self._random.sample([(place, first), (host.home.node.store_dir, second)], 2):
            self._note(f"{host.name} loses its disk {disk.name}")
            world.power_off(host)
            away = disk.rename(world.root / "unplugged")
            await self._start(host)
            await self.dds(world.founder, "audit", served.content, "--read")
            world.power_off(host)
            self._note("the disk returns")
            if disk.exists():  # a mount hides what was written there
                disk.rename(world.root / f"hidden-{disk.name}")
            away.rename(disk)
            await self._start(host)
            for stored in first, second:
                await self.dds(world.founder, "audit", stored.content, "--read")
        patch(FileOps, free_bytes=free_bytes)

    async def accepted_rollback(self) -> None:
        """Operators clear the alarm after the users have recovered, and nodes then collect garbage again."""
        await self._faults.ledger_restored()
        user = self._users.all[0]
        stored = await self._store(user, self._file(), *YEAR)
        await self._append([b"lost", b"orphaned"])
        await asyncio.sleep(NOTICED_S)
        await self._faults.end()
        await self._restart_log()
        for host in self._world.nodes:
            await self.dds(host, "node rollback", "--accept")
        await self._world.leap(8 * DAY_S)
        await self._require_whole(stored)

    # -- parts --------------------------------------------------------------------------------------------------------------

    async def _held(self, k: int = 1) -> tuple[Object, list[Host]]:
        """Without a catalog, this is the ledger's only segment."""
        user, _ = await self._newcomer(is_backed_up=False)
        stored = await self._store(user, self._file(LARGE_BYTES[3]), *self._narrow(k), *YEAR)
        return stored, await self._holders(stored)

    async def _append(self, records: list[bytes]) -> None:
        """Begin the founder's log, which nobody recovers. It must then have exactly these records."""

        async def append() -> None:
            async with open_client(self._world.founder.home) as client:
                await client.logs.keep(key := client.logs.key("events", room_bytes=MIB))
                log = await client.logs.open(key)
                for each in records:
                    await log.append(each)
                found = [each.data for each in await log.replay()]
                expect(found == records, f"a new log has the records {found}")

        await self._script(self._world.founder, append())

    async def _restart_log(self) -> None:
        self._note("all nodes lose the first batch of a log that the ledger has forgotten")
        for host in self._world.nodes:
            self._world.power_off(host)
            with closing(sqlite3.connect(host.home.node.root / "logs.sqlite")) as db, db:
                db.execute("DELETE FROM batches WHERE instr(body, ?)", (b"lost",))
        await self._start(*self._world.nodes)
        await self._append([b"new"])

    def _switch_off(self, host: Host) -> None:
        self._note(f"{host.name} is switched off")
        self._faults.damage([host])
        self._world.power_off(host)

    async def _outlast(self, stored: Object, hosts: list[Host], missed_epochs: int) -> None:
        for host in hosts:
            self._switch_off(host)
        await self._world.pass_epochs(VERDICT_EPOCHS + missed_epochs)
        await self._world.dds(self._world.founder, "repair", stored.content)

    async def _without_successor(self) -> tuple[Object, Host, list[Host]]:
        """The spare nodes go off just before one of them is selected in place of a dead holder."""
        stored, holders = await self._held()
        spares = [each for each in self._world.nodes if each not in holders]

        async def fail() -> None:
            for host in spares:
                self._switch_off(host)

        with self._overtaking((Redraw,), fail):
            await self._outlast(stored, holders[:1], DOWN_EPOCHS)
        return stored, holders[0], spares

    async def _misprove(self, change: Callable[[LeafStatement], LeafStatement | None]) -> Host:
        world = self._world
        stored, (host, *_) = await self._held()
        prove = auditor.prove
        leaves = NodeService.leaves

        def serving(*arguments: Any) -> object:
            if world.scheduler.current.machine is host.machine:
                raise NotFoundError("no such fragment")
            return leaves(*arguments)

        def proving(*arguments: Any) -> Iterator[LeafStatement]:
            statements = prove(*arguments)
            return filter(None, map(change, statements)) if world.scheduler.current.machine is host.machine else statements

        self._note(f"{host.name} alters what it proves and serves")
        self._faults.damage([host])
        patch(auditor, prove=proving)
        patch(NodeService, leaves=serving)
        await world.pass_epochs(VERDICT_EPOCHS + 1)
        patch(NodeService, leaves=leaves)
        patch(auditor, prove=prove)
        expect(self._fines(host) > 0, f"{host.name} keeps the collateral of a share that it does not have")
        await world.dds(world.founder, "repair", stored.content)
        await self._require_whole(stored)
        return host

    def _fines(self, host: Host, name: str = "slash") -> int:
        return sum(each.amount for each in self._ledger.events if each.name == name and self._ledger.host(each.node) is host)

    def _fragment_files(self, host: Host) -> int:
        return len([*host.home.node.store_dir.rglob("*.frag")])
