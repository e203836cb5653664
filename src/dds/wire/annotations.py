"""Annotations: signed statements about one segment, which its holders keep for as long as the segment.

    GET /v1/pointers/{purpose}/{cid}    PointersReply: the segments here whose annotations list this block

An annotation has the form of a manifest, under a name derived from the segment. So nodes of any release store, reconcile,
transfer and delete it with the segment. Source: docs/spec/manifest.md, "Annotations".
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.cid import CID, RAW, cid_from_digest
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import PublisherID, SegmentID
from dds.primitives.units import KIB
from dds.wire.codec import Message
from dds.wire.ledger import ID
from dds.wire.manifest import Body, Manifest, Run, SegmentRow
from dds.wire.providers import KEY_BYTES, ProviderKey

KIND: Final = "annotation"
POINTERS_PATH: Final = "/v1/pointers"
POINTERS_PER_REPLY_MAX: Final = 8
POINTERS_REPLY_BYTES_MAX: Final = KIB


class Purpose(StrEnum):
    """Each purpose has its own keys, so that a deduplication fingerprint does not make its block readable by CID."""

    HOOKS = "hooks"  # the segment's deduplication fingerprints
    BLOCKS = "blocks"  # its blocks of indexed content
    CLAIM = "claim"  # a second home of the publisher relies on it; no keys
    REMOVED = "removed"  # a user has removed an object in it, although a head or an index leads there; no keys


class PointersReply(Message, frozen=True):
    pointers: Annotated[list[tuple[ID, ID]], Meta(max_length=POINTERS_PER_REPLY_MAX)]  # (segment, publisher)


@dataclass(frozen=True, slots=True)
class Annotation:
    purpose: Purpose
    segment_id: SegmentID
    keys: Collection[ProviderKey] = ()

    def manifest(self, publisher: PublisherID) -> Manifest:
        """Encode the annotation as a manifest.

        Nodes keep a publisher's manifest with the larger `dag_bytes`, so a list only grows. It has no date, so two homes
        produce the same bytes for the same annotation.
        """
        runs = tuple(Run(0, 0, 1, int.from_bytes(key, "big") >> 1) for key in sorted(self.keys))
        name, body = annotation_name(self.purpose, self.segment_id), Body((SegmentRow(self.segment_id, ()),), runs)
        return Manifest(name, publisher, KIND, self.purpose.value, "none", 0, len(runs), 0, 0, 0, body)


def annotation_of(manifest: Manifest) -> Annotation | None:
    """Decode an annotation; None for an ordinary manifest, an unknown purpose, or a name that does not match the segment."""
    if manifest.kind != KIND or manifest.class_name not in list(Purpose) or len(manifest.body.segments) != 1:
        return None
    purpose, segment_id = Purpose(manifest.class_name), manifest.body.segments[0].segment_id
    if manifest.content != annotation_name(purpose, segment_id):
        return None
    keys = {ProviderKey((run.position << 1).to_bytes(KEY_BYTES, "big")) for run in manifest.body.runs}
    return Annotation(purpose, segment_id, keys)


def annotation_name(purpose: Purpose, segment_id: SegmentID) -> CID:
    return cid_from_digest(tagged_hash(b"dds/annotation/v1", segment_id, purpose.encode()), RAW)


def pointer_key(purpose: Purpose, block: CID) -> ProviderKey:
    """The last bit is zero, because a manifest's numbers have 63 bits."""
    digest = tagged_hash(b"dds/pointer-key/v1", block, purpose.encode())
    return ProviderKey(digest[: KEY_BYTES - 1] + bytes((digest[KEY_BYTES - 1] & 0xFE,)))
