"""Encodes a stored segment in another geometry, stripe by stripe, without looking at its blocks.

The data space is read as for a repair, so it is verified against the ledger's encoding and does not count as demand. The result
depends on the data space and the geometry alone: a publisher and a mover get the same bytes.
Memory: two stripes. Source: docs/spec/tiering.md, "Automatic tiering".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from dds.erasure.geometry import Geometry, stripe_shapes
from dds.erasure.stripes import EncodedStripe, encode_stripe
from dds.wire.segment import EncodingRecord

TakeStripe = Callable[[EncodedStripe], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class StoredSegment:
    """A segment in the encoding that the ledger pays for, readable stripe by stripe as in a repair."""

    record: EncodingRecord
    stripe_data: Callable[[int], Awaitable[bytes]]  # verified; raises NotEnoughFragments, IntegrityError


async def restripe(
    stored: StoredSegment, class_name: str, geometry: Geometry, take: TakeStripe | None = None
) -> EncodingRecord:
    """Return the new encoding's record, passing its stripes to `take` in order.

    Raises:
        NotEnoughFragments, IntegrityError: the segment cannot be read.
    """
    old = stored.record
    shapes, records = stripe_shapes(geometry, old.data_bytes), []
    pending, unread = bytearray(), iter(range(len(old.stripes)))
    for number, shape in enumerate(shapes):
        while len(pending) < shape.data_bytes:
            pending += await stored.stripe_data(next(unread))
        stripe = await asyncio.to_thread(encode_stripe, shape, pending[: shape.data_bytes], number)
        del pending[: shape.data_bytes]
        records.append(stripe.records)
        if take is not None:
            await take(stripe)
    return EncodingRecord(old.segment_id, class_name, old.index_offset, old.index_bytes, tuple(shapes), tuple(records))
