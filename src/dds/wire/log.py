"""Append log messages: what a writer signs, and the one request that reads and writes a holder's replica.

    POST /v1/log     LogRequest -> LogReply

Source: docs/spec/log.md.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from typing import Annotated, Final, Generic, NamedTuple, TypeVar

from msgspec import Meta

from dds.primitives.errors import FormatError, IntegrityError
from dds.primitives.hashing import sha256
from dds.primitives.ids import ID_BYTES
from dds.primitives.keys import PUBLIC_KEY_BYTES, SigningKey
from dds.primitives.units import KIB, MIB, N_MAX
from dds.wire.api import INLINE_BYTES_MAX
from dds.wire.codec import Message, decode, encode
from dds.wire.signed import ENVELOPE_BYTES_MAX, open_signed, sign
from dds.wire.standing import Standing

LOG_PATH: Final = "/v1/log"
LOGGED_CLASS: Final = "log"  # in the manifest of a post that is not packed yet
RECORD_BYTES_MAX: Final = MIB
BODY_BYTES_MAX: Final = RECORD_BYTES_MAX + KIB
BATCH_OVERHEAD_BYTES: Final = 256  # charged for the header, the signature and a holder's index
NOTE_BYTES_MAX: Final = 4 * KIB
PAYLOAD_BYTES_MAX: Final = NOTE_BYTES_MAX + 128
LISTED_MAX: Final = 65_536  # batches; the largest log has 49,152
VARIANT_BYTES: Final = 4  # the end of a header's signature, which distinguishes two batches with one id
FETCHED_MAX: Final = 1024  # batches in one request
MESSAGE_BYTES_MAX: Final = 2 * MIB
POST_BYTES_MAX: Final = 60 * KIB  # of its blocks; with its index it fits a node's reply about a ContentID
POST_RECORDS_BYTES_MAX: Final = 4 * KIB  # a post's manifest, and its encoding record
_ID: Final = struct.Struct(">QQ")

Number = Annotated[int, Meta(ge=0, lt=1 << 62)]
Envelope = Annotated[bytes, Meta(max_length=PAYLOAD_BYTES_MAX + ENVELOPE_BYTES_MAX)]
Public = Annotated[bytes, Meta(max_length=PUBLIC_KEY_BYTES)]
Digest = Annotated[bytes, Meta(min_length=ID_BYTES, max_length=ID_BYTES)]


class BatchID(NamedTuple):
    epoch: int
    first: int


class Point(Message, frozen=True):
    """A position between two records."""

    position: Number = 0  # of the record after it
    offset: Number = 0  # bytes charged for the batches before it


class Fence(Message, frozen=True):
    """Holders refuse writers with a lower epoch."""

    epoch: Number


class Header(Message, frozen=True):
    """A batch's header. The batch follows the one of epoch `parent` that ends at `begin`."""

    epoch: Number
    parent: Number
    begin: Point
    end: Point
    digest: Digest  # of the body with all its posts withheld

    @property
    def id(self) -> BatchID:
        return BatchID(self.epoch, self.begin.position)


class Mark(Message, frozen=True):
    """A writer's statement that the log extends from `start` to `end`. It is not charged against the log's room."""

    epoch: Number
    serial: Number  # among the marks of its epoch
    parent: Number  # the epoch of the batch that ends at `end`
    start: Point
    end: Point
    note: Annotated[bytes, Meta(max_length=NOTE_BYTES_MAX)]


class Post(Message, frozen=True):
    """A small object that holders serve under its ContentID, as an unregistered segment of one fragment."""

    content: Annotated[bytes, Meta(max_length=64)]
    manifest: Annotated[bytes, Meta(max_length=POST_RECORDS_BYTES_MAX)]
    encoding: Annotated[bytes, Meta(max_length=POST_RECORDS_BYTES_MAX)]
    root: Digest
    fragment: Annotated[bytes, Meta(max_length=INLINE_BYTES_MAX)]


class Record(Message, frozen=True):
    data: bytes  # opaque to holders
    post: Post | Digest | None = None  # a digest stands for a post that a holder withholds


class Body(Message, frozen=True):
    records: list[Record]


class Batch(Message, frozen=True):
    header: Envelope
    body: Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]


class Report(IntEnum):
    """How much a reply contains. Each level includes the previous ones."""

    FENCE = 0
    TAIL = 1  # the marks, and the header of the last batch
    LISTING = 2


class LogRequest(Message, frozen=True):
    """Marks and batches are stored only if `fence` is the holder's highest."""

    anchor: Digest
    key: Public = b""  # needed with a fence; a new holder does not know it yet
    fence: Envelope = b""
    marks: Annotated[tuple[Envelope, ...], Meta(max_length=2)] = ()
    batch: Batch | None = None
    report: Report = Report.FENCE
    fetch: Annotated[bytes, Meta(max_length=FETCHED_MAX * _ID.size)] = b""  # see `pack_ids`


class LogReply(Message, frozen=True):
    copies: Annotated[int, Meta(ge=0, le=N_MAX)] = 0  # m + 1 of the anchor; 0: no share of it is here
    joined: Annotated[bytes, Meta(max_length=ID_BYTES)] = b""  # the assignment for which this replacement has caught up
    key: Public = b""
    fence: Envelope = b""
    marks: Annotated[tuple[Envelope, ...], Meta(max_length=2)] = ()
    tail: Envelope = b""
    listing: Annotated[bytes, Meta(max_length=LISTED_MAX * _ID.size)] = b""
    batches: Annotated[tuple[Batch, ...], Meta(max_length=FETCHED_MAX)] = ()  # as many of the requested as fit


