"""The provider index on the wire: which nodes hold a manifest or a fragment of a segment.

    POST /v1/providers             ProviderLists: the caller's own lists, each replacing its earlier list of that bucket
    POST /v1/index                 IndexRequest -> IndexReply: looks keys up, and leaves a publisher's hints
    GET  /v1/holders/{segment}     HoldersReply: the segment's present holders, as one of them knows them

A key is the first 8 bytes of a segment id or of a ContentID's digest, so it reveals neither. Its first 2 bytes are its bucket.
A list has one entry for everything that a node holds in one bucket: the rest of the key, then a fragment index or MANIFEST.
Lists are authenticated by the connection. No reply is trusted. Source: docs/spec/discovery.md, "The provider index".
"""

from __future__ import annotations

import zlib
from typing import Annotated, Final, NewType

from msgspec import Meta

from dds.primitives.cid import CID, digest_of
from dds.primitives.ids import ID_BYTES, SegmentID
from dds.primitives.units import KIB, N_MAX
from dds.wire.codec import Message
from dds.wire.discovery import SIGNED_RECORD_BYTES_MAX, NodeRecord

ProviderKey = NewType("ProviderKey", bytes)

PROVIDERS_PATH: Final = "/v1/providers"
INDEX_PATH: Final = "/v1/index"
HOLDERS_PATH: Final = "/v1/holders"
INDEX_FEATURE: Final = "+hints+index"  # ends `software` in the record of an index node

KEY_BYTES: Final = 8
BUCKET_BYTES: Final = 2
BUCKETS: Final = 1 << 8 * BUCKET_BYTES
ENTRY_BYTES: Final = KEY_BYTES - BUCKET_BYTES + 1
MANIFEST: Final = 0xFF  # in place of a fragment index
LIST_ENTRIES_MAX: Final = 4096  # a node with 3.8 million shares and as many manifests has 116 on average
LIST_LIFETIME_MS: Final = 7 * 24 * 3_600_000
LISTS_PER_REQUEST_MAX: Final = 4096
LISTS_REQUEST_BYTES_MAX: Final = 160 * KIB

INDICES_PER_PROVIDER_MAX: Final = 4
PROVIDERS_PER_REPLY_MAX: Final = N_MAX + 32  # the widest segment, and some former holders
NEAREST_PER_REPLY_MAX: Final = 10
REPLY_BYTES_MAX: Final = (PROVIDERS_PER_REPLY_MAX + NEAREST_PER_REPLY_MAX) * (SIGNED_RECORD_BYTES_MAX + 64)

HINT_HOLDERS_MAX: Final = 16
HINTS_PER_KEY_MAX: Final = 4  # each of another sender
HINT_LIFETIME_MS: Final = 2 * 24 * 3_600_000  # holders send all their lists twice in this time
HINTED_KEYS_MAX: Final = 512  # per request, as are the next three
SOUGHT_KEYS_MAX: Final = 16
TAGS_MAX: Final = 320  # a peer exchange, and the nodes that a home remembers
REFERRALS_MAX: Final = SOUGHT_KEYS_MAX * NEAREST_PER_REPLY_MAX
TAG_BYTES: Final = 4
INDEX_REQUEST_BYTES_MAX: Final = 272 * KIB
INDEX_REPLY_BYTES_MAX: Final = 576 * KIB

_BYTES: Final = [bytes((value,)) for value in range(256)]

SignedRecord = Annotated[bytes, Meta(max_length=SIGNED_RECORD_BYTES_MAX)]
_Key = Annotated[bytes, Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]
_Node = Annotated[bytes, Meta(min_length=ID_BYTES, max_length=ID_BYTES)]
_Nodes = Annotated[bytes, Meta(min_length=ID_BYTES, max_length=HINT_HOLDERS_MAX * ID_BYTES)]  # concatenated
_Indices = Annotated[bytes, Meta(max_length=INDICES_PER_PROVIDER_MAX)]  # one byte each: a fragment index or MANIFEST


class ProviderList(Message, frozen=True):
    bucket: Annotated[int, Meta(ge=0, lt=BUCKETS)]
    entries: Annotated[bytes, Meta(min_length=ENTRY_BYTES, max_length=LIST_ENTRIES_MAX * ENTRY_BYTES)]


