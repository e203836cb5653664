"""Head messages: anchors, writers' promises, and the requests that read, write and watch replicas.

    POST /v1/heads     HeadRequest -> HeadReply: the holder merges the offer and returns its resulting state
    POST /v1/heads/watch     HeadWatch -> HeadNews: the holder answers when one of several heads has a newer record

Source: docs/spec/heads.md.
"""

from __future__ import annotations

import hashlib
from functools import lru_cache
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from dds.primitives.cid import CID, cid_of
from dds.primitives.errors import IntegrityError
from dds.primitives.ids import ID_BYTES, SegmentID
from dds.primitives.ipns_names import ed25519_key
from dds.primitives.keys import PUBLIC_KEY_BYTES, SigningKey
from dds.primitives.units import KIB, N_MAX
from dds.wire.codec import Message, decode, encode
from dds.wire.ipns import RECORD_BYTES_MAX, open_record
from dds.wire.segment import CODEC_PLAIN, IndexEntry, encode_index, segment_id_of
from dds.wire.signed import ENVELOPE_BYTES_MAX, open_signed, sign
from dds.wire.standing import Standing

HEADS_PATH: Final = "/v1/heads"
ANCHOR_BYTES: Final = 41_017  # enough to be coded over all 16 holders of class standard, and a size that other segments avoid
PROMISE_TAG: Final = b"dds/head-promise/v1"
PROMISE_BYTES_MAX: Final = 64
MESSAGE_BYTES_MAX: Final = RECORD_BYTES_MAX + KIB
SEQUENCE_MAX: Final = (1 << 63) - 1
ANCHORS_CACHED_MAX: Final = 256
WATCH_PATH: Final = "/v1/heads/watch"
WATCH_S: Final = 50.0  # after this long without news, the holder answers all the same
WATCHED_MAX: Final = 1024  # heads in one request
NEWS_RECORDS_MAX: Final = 16
WATCH_BYTES_MAX: Final = 48 * KIB
NEWS_BYTES_MAX: Final = WATCH_BYTES_MAX + NEWS_RECORDS_MAX * MESSAGE_BYTES_MAX

AnchorID = Annotated[bytes, Meta(min_length=ID_BYTES, max_length=ID_BYTES)]
Public = Annotated[bytes, Meta(max_length=PUBLIC_KEY_BYTES)]
SignedPromise = Annotated[bytes, Meta(max_length=PROMISE_BYTES_MAX + ENVELOPE_BYTES_MAX)]
SignedRecord = Annotated[bytes, Meta(max_length=RECORD_BYTES_MAX)]


class Numbered(NamedTuple):
    """A verified promise or record. They are ordered by sequence."""

    sequence: int
    raw: bytes


NOTHING: Final = Numbered(0, b"")


class Anchor(NamedTuple):
    """The paid segment whose holders keep a head. Its only block is derived from the head's key."""

    content: CID
    segment: SegmentID


class Promise(Message, frozen=True):
    sequence: int
    nonce: bytes  # distinguishes two writers of one sequence


class HeadRequest(Message, frozen=True):
    """Empty fields offer nothing. An offer needs `key`, which a new holder does not know yet."""

    anchor: AnchorID
    key: Public = b""
    promise: SignedPromise = b""
    record: SignedRecord = b""


class HeadReply(Message, frozen=True):
    width: Annotated[int, Meta(ge=0, le=N_MAX)] = 0  # of the anchor; 0: no share of it is here, not even in the trash
    indices: Annotated[bytes, Meta(max_length=N_MAX)] = b""  # of the shares outside the trash, one byte each
    joined: Annotated[bytes, Meta(max_length=ID_BYTES)] = b""  # the assignment for which this replacement has caught up
    key: Public = b""
    promise: SignedPromise = b""
    record: SignedRecord = b""


class FullHeadReply(HeadReply, frozen=True):
    """A holder's reply. That of any other node is a HeadReply, which decodes as one without the standing."""

    standing: Standing | None = None


class HeadWatch(Message, frozen=True):
    heads: Annotated[list[tuple[AnchorID, int]], Meta(max_length=WATCHED_MAX)]  # each with the sequence that the reader has


class HeadNews(Message, frozen=True):
    records: Annotated[list[tuple[AnchorID, SignedRecord]], Meta(max_length=NEWS_RECORDS_MAX)]
    not_held: Annotated[list[AnchorID], Meta(max_length=WATCHED_MAX)]


def anchor_block(public: bytes) -> bytes:
    """The block is incompressible, so that every release stores it unchanged and derives the same segment."""
    return hashlib.shake_256(b"dds/head-anchor/v1" + public).digest(ANCHOR_BYTES)


@lru_cache(ANCHORS_CACHED_MAX)
def anchor_of(public: bytes) -> Anchor:
    content = cid_of(anchor_block(public))
    return Anchor(content, segment_id_of(encode_index([IndexEntry(content, 0, ANCHOR_BYTES, ANCHOR_BYTES, CODEC_PLAIN)])))


def sign_promise(key: SigningKey, network: str, sequence: int, nonce: bytes) -> Numbered:
    return Numbered(sequence, sign(key, PROMISE_TAG, network, encode(Promise(sequence, nonce))))


def verify_promise(public: bytes, network: str, raw: bytes) -> Numbered:
    """Verify a promise; empty bytes give NOTHING.

    Raises:
        FormatError, IntegrityError: not a promise of this key.
    """
    if not raw:
        return NOTHING
    envelope = open_signed(raw, PROMISE_TAG, network, max_bytes=PROMISE_BYTES_MAX)
    if envelope.key != public:
        raise IntegrityError("the promise is not signed by the key of this head")
    return _numbered(decode(envelope.payload, Promise).sequence, raw)


def verify_record(public: bytes, raw: bytes) -> Numbered:
    """Verify a record; empty bytes give NOTHING.

    Raises:
        FormatError, IntegrityError: not an IPNS record of this key.
    """
    return _numbered(open_record(ed25519_key(public), raw).sequence, raw) if raw else NOTHING


def _numbered(sequence: int, raw: bytes) -> Numbered:
    if not 0 <= sequence <= SEQUENCE_MAX:
        raise IntegrityError(f"the sequence of a head must be 0 to {SEQUENCE_MAX}")
    return Numbered(sequence, raw)
