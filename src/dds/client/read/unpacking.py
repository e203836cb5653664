"""Turns downloaded stripe columns into verified blocks. No I/O; a large batch runs in a thread."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.transfer.stripe import Piece
from dds.erasure.compression import decompress
from dds.erasure.layout import SlotRange
from dds.primitives.cid import cids_of, digest_of
from dds.primitives.errors import FormatError
from dds.wire.segment import IndexEntry

BLOCKS_AT_ONCE: Final = 16  # the width of the widest hashing kernel


@dataclass(slots=True)
class StripeBytes:
    """Columns of a stripe's data slots, and which pieces they were made from."""

    slots: dict[int, tuple[int, bytes | memoryview]] = field(default_factory=dict)  # slot -> (lo, bytes)
    pieces: list[Piece] = field(default_factory=list)
    decoded: bool = False


def take_blocks(
    stripes: dict[int, StripeBytes], entries: Sequence[IndexEntry], plans: Sequence[Sequence[SlotRange]]
) -> list[tuple[bytes, bytes | memoryview]]:
    """(block, stored bytes) of each entry up to the first that does not match its CID. Entries ascend; `plans` locate them.

    A block that is compressed or spans two slots is a copy. So that a batch is not in memory twice, `stripes` loses the
    columns that lie before the blocks still to be verified.
    """
    found: list[tuple[bytes, bytes | memoryview]] = []
    for at in range(0, len(entries), BLOCKS_AT_ONCE):
        if at and plans[at]:
            _drop_before(stripes, plans[at][0])
        stored = [joined(stripes, plan) for plan in plans[at : at + BLOCKS_AT_ONCE]]
        for block, raw in zip(unpack_all(entries[at : at + BLOCKS_AT_ONCE], stored), stored, strict=True):
            if block is None:
                return found
            found.append((block, raw))
    return found


def _drop_before(stripes: dict[int, StripeBytes], start: SlotRange) -> None:
    for number in [number for number in stripes if number < start.stripe]:
        del stripes[number]
    stripe = stripes[start.stripe]
    if not stripe.decoded:  # otherwise every piece also fed the later slots
        stripe.slots = {slot: columns for slot, columns in stripe.slots.items() if slot >= start.slot}
        stripe.pieces = [piece for piece in stripe.pieces if piece.index >= start.slot]


def unpack_all(entries: Sequence[IndexEntry], stored: Sequence[bytes | memoryview]) -> list[bytes | None]:
    """Return the blocks, with None for any that does not match its CID. Hashes them in parallel, without the GIL."""
    blocks = [_decompressed(entry, data) for entry, data in zip(entries, stored, strict=True)]
    cids = cids_of([block or b"" for block in blocks])
    return [
        block if digest_of(cid) == digest_of(entry.cid) else None
        for entry, block, cid in zip(entries, blocks, cids, strict=True)
    ]


def _decompressed(entry: IndexEntry, stored: bytes | memoryview) -> bytes | None:
    try:
        return bytes(decompress(entry.codec, stored, entry.raw_bytes))
    except FormatError:
        return None


def joined(stripes: dict[int, StripeBytes], plan: Sequence[SlotRange]) -> bytes | memoryview:
    parts: list[bytes | memoryview] = []
    for part in plan:
        lo, data = stripes[part.stripe].slots[part.slot]
        whole = part.lo == lo and part.hi - part.lo == len(data)
        parts.append(data if whole else memoryview(data)[part.lo - lo : part.hi - lo])
    return parts[0] if len(parts) == 1 else b"".join(parts)


def all_pieces(stripes: dict[int, StripeBytes]) -> list[tuple[int, Piece]]:
    """Return every piece with its stripe number."""
    return [(number, piece) for number, stripe in stripes.items() for piece in stripe.pieces]


def pieces_of(stripes: dict[int, StripeBytes], plan: Sequence[SlotRange]) -> list[tuple[int, Piece]]:
    """As `all_pieces`, cut to the bytes from which these ranges may have been copied or decoded."""
    found = []
    for part in plan:
        stripe = stripes[part.stripe]
        is_any_index = stripe.decoded or len(stripe.pieces) == 1  # with k = 1, every fragment is the slot
        for piece in stripe.pieces:
            lo, hi = max(part.lo, piece.lo), min(part.hi, piece.lo + len(piece.data))
            if lo < hi and (is_any_index or piece.index == part.slot):
                found.append((part.stripe, replace(piece, lo=lo, data=memoryview(piece.data)[lo - piece.lo : hi - piece.lo])))
    return found
