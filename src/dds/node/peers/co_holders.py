"""A paid holder's answer to "who else holds this segment now": the ledger's entry, for readers that have no ledger."""

from __future__ import annotations

import asyncio
import time
from typing import Final

from dds.ledger_client.client import LedgerClient
from dds.ledger_client.registered_nodes import assigned_holders
from dds.primitives.errors import LimitError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.announce import Pacer
from dds.storage.fragments.reader import FragmentReader

QUERIES_PER_S: Final = 5.0  # anybody may ask, and each question costs the ledger a query
QUERIES_BURST: Final = 100


class LedgerCoHolders:
    def __init__(self, store: FragmentReader, ledger: LedgerClient) -> None:
        self._store, self._ledger = store, ledger
        self._pacer = Pacer(QUERIES_PER_S, QUERIES_BURST, time.monotonic())

    async def __call__(self, segment_id: SegmentID) -> list[tuple[int, NodeID]]:
        """Nobody, if no share of the segment is here, not even in the trash.

        Raises:
            LimitError: asked too often. DDSError: the ledger cannot be read.
        """
        if not await asyncio.to_thread(self._store.known, [segment_id]):
            return []
        if not self._pacer.take(time.monotonic(), 1):
            raise LimitError("too many holder queries to this node", hint="ask another holder")
        return await assigned_holders(self._ledger, segment_id)
