"""Indexed content is readable without a manifest, so an erasure must end its pointers too. Source: docs/spec/erasure.md."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from dds.ledger.records import SEGMENTS
from dds.ledger_client.watch import LedgerPort
from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID
from dds.protocol.replacement import paying
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.manifest_anchors import has_withdrawal

FRESH_S: Final = 30.0  # for the ledger's answers
LEDGER_S: Final = 2.0


class ErasedPointers:
    """`has_ended`: what garbage collection knows, epochs later."""

    def __init__(self, store: FragmentStore, ledger: LedgerPort, has_ended: Callable[[SegmentID], bool]) -> None:
        self._store, self._ledger, self._has_ended = store, ledger, has_ended
        self._is_released, self._fresh_until_s = dict[SegmentID, bool](), 0.0

    async def is_hidden(self, segment: SegmentID, publisher: bytes) -> bool:
        has_ended, is_named = await asyncio.to_thread(
            lambda: (self._has_ended(segment), has_withdrawal(self._store, segment, publisher))
        )
        if has_ended or not is_named:
            return has_ended
        if (now_s := asyncio.get_running_loop().time()) >= self._fresh_until_s:
            self._is_released, self._fresh_until_s = {}, now_s + FRESH_S
        if segment not in self._is_released:
            with suppress(DDSError, TimeoutError):
                async with asyncio.timeout(LEDGER_S):
                    (entry,) = await self._ledger.find_many([(SEGMENTS, segment)])
                self._is_released[segment] = not paying(entry)
        return self._is_released.setdefault(segment, False)
