"""The anchor of a log: filler that follows from the log's key and room, so that its segment id does too. No I/O.

It is a UnixFS file whose root carries data of its own. No block compresses, so every release stores the same segment.
Source: docs/spec/log.md, "The anchor".
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from dds.content.block import Block
from dds.content.dagpb import PBLink, PBNode, encode_node
from dds.content.unixfs import DataType, UnixFSData, encode_unixfs
from dds.primitives.cid import DAG_PB, cid_of
from dds.primitives.units import KIB, MIB
from dds.wire.heads import ANCHORS_CACHED_MAX, Anchor
from dds.wire.segment import (
    CODEC_PLAIN,
    INDEX_HEAD_BYTES,
    INDEX_ROW_BYTES,
    EncodingRecord,
    IndexEntry,
    encode_index,
    segment_id_of,
)

ROOM_UNIT_BYTES: Final = 256 * KIB
ROOM_BYTES_MAX: Final = 12 * MIB  # the anchor fits one segment of any geometry
ANCHOR_ROOMS: Final = 5  # coded 10 + 6 that makes 8 rooms of fragments, which pay for 7 copies of the log
LEAF_BYTES: Final = 640 * KIB
LEAVES_PER_UNIT: Final = ANCHOR_ROOMS * ROOM_UNIT_BYTES // LEAF_BYTES
ROOT_DATA_BYTES: Final = 98_321  # outweighs the links, which compress; and a size that other content avoids
LINK_BYTES_MAX: Final = 64  # in the root, with the leaf's size


def is_room(room_bytes: int) -> bool:
    return 0 < room_bytes <= ROOM_BYTES_MAX and not room_bytes % ROOM_UNIT_BYTES


def anchor_bytes(room_bytes: int) -> int:
    return ANCHOR_ROOMS * room_bytes + ROOT_DATA_BYTES


def is_anchor_size(content_bytes: int) -> bool:
    room_bytes, rest = divmod(content_bytes - ROOT_DATA_BYTES, ANCHOR_ROOMS)
    return not rest and is_room(room_bytes)


def room_of(encoding: EncodingRecord) -> int | None:
    """None: this segment cannot be the anchor of a log."""
    leaves = (encoding.index_bytes - INDEX_HEAD_BYTES) // INDEX_ROW_BYTES - 1
    room_bytes = leaves * LEAF_BYTES // ANCHOR_ROOMS
    return (
        room_bytes
        if is_room(room_bytes) and 0 < encoding.index_offset - anchor_bytes(room_bytes) <= leaves * LINK_BYTES_MAX
        else None
    )


def anchor_blocks(public: bytes, room_bytes: int) -> Iterator[Block]:
    """The leaves, then the root."""
    links = []
    for number in range(1, room_bytes // ROOM_UNIT_BYTES * LEAVES_PER_UNIT + 1):
        leaf = _filler(public, number, LEAF_BYTES)
        links.append(PBLink(cid_of(leaf), b"", LEAF_BYTES))
        yield Block(links[-1].cid, leaf)
    data, sizes = _filler(public, 0, ROOT_DATA_BYTES), (LEAF_BYTES,) * len(links)
    file = UnixFSData(DataType.FILE, data=data, filesize=anchor_bytes(room_bytes), blocksizes=sizes)
    root = encode_node(PBNode(tuple(links), encode_unixfs(file)))
    yield Block(cid_of(root, DAG_PB), root)


@lru_cache(ANCHORS_CACHED_MAX)
def anchor_of(public: bytes, room_bytes: int) -> Anchor:
    """Takes about 20 ms for each MiB of room."""
    entries, offset = [], 0
    for block in anchor_blocks(public, room_bytes):
        entries.append(IndexEntry(block.cid, offset, len(block.data), len(block.data), CODEC_PLAIN))
        offset += len(block.data)
    return Anchor(entries[-1].cid, segment_id_of(encode_index(entries)))


def _filler(public: bytes, number: int, size_bytes: int) -> bytes:
    return hashlib.shake_128(b"dds/log-anchor/v1" + public + bytes([number])).digest(size_bytes)
