"""Repairs whole objects: their segments, manifests and DHT announcements.

The segments of this home's content come from its catalog, so they can be repaired without a manifest; other content needs its
manifest. All segments are checked first, then the degraded ones are repaired, most urgent first. Finally the manifest is
restored to the required number of nodes, its holders and the deduplication fingerprints are announced again, and the home
records the new holders.

Decides which segments belong to an object and what to report. segment.py repairs each segment.
Source: docs/spec/repair.md, "Repairing a segment".
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.client.discovery.fingerprints import Hooks, NewHook
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver, own_manifest
from dds.client.discovery.upkeep import upkeep
from dds.client.maintenance.repair.explain import explain
from dds.client.maintenance.repair.results import ExplainedSegment, NewHolder, RepairedContent, RepairResult
from dds.client.maintenance.repair.segment import SegmentReport, check_segment, repair_segment, stripe_room
from dds.client.objects.home_terms import needs_of_home
from dds.client.read.get import Reading
from dds.client.read.logged import check_packed
from dds.client.results import Progress
from dds.client.transfer.manifest import spread_manifest
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, NotEnoughFragments
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.fingerprints import hooks_of
from dds.protocol.repair.policy import Urgency
from dds.protocol.terms import PUT_AGAIN
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import CachedSegment, Catalog, ContentNote
from dds.wire.manifest import open_manifest
from dds.wire.segment import decode_index

LOOKS_AT_ONCE: Final = 8  # segments
SEGMENTS_REPAIRED_AT_ONCE: Final = 4  # segments; they share one memory limit for stripes
MANIFESTS_KEPT_MAX: Final = 256  # cached in memory during the repair: at most 16 MiB
RETURN_HINT: Final = f"the repair will be retried when holders return; {PUT_AGAIN}"


@dataclass(slots=True)
class _Subject:
    """An object being repaired."""

    cid: CID
    note: ContentNote | None  # set if it belongs to this home
    segments: dict[SegmentID, tuple[NodeID, ...]] = field(default_factory=dict)  # with their listed holders, by index
    problem: DDSError | None = None


@dataclass(frozen=True, slots=True)
class _State:
    """A segment's current state. Kept small, because there may be thousands."""

    urgency: Urgency
    k: int
    there: int
    width: int
    loss_tolerance: int
    share_bytes: int
    holders: tuple[NodeID, ...]
    made: int = 0
    problem: str = ""
    crowded: int = 0

    @property
    def rank(self) -> tuple[int, int]:
        """A sort key that puts the most endangered segment first."""
        return -self.urgency, self.there - self.k

    @property
    def missing_bytes(self) -> int:
        return (self.width - self.there + self.crowded) * self.share_bytes


