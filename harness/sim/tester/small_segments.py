"""Makes a run's megabytes behave like gigabytes: an object takes several segments, and its manifest then has sections."""

from __future__ import annotations

from typing import Any, Final

from dds.client.maintenance.compaction import repack, usage
from dds.client.write import missing, publishing, reuse_paid
from dds.client.write.manifest_bodies import section_sizes_max
from dds.client.write.repeats import PlacedRun
from dds.erasure.geometry import Geometry
from dds.erasure.segment_builder import SegmentBuilder
from dds.primitives.cid import CID
from dds.primitives.units import KIB, MIB
from dds.protocol import quote
from dds.transport import long_outage
from dds.wire.manifest import INLINE_BODY_BYTES_MAX, Body, Manifest, decode_section, section_cid
from harness.sim.tester.history import History
from harness.sim.virtual.system import patch

SEGMENT_BYTES: Final = MIB + 48 * KIB  # the largest block fits, and the largest file does not
UNUSED_BYTES: Final = 16 * KIB
LONG_OUTAGE_S_MAX: Final = 60  # most faults end only after the commands that meet them

_sections: Final[dict[CID, Body]] = {}  # all that were ever written


def segments_of(manifest: Manifest) -> set[bytes]:
    bodies = manifest.body, manifest.meta, *(_sections[each.cid] for each in manifest.sections)
    return {row.segment_id for body in bodies for row in body.segments}


def use_small_segments(history: History) -> None:
    """It cannot be undone."""
    initialize = SegmentBuilder.__init__
    publish = publishing.Publishing.publish
    switch = repack.Repacking._switch

    def building(builder: SegmentBuilder, *arguments: Any, **named: Any) -> None:
        initialize(builder, *arguments, **named)
        builder._limit_bytes = SEGMENT_BYTES

    def published(work: publishing.Publishing, built: Any) -> Any:
        work.inline_body_bytes_max = _inline_bytes(len({run.segment for run in work.packer.runs}))
        return publish(work, built)

    def switched(work: repack.Repacking, old: Manifest, body: Body, before: Any) -> Any:
        work.inline_body_bytes_max = _inline_bytes(len(body.segments))
        return switch(work, old, body, before)

    def noting(raw: bytes) -> CID:
        cid = section_cid(raw)
        history.counts["manifest sections"] += cid not in _sections
        _sections[cid] = decode_section(raw)
        return cid

    history.note("segments are small")
    patch(long_outage, LONG_OUTAGE_S_MAX=LONG_OUTAGE_S_MAX)
    patch(Geometry, segment_bytes=SEGMENT_BYTES)
    patch(SegmentBuilder, __init__=building)
    patch(publishing.Publishing, publish=published)
    patch(repack.Repacking, _switch=switched)
    for writer in publishing, repack:
        patch(writer, section_cid=noting)
    # Quotes must expect those sections.
    patch(quote, SEGMENT_UNUSED_BYTES_MAX=UNUSED_BYTES, MANIFEST_ROW_BYTES=INLINE_BODY_BYTES_MAX // 2)
    for planner in missing, usage:
        patch(planner, INLINE_BODY_BYTES_MAX=0)
    patch(reuse_paid, section_sizes_max=_section_sizes)


def _section_sizes(runs: list[PlacedRun], width: int) -> list[int]:
    return section_sizes_max(runs, width, _inline_bytes(len({run.segment for run in runs})))


def _inline_bytes(segments: int) -> int:
    return INLINE_BODY_BYTES_MAX if segments <= 1 else 0
