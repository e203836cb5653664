"""Sharded directories: a hash array mapped trie of directory entries.

Decides which bucket of which shard an entry lies in, and builds the shards in post-order from entries that come in hash
order, holding only the shards on the path to the current one.
Source: UnixFS specification, "HAMTDirectory"; fanout 256 by IPIP-499. Two traps: the hash is the first half of murmur3-x64-128,
big-endian, consumed from its most significant bits; the bitfield is big-endian with leading zero bytes trimmed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import mmh3

from dds.content.block import Built
from dds.content.dagpb import PBNode, encode_entry, encode_node
from dds.content.unixfs import MURMUR3_X64_64, NO_METADATA, DataType, Metadata, UnixFSData, encode_unixfs
from dds.primitives.cid import DAG_PB
from dds.primitives.errors import LimitError

if TYPE_CHECKING:
    from dds.content.block import Output

FANOUT: Final = 256
HASH_BITS: Final = 64
_Link = tuple[int, bytes, int]  # the bucket, the encoded link, and its Tsize


def name_hash(name: bytes) -> bytes:
    """A name's 8-byte hash: one byte per level at fanout 256, first byte first."""
    return mmh3.mmh3_x64_128_digest(name)[7::-1]


def hash_order(names: Iterable[bytes]) -> list[bytes]:
    """The order in which a post-order traversal of the sharded directory meets its entries."""
    return sorted(names, key=name_hash)


class ShardBuilder:
    """Builds the trie over `names`, distinct and in hash order; `add` takes their subtrees in the same order.

    Raises:
        LimitError: two names share all 64 bits of their hash.
    """

    def __init__(self, out: Output, names: list[bytes]) -> None:
        self._out = out
        self._names = list(names)
        self._keys = list(map(name_hash, names))
        self._next = 0
        self._path = b""  # buckets from the root to the innermost open shard
        self._open: list[list[_Link]] = [[]]  # links of the open shards, root first
        for at in range(1, len(names)):
            if self._keys[at] == self._keys[at - 1]:
                raise LimitError(
                    f"the names {names[at - 1]!r} and {names[at]!r} have the same 64-bit hash: no directory can hold both"
                )

    def add(self, child: Built) -> None:
        at, self._next = self._next, self._next + 1
        key, name = self._keys[at], self._names[at]
        before = _shared(key, self._keys[at - 1]) if at else 0
        behind = _shared(key, self._keys[at + 1]) if at + 1 < len(self._keys) else 0
        while len(self._path) < max(before, behind):  # descend until the entry is alone in its bucket
            self._path += key[len(self._path) : len(self._path) + 1]
            self._open.append([])
        self._link(key[len(self._path)], name, child)
        while len(self._path) > behind:  # close now: the next entry's blocks must come after the shards that end here
            self._close()

    def is_bucket(self, count: int) -> bool:
        """Whether the next `count` entries, at least two, are all that one link of the root leads to."""
        first, last = self._next, self._next + count - 1
        bucket = self._keys[first][0]
        is_last = last + 1 == len(self._keys) or self._keys[last + 1][0] != bucket
        return count > 1 and not self._path and self._keys[last][0] == bucket and is_last

    def add_bucket(self, count: int, shard: Built) -> None:
        """Add such entries by their finished shard."""
        self._link(self._keys[self._next][0], b"", shard)
        self._next += count

    def drop(self, at: int) -> None:
        """See `DirectoryBuilder.drop`."""
        del self._names[at], self._keys[at]

    def finish(self, metadata: Metadata = NO_METADATA) -> Built:
        return emit_shard(self._out, self._open.pop(), metadata)

    def _close(self) -> None:
        built = emit_shard(self._out, self._open.pop())
        bucket, self._path = self._path[-1], self._path[:-1]
        self._link(bucket, b"", built)

    def _link(self, bucket: int, name: bytes, child: Built) -> None:
        self._open[-1].append(shard_link(bucket, name, child))


def shard_link(bucket: int, name: bytes, child: Built) -> _Link:
    """Without a name, it leads to a shard of the next level."""
    return bucket, encode_entry(child.cid, b"%02X%s" % (bucket, name), child.tsize), child.tsize


def emit_shard(out: Output, links: list[_Link], metadata: Metadata = NO_METADATA) -> Built:
    bits = sum(1 << bucket for bucket, _, _ in links)
    data = UnixFSData(
        DataType.HAMT_SHARD,
        data=bits.to_bytes((bits.bit_length() + 7) // 8, "big"),
        hash_type=MURMUR3_X64_64,
        fanout=FANOUT,
        metadata=metadata,
    )
    block = b"".join([link for _, link, _ in links]) + encode_node(PBNode((), encode_unixfs(data)))
    return Built(out.emit(block, DAG_PB), len(block) + sum([tsize for _, _, tsize in links]), 0)


def _shared(one: bytes, other: bytes) -> int:
    """How many leading bytes two hashes share."""
    return (HASH_BITS - (int.from_bytes(one) ^ int.from_bytes(other)).bit_length()) // 8
