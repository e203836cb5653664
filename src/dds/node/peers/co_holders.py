"""Tells readers without a ledger who else holds a segment, from the ledger's entry."""

from __future__ import annotations

import asyncio
import time
from typing import Final

from dds.ledger_client.client import LedgerClient
from dds.ledger_client.registered_nodes import assigned_holders
from dds.primitives.errors import LimitError
from dds.primitives.ids import NodeID, SegmentID
from dds.storage.fragments.reader import FragmentReader

QUERIES_PER_S: Final = 5.0  # anyone may ask, and each request costs a ledger query
QUERIES_BURST: Final = 100


class LedgerCoHolders:
    def __init__(self, store: FragmentReader, ledger: LedgerClient) -> None:
        self._store, self._ledger = store, ledger
        self._paced_until_s = time.monotonic()  # when the admitted queries would end, at QUERIES_PER_S

    async def __call__(self, segment_id: SegmentID) -> list[tuple[int, NodeID]]:
        """Returns no holders unless a share of the segment is here, if only in the trash.

        Raises:
            LimitError: asked too often. DDSError: the ledger cannot be read.
        """
        if not await asyncio.to_thread(self._store.known, [segment_id]):
            return []
        now_s = time.monotonic()
        if self._paced_until_s - now_s >= QUERIES_BURST / QUERIES_PER_S:
            raise LimitError("too many holder queries to this node", hint="ask another holder")
        self._paced_until_s = max(self._paced_until_s, now_s) + 1 / QUERIES_PER_S
        return await assigned_holders(self._ledger, segment_id)