@dataclass(slots=True)
class Repair:
    """One repair run over some objects. `ledger` is None on an unpaid network."""

    network: Network
    catalog: Catalog
    ledger: LedgerClient | None
    progress: Callable[[Progress], None] = lambda progress: None
    only: Collection[SegmentID] = ()  # limit the repair to these segments; empty: all
    _states: dict[SegmentID, _State] = field(default_factory=dict)
    _failures: dict[SegmentID, DDSError] = field(default_factory=dict)
    _manifests: dict[CID, bytes | None] = field(default_factory=dict)
    _written: Counter[NodeID] = field(default_factory=Counter)
    _read_bytes: int = 0
    _hooks: list[NewHook] = field(default_factory=list)

    @upkeep
    async def run(self, contents: Sequence[CID]) -> RepairResult:
        """Repair the objects. Raises RemoteError if the ledger is unreachable."""
        started = time.monotonic()
        subjects = await self._subjects(contents)
        named = {segment: holders for each in subjects for segment, holders in each.segments.items()}
        await self._check_segments(named)
        await self._repair(named, subjects)
        for subject in subjects:
            if subject.problem is None:
                await self._publish_manifest(subject)
        if self._hooks:
            Hooks(self.network).announce(self._hooks)
        rows = [self._row(subject) for subject in subjects]
        await asyncio.to_thread(self._record_health)
        return RepairResult(
            contents=rows,
            segments=len(named),
            mended=sum(state.made > 0 for state in self._states.values()),
            hopeless=sum(state.urgency == Urgency.HOPELESS for state in self._states.values()),
            made=sum(state.made for state in self._states.values()),
            read_bytes=self._read_bytes,
            written_bytes=self._written.total(),
            seconds=time.monotonic() - started,
            new_holders=[NewHolder(node, count) for node, count in self._written.most_common()],
        )

    async def explain(self, contents: Sequence[CID], segments: Sequence[SegmentID] = ()) -> list[ExplainedSegment]:
        """Report the state of the objects' segments and of `segments`, and why each is not repaired yet.

        Raises:
            DDSError: an object's segments cannot be determined.
        """
        subjects = await self._subjects(contents)
        for problem in (subject.problem for subject in subjects if subject.problem is not None):
            raise problem
        named = {each: holders for subject in subjects for each, holders in subject.segments.items()}
        named = dict.fromkeys(segments, ()) | named
        room = asyncio.Semaphore(LOOKS_AT_ONCE)

        async def one(segment: SegmentID, holders: tuple[NodeID, ...]) -> ExplainedSegment:
            async with room:
                cached = await asyncio.to_thread(self.catalog.segment, segment)
                encoding = b"" if cached is None else cached.encoding_raw
                return await explain(self.network, self.ledger, segment, holders, encoding=encoding)

        return await gather_all([one(*each) for each in named.items()])

    # -- finding the segments ---------------------------------------------------------------------------------------------

    async def _subjects(self, contents: Sequence[CID]) -> list[_Subject]:
        notes = await asyncio.to_thread(lambda: {cid: self.catalog.content(cid) for cid in contents})
        own = [note for note in notes.values() if note is not None]
        needs = await needs_of_home(self.network, self.catalog, own, wanted=contents)
        subjects = [_Subject(cid, notes[cid]) for cid in contents]
        for subject in subjects:
            if subject.cid in needs:
                segments = [segment for segment in needs[subject.cid] if not self.only or segment in self.only]
                known = await asyncio.to_thread(self.catalog.holders, segments)
                subject.segments = {segment: known.get(segment, ()) for segment in segments}
            else:
                await self._read(subject)
        return subjects

    async def _read(self, subject: _Subject) -> None:
        """Read the object's segments from its manifest."""
        hints = () if subject.note is None else subject.note.holders
        try:
            found, rows = await Reading(self.network, subject.cid, hints).segments()
            check_packed(found.manifest)
        except DDSError as error:
            subject.problem = error
        else:
            self._manifests[subject.cid] = found.raw
            subject.segments = {row.segment_id: row.holders for row in rows}

    async def _manifest(self, subject: _Subject) -> bytes | None:
        """Return the signed manifest. This home's own comes from the catalog, or else from the network."""
        if subject.cid not in self._manifests:
            self._manifests[subject.cid] = None if subject.note is None else await self._own_manifest(subject.note)
            while len(self._manifests) > MANIFESTS_KEPT_MAX:
                del self._manifests[next(iter(self._manifests))]
        return self._manifests.get(subject.cid)

    async def _own_manifest(self, note: ContentNote) -> bytes | None:
        noted = await asyncio.to_thread(self.catalog.care.manifest, note.cid)
        if noted is not None:
            return noted
        resolver = Resolver(self.network)
        try:
            found = await own_manifest(self.network, resolver, note)
        except DDSError:
            return None
        finally:
            resolver.close()
        if not self.catalog.refusal:
            await asyncio.to_thread(self.catalog.care.note_manifest, note.cid, found.raw)
        return found.raw

    # -- segments ---------------------------------------------------------------------------------------------------------

    async def _check_segments(self, named: dict[SegmentID, tuple[NodeID, ...]]) -> None:
        room, done = asyncio.Semaphore(LOOKS_AT_ONCE), 0

        async def one(segment: SegmentID, holders: tuple[NodeID, ...]) -> None:
            nonlocal done
            async with room:
                cached = await asyncio.to_thread(self.catalog.segment, segment)
                encoding = b"" if cached is None else cached.encoding_raw
                try:
                    found = await check_segment(self.network, self.ledger, segment, holders, encoding=encoding)
                except DDSError as error:
                    self._failures[segment] = error
                else:
                    self._note(found)
                    await self._remember(found, cached)
            done += 1
            self.progress(Progress("segments", done, len(named)))

        await gather_all([one(segment, holders) for segment, holders in named.items()])

    def _note(self, found: SegmentReport) -> None:
        holders = tuple(node for node in found.holders if node is not None)
        shape = found.k, found.there, found.width, found.loss_tolerance, found.share_bytes
        self._states[found.segment_id] = _State(found.urgency, *shape, holders, len(found.made), found.problem, found.crowded)

    async def _repair(self, named: dict[SegmentID, tuple[NodeID, ...]], subjects: Sequence[_Subject]) -> None:
        """Repair degraded segments, most endangered first. Several run at once, because small ones are bound by latency."""
        lacking = [each for each, state in self._states.items() if state.there < state.width or state.crowded]
        lacking = [each for each in lacking if self._states[each].urgency != Urgency.HOPELESS]
        lacking.sort(key=lambda each: self._states[each].rank)
        total = sum(self._states[each].missing_bytes for each in lacking)
        sent = 0

        def count(more: int) -> None:
            nonlocal sent
            sent += more
            self.progress(Progress("repairing", sent, max(sent, total)))

        room, stripes = asyncio.Semaphore(SEGMENTS_REPAIRED_AT_ONCE), stripe_room()

        async def one(segment: SegmentID) -> None:
            async with room:
                manifest = await self._manifest_of(segment, subjects)
                cached = await asyncio.to_thread(self.catalog.segment, segment)
                try:
                    found = await repair_segment(
                        self.network,
                        self.ledger,
                        segment,
                        named[segment],
                        encoding=b"" if cached is None else cached.encoding_raw,
                        manifest=manifest,
                        count=count,
                        stripes=stripes,
                        spread=True,
                    )
                except DDSError as error:
                    self._failures[segment] = error
                    return
                self._note(found)
                self._read_bytes += found.read_bytes
                self._written.update(found.written_to)
                await self._remember(found, cached)

        await gather_all([one(segment) for segment in lacking])

    async def _manifest_of(self, segment: SegmentID, subjects: Iterable[_Subject]) -> bytes | None:
        """Return a manifest whose root section names the segment, so that the segment's holders keep it."""
        for subject in subjects:
            if segment in subject.segments:
                raw = await self._manifest(subject)
                if raw is not None and segment in _root_segments(raw, self.network.name):
                    return raw
        return None

    async def _remember(self, found: SegmentReport, cached: CachedSegment | None) -> None:
        """Record changed holders in the catalog, and in the hooks that point to the segment."""
        holders = tuple(node for node in found.holders if node is not None)
        if cached is None or len(holders) < found.width or holders == cached.holders:
            return
        if not self.catalog.refusal:
            await asyncio.to_thread(
                self.catalog.add_segment, found.segment_id, holders, found.encoding, cached.index_raw, only=()
            )
        if not await asyncio.to_thread(self.catalog.care.is_hooked, found.segment_id):
            return
        blocks = [(entry.cid, entry.raw_bytes) for entry in decode_index(cached.index_raw)]
        self._hooks += [NewHook(block, found.segment_id, holders) for block in hooks_of(blocks)]

    # -- manifests --------------------------------------------------------------------------------------------------------

    async def _publish_manifest(self, subject: _Subject) -> None:
        """Store the manifest on enough nodes, and announce them."""
        raw = await self._manifest(subject)
        if raw is None:
            return
        root = [self._states[each] for each in _root_segments(raw, self.network.name) if each in self._states]
        wanted = max((state.loss_tolerance for state in root), default=0) + 1
        keepers = await spread_manifest(self.network, raw, (node for state in root for node in state.holders), wanted)
        if not keepers:
            return
        await self.network.announce(subject.cid, keepers)
        if subject.note is not None and not self.catalog.refusal:
            await asyncio.to_thread(self.catalog.note_keepers, subject.cid, keepers)

    # -- results ----------------------------------------------------------------------------------------------------------

    def _row(self, subject: _Subject) -> RepairedContent:
        name = cid_text(subject.cid) if subject.note is None else subject.note.name
        if subject.problem is not None:
            error = subject.problem
            state = "hopeless" if isinstance(error, NotEnoughFragments) else "unknown"
            return RepairedContent(subject.cid, name, state, 0, 0, None, None, None, error.message, error.hint)
        states = [self._states[each] for each in subject.segments if each in self._states]
        failures = [self._failures[each] for each in subject.segments if each in self._failures]
        worst = min(states, key=lambda each: (each.there - each.k, each.there - each.width), default=None)
        lacking = [each for each in states if each.there < each.width]
        is_hopeless = any(each.urgency == Urgency.HOPELESS for each in states)
        made = sum(each.made for each in states)
        problem: str | None = next((each.problem for each in lacking if each.problem), None)
        hint: str | None = None
        if is_hopeless:
            problem, hint = next(each.problem for each in states if each.urgency == Urgency.HOPELESS), RETURN_HINT
        elif failures:
            problem, hint = failures[0].message, failures[0].hint
        whole = "repaired" if made else "whole"
        state = "hopeless" if is_hopeless else "unknown" if worst is None else "waiting" if lacking or failures else whole
        live, needed, width = (None, None, None) if worst is None else (worst.there, worst.k, worst.width)
        return RepairedContent(subject.cid, name, state, len(subject.segments), made, live, needed, width, problem, hint)

    def _record_health(self) -> None:
        """Record the segments' current health, for `dds list` and the daemon."""
        if not (self.catalog.refusal or self.only):
            self.catalog.care.note_health({at: each.there for at, each in self._states.items()}, self.network.now_ms())


def _root_segments(manifest: bytes, network: str) -> list[SegmentID]:
    """Return the segments that the root section names. Only their holders keep the manifest."""
    opened = open_manifest(manifest, network)
    return [row.segment_id for body in (opened.body, opened.meta) for row in body.segments]
