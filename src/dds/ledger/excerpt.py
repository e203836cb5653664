"""A self-verifying excerpt of the ledger's state, which can be read and changed without the rest of the tree.

Defines what an excerpt must contain to compute a root. Source: docs/spec/proofs.md, "Evidence files".
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from itertools import pairwise

from dds.ledger.tree import BucketTree, bucket_of, leaf_of
from dds.primitives.errors import IntegrityError
from dds.primitives.hashing import sha256
from dds.primitives.merkle import node_hash
from dds.wire.case import Bucket, Excerpt
from dds.wire.ledger_api import BUCKET_COUNT, PROOF_DEPTH, Listed


class RecordingBackend:
    """A state backend that records which entries are read."""

    def __init__(self, tree: BucketTree) -> None:
        self._tree = tree
        self._read: dict[bytes, bytes | None] = {}

    def get(self, key: bytes) -> bytes | None:
        value = self._read[key] = self._tree.get(key)
        return value

    @property
    def keys_read(self) -> list[bytes]:
        return list(self._read)

    def excerpt(self, head: bytes, written: Collection[bytes] = ()) -> Excerpt:
        """The entries that were read, and the buckets of the `written` keys."""
        numbers = sorted({bucket_of(key) for key in (*self._read, *written)})
        buckets = tuple(Bucket(number, tuple(Listed(*each) for each in self._tree.listing(number))) for number in numbers)
        values = sorted({value for value in self._read.values() if value is not None})
        return Excerpt(head, buckets, tuple(map(self._tree.node, _siblings_of(numbers))), tuple(values))


class Shown:
    """A state backend over an excerpt. Its methods raise IntegrityError for entries that the excerpt lacks."""

    def __init__(self, excerpt: Excerpt, root: bytes) -> None:
        """Raises IntegrityError unless the excerpt belongs to the state under `root`."""
        numbers = [bucket.number for bucket in excerpt.buckets]
        places = list(_siblings_of(numbers))
        if len(places) != len(excerpt.siblings) or any(first >= second for first, second in pairwise(numbers)):
            raise IntegrityError("the ledger entries have no proof")
        self._siblings = dict(zip(places, excerpt.siblings, strict=True))
        self._buckets = {each.number: {entry.key: entry.value_hash for entry in each.entries} for each in excerpt.buckets}
        self._values = {sha256(value): value for value in excerpt.values}
        if self.root_after({}) != root:
            raise IntegrityError("the ledger's entries do not match the root that its host signed")

    def get(self, key: bytes) -> bytes | None:
        value_hash = self._buckets[self._bucket_of(key)].get(key)
        if value_hash is not None and value_hash not in self._values:
            raise _left_out(key)
        return None if value_hash is None else self._values[value_hash]

    def root_after(self, changes: Mapping[bytes, bytes | None]) -> bytes:
        """The root of the whole state after these changes; None deletes an entry."""
        buckets = {number: dict(listing) for number, listing in self._buckets.items()}
        for key, value in changes.items():
            listing = buckets[self._bucket_of(key)]
            if value is None:
                listing.pop(key, None)
            else:
                listing[key] = sha256(value)
        level = {BUCKET_COUNT + number: leaf_of(sorted(listing.items())) for number, listing in buckets.items()}
        for _ in range(PROOF_DEPTH):
            known = self._siblings | level
            level = {at >> 1: node_hash(known[at & ~1], known[at | 1]) for at in level}
        return level[1]

    def _bucket_of(self, key: bytes) -> int:
        number = bucket_of(key)
        if number not in self._buckets:
            raise _left_out(key)
        return number


def _left_out(key: bytes) -> IntegrityError:
    return IntegrityError(f"the required ledger entry {key.hex()[:16]} is missing")


def _siblings_of(buckets: Collection[int]) -> Iterator[int]:
    """The tree positions of the siblings needed to compute the root from these buckets' leaves."""
    level = {BUCKET_COUNT + number for number in buckets}
    for _ in range(PROOF_DEPTH):
        yield from sorted({at ^ 1 for at in level} - level)
        level = {at >> 1 for at in level}
