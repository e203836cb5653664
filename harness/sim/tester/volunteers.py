"""What a volunteer does to a node: shrink it, move its store, add or remove a disk, go away, rebalance, and exit.

Nodes and commands are killed in the middle of each. None of this counts as a fault, so no share may be lost and no node fined.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

from greenlet import getcurrent

from dds.ledger.params import Params
from dds.ledger.records import Holding
from dds.ledger.rules.rebalancing import REST_EPOCHS
from dds.primitives.money import share_ppm
from dds.storage.disk.fileops import FileOps
from dds.storage.fragments.disks import added_disks
from harness.sim.tester.changes import EXIT_EPOCHS, EXIT_S, Changes
from harness.sim.tester.faults import SETTLING_S, Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.invariants import Invariants
from harness.sim.tester.objects import Objects
from harness.sim.tester.users import LARGE_BYTES, Users, require
from harness.sim.tester.world import CAPACITY_BYTES, DAY_S, HOUR_S, Answer, Host
from harness.sim.virtual.system import patch

CHORES: Final = {
    "objects": ("shrink_node", "move_store", "add_disk", "rebalance", "short_absence", "long_absence", "exit_node")
}
DISK_STEP_S: Final = 0.002  # that a command takes for each change of a file, so that it can be killed between any two
STRIDE_MAX: Final = 12  # such changes from one kill to the next
SHRINK_TRIES: Final = 6
KILLS_MAX: Final = 3  # during one story's handovers


class Volunteers(Objects):
    """`meanwhile` is something that users do.

    `trouble` is a fault that begins with the chore. A command that fails then must succeed when the fault is over.
    """

    trouble: Callable[[], Awaitable[None]] | None = None

    def __init__(self, users: Users, faults: Faults, ledger: Invariants, meanwhile: Callable[[], Awaitable[None]]) -> None:
        super().__init__(users)
        self._faults, self._ledger, self._meanwhile, self._changes = faults, ledger, meanwhile, Changes(users, faults)
        self._kills_left, self._is_calm = 0, False
        self._held_bytes = 0  # by the chosen node, when its chore began
        self._nearly_full: list[Path] = []  # homes
        ledger.on_handover = self._kill_soon
        patch(FileOps, free_bytes=lambda ops, path: self._free_bytes(path))
        patch(
            FileOps, **{name: self._slowed(getattr(FileOps, name)) for name in ("write", "rename", "unlink", "sync_directory")}
        )

    async def shrink_node(self) -> None:
        async with self._story() as host:
            world, held = self._world, self._held_bytes
            await self._changes.grow()
            wanted = max(1, 3 * held // 4)
            await self._insist(
                lambda: world.dds(host, "node set", "--capacity", f"{wanted}B", *self._users.options("node set"))
            )
            for _ in range(SHRINK_TRIES):
                if host.home.node.shrinking_file.exists():
                    await world.leap(HOUR_S / 4)
                    await asyncio.sleep(EXIT_S)
            if self._is_calm and (offered := self._ledger.open_hosts()[host].capacity_bytes) != wanted:
                raise Violation(f"{host.name} has not shrunk: it offers {offered} bytes, and not {wanted}")
            await self._meanwhile()
            await self._insist(lambda: world.dds(host, "node set", "--capacity", CAPACITY_BYTES))

    async def move_store(self) -> None:
        async with self._story() as host:
            await self._move(host, host.home.node.store_dir)

    async def add_disk(self) -> None:
        """New data goes to the new disk, which is then replaced, or the first one is. In the end it is removed."""
        async with self._story() as host:
            world, place = self._world, self._new_disk(host)
            self._nearly_full.append(host.home.root)
            words = place, "--capacity", CAPACITY_BYTES + 1, "--limit", CAPACITY_BYTES // 2, "--yes"
            kill_after_s = self._random.uniform(0, STRIDE_MAX * (DISK_STEP_S + world.network.distance_s))
            await world.dds(host, "node add-disk", *words, kill_after_s=kill_after_s)
            await self._insist(lambda: world.dds(host, "node add-disk", *words))
            await world.leap(SETTLING_S)
            await self._put_large()
            world.history.counts["fragments on added disks"] += len(list(place.rglob("*.frag")))
            if self._random.random() < 1 / 2:
                await self._move(host, place, "--disk", place)
            else:
                await self._move(host, host.home.node.store_dir)
            await self._remove_disk(host)

    async def rebalance(self) -> None:
        async with self._story():
            for _ in range(2):
                await self._put_large()
            old = set(self._world.nodes)
            await self._changes.grow()
            await self._changes.absence((REST_EPOCHS // 24 + 1,))
            for _ in range(2):
                await asyncio.sleep(EXIT_S)
                await self._world.leap(DAY_S + HOUR_S)
            await asyncio.sleep(EXIT_S)
            await self._faults.end()
            await self._world.start(self._world.ledger).started()
            held = {host: node.promised_bytes for host, node in self._ledger.open_hosts().items()}
            first_bytes = share_ppm(sum(held.values()) // len(held), Params().unvetted_share_ppm)
            is_filled = any(held[each] >= first_bytes for each in held.keys() - old)  # widening does that too
            may_move = self._is_calm and not any(map(self._ledger.has_missed_audit, self._ledger.open_hosts().values()))
            if may_move and not (is_filled or self._world.history.counts["ledger: rebalanced"]):
                raise Violation("no share is given to the new nodes")

    async def exit_node(self) -> None:
        """The exit begins before there may be a successor. The node must not call itself empty while it is a holder."""
        async with self._story() as host:
            world = self._world
            await self._insist(lambda: world.dds(host, "node leave", "--no-wait", "--yes"))
            self._faults.leaving.add(host)
            for step in self._meanwhile, self._faults.end, lambda: self._changes.grow(1):
                await step()
                await asyncio.sleep(EXIT_S)
                await world.leap(EXIT_EPOCHS * HOUR_S)
                await asyncio.sleep(EXIT_S)
                answer = await world.dds(host, "node leave", "--status")
                if answer.ok and answer.results[0]["empty"] and world.ledger.is_up:
                    world.history.counts["exits checked"] += 1
                    held = (each for segment in self._ledger.segments() for each in segment.assignments)
                    if host in map(self._ledger.host, {each.node for each in held if each.state == Holding.ACTIVE}):
                        raise Violation(f"{host.name} says that its disk can go, and still holds a paid share")
                    return

    async def short_absence(self) -> None:
        await self._absence(3)

    async def long_absence(self) -> None:
        """Without the announcement, the node would be replaced and fined."""
        await self._absence(Params().down_epochs + 2 * Params().repair_turn_epochs)

    async def _absence(self, epochs: int) -> None:
        async with self._story() as host:
            world = self._world
            await self._changes.grow(1)  # which could replace it
            await world.pass_epochs(1)
            if not (answer := await world.dds(host, "node away", "3d")).ok and not self._is_calm:
                return
            require(answer)
            world.power_off(host)
            await world.pass_epochs(epochs)
            await self._restart(host)
            await self._insist(lambda: world.dds(host, "node away", "--end"))

    # -- parts --------------------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def _story(self) -> AsyncIterator[Host]:
        """Yield a sound node. Afterwards its store must be intact, and a new object must have as many fragments as before."""
        world, faults = self._world, self._faults
        await faults.end()
        self._is_calm, faults.has_changed = faults.is_healthy and not faults.ever_struck, True
        content = await self._put_large()
        before, self._kills_left = await self._fragments(content), KILLS_MAX
        host = self._random.choice(self.sound_nodes())
        self._held_bytes = self._ledger.open_hosts()[host].promised_bytes
        if self.trouble is not None:
            self._is_calm = False
            await self.trouble()
        yield host
        self._kills_left = 0
        await faults.end()
        await world.leap(SETTLING_S)
        await world.all_started()
        world.power_off(host)
        if not (checked := await world.dds(host, "node fsck")).ok:
            raise Violation(f"the store of {host.name} is damaged: {checked.error or checked.results}")
        await self._restart(host)
        if self._is_calm and 0 < (after := await self._fragments(content)) < before:
            raise Violation(f"an object has lost {before - after} of its {before} fragments")

    async def _insist(self, command: Callable[[], Awaitable[Answer]]) -> None:
        if not (answer := await command()).ok and self.trouble is not None:
            await self._faults.end()
            await self._world.leap(SETTLING_S)
            answer = await command()
        require(answer)

    def sound_nodes(self) -> list[Host]:
        return [each for each in self._ledger.open_hosts() if each.is_up and each not in self._faults.damaged]

    async def _put_large(self) -> str:
        user = self._users.all[0]
        return (await self._put(user, user.homes[0], {"": self._random.randbytes(LARGE_BYTES[-1])}, "--term", "2y")).content

    async def _fragments(self, content: str) -> int:
        """0 unless its owner still has the object as it was put."""
        if not content or any(content in words and "stat" not in words for words in self._world.words.values()):
            return 0
        found = (await self._world.dds(self._users.all[0].homes[0], "stat", content)).results
        return sum(segment["live"] for each in found for segment in each["segments"])

    async def _move(self, host: Host, old: Path, *options: object) -> None:
        """Copy while the node works. Then kill the command ever later; the node must start after each time."""
        world, place, kill_after_s = self._world, self._new_disk(host), 0.0
        await asyncio.gather(world.dds(host, "node move", place, *options), self._meanwhile())
        await self._put_large()
        while True:
            world.power_off(host)
            kill_after_s += DISK_STEP_S * self._random.uniform(1, STRIDE_MAX)
            if (answer := await world.dds(host, "node move", place, *options, kill_after_s=kill_after_s)).status is not None:
                break
            world.history.counts.subtract(("dds node move", "dds node move failed"))  # the same try goes on
            await self._restart(host)
        require(answer)
        if any(each.is_file() for each in old.rglob("*")):
            raise Violation(f"{host.name} has left files on its old disk")
        shutil.rmtree(old, ignore_errors=True)
        await self._restart(host)

    async def _remove_disk(self, host: Host) -> None:
        """Halve its data while the node works. Then kill the removal ever later; the command or the node goes on with it."""
        world = self._world
        random = self._users.stream("disk removal")
        await self._faults.end()
        await world.all_started()
        place = added_disks(host.home.node.store_dir)[-1].resolve().parent
        half = f"{1 + sum(each.stat().st_size for each in place.rglob('*.frag')) // 2}B"
        await asyncio.gather(self._insist(lambda: world.dds(host, "node resize-disk", place, half, "--yes")), self._put_large())
        kill_after_s = 0.0
        while True:
            world.power_off(host)
            kill_after_s += DISK_STEP_S * random.uniform(1, STRIDE_MAX)
            if (answer := await world.dds(host, "node remove-disk", place, kill_after_s=kill_after_s)).status is not None:
                break
            world.history.counts.subtract(("dds node remove-disk", "dds node remove-disk failed"))  # the same try goes on
            if random.random() < 1 / 4:
                await self._restart(host)
        require(answer)
        if any(place.glob("*-disk-*/*/*")):
            raise Violation(f"{host.name} has left files on a removed disk")
        await self._restart(host)
        await self._insist(lambda: world.dds(host, "node set", "--capacity", CAPACITY_BYTES))

    async def _restart(self, host: Host) -> None:
        self._world.start(host)
        await self._world.all_started()

    def _kill_soon(self, hosts: list[Host]) -> None:
        """Kill the giver or the taker of a share, at any point of the handover."""
        world = self._world

        def kill(host: Host) -> None:
            if host.is_up and host.daemon is not None and self._kills_left:
                self._kills_left -= 1
                world.history.note(f"{host.name} is killed during a handover")
                host.daemon.process.end()
                world.start(host)

        if self._kills_left:
            delay_s = self._random.uniform(0, STRIDE_MAX * (DISK_STEP_S + world.network.distance_s))
            world.kernel.call_later(delay_s, kill, self._random.choice(hosts))

    def _new_disk(self, host: Host) -> Path:
        (place := host.machine.disk / f"mount-{next(self._world.scheduler.serials)}").mkdir()
        return place

    def _free_bytes(self, path: Path) -> int:
        is_low = any(map(path.is_relative_to, self._nearly_full)) and "-disk-" not in str(path.resolve())
        return CAPACITY_BYTES // 10 if is_low else 2 * CAPACITY_BYTES

    def _slowed(self, change: Callable[..., Any]) -> Callable[..., Any]:
        def slowly(*arguments: Any, **named: Any) -> Any:
            if self._world.scheduler.current.name.endswith(("node move", "-disk")) and getcurrent().parent:
                time.sleep(DISK_STEP_S)  # in virtual time; a kill can land here
            return change(*arguments, **named)

        return slowly