class ProviderLists(Message, frozen=True):
    record: SignedRecord  # the caller's node record
    lists: Annotated[list[ProviderList], Meta(min_length=1, max_length=LISTS_PER_REQUEST_MAX)]


class Provider(Message, frozen=True):
    node_id: _Node
    indices: _Indices
    record: SignedRecord  # the provider's latest node record, which may have expired; empty if none is known


class HoldersReply(Message, frozen=True):
    holders: Annotated[list[Provider], Meta(max_length=PROVIDERS_PER_REPLY_MAX)]


class Hint(Message, frozen=True):
    """A publisher's claim that these nodes hold the manifests of these keys."""

    holders: _Nodes
    keys: Annotated[bytes, Meta(min_length=KEY_BYTES)]  # concatenated

    def __post_init__(self) -> None:
        if len(self.holders) % ID_BYTES or len(self.keys) % KEY_BYTES:
            raise ValueError(f"a hint consists of NodeIDs of {ID_BYTES} bytes and keys of {KEY_BYTES} bytes")


class IndexRequest(Message, frozen=True):
    sought: Annotated[list[tuple[_Key, bool]], Meta(max_length=SOUGHT_KEYS_MAX)]  # and whether a fresh hint is enough
    hints: Annotated[list[Hint], Meta(max_length=HINTED_KEYS_MAX)]
    known: Annotated[bytes, Meta(max_length=TAGS_MAX * TAG_BYTES)]  # tags of node records that the reply omits, concatenated

    def __post_init__(self) -> None:
        if sum(len(hint.keys) for hint in self.hints) > HINTED_KEYS_MAX * KEY_BYTES:
            raise ValueError(f"a request may have hints for {HINTED_KEYS_MAX} keys at most")


class KeyHolders(Message, frozen=True):
    hinted: Annotated[list[_Nodes], Meta(max_length=HINTS_PER_KEY_MAX)]  # the latest sender's first
    listed: Annotated[list[tuple[_Node, _Indices]], Meta(max_length=PROVIDERS_PER_REPLY_MAX)]


class IndexReply(Message, frozen=True):
    holders: Annotated[list[KeyHolders], Meta(max_length=SOUGHT_KEYS_MAX)]  # for each sought key
    records: Annotated[list[SignedRecord], Meta(max_length=PROVIDERS_PER_REPLY_MAX)]  # of those holders
    nearest: Annotated[list[SignedRecord], Meta(max_length=REFERRALS_MAX)]  # index nodes of the sought and hinted keys


def split(joined: bytes, size: int) -> list[bytes]:
    """The whole items of `size` bytes."""
    return [joined[at : at + size] for at in range(0, len(joined) - size + 1, size)]


def record_tag(record: NodeRecord) -> bytes:
    """A checksum of what a lookup needs from a node record. A mere renewal does not change it."""
    text = " ".join((record.software, *record.addresses, *record.iroh))
    return zlib.crc32(record.node_id + text.encode()).to_bytes(TAG_BYTES, "big")


def content_key(content: CID) -> ProviderKey:
    return ProviderKey(digest_of(content)[:KEY_BYTES])


def segment_key(segment_id: SegmentID) -> ProviderKey:
    return ProviderKey(segment_id[:KEY_BYTES])


def bucket_of(identifier: bytes) -> int:
    """The bucket of a key, a segment id, a digest or a NodeID."""
    return int.from_bytes(identifier[:BUCKET_BYTES], "big")


def entry(identifier: bytes, index: int) -> bytes:
    """The list entry for a key, a segment id or a digest."""
    return identifier[BUCKET_BYTES:KEY_BYTES] + _BYTES[index]


def indices_in(entries: bytes, key: ProviderKey) -> bytes:
    """The indices that a bucket's list has for the key, one byte each."""
    rest, found = key[BUCKET_BYTES:], b""
    at = entries.find(rest)
    while at >= 0 and len(found) < INDICES_PER_PROVIDER_MAX:
        if at % ENTRY_BYTES == 0:
            found += entries[at + ENTRY_BYTES - 1 : at + ENTRY_BYTES]
        at = entries.find(rest, at - at % ENTRY_BYTES + ENTRY_BYTES)
    return found


def is_index_node(record: NodeRecord) -> bool:
    return record.software.endswith(INDEX_FEATURE) and bool(record.addresses)
