"""Orders the manifests of one object: the one that covers more of the DAG wins, then the newer one.

A complete manifest counts every block in `dag_bytes`; that of a partial import counts fewer. Source: docs/spec/manifest.md.
"""

from __future__ import annotations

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
