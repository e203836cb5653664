"""Checkpoints: a ledger's whole state at one height, in parts that can be fetched and verified separately.

    GET /v1/ledger/kept                         KeptReply: the oldest retained blocks and events, and the checkpoints
    POST /v1/ledger/checkpoints                 KeptReply, after a checkpoint of the present state was taken
    GET /v1/ledger/checkpoints/{height}/{part}  part 0: the signed Head; 1: its CheckpointIndex; 2 and on: CheckpointPart

The index holds the leaves of the tree whose root is in the head, so each part is verified as it arrives (ledger/checkpoint.py).
Index and parts depend only on the state, so every host has the same ones for a height.
Source: docs/spec/ledger.md, "Checkpoints".
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import KIB, MIB
from dds.wire.codec import Message
from dds.wire.ledger_api import BUCKET_COUNT, HEAD_BYTES_MAX, EntryKey, Number

CHECKPOINT_VERSION: Final = 1
LEAF_ROW_BYTES: Final = 34  # a bucket's number, 2 bytes, big endian, and its leaf
PART_BYTES_AIM: Final = 1 * MIB  # a part ends with the bucket that takes it past this size
PART_BYTES_MAX: Final = 15 * MIB  # CometBFT's limit for one chunk
PARTS_MAX: Final = BUCKET_COUNT
CHECKPOINTS_MAX: Final = 64  # in a reply
KEPT_BYTES_MAX: Final = CHECKPOINTS_MAX * (HEAD_BYTES_MAX + 64) + KIB

HEAD_PART: Final = 0
INDEX_PART: Final = 1
FIRST_PART: Final = 2  # the first part with entries


class CheckpointIndex(Message, frozen=True):
    """`leaves` has LEAF_ROW_BYTES for each non-empty bucket, ascending. `starts` has the first bucket of each part, from 0."""

    version: int
    events: Number  # the ledger's event count at that height
    starts: Annotated[tuple[Annotated[int, Meta(ge=0, lt=BUCKET_COUNT)], ...], Meta(min_length=1, max_length=PARTS_MAX)]
    leaves: Annotated[bytes, Meta(max_length=BUCKET_COUNT * LEAF_ROW_BYTES)]


class CheckpointPart(Message, frozen=True):
    """Entries, ascending by bucket and key."""

    entries: tuple[tuple[EntryKey, bytes], ...]


class CheckpointOffer(Message, frozen=True):
    """A checkpoint that a host has."""

    height: Number
    time_ms: Number
    parts: Annotated[int, Meta(ge=FIRST_PART + 1, le=PARTS_MAX + FIRST_PART)]  # including the head and the index
    size: Number  # total bytes


class KeptReply(Message, frozen=True):
    """The history that a host retains.

    Blocks and outcomes are complete from `first_height`, which came after `first_ms` (1 and 0 if nothing was pruned). Events
    are complete after the cursor `pruned_seq`.
    """

    first_height: Number
    first_ms: Number
    pruned_seq: Number
    checkpoints: Annotated[tuple[CheckpointOffer, ...], Meta(max_length=CHECKPOINTS_MAX)]  # the oldest first
