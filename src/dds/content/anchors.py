"""The anchor of a head or log: filler derived from the key, so that its ContentID and segment id are too. No I/O.

A log's anchor is a UnixFS file whose root carries its own data; a head's is one block. All blocks are incompressible, so every
release derives the same segment. A room has the same addresses but stores no filler. Source: docs/spec/rooms.md.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from dds.content.block import Block
from dds.content.dagpb import PBLink, PBNode, encode_node
from dds.content.unixfs import DataType, UnixFSData, encode_unixfs
from dds.primitives.cid import CID, DAG_PB, cid_of
from dds.primitives.ids import SegmentID
from dds.primitives.units import KIB, MIB
from dds.wire.heads import ANCHOR_BYTES, ANCHORS_CACHED_MAX, anchor_block
from dds.wire.rooms import Room
from dds.wire.segment import CODEC_PLAIN, INDEX_HEAD_BYTES, INDEX_ROW_BYTES, IndexEntry, encode_index, segment_id_of

ROOM_UNIT_BYTES: Final = 256 * KIB
ROOM_BYTES_MAX: Final = 12 * MIB  # the anchor fits one segment of any geometry
ANCHOR_ROOMS: Final = 5  # at 10+6, the fragments take 8 times the room, which pays for 7 copies of the log
LEAF_BYTES: Final = 640 * KIB
LEAVES_PER_UNIT: Final = ANCHOR_ROOMS * ROOM_UNIT_BYTES // LEAF_BYTES
ROOT_DATA_BYTES: Final = 98_321  # outweighs the compressible links, and is an unlikely size for other content


class AnchorLayout(NamedTuple):
    content: CID
    segment: SegmentID
    entries: tuple[IndexEntry, ...]
    index_raw: bytes

    @property
    def block_bytes(self) -> int:
        return self.entries[-1].offset + self.entries[-1].stored_bytes


def is_room(room_bytes: int) -> bool:
    return 0 < room_bytes <= ROOM_BYTES_MAX and not room_bytes % ROOM_UNIT_BYTES


def anchor_bytes(room_bytes: int) -> int:
    """An anchor's size as a file; `room_bytes` is 0 for a head."""
    return ANCHOR_ROOMS * room_bytes + ROOT_DATA_BYTES if room_bytes else ANCHOR_BYTES


def anchor_blocks(public: bytes, room_bytes: int) -> Iterator[Block]:
    """Yield the leaves, then the root. A head (`room_bytes` 0) has only one block."""
    if not room_bytes:
        block = anchor_block(public)
        yield Block(cid_of(block), block)
        return
    leaves = []
    for number in range(1, room_bytes // ROOM_UNIT_BYTES * LEAVES_PER_UNIT + 1):
        leaf = _filler(public, number, LEAF_BYTES)
        leaves.append(cid_of(leaf))
        yield Block(leaves[-1], leaf)
    root = _root(public, room_bytes, leaves)
    yield Block(cid_of(root, DAG_PB), root)


@lru_cache(ANCHORS_CACHED_MAX)
def find_anchor(room: Room) -> AnchorLayout:
    """Takes about 20 ms for each MiB of a log's room."""
    entries, offset = [], 0
    for block in anchor_blocks(room.key, room.log_bytes):
        entries.append(IndexEntry(block.cid, offset, len(block.data), len(block.data), CODEC_PLAIN))
        offset += len(block.data)
    index = encode_index(entries)
    return AnchorLayout(entries[-1].cid, segment_id_of(index), tuple(entries), index)


def anchor_sizes(room_bytes: int) -> tuple[int, int]:
    """The bytes of an anchor's blocks and of its index. They are the same for every key, so no leaf is derived."""
    leaves = room_bytes // ROOM_UNIT_BYTES * LEAVES_PER_UNIT
    last_bytes = len(_root(b"", room_bytes, [cid_of(b"")] * leaves)) if leaves else ANCHOR_BYTES
    return leaves * LEAF_BYTES + last_bytes, INDEX_HEAD_BYTES + (leaves + 1) * INDEX_ROW_BYTES


def is_anchor_of(room: Room, segment_id: bytes) -> bool:
    """`room` may be untrusted input."""
    return (not room.log_bytes or is_room(room.log_bytes)) and find_anchor(room).segment == segment_id


def derive_block(room: Room, entry: IndexEntry) -> bytes:
    """Regenerate one of the blocks that `find_anchor` lists."""
    *leaves, root = find_anchor(room).entries
    if entry != root:
        return _filler(room.key, leaves.index(entry) + 1, LEAF_BYTES)
    return _root(room.key, room.log_bytes, [each.cid for each in leaves]) if leaves else anchor_block(room.key)


def _root(public: bytes, room_bytes: int, leaves: Sequence[CID]) -> bytes:
    data, sizes = _filler(public, 0, ROOT_DATA_BYTES), (LEAF_BYTES,) * len(leaves)
    file = UnixFSData(DataType.FILE, data=data, filesize=anchor_bytes(room_bytes), blocksizes=sizes)
    return encode_node(PBNode(tuple(PBLink(cid, b"", LEAF_BYTES) for cid in leaves), encode_unixfs(file)))


def _filler(public: bytes, number: int, size_bytes: int) -> bytes:
    return hashlib.shake_128(b"dds/log-anchor/v1" + public + bytes([number])).digest(size_bytes)
