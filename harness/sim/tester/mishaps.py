"""Faults that destroy nothing for good: nodes at their limits, a disk that comes back, and a ledger host that is wrong.

None of them counts as damage, so afterwards every object must have all its fragments, and nobody runs `recover`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Final

from dds.protocol import verdict
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.ledger_state.ledger_home import LedgerHome
from harness.sim.tester.faults import Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.users import LARGE_BYTES, Users, require
from harness.sim.tester.world import CAPACITY_BYTES, DAY_S, HOUR_S, Host
from harness.sim.virtual.system import patch

SPENT_CAP: Final = "100kB"
NOTICED_S: Final = 70.0  # a node looks at its limits every minute
COPIED_S: Final = 15.0  # until nodes have the ledger's last block
REBUILT_S: Final = 70.0
HOST_CLOCK_ERRORS_S: Final = (-12 * HOUR_S, 12 * HOUR_S, 900 * DAY_S)
SECTOR_BYTES: Final = 512


class Mishaps:
    """Each runs alone."""

    def __init__(self, users: Users, faults: Faults) -> None:
        self._faults = faults
        self._world = users.world
        self._random = users.random
        self._note = users.world.history.note
        self._device_bytes: dict[Path, int] = {}  # for fragment files, by the home of a full node
        self._free_bytes: Callable[[FragmentStore], int] = FragmentStore.device_free_bytes

    async def traffic_caps(self) -> None:
        world = self._world
        nodes = self._some_nodes()

        async def cap(size: str) -> None:
            await world.drain()
            for host in nodes:
                if not (await world.dds(host, "node set", "--traffic", size)).ok and size != SPENT_CAP:
                    await self._faults.end()
                    require(await world.dds(host, "node set", "--traffic", size))
            await world.leap(NOTICED_S)

        self._faults.disturb(f"{len(nodes)} nodes have used up their traffic", lambda: cap("none"))
        await cap(SPENT_CAP)

    async def full_stores(self) -> None:
        await self.fill(self._some_nodes(), self._random.choice((0, *LARGE_BYTES[1:])))

    async def fill(self, nodes: list[Host], room_bytes: int) -> None:
        """Leave so much room on their devices. What they delete is free again."""

        async def make_room() -> None:
            await self._world.drain()
            self._device_bytes.clear()
            await self._world.leap(NOTICED_S)

        patch(FragmentStore, device_free_bytes=lambda store: self._room(store))
        patch(verdict, FULL_BYTES=LARGE_BYTES[0])  # runs store megabytes
        self._device_bytes |= {host.home.root: _file_bytes(host.home.root) + room_bytes for host in nodes}
        self._faults.disturb(f"{len(nodes)} nodes have only {room_bytes} bytes free", make_room)
        await self._world.leap(NOTICED_S)

    def _room(self, store: FragmentStore) -> int:
        for root, size_bytes in self._device_bytes.items():
            if store.home.path.is_relative_to(root):
                return size_bytes - _file_bytes(root)
        return self._free_bytes(store)

    def _some_nodes(self) -> list[Host]:
        nodes = self._faults.sound_nodes()
        return self._random.choice((nodes, nodes, nodes[::2]))

    async def disk_returns(self) -> None:
        """A node's only disk is gone. Its operator waits for it, or starts on a new one and adds the old one later."""
        world = self._world
        nodes = [each for each in self._faults.sound_nodes() if each not in self._faults.damaged]
        if not nodes:
            return
        host = self._random.choice(nodes)
        store = host.home.node.store_dir.resolve()
        is_given_up = self._random.random() < 2 / 3
        self._note(f"{host.name} loses its disk")
        world.power_off(host)
        away = store.rename(world.root / f"disk-{next(world.scheduler.serials)}")
        if is_given_up:
            require(await world.dds(host, "node lost", "--rebuild"))
            await world.start(host).started()

        async def returns(host: Host) -> None:
            self._note(f"the disk of {host.name} returns")
            if is_given_up:
                await world.drain()
                await self._faults.end()
                place = host.machine.disk / away.name
                place.mkdir()
                away.rename(place / "store")
                await world.start(world.ledger).started()
                require(await world.dds(host, "node add-disk", place, "--capacity", CAPACITY_BYTES, "--yes"))
                await world.leap(NOTICED_S)
            else:
                away.rename(store)
                world.start(host)

        self._faults.strike([host], returns)

    async def host_damaged(self) -> None:
        """The nodes have every block by then: otherwise this is a rollback, which `ledger-restore` plays."""
        world = self._world
        await self._faults.end()
        await world.leap(NOTICED_S)
        await asyncio.sleep(COPIED_S)
        await world.start(world.ledger).stop()
        assert world.ledger.ledger_dir is not None
        file = LedgerHome(world.ledger.ledger_dir).store_file
        raw = bytearray(file.read_bytes())
        at = self._random.randrange(len(raw))
        how = self._random.choice(("is emptied", "loses a sector", "is cut off"))
        self._note(f"the ledger's database {how}")
        self._faults.blame_all()
        if how == "is emptied":
            for each in file.parent.glob(f"{file.name}*"):
                each.unlink()
        elif how == "is cut off":
            file.write_bytes(raw[:at])
        else:
            at -= at % SECTOR_BYTES
            raw[at : at + SECTOR_BYTES] = bytes(SECTOR_BYTES)
            file.write_bytes(raw)
        await world.start(world.ledger).started()
        await asyncio.sleep(REBUILT_S)
        if not (await world.dds(world.founder, "ledger status")).ok:
            raise Violation("the ledger does not resume from the nodes' copies")

    async def host_clock(self) -> None:
        machine = self._world.ledger.machine
        machine.clock_error_s = self._random.choice(HOST_CLOCK_ERRORS_S)
        self._note(f"the clock of the ledger's host is off by {machine.clock_error_s:+.0f} s")
        self._faults.later(lambda: setattr(machine, "clock_error_s", 0.0))


def _file_bytes(root: Path) -> int:
    return sum(each.stat().st_size for each in root.rglob("*.frag"))
