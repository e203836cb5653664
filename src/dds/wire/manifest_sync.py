"""Messages with which holders compare a segment's manifests, and a publisher checks which nodes have its own.

Source: docs/spec/manifest.md, "Reconciling".
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import KIB, MIB
from dds.wire.codec import Message
from dds.wire.ledger import ID
from dds.wire.manifest import SIGNED_MANIFEST_BYTES_MAX

COMPARE_PATH: Final = "/v1/manifests/compare"
HELD_PATH: Final = "/v1/manifests/held"
OWN_PATH: Final = "/v1/manifests/own"
ITEMS_MAX: Final = 256  # segments or objects in a request, manifests in a reply
DIGEST_BYTES: Final = 16
REQUEST_BYTES_MAX: Final = 16 * KIB
PAGE_BYTES: Final = MIB  # a reply ends with the manifest that reaches this
COMPARE_REPLY_BYTES_MAX: Final = PAGE_BYTES + SIGNED_MANIFEST_BYTES_MAX + 4 * KIB

Digest = Annotated[bytes, Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]
Cursor = Annotated[bytes, Meta(max_length=128)]


class CompareRequest(Message, frozen=True):
    segments: Annotated[
        list[tuple[ID, Digest]], Meta(max_length=ITEMS_MAX)
    ]  # ascending, each with the digest of the caller's manifests
    after: Cursor  # empty, or from the previous reply


class CompareReply(Message, frozen=True):
    held: Annotated[list[bool], Meta(max_length=ITEMS_MAX)]  # for each segment: whether the node holds a share of it
    manifests: Annotated[list[bytes], Meta(max_length=ITEMS_MAX)]  # signed; of segments whose digest differs
    after: Cursor  # empty: there are no more


class OwnRequest(Message, frozen=True):
    content: Annotated[bytes, Meta(max_length=48)]


class OwnReply(Message, frozen=True):
    manifests: Annotated[list[bytes], Meta(max_length=ITEMS_MAX)]  # the caller's, signed; withdrawn ones too


class HeldRequest(Message, frozen=True):
    contents: Annotated[list[Annotated[bytes, Meta(max_length=48)]], Meta(max_length=ITEMS_MAX)]


class HeldReply(Message, frozen=True):
    held: Annotated[list[bool], Meta(max_length=ITEMS_MAX)]  # per object: whether the node holds the caller's manifest
