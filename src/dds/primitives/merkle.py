"""Merkle trees over byte strings, RFC 9162 section 2.1 style.

leaf = SHA-256(0x00 || bytes), node = SHA-256(0x01 || left || right); an odd node at the end of a level is promoted unchanged,
which gives the same shape as the RFC's split at the largest power of two. The leaf count is bound by whoever commits to the
root (a fragment record holds it), so a proof is always checked against root *and* count.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from dds.primitives.hashing import Buffer
from dds.primitives.lanes import DIGEST_BYTES, KERNEL, hash_rows, split_digests

_sha256 = hashlib.sha256
LEAF_PREFIX = b"\x00"
NODE_PREFIX = b"\x01"
EMPTY_ROOT = _sha256(b"").digest()  # RFC 9162: the root of no leaves


def leaf_hash(data: Buffer) -> bytes:
    return _sha256(LEAF_PREFIX + data).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    return _sha256(b"\x01" + left + right).digest()


def leaf_level(data: Buffer, leaf_bytes: int) -> bytes:
    """The concatenated hashes of `data` cut into leaves of `leaf_bytes`; the last is padded with zero bytes."""
    return hash_rows((data, padded_rest(data, leaf_bytes)), leaf_bytes, LEAF_PREFIX)


def padded_rest(data: Buffer, leaf_bytes: int) -> bytes:
    """The remainder after the full leaves, padded to a leaf; empty if there is none."""
    rest = len(data) % leaf_bytes
    return bytes(data[-rest:]).ljust(leaf_bytes, b"\x00") if rest else b""


def leaf_hashes(data: Buffer, leaf_bytes: int) -> list[bytes]:
    return split_digests(leaf_level(data, leaf_bytes))


class Tree:
    """A tree over concatenated leaf hashes, computed once for its root and any number of paths."""

    def __init__(self, level: bytes) -> None:
        self._levels: list[bytes] = []  # below the root, the leaves first
        while len(level) > DIGEST_BYTES:
            self._levels.append(level)
            paired = hash_rows((level,), 2 * DIGEST_BYTES, NODE_PREFIX)
            level = paired + level[2 * len(paired) :]
        self.root = level or EMPTY_ROOT

    def path(self, index: int) -> list[bytes]:
        """Siblings from leaf `index` up to the root (levels where the node is promoted contribute none)."""
        starts = [(index >> height ^ 1) * DIGEST_BYTES for height in range(len(self._levels))]
        return [level[at : at + DIGEST_BYTES] for level, at in zip(self._levels, starts, strict=True) if at < len(level)]


_PROBE = bytes(range(251)) * DIGEST_BYTES  # as in lanes.py, compiled code is used only if it agrees on this machine
_compiled_root = KERNEL.root if KERNEL.root and KERNEL.root(_PROBE, NODE_PREFIX) == Tree(_PROBE).root else None


def level_root(level: bytes) -> bytes:
    """`Tree(level).root`, for a fragment's leaves in a third of the time."""
    return _compiled_root(level, NODE_PREFIX) if _compiled_root and level else Tree(level).root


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
