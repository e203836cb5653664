"""Keeps compaction from releasing a segment that a put, renewal or removal of the same home relies on, in any process.

Those hold the lock shared while they run. Compaction holds it exclusively, and briefly, to update needs and release segments.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final

from dds.client.payment.holds import locked
from dds.storage.client_state.catalog import Catalog

SHARED_WAIT_S: Final = 600.0  # how long to wait for a compaction, which holds the lock for a few ledger requests


def using_segments(catalog: Catalog) -> AbstractAsyncContextManager[None]:
    """Take the lock shared. Raises UnavailableError if a compaction holds it for SHARED_WAIT_S."""
    return locked(_path(catalog), SHARED_WAIT_S, "a compaction of this home is not finishing", shared=True)


def changing_segments(catalog: Catalog, wait_s: float) -> AbstractAsyncContextManager[None]:
    """Take the lock exclusively. Raises UnavailableError if others hold it for `wait_s`."""
    return locked(_path(catalog), wait_s, "a put, renewal or removal of this home is running", shared=False)


def only_compaction(catalog: Catalog) -> AbstractAsyncContextManager[None]:
    """Take a separate lock for a whole compaction run. Raises UnavailableError if another run holds it."""
    return locked(catalog.path.with_name("compaction.lock"), 0, "this home is being compacted already", shared=False)


def only_sync(catalog: Catalog, wait_s: float) -> AbstractAsyncContextManager[None]:
    """Take the lock for catalog synchronization, before the other locks. Raises UnavailableError after `wait_s`."""
    busy = "a synchronization, removal or compaction of this home is running"
    return locked(catalog.path.with_name("catalog-sync.lock"), wait_s, busy, shared=False)


def only_packing(catalog: Catalog, wait_s: float) -> AbstractAsyncContextManager[None]:
    """Take the lock for packing and removing posts, before `only_sync`. Raises UnavailableError after `wait_s`."""
    return locked(catalog.path.with_name("packing.lock"), wait_s, "this home is packing its small objects", shared=False)


def _path(catalog: Catalog) -> Path:
    return catalog.path.with_name("segments.lock")
