"""A hold makes a running operation a reference: no release of its home touches the segments that it has named.

It also collects the operation's pins. They become known to the catalog only when the hold ends, and so after the object that
they were set for. A killed operation's hold is ended by whoever finds it. Source: docs/spec/catalog.md, "Releasing".
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Final

from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.compaction_journal import try_lock
from dds.storage.client_state.keeping_records import RESUMABLE_MS
from dds.storage.disk.clock import wall_clock_ms

POLL_S: Final = 0.05
RELEASE_WAIT_S: Final = 600.0  # a release holds its lock for a few ledger requests
NAME_BYTES: Final = 8


class Hold:
    """Use `holding`."""

    def __init__(self, catalog: Catalog) -> None:
        self.catalog, self.users = catalog, 0
        self.may_resume = True  # a repetition of the operation may need what it has left unused
        self.pinned: set[SegmentID] = set()  # once is enough, also for all objects of a pack
        self.has_drafts = False
        self._name, self._lock = "", ExitStack()
        self._segments: dict[SegmentID, Sequence[bytes] | None] = {}
        self._adding: set[SegmentID] = set()  # of those; a release may not have seen them yet

    async def add(self, segments: Iterable[SegmentID]) -> None:
        """Call before looking a segment up. A release that has not seen the hold has finished when this returns."""
        if new := {each: self._segments.get(each) for each in segments if each not in self._segments or each in self._adding}:
            self._adding.update(new)
            await self._write(new)
            async with releasing_segments(self.catalog, shared=True):
                self._adding.difference_update(new)

    async def paying(self, pins: Mapping[SegmentID, Sequence[bytes]]) -> None:
        """Call before paying for segments or pinning them, so that this is undone if no object comes to need them."""
        await self._write({at: [*each, *(self._segments.get(at) or ())] for at, each in pins.items()})

    async def drafting(self, segments: Collection[SegmentID], job: bytes) -> None:
        """Call after `paying`, so that they are released soon if their put is abandoned."""
        self.has_drafts = True
        await asyncio.to_thread(self.catalog.drafts.add, segments, job)

    async def disown(self, segments: Collection[SegmentID]) -> None:
        """Undo `paying`."""
        await self._write(dict.fromkeys(self._segments.keys() & segments))

    async def _write(self, segments: Mapping[SegmentID, Sequence[bytes] | None]) -> None:
        if segments:
            if not self._name:
                self._name = os.urandom(NAME_BYTES).hex()
                self._lock.enter_context(try_lock(self.catalog.keeping.lock_file(self._name), shared=False))
            self._segments.update(segments)

            def write_latest() -> None:
                """Concurrent tasks share a hold, and their threads run in any order. An older value would lose a pin."""
                self.catalog.keeping.hold(self._name, {at: self._segments[at] for at in segments})

            await asyncio.to_thread(self.catalog.database.batch, "recording what is kept", write_latest)

    async def end(self) -> None:
        self._lock.close()
        if self._name:
            with suppress(DDSError):  # it then counts as killed
                after_ms = wall_clock_ms() + RESUMABLE_MS if self.may_resume else 0
                await asyncio.to_thread(self.catalog.keeping.end_hold, self._name, after_ms)


_hold: Final[ContextVar[Hold | None]] = ContextVar("hold", default=None)


def current_hold() -> Hold | None:
    return hold if (hold := _hold.get()) is not None and hold.users else None


@asynccontextmanager
async def holding(catalog: Catalog, *, is_complete: bool = False) -> AsyncIterator[Hold]:
    """Open a hold for the block and the tasks that it starts, or join the one that is open. `is_complete`: once the block has
    succeeded, no repetition needs what it has left unused.
    """
    if (hold := current_hold()) is None or hold.catalog is not catalog:
        hold = Hold(catalog)
    token, is_outermost = _hold.set(hold), not hold.users
    hold.users += 1
    try:
        yield hold
        if is_outermost and is_complete:
            hold.may_resume = False
    finally:
        _hold.reset(token)
        hold.users -= 1
        if not hold.users:
            await hold.end()


def releasing_segments(catalog: Catalog, *, shared: bool = False) -> AbstractAsyncContextManager[None]:
    """The innermost lock of a home: from deciding that a segment is unused until the ledger has answered."""
    busy = "a removal of this home is not finishing"
    return locked(catalog.path.with_name("release.lock"), RELEASE_WAIT_S, busy, shared=shared)


@asynccontextmanager
async def locked(path: Path, wait_s: float, busy: str, *, shared: bool) -> AsyncIterator[None]:
    now = asyncio.get_running_loop().time
    deadline = now() + wait_s
    while True:
        with try_lock(path, shared=shared) as is_held:
            if is_held:
                yield
                return
        if now() >= deadline:
            raise UnavailableError(busy, hint="try again when it has finished")
        await asyncio.sleep(POLL_S)
