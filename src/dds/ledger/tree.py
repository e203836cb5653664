"""The state's entries as a Merkle tree of 2^16 buckets: the app hash, and proofs that an entry is, or is not, in it.

    bucket   the first two bytes of SHA-256(key), big endian
    leaf     SHA-256(0x00 || for each entry, ascending by key: u16 length of key || key || SHA-256(value))
    node     SHA-256(0x01 || left || right), 16 levels
    a bucket of more than SPLIT_MAX entries is split: its leaf is SHA-256(0x02 || 16 leaves), one for each last nibble of
    its keys; a part that is still too large is split by the nibble before that, and so on

Computes hashes and proofs, and caches the committed entries of recently used buckets, which come from a `Loader`. Changes are
first staged, which modifies nothing, and then kept.

One thread may stage and keep while others `get`; `prove` and `root` must not run concurrently with `keep`.
Source: docs/spec/ledger.md, "App hash and proofs".
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from dds.wire.ledger_api import BUCKET_COUNT, DEEPER_MAX, KEY_BYTES_MAX, PROOF_DEPTH, Listed, Proof

HASH_BYTES: Final = 32
SPLIT_MAX: Final = 256  # the most entries that are hashed and proven as one list
FANOUT: Final = 16
CACHED_ENTRIES_MAX: Final = 400_000  # about 200 MB; applies only with a Loader
Loader = Callable[[int], Iterable[tuple[bytes, bytes]]]  # a bucket's (key, value), ascending by key
Bucket = dict[bytes, bytes]  # key -> SHA-256(value) || value, ascending by key

_sha256 = hashlib.sha256
EMPTY_LEAF: Final = _sha256(b"\x00").digest()


def bucket_of(key: bytes) -> int:
    return int.from_bytes(_sha256(key).digest()[:2], "big")


def leaf_of(listing: Iterable[tuple[bytes, bytes]]) -> bytes:
    """A bucket's leaf; `listing` is (key, SHA-256 of its value), ascending by key."""
    return _hashed([(key, value_hash) for key, value_hash in listing], 0)


def _hashed(listing: Sequence[tuple[bytes, bytes]], depth: int) -> bytes:
    if len(listing) > SPLIT_MAX and depth < DEEPER_MAX:
        return _sha256(b"\x02" + b"".join(_children(listing, depth))).digest()
    parts = [b"\x00"]
    for key, value_hash in listing:
        parts += (len(key).to_bytes(2, "big"), key, value_hash)
    return _sha256(b"".join(parts)).digest()


def _children(listing: Sequence[tuple[bytes, bytes]], depth: int) -> list[bytes]:
    groups: list[list[tuple[bytes, bytes]]] = [[] for _ in range(FANOUT)]
    for entry in listing:
        groups[_turn(entry[0], depth)].append(entry)
    return [_hashed(group, depth + 1) for group in groups]


def _turn(key: bytes, depth: int) -> int:
    """A key's branch below its bucket, taken from its end: ids are hashes, and numbers differ in their last bytes."""
    at = depth // 2
    return (key[-1 - at] >> (4 * (depth % 2)) & 15) if at < len(key) else 0


def verify_proof(proof: Proof, key: bytes, value: bytes | None, root: bytes) -> bool:
    """Whether the state under `root` has `value` at `key`, or for None has no entry there."""
    keys = [entry.key for entry in proof.entries]
    bucket = bucket_of(key)
    if any(first >= second for first, second in pairwise(keys)):
        return False
    above, below = proof.siblings[:PROOF_DEPTH], proof.siblings[PROOF_DEPTH:]
    levels, rest = divmod(len(below), FANOUT - 1)
    way = [_turn(key, depth) for depth in range(levels)]
    if any(bucket_of(listed) != bucket for listed in keys) or len(above) != PROOF_DEPTH or rest:
        return False
    if any([_turn(listed, depth) for depth in range(levels)] != way for listed in keys):
        return False
    found = next((entry.value_hash for entry in proof.entries if entry.key == key), None)
    if found != (None if value is None else _sha256(value).digest()):
        return False
    leaf = _hashed([(entry.key, entry.value_hash) for entry in proof.entries], levels)
    for depth in reversed(range(levels)):
        others = below[depth * (FANOUT - 1) : (depth + 1) * (FANOUT - 1)]
        leaf = _sha256(b"\x02" + b"".join((*others[: way[depth]], leaf, *others[way[depth] :]))).digest()
    return _climb(bucket, leaf, above) == root


def _climb(bucket: int, leaf: bytes, siblings: Sequence[bytes]) -> bytes:
    at, current = BUCKET_COUNT + bucket, leaf
    for sibling in siblings:
        pair = sibling + current if at & 1 else current + sibling
        at, current = at >> 1, _sha256(b"\x01" + pair).digest()
    return current


def nothing(_bucket: int) -> tuple[()]:
    """The loader of an empty state."""
    return ()


@dataclass(frozen=True, slots=True)
class Staged:
    """Changes, and the tree that would result from them."""

    changes: Mapping[bytes, bytes | None]
    buckets: Mapping[int, Bucket]  # the changed buckets, complete
    nodes: Mapping[int, bytes]  # their leaves and all nodes above, by position
    root: bytes

    def leaves(self) -> Iterator[tuple[int, bytes]]:
        """(bucket, its new leaf)."""
        return ((bucket, self.nodes[BUCKET_COUNT + bucket]) for bucket in self.buckets)


