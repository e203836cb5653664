"""Verifies that a checkpoint's parts match the state root of a head.

The tree's leaves must hash to the head's root, and each part's entries to the leaves of its buckets. So a damaged, truncated or
forged part is detected before the next one is fetched.
Source: docs/spec/ledger.md, "Checkpoints".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from dds.ledger.tree import EMPTY_LEAF, BucketTree, bucket_of, leaf_of
from dds.primitives.errors import FormatError, IntegrityError
from dds.primitives.hashing import sha256
from dds.wire.codec import decode, decode_versioned, encode
from dds.wire.ledger_api import BUCKET_COUNT
from dds.wire.ledger_checkpoint import (
    CHECKPOINT_VERSION,
    LEAF_ROW_BYTES,
    PART_BYTES_AIM,
    PART_BYTES_MAX,
    CheckpointIndex,
    CheckpointPart,
)

ENTRY_BYTES: Final = 8  # overhead per entry in a part

Entry = tuple[bytes, bytes]  # key and value
Buckets = Mapping[int, Sequence[Entry]]  # of a part, ascending


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """An index that has been verified against its root."""

    index: CheckpointIndex
    leaves: dict[int, bytes]  # of the buckets that are not empty

    @property
    def parts(self) -> int:
        """The number of parts with entries."""
        return len(self.index.starts)

    def buckets(self, number: int, raw: bytes) -> Buckets:
        """Verify part `number`, counted from 0, and return its entries by bucket.

        Raises:
            FormatError, IntegrityError: these bytes are not that part.
        """
        starts = self.index.starts
        wanted = range(starts[number], starts[number + 1] if number + 1 < len(starts) else BUCKET_COUNT)
        buckets: dict[int, list[Entry]] = {}
        for entry in decode(raw, CheckpointPart, max_bytes=PART_BYTES_MAX).entries:
            buckets.setdefault(bucket_of(entry[0]), []).append(entry)
        if list(buckets) != [bucket for bucket in wanted if bucket in self.leaves]:
            raise IntegrityError(f"part {number + 1} of the checkpoint has missing or unexpected buckets")
        for bucket, entries in buckets.items():
            is_ascending = all(first[0] < second[0] for first, second in pairwise(entries))
            if not is_ascending or leaf_of([(key, sha256(value)) for key, value in entries]) != self.leaves[bucket]:
                raise IntegrityError(f"part {number + 1} of the checkpoint does not match the ledger's root")
        return buckets


def open_index(raw: bytes, root: bytes) -> Checkpoint:
    """Parse and verify an index.

    Raises:
        FormatError, UnsupportedVersion; IntegrityError if it does not hash to `root`.
    """
    index = decode_versioned(raw, CheckpointIndex, CHECKPOINT_VERSION, "this checkpoint", max_bytes=PART_BYTES_MAX)
    rows = [index.leaves[at : at + LEAF_ROW_BYTES] for at in range(0, len(index.leaves), LEAF_ROW_BYTES)]
    numbers = [int.from_bytes(row[:2], "big") for row in rows]
    if len(index.leaves) % LEAF_ROW_BYTES or any(first >= second for first, second in pairwise(numbers)):
        raise FormatError("the checkpoint's leaves are out of order")
    if index.starts[0] or any(first >= second for first, second in pairwise(index.starts)):
        raise FormatError("the checkpoint's parts are out of order")
    leaves = {number: row[2:] for number, row in zip(numbers, rows, strict=True)}
    if EMPTY_LEAF in leaves.values() or BucketTree(leaves=leaves.items()).root != root:
        raise IntegrityError("the checkpoint does not match the ledger's root")
    return Checkpoint(index, leaves)


def make_index(events: int, sizes: Iterable[tuple[int, int, int]], leaves: Iterable[tuple[int, bytes]]) -> bytes:
    """The index of a state. `sizes` has (bucket, entry count, bytes), and `leaves` the buckets' leaves; both ascending."""
    starts, size = [0], 0
    for bucket, entries, payload in sizes:
        more = payload + entries * ENTRY_BYTES
        if size and size + more > PART_BYTES_AIM:
            starts.append(bucket)
            size = 0
        size += more
    rows = (bucket.to_bytes(2, "big") + leaf for bucket, leaf in leaves if leaf != EMPTY_LEAF)
    return encode(CheckpointIndex(CHECKPOINT_VERSION, events, tuple(starts), b"".join(rows)))


def make_parts(starts: Sequence[int], entries: Iterable[Entry]) -> Iterator[bytes]:
    """Encode the parts that begin at `starts`. `entries`: the whole state, ascending by bucket and key."""
    ends = iter((*starts[1:], BUCKET_COUNT))
    held: list[Entry] = []
    end = next(ends)
    for entry in entries:
        if held and bucket_of(entry[0]) >= end:  # only the first part can be empty, and then it is the only one
            yield encode(CheckpointPart(tuple(held)))
            end, held = next(ends), []
        held.append(entry)
    yield encode(CheckpointPart(tuple(held)))
