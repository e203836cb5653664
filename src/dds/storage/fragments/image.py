"""The image of a fragment at rest: its bytes, and everything needed to verify them (docs/spec/fragment-store.md).

    head        b"DDSFRAG1" | root 32 | size u32 | CRC of the leaf hashes u32 | CRC of the head so far and the block table u32
    block table CRC-32 of every 64 KiB block of the data, u32 each
    leaf hashes 32 bytes for each leaf of 3,968 bytes
    data        the fragment itself

A sealed image begins with b"DDSSEAL1", has its holder's NodeID after the head, and full sealed leaves as data. Its block table
covers those, while the leaf hashes are the original fragment's. It reads like any other.

All numbers are big endian. An image is either a file or part of a pack. A range read checks the head and the blocks that it
touches, nothing else; a proof reads the leaf hashes and the leaves asked for, so an audit never reads a whole fragment. The
CRCs detect disk errors. The Merkle root, which a deep `verify` recomputes, detects tampering.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from dds.primitives.errors import CorruptError
from dds.primitives.hashing import Buffer
from dds.primitives.ids import ID_BYTES, FragmentRoot
from dds.primitives.merkle import Tree, leaf_level
from dds.primitives.units import KIB, LEAF_BYTES
from dds.proofs.sealing import seal_key, seal_leaves, unseal_leaves
from dds.storage.disk.checksum import crc32
from dds.storage.disk.direct import DIRECT_BYTES_MAX, borrow

MAGIC = b"DDSFRAG1"
SEALED_MAGIC = b"DDSSEAL1"
BLOCK_BYTES = 64 * KIB
HASH_BYTES = 32
IN_PLACE_BYTES_MIN = 512 * KIB  # so a borrowed buffer is at most twice as large as its fragment
_HEAD = struct.Struct(">8s32sIII")
_HEAD_UNSUMMED = _HEAD.size - 4
HEAD_BYTES = _HEAD.size

ReadAt = Callable[[int, int], bytes]  # (length, offset within the image) -> bytes
ViewAt = Callable[[int, int], bytes | memoryview]  # the same, but need not copy


class Layout(NamedTuple):
    """The offsets of an image's parts, in bytes from its start."""

    leaves_at: int
    data_at: int
    length: int


