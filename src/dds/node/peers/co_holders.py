"""Tells readers without a ledger who else holds a segment, from the ledger's entry."""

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

QUERIES_PER_S: Final = 5.0  # anyone may ask, and each request costs a ledger query
QUERIES_BURST: Final = 100


class LedgerCoHolders:
    def __init__(self, store: FragmentReader, ledger: LedgerClient) -> None:
        self._store, self._ledger = store, ledger
        self._pacer = Pacer(QUERIES_PER_S, QUERIES_BURST, time.monotonic())

    async def __call__(self, segment_id: SegmentID) -> list[tuple[int, NodeID]]:
        """Returns no holders unless a share of the segment is here, if only in the trash.

        Raises:
            LimitError: asked too often. DDSError: the ledger cannot be read.
        """
        if not await asyncio.to_thread(self._store.known, [segment_id]):
            return []
        if not self._pacer.take(time.monotonic(), 1):
            raise LimitError("too many holder queries to this node", hint="ask another holder")
        return await assigned_holders(self._ledger, segment_id)
