"""The provider index on the wire: which nodes hold a manifest or a fragment of a segment.

    POST /v1/providers             ProviderLists: the caller's own lists, each replacing its earlier list of that bucket
    GET  /v1/providers/{key}       ProvidersReply; {key} is hexadecimal
    GET  /v1/holders/{segment}     HoldersReply: the segment's present holders, as one of them knows them

A key is the first 8 bytes of a segment id or of a ContentID's digest, so it reveals neither. Its first 2 bytes are its bucket.
A list has one entry for everything that a node holds in one bucket: the rest of the key, then a fragment index or MANIFEST.
Lists are authenticated by the connection. Replies are hints. Source: docs/spec/discovery.md, "The provider index".
"""

from __future__ import annotations

from typing import Annotated, Final, NewType

from msgspec import Meta

from dds.primitives.cid import CID, digest_of
from dds.primitives.errors import FormatError
from dds.primitives.ids import ID_BYTES, SegmentID
from dds.primitives.units import KIB, N_MAX
from dds.wire.codec import Message
from dds.wire.discovery import SIGNED_RECORD_BYTES_MAX, NodeRecord

ProviderKey = NewType("ProviderKey", bytes)

PROVIDERS_PATH: Final = "/v1/providers"
HOLDERS_PATH: Final = "/v1/holders"
INDEX_FEATURE: Final = "+index"  # ends `software` in the record of an index node; older releases reject new fields and roles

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

_BYTES: Final = [bytes((value,)) for value in range(256)]

SignedRecord = Annotated[bytes, Meta(max_length=SIGNED_RECORD_BYTES_MAX)]


class ProviderList(Message, frozen=True):
    bucket: Annotated[int, Meta(ge=0, lt=BUCKETS)]
    entries: Annotated[bytes, Meta(min_length=ENTRY_BYTES, max_length=LIST_ENTRIES_MAX * ENTRY_BYTES)]


class ProviderLists(Message, frozen=True):
    record: SignedRecord  # the caller's node record
    lists: Annotated[list[ProviderList], Meta(min_length=1, max_length=LISTS_PER_REQUEST_MAX)]


class Provider(Message, frozen=True):
    node_id: Annotated[bytes, Meta(min_length=ID_BYTES, max_length=ID_BYTES)]
    indices: Annotated[bytes, Meta(max_length=INDICES_PER_PROVIDER_MAX)]  # one byte each: a fragment index or MANIFEST
    record: SignedRecord  # the provider's latest node record, which may have expired; empty if none is known


class ProvidersReply(Message, frozen=True):
    providers: Annotated[list[Provider], Meta(max_length=PROVIDERS_PER_REPLY_MAX)]
    nearest: Annotated[list[SignedRecord], Meta(max_length=NEAREST_PER_REPLY_MAX)]  # index nodes of the key's bucket


class HoldersReply(Message, frozen=True):
    holders: Annotated[list[Provider], Meta(max_length=PROVIDERS_PER_REPLY_MAX)]


def content_key(content: CID) -> ProviderKey:
    return ProviderKey(digest_of(content)[:KEY_BYTES])


def segment_key(segment_id: SegmentID) -> ProviderKey:
    return ProviderKey(segment_id[:KEY_BYTES])


def parse_key(text: str) -> ProviderKey:
    """
    Raises:
        FormatError: not a key in hexadecimal.
    """
    if len(text) != 2 * KEY_BYTES or not set(text) <= set("0123456789abcdef"):
        raise FormatError("not a provider key", hint=f"{2 * KEY_BYTES} lower-case hexadecimal digits")
    return ProviderKey(bytes.fromhex(text))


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