def layout_of(size: int, *, sealed: bool = False) -> Layout:
    leaves = -(-size // LEAF_BYTES)
    holder, stored = (ID_BYTES, leaves * LEAF_BYTES) if sealed else (0, size)
    leaves_at = HEAD_BYTES + holder + 4 * -(-stored // BLOCK_BYTES)
    data_at = leaves_at + HASH_BYTES * leaves
    return Layout(leaves_at, data_at, data_at + stored)


@dataclass(frozen=True, slots=True)
class Image:
    """A fragment ready to be written: `tables` then `data`."""

    root: FragmentRoot
    tables: bytes
    data: Buffer
    aligned: memoryview | None = None  # both, end to end, at the start of a buffer for direct I/O

    @property
    def length(self) -> int:
        return len(self.tables) + len(self.data)


class ImageBuffer:
    """A buffer for one fragment. A large one is placed at its offset in the image, so that it is written without a copy.

    Fill all of `data`, and leave it unchanged while the store has it.
    """

    def __init__(self, size: int) -> None:
        where = layout_of(size)
        self.borrowed = borrow() if size >= IN_PLACE_BYTES_MIN and where.length <= DIRECT_BYTES_MAX else None
        self.data = memoryview(bytearray(size)) if self.borrowed is None else self.borrowed[where.data_at : where.length]

    def __len__(self) -> int:
        return len(self.data)


def build_image(fragment: Buffer | ImageBuffer) -> Image:
    """Hash a fragment once and lay out its image. Bytes that could still change are copied."""
    data, buffer = (fragment.data, fragment.borrowed) if isinstance(fragment, ImageBuffer) else (fragment, None)
    raw = data if buffer is not None or isinstance(memoryview(data).obj, bytes) else bytes(data)
    hashes = leaf_level(raw, LEAF_BYTES)
    image = _laid_out(FragmentRoot(Tree(hashes).root), len(raw), hashes, raw, b"")
    if buffer is None:
        return image
    buffer[: len(image.tables)] = image.tables
    return Image(image.root, image.tables, raw, buffer[: image.length])


def build_sealed(root: FragmentRoot, data: bytes, holder: bytes) -> Image:
    """Build a fragment's sealed image, and check that it unseals correctly. Takes about half a second for 1 MiB.

    Raises:
        CorruptError: it does not.
    """
    assert len(holder) == ID_BYTES
    sealed = seal_leaves(seal_key(holder, root), data)
    image = _laid_out(root, len(data), leaf_level(data, LEAF_BYTES), sealed, holder)
    whole = image.tables + image.data
    verify(lambda length, at: whole[at : at + length], root, len(data), deep=True)
    return image


def _laid_out(root: FragmentRoot, size: int, leaves: bytes, raw: Buffer, holder: bytes) -> Image:
    crcs = _block_crcs(raw)
    blocks = holder + struct.pack(f">{len(crcs)}I", *crcs)
    head = _HEAD.pack(SEALED_MAGIC if holder else MAGIC, root, size, crc32(leaves), 0)[:_HEAD_UNSUMMED]
    summed = crc32(blocks, crc32(head)).to_bytes(4, "big")
    return Image(root, b"".join((head, summed, blocks, leaves)), raw)


def _block_crcs(raw: Buffer) -> list[int]:
    view = memoryview(raw)
    return [crc32(view[at : at + BLOCK_BYTES]) for at in range(0, len(view), BLOCK_BYTES)]


class _Head(NamedTuple):
    leaves_crc: int
    block_crcs: list[int]
    where: Layout
    holder: bytes  # empty: not sealed


def _read_head(read: ViewAt, root: FragmentRoot, size: int) -> _Head:
    """Read and verify the head and block table of the expected fragment."""
    where, table_at = layout_of(size), HEAD_BYTES
    raw = bytes(read(where.leaves_at, 0))
    if raw.startswith(SEALED_MAGIC):
        where, table_at = layout_of(size, sealed=True), HEAD_BYTES + ID_BYTES
        raw = bytes(read(where.leaves_at, 0))
    if len(raw) != where.leaves_at:
        raise corrupt(root, "its image is truncated")
    magic, found, found_size, leaves_crc, summed = _HEAD.unpack_from(raw)
    body = memoryview(raw)
    if magic not in (MAGIC, SEALED_MAGIC) or crc32(body[HEAD_BYTES:], crc32(body[:_HEAD_UNSUMMED])) != summed:
        raise corrupt(root, "its header fails its checksum")
    if found != root or found_size != size:
        raise corrupt(root, "a different fragment is stored in its place")
    block_crcs = list(struct.unpack(f">{len(raw[table_at:]) // 4}I", raw[table_at:]))
    return _Head(leaves_crc, block_crcs, where, raw[HEAD_BYTES:table_at])


def identify(raw: bytes) -> tuple[FragmentRoot, int] | None:
    """The root and size of the fragment, if `raw` is exactly an intact image."""
    if len(raw) < HEAD_BYTES:
        return None
    magic, root, size, _, _ = _HEAD.unpack_from(raw)
    if len(raw) != layout_of(size, sealed=magic == SEALED_MAGIC).length:
        return None
    try:
        verify(lambda length, at: raw[at : at + length], root, size, deep=False)
    except CorruptError:
        return None
    return root, size


def corrupt(root: bytes, why: str) -> CorruptError:
    return CorruptError(f"fragment {root.hex()[:16]} is damaged at rest: {why}", root=root)


def read_range(read: ViewAt, root: FragmentRoot, size: int, offset: int, length: int) -> bytes | memoryview:
    """Read bytes [offset, offset + length) of a fragment, verifying every block touched.

    Raises:
        CorruptError: a checksum fails, or the image is not this fragment's.
    """
    return _read_plain(read, root, _read_head(read, root, size), offset, length)


def _read_plain(read: ViewAt, root: FragmentRoot, head: _Head, offset: int, length: int) -> bytes | memoryview:
    if not head.holder:
        return _read_stored(read, root, head, offset, length)
    first, last = offset // LEAF_BYTES, -(-(offset + length) // LEAF_BYTES)
    sealed = _read_stored(read, root, head, first * LEAF_BYTES, (last - first) * LEAF_BYTES)
    return unseal_leaves(seal_key(head.holder, root), bytes(sealed), first)[offset % LEAF_BYTES :][:length]


def read_sealed(read: ReadAt, root: FragmentRoot, size: int, holder: bytes, first: int, count: int) -> bytes:
    """Return leaves [first, first + count) sealed for `holder`. This is slow unless they are stored sealed.

    Raises:
        CorruptError
    """
    head, start = _read_head(read, root, size), first * LEAF_BYTES
    if head.holder == holder:
        return bytes(_read_stored(read, root, head, start, count * LEAF_BYTES))
    return seal_leaves(
        seal_key(holder, root), bytes(read_range(read, root, size, start, min(size - start, count * LEAF_BYTES))), first
    )


def _read_stored(read: ViewAt, root: FragmentRoot, head: _Head, offset: int, length: int) -> bytes | memoryview:
    first, last = offset // BLOCK_BYTES, -(-(offset + length) // BLOCK_BYTES)
    start, stop = first * BLOCK_BYTES, min(head.where.length - head.where.data_at, last * BLOCK_BYTES)
    raw = read(stop - start, head.where.data_at + start)
    if len(raw) != stop - start:
        raise corrupt(root, "its data is truncated")
    if _block_crcs(raw) != head.block_crcs[first:last]:
        raise corrupt(root, "its data fails its checksum")
    return raw if len(raw) == length else raw[offset - start : offset - start + length]


def _read_level(read: ReadAt, root: FragmentRoot, head: _Head) -> bytes:
    where = head.where
    raw = read(where.data_at - where.leaves_at, where.leaves_at)
    if len(raw) != where.data_at - where.leaves_at or crc32(raw) != head.leaves_crc:
        raise corrupt(root, "its leaf hashes fail their checksum")
    return raw


def read_leaves(read: ReadAt, root: FragmentRoot, size: int, first: int, count: int) -> tuple[list[bytes], list[list[bytes]]]:
    """Leaves [first, first + count) as stored (the fragment's last one unpadded) and their Merkle paths.

    Raises:
        CorruptError
    """
    head = _read_head(read, root, size)
    tree = Tree(_read_level(read, root, head))
    if tree.root != root:
        raise corrupt(root, "its leaf hashes do not match its root")
    start, stop = first * LEAF_BYTES, min(size, (first + count) * LEAF_BYTES)
    raw = bytes(_read_plain(read, root, head, start, stop - start))
    leaves = [raw[at : at + LEAF_BYTES] for at in range(0, len(raw), LEAF_BYTES)]
    return leaves, [tree.path(index) for index in range(first, first + count)]


def verify(read: ReadAt, root: FragmentRoot, size: int, *, deep: bool) -> None:
    """Check every checksum of an image; `deep` also recomputes leaf hashes and root from the data.

    Raises:
        CorruptError
    """
    head = _read_head(read, root, size)
    stored = _read_level(read, root, head)
    if not deep:
        _read_stored(read, root, head, 0, head.where.length - head.where.data_at)
    elif leaf_level(_read_plain(read, root, head, 0, size), LEAF_BYTES) != stored or Tree(stored).root != root:
        raise corrupt(root, "its data does not match its root")
