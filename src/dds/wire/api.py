"""The peer-to-peer HTTP interface, version 1: paths, messages and their limits (docs/spec/wire.md).

    GET  /v1/node                          a signed node record
    GET  /v1/peers                         PeersReply; with `?known=` without the records that the caller has
    PUT  /v1/uploads/{upload}/{root}       raw fragment bytes, staged durably under (upload id, fragment root)
    POST /v1/uploads/{upload}              several fragments in one frame list -> StageManyReply
    GET  /v1/uploads/{upload}              StagedReply: what a broken put need not send again
    DELETE /v1/uploads/{upload}            forget what is staged
    POST /v1/commit                        CommitRequest -> CommitReply (the receipt); with `?answer=full` CommitAnswer
    POST /v1/commit/paid                   PaidCommitRequest -> the same
    POST /v1/tickets                       TicketRequest -> TicketReply
    POST /v1/manifests                     ManifestRequest -> ManifestReply
    GET  /v1/content/{cid}                 ContentReply: manifests, and for small content everything else too
    GET  /v1/content/{cid}?probe           the same if it is small, else without fragments, else empty
    GET  /v1/segments/{segment}            SegmentReply: encoding records and the indices held
    POST /v1/segments                      HoldingRequest -> HoldingReply: which of these segments are held, by index
    GET  /v1/fragments/{root}              raw bytes, `Range: bytes=a-b` honoured
    POST /v1/read                          ReadRequest -> frame list
    POST /v1/read/repair                   the same, served as a repair
    POST /v1/leaves                        LeavesRequest -> LeavesReply: leaves with their paths, for finding a liar
    GET  /v1/blocks/{cid}                  one raw block (an origin, later an edge cache)
    /v1/origin/jobs                        see wire/origin.py

{upload} and {root} are hex; {segment} is an identifier's text form; {cid} a CID's. Only authenticated peers may write.
A frame list is: count u32, then for each frame its length u32 (0xffffffff: absent), then the frames' bytes end to end.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence

from dds.primitives.errors import FormatError
from dds.primitives.units import KIB, MIB, RECORD_BYTES_MAX, SLOT_BYTES_MAX
from dds.wire.codec import Message
from dds.wire.manifest import SIGNED_MANIFEST_BYTES_MAX
from dds.wire.signed import ENVELOPE_BYTES_MAX

FRAGMENT_BODY_BYTES_MAX = SLOT_BYTES_MAX
FRAMES_MAX = 1024
FRAME_FIELD_BYTES = 4  # of a frame list's count, and of each frame's length
FRAME_BODY_BYTES_MAX = 4 * MIB
INLINE_BYTES_MAX = 64 * KIB  # total of the fragments inlined in a content reply
COMMIT_INLINE_BYTES_MAX = 128 * KIB  # a share of 1 MiB at 10+6
COMMIT_BYTES_MAX = RECORD_BYTES_MAX + SIGNED_MANIFEST_BYTES_MAX + COMMIT_INLINE_BYTES_MAX + 64 * KIB
MANIFESTS_PER_CONTENT_MAX = 4  # from publishers with no data of it on this node; the others are always kept
MANIFESTS_PER_REPLY_MAX = 12
ENCODINGS_PER_SEGMENT_MAX = 4
CONTENT_REPLY_BYTES_MAX = MANIFESTS_PER_CONTENT_MAX * (SIGNED_MANIFEST_BYTES_MAX + RECORD_BYTES_MAX) + INLINE_BYTES_MAX
SEGMENT_REPLY_BYTES_MAX = ENCODINGS_PER_SEGMENT_MAX * (RECORD_BYTES_MAX + ENVELOPE_BYTES_MAX) + 4 * KIB
SEGMENTS_PER_QUERY_MAX = 256
LEAVES_MAX = 300  # a full 1 MiB fragment has 265
PEERS_MAX = 256
PEERS_REPLY_BYTES_MAX = 512 * KIB
KNOWN_PEERS_MAX = 480  # records named in a query, which must fit a request line
_KNOWN_TAG_BYTES = 4  # the end of a record, which is that of its signature
SMALL_REQUEST_BYTES_MAX = 64 * KIB
FULL_ANSWER = "?answer=full"  # appended to the path of a commit
PROBE = "?probe"  # appended to a content path to keep the reply small
PROBE_REPLY_BYTES_MAX = 6 * KIB
PROBED_HOLDERS = 3  # holders that one read's probes typically reach; each counts its share of the read
FOR_REPAIR = "?for=repair"  # appended to a fragment path
FOR_UPKEEP = "for=upkeep"  # query field for a read that does not count toward popularity
METADATA = "metadata"  # query field beside FOR_UPKEEP, for a catalog or an index
RESUMED = "resumed"  # query field for a read that an interrupted download may have paid for
READ_PATH = "/v1/read"
REPAIR_READ_PATH = "/v1/read/repair"


def peers_query(known: Sequence[bytes]) -> str:
    """The query that names these signed node records; empty if they do not fit."""
    return "?known=" + b"".join(raw[-_KNOWN_TAG_BYTES:] for raw in known).hex() if 0 < len(known) <= KNOWN_PEERS_MAX else ""


def without_known(records: Iterable[bytes], known: str) -> list[bytes]:
    """Omit the records that the value of `known` in such a query names."""
    digits = 2 * _KNOWN_TAG_BYTES
    tags = {known[at : at + digits] for at in range(0, len(known), digits)}
    return [raw for raw in records if raw[-_KNOWN_TAG_BYTES:].hex() not in tags]


def is_probe(query: str) -> bool:
    return PROBE[1:] in query.split("&")


def is_upkeep(query: str) -> bool:
    return FOR_UPKEEP in query.split("&")


def is_metadata(query: str) -> bool:
    return METADATA in query.split("&")


def is_resumed(query: str) -> bool:
    return RESUMED in query.split("&")


class ErrorReply(Message, frozen=True):
    code: str
    message: str
    hint: str | None = None


class PeersReply(Message, frozen=True):
    records: list[bytes]  # signed node records


class StageManyReply(Message, frozen=True):
    roots: list[bytes]


class StagedReply(Message, frozen=True):
    roots: list[bytes]


class CommitRequest(Message, frozen=True):
    """Make the fragments of `index` permanent: those staged under `upload`, and those carried here."""

    upload: bytes
    index: int
    encoding: bytes  # Signed EncodingRecord payload
    inline: list[bytes]  # fragments that were not staged; matched to the records by their root
    manifest: bytes | None  # Signed manifest root section, kept beside the segment
    contract: bytes = b""


class PaidCommitRequest(Message, frozen=True):
    """A commit under a contract of the ledger."""

    commit: CommitRequest
    ticket: bytes  # the reservation's entry, proven: wire/ledger_api.py EntriesReply


class TicketRequest(Message, frozen=True):
    """Sent before staging fragments on a paid node. The ticket reserves space that other uploads cannot take."""

    reservation: bytes
    ticket: bytes  # as in PaidCommitRequest


class TicketReply(Message, frozen=True):
    fragment_bytes_max: int  # reserved on this node; 0 on a network without payment


class CommitReply(Message, frozen=True):
    receipt: bytes


class CommitAnswer(Message, frozen=True):
    """The reply to a commit with the query FULL_ANSWER."""

    receipt: bytes
    kept: bool | None = None  # whether the node kept the attached manifest; None: none attached


class ManifestRequest(Message, frozen=True):
    manifest: bytes


class ManifestReply(Message, frozen=True):
    kept: bool  # False: the node has a newer one from this publisher, or too many from others


class InlineFragment(Message, frozen=True):
    root: bytes
    data: bytes


class ContentReply(Message, frozen=True):
    manifests: list[bytes]
    encodings: list[bytes]  # of the segments held here that the manifests name, small ones only
    inline: list[InlineFragment]


class SegmentReply(Message, frozen=True):
    encodings: list[bytes]
    indices: list[int]


class HoldingRequest(Message, frozen=True):
    segments: list[bytes]


class HoldingReply(Message, frozen=True):
    indices: list[list[int]]  # per segment of the request; empty: not held


class ReadItem(Message, frozen=True):
    root: bytes
    offset: int
    length: int


class ReadRequest(Message, frozen=True):
    items: list[ReadItem]


class LeavesRequest(Message, frozen=True):
    root: bytes
    first: int
    count: int


class LeavesReply(Message, frozen=True):
    size: int
    leaves: list[bytes]  # as stored, the fragment's last one unpadded
    paths: list[list[bytes]]


_COUNT = struct.Struct(">I")
_ABSENT = 0xFFFFFFFF


def encode_frames(frames: list[bytes | memoryview | None]) -> bytes:
    return b"".join((frames_head(frames), *(frame for frame in frames if frame is not None)))


def frames_head(frames: Sequence[bytes | memoryview | None]) -> bytes:
    """The count and lengths that precede the frames' bytes."""
    assert len(frames) <= FRAMES_MAX
    lengths = [_ABSENT if frame is None else len(frame) for frame in frames]
    return struct.pack(f">{len(lengths) + 1}I", len(frames), *lengths)