class BucketTree:
    """Nodes are numbered as in a heap: 1 is the root, i has the children 2i and 2i+1, bucket b's leaf is 2^16 + b."""

    def __init__(
        self, load: Loader = nothing, leaves: Iterable[tuple[int, bytes]] = (), *, cached_entries_max: int | None = None
    ) -> None:
        """`leaves`: those of all non-empty buckets."""
        self._load = load
        self._cached_max = cached_entries_max
        self._buckets: dict[int, Bucket] = {}  # the most recently cached last
        self._cached = 0  # entries in them
        nodes = self._nodes = _empty_nodes()
        level = set()
        for bucket, leaf in leaves:
            nodes[BUCKET_COUNT + bucket] = leaf
            level.add(BUCKET_COUNT + bucket)
        for _ in range(PROOF_DEPTH):
            level = {at >> 1 for at in level}
            for at in level:
                nodes[at] = _sha256(b"\x01" + nodes[2 * at] + nodes[2 * at + 1]).digest()

    @property
    def root(self) -> bytes:
        return self._nodes[1]

    def get(self, key: bytes) -> bytes | None:
        entry = self._bucket(bucket_of(key)).get(key)
        return None if entry is None else entry[HASH_BYTES:]

    def stage(self, changes: Mapping[bytes, bytes | None]) -> Staged:
        """Compute the tree after `changes` (None: deleted), without applying them."""
        buckets: dict[int, Bucket] = {}
        grown: dict[int, None] = {}  # buckets with new keys, which must be sorted again
        for key, value in changes.items():
            assert 0 < len(key) <= KEY_BYTES_MAX
            number = bucket_of(key)
            bucket = buckets.get(number)
            if bucket is None:
                bucket = buckets[number] = self._bucket(number).copy()
            if key not in bucket:
                grown[number] = None
            _change(bucket, key, value)
        for number in grown:
            buckets[number] = dict(sorted(buckets[number].items()))
        nodes = {BUCKET_COUNT + number: _leaf(bucket) for number, bucket in buckets.items()}
        self._rehash(nodes)
        return Staged(changes, buckets, nodes, nodes.get(1, self.root))

    def keep(self, staged: Staged) -> None:
        """Apply staged changes."""
        for number, bucket in staged.buckets.items():
            self._forget(number)
            self._cache(number, bucket)
        nodes = self._nodes
        for at, node in staged.nodes.items():
            nodes[at] = node

    def update(self, changes: Mapping[bytes, bytes | None]) -> None:
        self.keep(self.stage(changes))

    def prove(self, key: bytes) -> Proof:
        """A proof of the key's value or absence."""
        number = bucket_of(key)
        at = BUCKET_COUNT + number
        siblings = [self._nodes[at >> level ^ 1] for level in range(PROOF_DEPTH)]
        listing, depth = self.listing(number), 0
        while len(listing) > SPLIT_MAX and depth < DEEPER_MAX:
            way, children = _turn(key, depth), _children(listing, depth)
            siblings += [*children[:way], *children[way + 1 :]]
            listing, depth = [entry for entry in listing if _turn(entry[0], depth) == way], depth + 1
        return Proof(tuple(Listed(*entry) for entry in listing), tuple(siblings))

    def listing(self, number: int) -> list[tuple[bytes, bytes]]:
        """(key, SHA-256 of its value) for every entry of a bucket, ascending."""
        return [(key, entry[:HASH_BYTES]) for key, entry in self._bucket(number).items()]

    def leaf(self, bucket: int) -> bytes:
        return self._nodes[BUCKET_COUNT + bucket]

    def node(self, at: int) -> bytes:
        return self._nodes[at]

    def _bucket(self, number: int) -> Bucket:
        bucket = self._buckets.get(number)
        if bucket is None:
            loaded = {key: _sha256(value).digest() + value for key, value in self._load(number)}
            bucket = self._buckets.get(number)  # a bucket kept meanwhile is newer than the loaded one
            if bucket is None:
                bucket = self._cache(number, loaded)
        return bucket

    def _cache(self, number: int, bucket: Bucket) -> Bucket:
        """Cache a bucket, and evict the oldest if a Loader can restore them."""
        self._buckets[number] = bucket
        self._cached += len(bucket)
        while self._load is not nothing and self._cached > (self._cached_max or CACHED_ENTRIES_MAX) and len(self._buckets) > 1:
            self._forget(next(iter(self._buckets)))
        return bucket

    def _forget(self, number: int) -> None:
        self._cached -= len(self._buckets.pop(number, ()))

    def _rehash(self, nodes: dict[int, bytes]) -> None:
        """Add to the changed leaves all nodes above them, level by level."""
        old, find = self._nodes, nodes.get
        level = list(nodes)
        while level and level[0] > 1:
            above = list(dict.fromkeys(at >> 1 for at in level))
            for at in above:
                left, right = 2 * at, 2 * at + 1
                nodes[at] = _sha256(b"\x01" + (find(left) or old[left]) + (find(right) or old[right])).digest()
            level = above


def _empty_nodes() -> list[bytes]:
    """In an empty tree, all nodes of one level are equal."""
    hashes = [EMPTY_LEAF]
    for _ in range(PROOF_DEPTH):
        hashes.append(_sha256(b"\x01" + 2 * hashes[-1]).digest())
    nodes = [b""]  # there is no node 0
    for depth, each in enumerate(reversed(hashes)):
        nodes += [each] * (1 << depth)
    return nodes


def _leaf(bucket: Bucket) -> bytes:
    """`leaf_of` for a cached bucket."""
    if len(bucket) > SPLIT_MAX:
        return leaf_of((key, entry[:HASH_BYTES]) for key, entry in bucket.items())
    listing = [len(key).to_bytes(2, "big") + key + entry[:HASH_BYTES] for key, entry in bucket.items()]
    return _sha256(b"\x00" + b"".join(listing)).digest()


def _change(bucket: Bucket, key: bytes, value: bytes | None) -> None:
    if value is None:
        bucket.pop(key, None)
    else:
        bucket[key] = _sha256(value).digest() + value
