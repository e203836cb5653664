"""One stripe: from data to n fragments with their records, and back from any k of them.

Also used on its own: to re-encode a stripe for a replacement node, to repair one fragment, and to decode stripes for a change
of class. `rebuild_fragment` verifies its result against the record.
Source: docs/spec/segments.md, "Geometry".
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from dds.erasure.fragment_tree import fragment_root, matches_record
from dds.erasure.reed_solomon import decode, encode
from dds.primitives.errors import FormatError, IntegrityError
from dds.primitives.hashing import Buffer
from dds.wire.segment import FragmentRecord, StripeShape, leaf_count_of


class Rereadable(NamedTuple):
    """A block whose stored bytes `read` can read again. It may extend beyond the stripe that lists it, on either side."""

    offset: int  # from the start of the stripe's data
    size_bytes: int
    read: Callable[[], bytes]


@dataclass(frozen=True, slots=True)
class EncodedStripe:
    """The n = k + m fragments of one stripe of a segment, by index, and their records."""

    number: int
    shape: StripeShape
    fragments: tuple[bytes, ...]
    records: tuple[FragmentRecord, ...]
    rereadable: tuple[Rereadable, ...] = ()  # by offset


def encode_stripe(shape: StripeShape, data: Buffer | Sequence[Buffer], number: int = 0) -> EncodedStripe:
    """Encode `shape.data_bytes` bytes of data space, given in one buffer or in consecutive pieces.

    A `bytes` piece that fills a slot exactly becomes that slot's fragment without a copy.

    Raises:
        FormatError: the number of bytes does not match the shape.
    """
    pieces = [data] if isinstance(data, bytes | bytearray | memoryview) else data
    total = sum(len(piece) for piece in pieces)
    if total != shape.data_bytes:
        raise FormatError(f"{total} bytes for a stripe of {shape.data_bytes}", actual=total, expected=shape.data_bytes)
    slots = cut_slots(shape, pieces)
    fragments = (*slots, *encode(shape.k, shape.m, slots))
    roots = [fragment_root(slots[0])] * len(fragments) if shape.k == 1 else map(fragment_root, fragments)
    size, leaves = shape.slot_bytes, leaf_count_of(shape.slot_bytes)
    records = tuple(FragmentRecord(root, size, index, leaves) for index, root in enumerate(roots))
    return EncodedStripe(number, shape, fragments, records)


def cut_slots(shape: StripeShape, pieces: Sequence[Buffer]) -> list[bytes]:
    """The k slots of a stripe's data, the last ones padded with zero bytes."""
    slots: list[bytes] = []
    room, parts = shape.slot_bytes, list[Buffer]()
    for piece in pieces:
        at = 0
        while at < len(piece):
            taken = min(room, len(piece) - at)
            parts.append(piece if taken == len(piece) else memoryview(piece)[at : at + taken])
            at, room = at + taken, room - taken
            if not room:
                slots.append(_joined(parts))
                room, parts = shape.slot_bytes, []
    if parts:
        slots.append(b"".join((*parts, bytes(room))))
    return slots + [bytes(shape.slot_bytes)] * (shape.k - len(slots))


def decode_stripe(shape: StripeShape, have: Mapping[int, Buffer]) -> bytes:
    """Decode the stripe's data from any k complete, verified fragments.

    Raises:
        NotEnoughFragments, FormatError.
    """
    _check_sizes(shape, have)
    slots = decode(shape.k, shape.m, have, range(shape.k))
    return b"".join(slots[slot] for slot in range(shape.k))[: shape.data_bytes]


def rebuild_fragment(shape: StripeShape, record: FragmentRecord, have: Mapping[int, Buffer]) -> bytes:
    """Rebuild one fragment, data or parity, from any k complete others, and verify it against its record.

    Raises:
        NotEnoughFragments, FormatError.
        IntegrityError: an input was corrupt, or the stripe was encoded wrongly.
    """
    _check_sizes(shape, have)
    fragment = decode(shape.k, shape.m, have, [record.index])[record.index]
    if not matches_record(record, fragment):
        raise IntegrityError(f"rebuilt fragment {record.index} does not match its record", index=record.index)
    return fragment


def _joined(parts: list[Buffer]) -> bytes:
    only = parts[0]
    return only if len(parts) == 1 and isinstance(only, bytes) else b"".join(parts)


def _check_sizes(shape: StripeShape, have: Mapping[int, Buffer]) -> None:
    if any(len(fragment) != shape.slot_bytes for fragment in have.values()):
        raise FormatError(f"a fragment does not have the stripe's slot size of {shape.slot_bytes} bytes")
