"""Recognizes anchors by their sizes. No I/O. content/anchors.py derives them from their keys.

Source: docs/spec/log.md, "The anchor".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds.content.anchors import (
    ANCHOR_ROOMS,
    LEAF_BYTES,
    ROOM_UNIT_BYTES,
    ROOT_DATA_BYTES,
    anchor_bytes,
    find_anchor,
    is_room,
)
from dds.primitives.units import KIB
from dds.wire.heads import ANCHOR_BYTES, Anchor
from dds.wire.ledger import StripeRun
from dds.wire.rooms import Room
from dds.wire.segment import INDEX_HEAD_BYTES, INDEX_ROW_BYTES, EncodingRecord

LINK_BYTES_MAX: Final = 64  # in the root, with the leaf's size
SLACK_BYTES: Final = 16 * KIB  # more than the links, the index and the padding of any anchor


def is_anchor_size(content_bytes: int) -> bool:
    room_bytes, rest = divmod(content_bytes - ROOT_DATA_BYTES, ANCHOR_ROOMS)
    return not rest and is_room(room_bytes)


def room_of(encoding: EncodingRecord) -> int | None:
    """The room of a log's anchor, in bytes; None if this segment cannot be one."""
    leaves = (encoding.index_bytes - INDEX_HEAD_BYTES) // INDEX_ROW_BYTES - 1
    room_bytes = leaves * LEAF_BYTES // ANCHOR_ROOMS
    return (
        room_bytes
        if is_room(room_bytes) and 0 < encoding.index_offset - anchor_bytes(room_bytes) <= leaves * LINK_BYTES_MAX
        else None
    )


def may_be_room(encoding: EncodingRecord) -> bool:
    """Whether the segment has the sizes of a head's or a log's anchor."""
    is_head = (encoding.index_offset, encoding.index_bytes) == (ANCHOR_BYTES, INDEX_HEAD_BYTES + INDEX_ROW_BYTES)
    return is_head or room_of(encoding) is not None


def may_be_anchor(stripes: Sequence[StripeRun]) -> bool:
    """Like `may_be_room`, but from the ledger's stripe sizes, which include padding."""
    size = sum(run.count * run.k * run.slot_bytes for run in stripes)
    units, rest = divmod(size - ROOT_DATA_BYTES, ANCHOR_ROOMS * ROOM_UNIT_BYTES)
    return 0 < size - ANCHOR_BYTES < SLACK_BYTES or (rest < SLACK_BYTES and is_room(units * ROOM_UNIT_BYTES))


def anchor_of(public: bytes, room_bytes: int) -> Anchor:
    """Takes about 20 ms for each MiB of room."""
    found = find_anchor(Room(public, room_bytes))
    return Anchor(found.content, found.segment)
