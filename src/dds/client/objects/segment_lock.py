"""Keeps compaction from releasing a segment that a put, renewal or removal of the same home relies on, in any process.

Those hold the lock shared while they run. Compaction holds it exclusively, and briefly, to update needs and release segments.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Final

from dds.primitives.errors import UnavailableError
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.compaction_journal import try_lock

POLL_S: Final = 0.05
SHARED_WAIT_S: Final = 600.0  # how long to wait for a compaction, which holds the lock for a few ledger requests


def using_segments(catalog: Catalog) -> AbstractAsyncContextManager[None]:
    """Take the lock shared. Raises UnavailableError if a compaction holds it for SHARED_WAIT_S."""
    return _locked(_path(catalog), SHARED_WAIT_S, "a compaction of this home is not finishing", shared=True)


def changing_segments(catalog: Catalog, wait_s: float) -> AbstractAsyncContextManager[None]:
    """Take the lock exclusively. Raises UnavailableError if others hold it for `wait_s`."""
    return _locked(_path(catalog), wait_s, "a put, renewal or removal of this home is running", shared=False)


def only_compaction(catalog: Catalog) -> AbstractAsyncContextManager[None]:
    """Take a separate lock for a whole compaction run. Raises UnavailableError if another run holds it."""
    return _locked(catalog.path.with_name("compaction.lock"), 0, "this home is being compacted already", shared=False)


def only_sync(catalog: Catalog, wait_s: float) -> AbstractAsyncContextManager[None]:
    """Take the lock for catalog synchronization, before the other locks. Raises UnavailableError after `wait_s`."""
    busy = "a synchronization, removal or compaction of this home is running"
    return _locked(catalog.path.with_name("catalog-sync.lock"), wait_s, busy, shared=False)


def only_packing(catalog: Catalog, wait_s: float) -> AbstractAsyncContextManager[None]:
    """Take the lock for packing and removing posts, before `only_sync`. Raises UnavailableError after `wait_s`."""
    return _locked(catalog.path.with_name("packing.lock"), wait_s, "this home is packing its small objects", shared=False)


def _path(catalog: Catalog) -> Path:
    return catalog.path.with_name("segments.lock")


@asynccontextmanager
async def _locked(path: Path, wait_s: float, busy: str, *, shared: bool) -> AsyncIterator[None]:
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
