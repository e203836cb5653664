"""Withdrawals: a publisher's signed statements that nodes must no longer serve one of its manifests.

A withdrawal has the form of a manifest, as an annotation has. Its name includes the exact date of the manifest that it
withdraws, so it never matches a later put, whatever the clocks say. Source: docs/spec/erasure.md.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from dds.primitives.cid import CID, RAW, cid_from_digest
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, SegmentID
from dds.wire.manifest import Body, Manifest, SegmentRow

KIND: Final = "withdrawal"
MISSED_MAX: Final = 64  # nodes that one withdrawal asks its holders to pass it on to


def withdrawal_name(manifest: Manifest) -> CID:
    return cid_from_digest(tagged_hash(b"dds/withdrawal/v1", manifest.content, manifest.created_ms.to_bytes(8, "big")), RAW)


def withdrawal_of(manifest: Manifest, segments: Sequence[SegmentID], missed: Collection[NodeID] = ()) -> Manifest:
    """The holders of `segments` keep it. One that lists `missed` nodes replaces one that lists fewer."""
    rows = SegmentRow(segments[0], tuple(sorted(missed)[:MISSED_MAX])), *(SegmentRow(each, ()) for each in segments[1:])
    return Manifest(withdrawal_name(manifest), manifest.publisher, KIND, "none", "none", 0, 0, 0, 0, len(missed), Body(rows))


def missed_by(manifest: Manifest) -> Sequence[NodeID]:
    """Return the nodes that the publisher could not reach; none if this is no withdrawal."""
    return manifest.body.segments[0].holders[:MISSED_MAX] if manifest.kind == KIND and manifest.body.segments else ()