def decode_frames(raw: bytes, *, max_frame_bytes: int = FRAGMENT_BODY_BYTES_MAX) -> list[memoryview | None]:
    """Parse a frame list without copying.

    Raises:
        FormatError: counts or lengths that do not fit the bytes.
    """
    view = memoryview(raw)
    at = FRAME_FIELD_BYTES * (frame_count(view[:FRAME_FIELD_BYTES], len(raw)) + 1)
    frames: list[memoryview | None] = []
    for size in frame_sizes(view[FRAME_FIELD_BYTES:at], len(raw) - at, max_frame_bytes):
        frames.append(None if size is None else view[at : at + size])
        at += size or 0
    return frames


def frame_count(field: memoryview, list_bytes: int) -> int:
    """Parse the first field of a frame list; raises FormatError."""
    if len(field) < FRAME_FIELD_BYTES:
        raise FormatError("a frame list has no count")
    count: int = _COUNT.unpack(field)[0]
    if count > FRAMES_MAX or list_bytes < FRAME_FIELD_BYTES * (count + 1):
        raise FormatError(f"a frame list declares {count} frames in {list_bytes} bytes")
    return count


def frame_sizes(fields: memoryview, rest_bytes: int, max_frame_bytes: int = FRAGMENT_BODY_BYTES_MAX) -> list[int | None]:
    """Parse the length fields, which `rest_bytes` of data follow; None marks an absent frame. Raises FormatError."""
    sizes = [None if size == _ABSENT else size for (size,) in _COUNT.iter_unpack(fields)]
    present = [size for size in sizes if size]
    if max(present, default=0) > max_frame_bytes or sum(present) > rest_bytes:
        raise FormatError("a frame is longer than its list")
    if sum(present) < rest_bytes:
        raise FormatError("trailing bytes after the last frame")
    return sizes
