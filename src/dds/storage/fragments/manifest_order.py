"""Orders the manifests of one object: the one that covers more of the DAG wins, then the newer one.

A complete manifest counts every block in `dag_bytes`; that of a partial import counts fewer. Source: docs/spec/manifest.md.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID
from dds.wire.codec import decode
from dds.wire.manifest import SIGNED_MANIFEST_BYTES_MAX, Manifest, decode_manifest
from dds.wire.signed import Signed


def parse_stored(raw: bytes | None) -> Manifest | None:
    """Parse a manifest whose signature was checked on arrival. Returns None if it is damaged or of an unknown version."""
    try:
        return None if raw is None else decode_manifest(decode(raw, Signed, max_bytes=SIGNED_MANIFEST_BYTES_MAX).payload)
    except DDSError:
        return None


def covered_bytes(raw: bytes) -> int:
    manifest = parse_stored(raw)
    return 0 if manifest is None else manifest.dag_bytes


def named_segments(manifest: Manifest) -> list[SegmentID]:
    """List the segments that a root section names directly, data first."""
    return [row.segment_id for body in (manifest.body, manifest.meta) for row in body.segments]


def anchors_of(manifest: Manifest, is_held: Callable[[SegmentID], bool]) -> set[SegmentID]:
    """Return the segments that puts send a manifest to: its first, its last, and that of its root block. On a node that holds
    none of these, add the first one that it does hold.
    """
    named, body = named_segments(manifest), manifest.body
    anchors = {*named[:1], *named[-1:], *(body.segments[run.segment].segment_id for run in body.runs[-1:])}
    if not any(map(is_held, anchors)):
        anchors.update(islice(filter(is_held, named), 1))
    return anchors
