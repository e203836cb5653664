"""Opens the store of a node, and notices when it goes away.

A storing node runs only on its own store (storage/fragments/store_identity.py). When the first disk vanishes its open files
are stale, so the node stops. It starts again at once on a copy of the journal; without one, a service manager starts it until
the disk is back. Source: docs/manual/node.md.
"""

from __future__ import annotations

import asyncio
from typing import Final

from dds.placement.roles import STORAGE_ROLES
from dds.primitives.errors import ConfigError, StorageError
from dds.runtime.supervisor import next_beat
from dds.runtime.tasks import cancel_all
from dds.storage.disk.fileops import FileOps
from dds.storage.fragments.disks import DiskMissingError
from dds.storage.fragments.fragment_store import FragmentStore, StoreConfig
from dds.storage.fragments.store_identity import HINT, check_store, fail_over, note_store
from dds.storage.homes.home import NodeConfig, NodeHome

CHECK_EVERY_S: Final = 5.0  # at first; doubled each time
CHECK_EVERY_S_MAX: Final = 40.0  # meanwhile the store refuses every use by itself


def open_own_store(config: NodeConfig, files: NodeHome, ops: FileOps | None = None) -> FragmentStore:
    """Blocks on the disk.

    Raises:
        ConfigError: the store is missing or another one. Else as `FragmentStore`.
    """
    shape = StoreConfig(config.capacity_bytes, trash_window_ms=config.trash_window_s * 1000)
    if STORAGE_ROLES.isdisjoint(config.roles):
        return FragmentStore(files.store_dir, shape, ops=ops)
    fail_over(files)
    check_store(files, all_disks=False)
    store = FragmentStore(files.store_dir, shape, ops=ops)
    try:
        note_store(files, store.home.salt)
    except ConfigError, StorageError:
        store.close()
        raise
    return store


async def serve_until(asked: asyncio.Event, store: FragmentStore, *others: asyncio.Event) -> None:
    """Returns when one of the events is set.

    Raises:
        DiskMissingError: the store's first disk went away first.
    """

    async def gone() -> None:
        pause_s = CHECK_EVERY_S
        while await asyncio.to_thread(store.home.is_in_place):
            await next_beat(pause_s)
            pause_s = min(2 * pause_s, CHECK_EVERY_S_MAX)

    waits = [*(asyncio.create_task(each.wait()) for each in (asked, *others)), asyncio.create_task(gone())]
    try:
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await cancel_all(waits)
    if not any(each.is_set() for each in (asked, *others)):
        raise DiskMissingError(f"the store {store.home.path} disappeared or was replaced while the node was running", hint=HINT)
