"""Frees space for a paid write that does not fit, and no more than it needs.

garbage_collector.py chooses the shares. Source: docs/spec/tiering.md, "Garbage collection".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, TypeVar

from dds.primitives.errors import DiskFullError
from dds.storage.disk.fileops import disk_errors
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.upkeep import Upkeep

T = TypeVar("T")
ROUNDS_MAX: Final = 8  # other writes may take the space first


class RoomMaker:
    def __init__(self, store: FragmentStore, evict: Callable[[int, bool], Awaitable[bool]]) -> None:
        """`evict` is `GarbageCollector.evict`."""
        self._store = store
        self._evict = evict
        self._upkeep = Upkeep(store)
        self._turn = asyncio.Lock()

    async def write(self, work: Callable[[], Awaitable[T]], is_paid: Callable[[], Awaitable[bool]] | None = None) -> T:
        """Run a write, and repeat it after making room. `is_paid` is asked only then. Raises what `work` raises."""
        try:
            return await work()
        except DiskFullError as error:
            wanted_bytes = error.fields.get("wanted")
            if not isinstance(wanted_bytes, int) or (is_paid is not None and not await is_paid()):
                raise
        async with self._turn:
            for _ in range(ROUNDS_MAX):
                if not await self._free(wanted_bytes):
                    break
                with suppress(DiskFullError):
                    return await work()
            return await work()

    async def _free(self, wanted_bytes: int) -> bool:
        """Returns whether that came closer. If deleting does not help, as with a snapshot of the disk, it must not go on."""
        if not (lacking := await self._reclaim(wanted_bytes)):
            return True
        with disk_errors("making room"):
            if self._store.home.disks and await asyncio.to_thread(self._store.device_free_bytes) <= 0:
                return False  # the first disk is full, and the shares may be on the others
        with_packed = await asyncio.to_thread(self._upkeep.can_rewrite)
        return await self._evict(lacking, with_packed) and await self._reclaim(wanted_bytes) < lacking

    async def _reclaim(self, wanted_bytes: int) -> int:
        """Free the space of what is already deleted. Returns the bytes that the write still lacks."""
        while True:
            with disk_errors("making room"):
                lacking = await asyncio.to_thread(self._store.lacking_bytes, wanted_bytes)
            if not lacking or not await asyncio.to_thread(self._upkeep.reclaim_step):
                return lacking
