"""Takes back the shares whose files are on the disk although the journal has lost them.

The ledger names the shares, and any other holder has the encoding record that names their fragments. No fragment is downloaded.
Source: docs/spec/fragment-store.md, "Unlisted files".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from typing import Final

from dds.client.maintenance.repair.holdings import look_at
from dds.client.maintenance.repair.places import assigned
from dds.ledger.records import SEGMENTS
from dds.ledger_client.client import LedgerClient
from dds.node.repair.own_client import OwnClient
from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID, id_text
from dds.runtime.logs import event
from dds.runtime.tasks import gather_all
from dds.storage.fragments import unlisted
from dds.storage.fragments.fragment_store import FragmentStore

SHARES_AT_ONCE: Final = 4

_log: Final = logging.getLogger("dds.losses")
Share = tuple[SegmentID, int]


class TakingBack:
    def __init__(self, store: FragmentStore, client: OwnClient, ledger: LedgerClient) -> None:
        self._store = store
        self._client = client
        self._ledger = ledger
        self.announce: Callable[[SegmentID], None] = lambda segment: None
        self.is_rolled_back: Callable[[], bool] = lambda: False  # the ledger may then have forgotten the same shares
        self.unknown: set[Share] = set()  # tried again even if an audit has cost the assignment: it may be the last copy
        self._absent: set[Share] = set()
        self._partial: set[Share] = set()

    async def run(self, missing: Collection[Share], *, is_all: bool) -> list[Share]:
        """Take back what is complete. Returns the shares of which only a part is here. Raises StorageError."""
        if not await asyncio.to_thread(unlisted.has_unlisted, self._store):
            self.unknown.clear()
            return []
        while await asyncio.to_thread(unlisted.keep_step, self._store):
            continue
        if is_all:
            self._absent.clear()
            self._partial.clear()
        self.unknown |= set(missing) - self._absent
        waiting = iter(sorted(self.unknown))
        partial: list[Share] = []

        async def work() -> None:
            partial.extend([share for share in waiting if await self._take(share)])

        await gather_all([work() for _ in range(SHARES_AT_ONCE)])
        self._partial.update(partial)
        return partial

    async def _take(self, share: Share) -> bool:
        """Returns whether only a part of it is here."""
        segment_id, index = share
        try:
            if await self._ledger.find(SEGMENTS, segment_id) is None:
                self.unknown.discard(share)
                return False
            known = await assigned(self._ledger, segment_id)
            holders = [*known.active.values(), *known.away.values()]
            network = await self._client.network()
            found = await look_at(network, segment_id, holders, encoding_hash=known.entry.encoding_hash, wide=False)
            here, needed = await asyncio.to_thread(unlisted.take_back, self._store, found.record, found.encoding, index)
        except DDSError as error:
            event(_log, logging.INFO, "cannot look for a share among unlisted files", segment=id_text(segment_id), error=error)
            return False
        self.unknown.discard(share)
        if not here:
            self._absent.add(share)
        elif here == needed:
            self.announce(segment_id)
            event(_log, logging.INFO, "a share was taken back from unlisted files", segment=id_text(segment_id))
        return 0 < here < needed

    async def expire(self, is_ledger_verified: Callable[[], Awaitable[bool]]) -> None:
        """Delete the files whose time is over. Call it only after `run` has had all missing shares. Raises StorageError."""
        if self.unknown or self._partial:  # any of the files may belong to these paid shares
            return
        if (
            await asyncio.to_thread(unlisted.has_unlisted, self._store)
            and not self.is_rolled_back()
            and await is_ledger_verified()
        ):
            while await asyncio.to_thread(unlisted.expire_step, self._store):
                continue
