"""Builds a put's manifest and stores it on nodes.

The manifest is committed with the last segment, because only then is the ContentID known. If nothing new is stored, it goes to
holders of the reused segments. A manifest too large for its root is stored in sections, in separate segments.
client/write/packer.py fills the segments, and client/write/placing.py selects their holders.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, Protocol

from dds.client.discovery.network import Network
from dds.client.results import PutOptions
from dds.client.transfer.manifest import are_enough, require_enough, spread_manifest
from dds.client.write.manifest_bodies import body_of, split_runs
from dds.client.write.packer import Outlet, Packer
from dds.client.write.put_segments import NewSegments, SentSegment
from dds.client.write.repeats import ADDED_BYTES_MAX, PlacedRun
from dds.content.block import Block
from dds.erasure.geometry import class_geometry
from dds.erasure.segment_builder import ClosedSegment
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, PublisherID, SegmentID
from dds.protocol.quote import packed_bytes_max
from dds.storage.trees.source_types import BuiltTree
from dds.wire.manifest import INLINE_BODY_BYTES_MAX, Body, Manifest, Section, SegmentRow, encode_body, section_cid

QUOTED_SPARE_BYTES: Final = 64  # by which quotes overestimate a segment's row and run


class InThread(Protocol):
    def __call__(self, work: Callable[[], object]) -> Awaitable[object]: ...


@dataclass(slots=True)
class Publishing:
    """Publishes one put's manifest. `last` is the segment that waits for it. `on_enough` is called with the manifest and its
    holders as soon as the content is durable enough for a fast acknowledgement.
    """

    network: Network
    options: PutOptions
    segments: NewSegments
    rows: dict[SegmentID, SegmentRow]  # every segment that the manifest names
    notes: list[str]
    packer: Packer  # packs the content
    outlet: Outlet
    in_thread: InThread
    on_enough: Callable[[Manifest, list[NodeID]], None]
    inline_body_bytes_max: int = INLINE_BODY_BYTES_MAX
    last: tuple[int, ClosedSegment] | None = None
    sections: Packer | None = None  # packs an oversized manifest

    async def publish(self, built: BuiltTree) -> tuple[Manifest, list[NodeID]]:
        """Finish all segments, committing the last with the manifest. Returns the manifest and its holders.

        Raises:
            NotEnoughNodes: too few nodes keep the manifest for the content to be found.
        """
        sent = await self.segments.earlier()
        runs = self._with_repeats(sent)
        if len(encode_body(self._body(runs, sent))) > self.inline_body_bytes_max:
            return await self._publish_sections(built, runs, sent)
        return await self._place(sent, lambda: self._manifest(built, body=self._body(runs, sent)))

    def _with_repeats(self, sent: dict[int, SentSegment]) -> list[PlacedRun]:
        """The packer's runs, with as many for repeated blocks as the quote covers. It counts those blocks as if stored."""
        runs = self.packer.runs
        repeats = self.packer.repeats
        if not repeats.size_bytes or len(runs) == 1:
            return runs

        def section_bytes(runs: list[PlacedRun]) -> int:
            return sum(len(encode_body(self._body(part, sent))) for part in split_runs(runs, self.packer.geometry.n))

        plain_bytes = section_bytes(runs)
        bytes_max = min(repeats.size_bytes // 2, ADDED_BYTES_MAX)
        if plain_bytes > self.inline_body_bytes_max:  # it has sections in any case
            bytes_max += plain_bytes + QUOTED_SPARE_BYTES * len({run.segment for run in runs})
        return repeats.add_to(runs, lambda merged: section_bytes(merged) <= max(bytes_max, self.inline_body_bytes_max))

    async def _publish_sections(
        self, built: BuiltTree, runs: list[PlacedRun], sent: dict[int, SentSegment]
    ) -> tuple[Manifest, list[NodeID]]:
        if self.last is not None:
            (number, closed), self.last = self.last, None
            await self.segments.finish_soon(number, closed)
            sent = await self.segments.earlier()
        width = max(self.packer.geometry.n, *(len(row.holders) for row in self.rows.values()))
        parts = split_runs(runs, width)
        bodies = [self._body(part, sent) for part in parts]
        self.segments.source_key = tagged_hash(b"dds/put-sections/v1", self.segments.source_key)
        first = max(sent, default=-1) + 1
        packer = self.sections = Packer(self.packer.geometry, self.options.class_name, self.outlet, first_segment=first)
        raws = [encode_body(body) for body in bodies]
        self.segments.expect(packed_bytes_max(packer.geometry, sum(map(len, raws)), len(raws)))
        await self.in_thread(lambda: _pack(packer, raws))
        named = tuple(Section(section_cid(raw), part[0].position) for part, raw in zip(parts, raws, strict=True))
        sent = await self.segments.earlier()
        return await self._place(sent, lambda: self._manifest(built, sections=named, meta=self._body(packer.runs, sent)))

    def _body(self, runs: list[PlacedRun], sent: dict[int, SentSegment]) -> Body:
        return body_of(runs, lambda segment: self._row(segment, sent))

    def _row(self, segment: int | SegmentID, sent: dict[int, SentSegment]) -> SegmentRow:
        """The last segment is not committed yet, so its row names the selected nodes."""
        if isinstance(segment, bytes):
            return self.rows[segment]
        if segment in sent:
            row = SegmentRow(sent[segment].segment_id, sent[segment].holders)
        else:
            assert self.last is not None and self.last[0] == segment
            row = SegmentRow(self.last[1].record.segment_id, self.segments.senders[segment].draw.chosen)
        self.rows[row.segment_id] = row
        return row

    def _manifest(
        self, built: BuiltTree, *, body: Body | None = None, sections: tuple[Section, ...] = (), meta: Body | None = None
    ) -> Manifest:
        packer = self.packer
        return Manifest(
            content=built.root.cid,
            publisher=PublisherID(self.network.key.public),
            kind=built.kind,
            class_name=self.options.class_name,
            chunker=self.options.chunker,
            content_bytes=built.content_bytes,
            dag_bytes=built.root.tsize,
            unique_bytes=packer.unique_bytes,
            stored_bytes=packer.stored_bytes + packer.reused_stored_bytes,
            created_ms=self.network.now_ms(),
            body=body or Body(),
            sections=sections,
            meta=meta or Body(),
        )

    # -- storing the manifest ---------------------------------------------------------------------------------------------

    async def _place(self, sent: dict[int, SentSegment], make: Callable[[], Manifest]) -> tuple[Manifest, list[NodeID]]:
        """Commit the last segment with the manifest. If nothing is new, send the manifest to holders of the reused segments."""
        manifest = make()
        if self.last is None:
            return await self._spread(manifest)
        (number, closed), self.last = self.last, None
        sender = await self.segments.finish_last(number, closed, manifest.sign(self.network.key, self.network.name))
        if sender.enough.is_set():
            self.on_enough(manifest, list(sender.receipted))
        done = sent[number] = await self.segments.finishing[number]
        self.rows[done.segment_id] = SegmentRow(done.segment_id, done.holders)
        if done.is_twin:  # the manifest names, and was sent to, nodes that will delete the segment
            return await self._spread(make())
        if not are_enough(done.keepers, self._loss_tolerance, self._absent):
            return await self._spread(manifest)
        return manifest, list(done.keepers)

    @property
    def _loss_tolerance(self) -> int:
        return class_geometry(self.options.class_name, self.options.k, self.options.m).m

    @property
    def _absent(self) -> int:
        """By how many losses the weakest reused segment falls short of the put's class."""
        m = self._loss_tolerance
        return m - self.segments.stored.losses_survived(self.rows, m)

    async def _spread(self, manifest: Manifest) -> tuple[Manifest, list[NodeID]]:
        """Send the manifest to m + 1 holders of its segments."""
        wanted = self._loss_tolerance + 1
        rows = *manifest.body.segments, *manifest.meta.segments
        holders = [node for row in rows for node in self.segments.stored.live_holders(row.segment_id, row.holders)]
        took = await spread_manifest(self.network, manifest.sign(self.network.key, self.network.name), holders, wanted)
        what = "the manifest, too few for the content to be found by its ContentID"
        hint = "run the same put again; if this machine's clock was ahead earlier, wait for a later hour"
        require_enough(took, self._loss_tolerance, what, hint, self._absent)
        if len(took) < min(wanted, len(set(holders))):
            self.notes.append(f"the manifest is held by only {len(took)} of {wanted} nodes: the others are unreachable")
        self.on_enough(manifest, took)
        return manifest, took


def _pack(packer: Packer, raws: list[bytes]) -> None:
    """Pack the sections in order. Runs in the worker thread."""
    position = 0
    for raw in raws:
        packer.block(Block(section_cid(raw), raw), position)
        position += len(raw)
    packer.finish()
