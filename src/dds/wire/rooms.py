"""Room messages: what a holder promises instead of fragments, and the encoding record of a segment without any.

    GET /v1/rooms/{segment} the Room of a share without fragments
    a receipt's contract    reservation 32 | stripes hash 32 | public key 32 | the log's room in bytes u32, 0 for a head
    blank fragment roots    the public key for index 0, H("dds/blank/v1", public key) for the others

No data hashes to these roots, so a blank record cannot be mistaken for data. Source: docs/spec/rooms.md.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.errors import FormatError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import FragmentRoot, SegmentID, SegmentRoot
from dds.primitives.keys import PUBLIC_KEY_BYTES
from dds.wire.codec import Message
from dds.wire.receipts import CONTRACT_BYTES_MAX
from dds.wire.segment import EncodingRecord, FragmentRecord, StripeShape, leaf_count_of

ROOMS_PATH: Final = "/v1/rooms"
ROOM_REPLY_BYTES_MAX: Final = 64
_TERMS: Final = struct.Struct(">32sI")


class Room(Message, frozen=True):
    """The head or log that a segment's holders keep."""

    key: Annotated[bytes, Meta(min_length=PUBLIC_KEY_BYTES, max_length=PUBLIC_KEY_BYTES)]
    log_bytes: Annotated[int, Meta(ge=0, lt=1 << 32)] = 0  # 0: a head

    @property
    def kind(self) -> str:
        return "log" if self.log_bytes else "head"


def room_terms(room: Room | None) -> bytes:
    """The bytes that follow the stripes' hash in the contract field of a commit and its receipt."""
    return b"" if room is None else _TERMS.pack(room.key, room.log_bytes)


def room_from(terms: bytes) -> Room | None:
    """
    Raises:
        FormatError
    """
    if len(terms) not in (0, _TERMS.size):
        raise FormatError("the terms of a room are malformed")
    return Room(*_TERMS.unpack(terms)) if terms else None


def room_named(contract: bytes) -> Room | None:
    """The room named in the contract field of a commit or a receipt. Raises as `room_from`."""
    return room_from(contract[CONTRACT_BYTES_MAX:])


def blank_records(key: bytes, stripes: Sequence[StripeShape]) -> tuple[tuple[FragmentRecord, ...], ...]:
    roots = FragmentRoot(key), FragmentRoot(tagged_hash(b"dds/blank/v1", key))
    return tuple(
        tuple(
            FragmentRecord(roots[index > 0], shape.slot_bytes, index, leaf_count_of(shape.slot_bytes))
            for index in range(shape.k + shape.m)
        )
        for shape in stripes
    )


def is_blank(key: bytes, stripes: Sequence[StripeShape], root: SegmentRoot | bytes) -> bool:
    """Whether `root` is that of the blank record. With one index only, a fragment's real root could pass for a key."""
    record = EncodingRecord(SegmentID(b""), "", 0, 0, tuple(stripes), blank_records(key, stripes))
    return record.width > 1 and record.root() == root
