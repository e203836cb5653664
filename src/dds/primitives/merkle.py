"""Merkle trees over byte strings, RFC 9162 section 2.1 style.

leaf = SHA-256(0x00 || bytes), node = SHA-256(0x01 || left || right); an odd node at the end of a level is promoted unchanged,
which gives the same shape as the RFC's split at the largest power of two. The leaf count is bound by whoever commits to the
root (a fragment record holds it), so a proof is always checked against root *and* count.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from dds.primitives.hashing import Buffer

_sha256 = hashlib.sha256
DIGEST_BYTES = 32
LEAF_PREFIX = b"\x00"
NODE_PREFIX = b"\x01"
EMPTY_ROOT = _sha256(b"").digest()  # RFC 9162: the root of no leaves


def leaf_hash(data: Buffer) -> bytes:
    return _sha256(LEAF_PREFIX + data).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    return _sha256(NODE_PREFIX + left + right).digest()


def leaf_hashes(data: Buffer, leaf_bytes: int) -> list[bytes]:
    """The hashes of `data` cut into leaves of `leaf_bytes`; the last is padded with zero bytes."""
    view = memoryview(data)
    return [
        _sha256((LEAF_PREFIX + view[at : at + leaf_bytes]).ljust(1 + leaf_bytes, b"\x00")).digest()
        for at in range(0, len(view), leaf_bytes)
    ]


def leaf_level(data: Buffer, leaf_bytes: int) -> bytes:
    """`leaf_hashes`, concatenated."""
    return b"".join(leaf_hashes(data, leaf_bytes))


def split_digests(level: bytes) -> list[bytes]:
    return [level[at : at + DIGEST_BYTES] for at in range(0, len(level), DIGEST_BYTES)]


class Tree:
    """A tree over concatenated leaf hashes, computed once for its root and any number of paths."""

    def __init__(self, level: bytes) -> None:
        self._levels: list[bytes] = []  # below the root, the leaves first
        while len(level) > DIGEST_BYTES:
            self._levels.append(level)
            starts = range(0, len(level) - DIGEST_BYTES, 2 * DIGEST_BYTES)
            paired = b"".join([_sha256(NODE_PREFIX + level[at : at + 2 * DIGEST_BYTES]).digest() for at in starts])
            level = paired + level[2 * len(paired) :]
        self.root = level or EMPTY_ROOT

    def path(self, index: int) -> list[bytes]:
        """Siblings from leaf `index` up to the root (levels where the node is promoted contribute none)."""
        starts = [(index >> height ^ 1) * DIGEST_BYTES for height in range(len(self._levels))]
        return [level[at : at + DIGEST_BYTES] for level, at in zip(self._levels, starts, strict=True) if at < len(level)]


def root_of(hashes: Sequence[bytes]) -> bytes:
    """Root over leaf hashes."""
    return Tree(b"".join(hashes)).root


def path_of(hashes: Sequence[bytes], index: int) -> list[bytes]:
    assert 0 <= index < len(hashes)
    return Tree(b"".join(hashes)).path(index)


def path_length(index: int, count: int) -> int:
    """How many siblings the path of leaf `index` in a tree of `count` leaves has."""
    length = 0
    while count > 1:
        length += (index ^ 1) < count
        index, count = index // 2, (count + 1) // 2
    return length


def verify_path(leaf: bytes, index: int, count: int, path: Sequence[bytes], root: bytes) -> bool:
    """Whether `leaf` (a leaf hash) is at `index` in the tree of `count` leaves with `root`."""
    if not 0 <= index < count:
        return False
    current, last = leaf, count - 1
    for sibling in path:
        if not last:
            return False
        while index == last and not index & 1:  # promoted
            index = last = last >> 1
        current = _sha256(b"\x01" + (sibling + current if index & 1 else current + sibling)).digest()
        index, last = index >> 1, last >> 1
    return not last and current == root
