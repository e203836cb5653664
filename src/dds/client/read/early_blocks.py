"""Passes verified blocks on before their batch is complete.

On a slow link a batch takes minutes, and an interrupted get keeps only what it has written. Smaller batches would not do: the
parts of a stripe that must be decoded would each fetch the others' fragments.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from typing import Final

from dds.client.read.unpacking import StripeBytes, joined, unpack
from dds.client.transfer.stripe import Piece
from dds.erasure.layout import SlotRange
from dds.primitives.cid import CID
from dds.wire.segment import IndexEntry

SLOW_BATCH_S: Final = 1.0  # a faster batch is not worth hashing twice

Receiver = Callable[[Mapping[CID, bytes]], None]

# Set by the task that fetches a batch. A source need not call it, and returns every block in any case.
early_receiver: Final[ContextVar[Receiver | None]] = ContextVar("early_receiver", default=None)


class EarlyBlocks:
    """Watches the pieces that arrive for one read of a segment. `entries` ascend, and `plans` locate them."""

    def __init__(self, encoding: bytes, entries: Sequence[IndexEntry], plans: Sequence[Sequence[SlotRange]]) -> None:
        self._encoding = encoding
        self._entries = entries
        self._plans = plans
        self._receiver = early_receiver.get()
        self._now = asyncio.get_running_loop().time
        self._due_s = self._now() + SLOW_BATCH_S
        self._pieces: dict[tuple[int, int], list[Piece]] = {}  # by stripe and fragment index
        self._passed = 0

    def arrived(self, encoding: bytes, stripe: int, piece: Piece) -> None:
        if self._receiver is None or encoding != self._encoding or not self._is_within(stripe):
            return
        self._pieces.setdefault((stripe, piece.index), []).append(piece)
        if self._now() < self._due_s:
            return
        stored: list[bytes | memoryview] = []
        for plan in self._plans[self._passed :]:
            if (data := self._stored(plan)) is None:
                break
            stored.append(data)
        entries = self._entries[self._passed : self._passed + len(stored)]
        self._passed += len(stored)
        if stored:
            pairs = zip(entries, map(unpack, entries, stored, strict=True), strict=True)
            self._receiver({entry.cid: block for entry, block in pairs if block is not None})

    def _is_within(self, stripe: int) -> bool:
        first = self._plans[0]
        last = self._plans[-1]
        return bool(first and last) and first[0].stripe <= stripe <= last[-1].stripe

    def _stored(self, plan: Sequence[SlotRange]) -> bytes | memoryview | None:
        stripes: dict[int, StripeBytes] = {}
        for part in plan:
            pieces = self._pieces.get((part.stripe, part.slot), ())
            piece = next((each for each in pieces if each.lo <= part.lo and part.hi <= each.lo + len(each.data)), None)
            if piece is None:
                return None
            stripes.setdefault(part.stripe, StripeBytes()).slots[part.slot] = (piece.lo, piece.data)
        return joined(stripes, plan)
