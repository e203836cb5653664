"""Labelled values: small objects that are found by a name instead of by their hash.

    GET /v1/labels/{label}    LabelReply: for each publisher, the highest ID with this label that the node has

A labelled value is an object of one block whose manifest has an ID in place of the ContentID: the label, the value's rank, and
a part of its hash. So it is logged, packed, indexed, renewed, repaired and removed like any object, and never changes. Anybody
can store one, so a reader checks the value itself. Source: docs/spec/uploads.md, "Labels".
"""

from __future__ import annotations

from typing import Annotated, Final, NewType

from msgspec import Meta

from dds.primitives.cid import CID, RAW, cid_from_digest
from dds.primitives.hashing import sha256, tagged_hash
from dds.primitives.units import CID_BYTES, KIB
from dds.wire.codec import Message
from dds.wire.ipns import RECORD_BYTES_MAX, Record

LABELS_PATH: Final = "/v1/labels"
LABEL_BYTES: Final = 12  # more than a key of the provider index, which is therefore the same for all values of a label
SEQUENCE_BYTES: Final = 8
END_BYTES: Final = 6
RANK_BYTES: Final = SEQUENCE_BYTES + END_BYTES
CHECK_BYTES: Final = 6
VALUE_BYTES_MAX: Final = RECORD_BYTES_MAX
IDS_PER_REPLY_MAX: Final = 12
REPLY_BYTES_MAX: Final = KIB

Label = NewType("Label", bytes)


class LabelReply(Message, frozen=True):
    ids: Annotated[list[Annotated[bytes, Meta(min_length=CID_BYTES, max_length=CID_BYTES)]], Meta(max_length=IDS_PER_REPLY_MAX)]


def name_label(key: bytes) -> Label:
    """Of the IPNS records of a name, given as its multihash."""
    return Label(tagged_hash(b"dds/name-label/v1", key)[:LABEL_BYTES])


def blob_label(digest: bytes) -> Label:
    """Of the ContentID of a file of several blocks, by the SHA-256 of its bytes."""
    return Label(tagged_hash(b"dds/blob-label/v1", digest)[:LABEL_BYTES])


def record_rank(record: Record) -> bytes:
    """Orders records as IPNS does: by sequence, then by the end of their validity."""
    return _clipped(record.sequence, SEQUENCE_BYTES) + _clipped(record.ends_ms, END_BYTES)


def labelled_id(label: Label, value: bytes, rank: bytes = bytes(RANK_BYTES)) -> CID:
    return cid_from_digest(label + rank + sha256(value)[:CHECK_BYTES], RAW)


def record_id(key: bytes, record: Record) -> CID:
    return labelled_id(name_label(key), record.raw, record_rank(record))


def id_range(label: Label) -> tuple[CID, CID]:
    """The lowest and the highest ID of a label."""
    rest = RANK_BYTES + CHECK_BYTES
    return cid_from_digest(label + bytes(rest), RAW), cid_from_digest(label + b"\xff" * rest, RAW)


def _clipped(number: int, size: int) -> bytes:
    return min(max(number, 0), (1 << 8 * size) - 1).to_bytes(size, "big")
