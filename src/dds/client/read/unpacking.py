"""Turns downloaded stripe columns into verified blocks. No I/O; a large batch runs in a thread."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.transfer.stripe import Piece
from dds.erasure.compression import decompress
from dds.erasure.layout import SlotRange
from dds.primitives.cid import matches
from dds.primitives.errors import FormatError
from dds.wire.segment import IndexEntry

BLOCKS_AT_ONCE: Final = 16  # verified before their columns are freed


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
    for at, (entry, plan) in enumerate(zip(entries, plans, strict=True)):
        if at and at % BLOCKS_AT_ONCE == 0 and plan:
            _drop_before(stripes, plan[0])
        stored = joined(stripes, plan)
        if (block := unpack(entry, stored)) is None:
            break
        found.append((block, stored))
    return found


def _drop_before(stripes: dict[int, StripeBytes], start: SlotRange) -> None:
    for number in [number for number in stripes if number < start.stripe]:
        del stripes[number]
    stripe = stripes[start.stripe]
    if not stripe.decoded:  # otherwise every piece also fed the later slots
        stripe.slots = {slot: columns for slot, columns in stripe.slots.items() if slot >= start.slot}
        stripe.pieces = [piece for piece in stripe.pieces if piece.index >= start.slot]


def unpack(entry: IndexEntry, stored: bytes | memoryview) -> bytes | None:
    """Return the block, or None if the stored bytes do not match its CID."""
    try:
        block = bytes(decompress(entry.codec, stored, entry.raw_bytes))
    except FormatError:
        return None
    return block if matches(entry.cid, block) else None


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