class FullLogReply(LogReply, frozen=True):
    """A holder's reply. That of any other node is a LogReply, which decodes as one without the standing."""

    standing: Standing | None = None
    sealed: Number = 0  # the holder refuses writes of this epoch or a lower one
    is_behind: bool = False  # the write was refused; `marks` and `tail` prove why
    variants: Annotated[bytes, Meta(max_length=LISTED_MAX * VARIANT_BYTES)] = b""  # for each batch of `listing`


S = TypeVar("S", Fence, Header, Mark)
_TAGS: Final = {Fence: b"dds/log-fence/v1", Header: b"dds/log-batch/v1", Mark: b"dds/log-mark/v1"}


class Verified(NamedTuple, Generic[S]):
    value: S
    raw: bytes


class VerifiedBatch(NamedTuple):
    header: Header
    raw: Batch
    records: list[Record]

    @property
    def is_whole(self) -> bool:
        """Whether no post is withheld."""
        return not any(isinstance(each.post, bytes) for each in self.records)

    def withholding(self, is_withheld: Callable[[Post], bool]) -> VerifiedBatch:
        """Replace the matching posts by their digests; the header's signature stays valid."""
        records = _withheld(self.records, is_withheld)
        return self if records == self.records else self._with(records)

    def completed_by(self, other: VerifiedBatch) -> VerifiedBatch:
        """Fill in withheld posts from another copy of this batch."""
        if other.header != self.header:
            return self
        pairs = zip(self.records, other.records, strict=True)
        return self._with([theirs if isinstance(ours.post, bytes) else ours for ours, theirs in pairs])

    def _with(self, records: list[Record]) -> VerifiedBatch:
        return VerifiedBatch(self.header, Batch(self.raw.header, encode(Body(records))), records)


def posts_of(records: Iterable[Record]) -> list[Post]:
    """The posts that are not withheld."""
    return [each.post for each in records if isinstance(each.post, Post)]


def _withheld(records: list[Record], is_withheld: Callable[[Post], bool]) -> list[Record]:
    return [
        Record(each.data, sha256(encode(each.post))) if isinstance(each.post, Post) and is_withheld(each.post) else each
        for each in records
    ]


def _digest(records: list[Record]) -> bytes:
    return sha256(encode(Body(_withheld(records, lambda post: True))))


def signed(key: SigningKey, network: str, value: S) -> Verified[S]:
    return Verified(value, sign(key, _TAGS[type(value)], network, encode(value)))


def verified(public: bytes, network: str, raw: bytes, kind: type[S]) -> Verified[S]:
    """Verify and parse; raises FormatError or IntegrityError unless this key signed it as a `kind`."""
    envelope = open_signed(raw, _TAGS[kind], network, max_bytes=PAYLOAD_BYTES_MAX)
    if envelope.key != public:
        raise IntegrityError("this is not signed by the key of the log")
    return Verified(decode(envelope.payload, kind), raw)


def charged_bytes(body: bytes) -> int:
    return len(body) + BATCH_OVERHEAD_BYTES


def record_bytes(record: Record) -> int:
    """An upper bound on the bytes that the record adds to a body."""
    post = record.post
    size = 128 + len(post.manifest) + len(post.encoding) + len(post.fragment) if isinstance(post, Post) else len(post or b"")
    return 8 + len(record.data) + size


def sign_batch(key: SigningKey, network: str, epoch: int, parent: int, begin: Point, records: list[Record]) -> VerifiedBatch:
    body = encode(Body(records))
    end = Point(begin.position + len(records), begin.offset + charged_bytes(body))
    header = signed(key, network, Header(epoch, parent, begin, end, _digest(records)))
    return VerifiedBatch(header.value, Batch(header.raw, body), records)


def verify_batch(public: bytes, network: str, batch: Batch) -> VerifiedBatch:
    """Verify and parse; raises FormatError or IntegrityError unless this key signed the batch."""
    header = verified(public, network, batch.header, Header).value
    records = records_in(batch.body)
    if _digest(records) != header.digest or encode(Body(records)) != batch.body:
        raise IntegrityError("the body of a batch does not match its header")
    if not records or header.begin.position + len(records) != header.end.position:
        raise FormatError("a batch does not have the number of records that its header states")
    return VerifiedBatch(header, batch, records)


def records_in(body: bytes) -> list[Record]:
    """
    Raises:
        FormatError
    """
    return decode(body, Body).records


def pack_ids(ids: Iterable[BatchID]) -> bytes:
    return b"".join(_ID.pack(*each) for each in ids)


def unpack_ids(raw: bytes) -> Sequence[BatchID]:
    """
    Raises:
        FormatError
    """
    ids = [BatchID(*each) for each in _ID.iter_unpack(raw[: len(raw) - len(raw) % _ID.size])]
    if len(raw) % _ID.size or any(max(each) >> 62 for each in ids):
        raise FormatError("a list of batches is malformed")
    return ids
