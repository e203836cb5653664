"""Deduplication: finds blocks that a put can reuse from segments already on the network.

Looks blocks up in batches ahead of the packer, first in the home's catalog and then through deduplication fingerprints (hooks).
A segment is reused only if it is healthy enough and as redundant as requested (client/write/stored_segments.py). Blocks
encoded by another publisher must first pass client/write/read_back.py.
client/discovery/fingerprints.py queries the DHT, client/discovery/pointers.py the provider index, and
client/write/lookahead.py buffers the blocks.

Fingerprints are untrusted, so their cost is bounded: fruitless waiting, fruitless segments, and the time to load and read back
each segment. When a bound is reached, the blocks are simply uploaded.
Source: docs/spec/deduplication.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from array import array
from collections.abc import Coroutine, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from dds.client.discovery.fingerprints import SEGMENTS_PER_BLOCK_MAX, Hooks
from dds.client.discovery.former_keys import is_own, is_trusted
from dds.client.discovery.network import Network
from dds.client.discovery.pointers import Pointer, PointerSearch, pointed_segment
from dds.client.discovery.resolver import Resolver, own_manifest
from dds.client.discovery.segments import Segment, open_segment
from dds.client.discovery.upkeep import upkeep
from dds.client.objects.moved_segments import follow_move
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.content_stat import Usage
from dds.client.read.fetcher import Fetcher
from dds.client.read.logged import check_packed
from dds.client.write.borrowed import note_if_borrowed
from dds.client.write.ended_segments import EndedSegment, look_for_ended
from dds.client.write.packer import BlockPlace
from dds.client.write.read_back import LoadedSegment, ReadBack, UsableSegment
from dds.client.write.stored_segments import Stored, StoredSegments
from dds.erasure.geometry import Geometry
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError
from dds.primitives.ids import NodeID, PublisherID, SegmentID, id_text
from dds.protocol.replacement import paying
from dds.protocol.reuse import absent_max, is_strong
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog, ContentNote, Location
from dds.wire.annotations import Purpose
from dds.wire.manifest import SegmentRow
from dds.wire.segment import EncodingRecord, encode_index, index_sizes, segment_id_of

log = logging.getLogger(__name__)

NETWORK: Final = "network"
HOME: Final = "home"
OFF: Final = "off"
MODES: Final = (NETWORK, HOME, OFF)

LEARN_TIMEOUT_S: Final = 5.0  # to load a segment's record, holders and index
VERSION_TIMEOUT_S: Final = 10.0  # the manifest of the previous version
FIND_PATIENCE_S: Final = 0.06  # total time that unanswered lookups may delay a put,
FIND_PATIENCE_SHARE: Final = 0.02  # plus this share of its duration
VET_PATIENCE_S: Final = 2.0  # total time that useless answers may delay it
UNUSED_SEGMENTS_MAX: Final = 16  # segments tried but not used; after that the put stops looking
SEGMENTS_OPEN_MAX: Final = 16  # learned segments whose indexes are in memory
SEGMENTS_AHEAD_MAX: Final = 48  # checked before the put reaches them
SEGMENTS_LEARNED_AT_ONCE: Final = 4  # of the previous version
EDGES_PER_BATCH_MAX: Final = 2


@dataclass(slots=True)
class Batch:
    """Neighbouring blocks of an object that are decided together."""

    sizes: dict[CID, int]  # raw bytes
    home: dict[CID, Location]  # locations in the catalog
    lookups: list[CID] = field(default_factory=list)  # blocks that may be hooks
    checks: dict[CID, asyncio.Task[bool] | None] = field(default_factory=dict)  # None: no read-back is needed
    segments: dict[CID, LoadedSegment] = field(default_factory=dict)


class Reuse:
    """Deduplication for one put. All methods run on the event loop."""

    def __init__(
        self,
        network: Network,
        catalog: Catalog,
        geometry: Geometry,
        mode: str,
        notes: list[str],
        stored: StoredSegments,
        *,
        is_default: bool = False,
    ) -> None:
        if mode not in MODES:
            raise InputError(f"unknown deduplication mode: {mode[:20]!r}", hint="choose one of " + ", ".join(MODES))
        self.mode = mode
        self.rows: dict[SegmentID, SegmentRow] = {}  # the reused segments
        self.geometries: dict[SegmentID, Geometry] = {}  # their geometries
        self.from_others: set[SegmentID] = set()
        self.ended: list[EndedSegment] = []  # expired segments that nodes still hold
        self._network, self._catalog, self._geometry, self._notes = network, catalog, geometry, notes
        self._stored, self._is_default = stored, is_default
        self._hooks, self._resolver, self._fetcher = Hooks(network), Resolver(network), Fetcher(network)
        self._read_back = ReadBack(network, self._fetcher, notes, self._give_up)
        self._at_home: dict[SegmentID, asyncio.Task[UsableSegment | None]] = {}
        self._entry_counts: dict[SegmentID, int] = {}
        self._open: dict[SegmentID, LoadedSegment] = {}  # found through hooks, oldest first
        self._learning: dict[tuple[SegmentID, bytes], asyncio.Task[LoadedSegment | None]] = {}  # by segment and announcer
        self._asked: set[CID] = set()
        self._lookups: set[asyncio.Task[None]] = set()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._liars: set[bytes] = set()
        self._at_end = False  # the last decided block ends a segment
        self._started = asyncio.get_running_loop().time()
        self._progressed = asyncio.Event()  # set when a lookup makes progress
        self._find_waited_s, self._vet_budget_s = 0.0, VET_PATIENCE_S
        self._vetting = self._learned = self._unused = 0

    async def close(self) -> None:
        """Cancel the lookups, and save what was learned so that the next put need not ask again."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self.remember()
        for culprit in self._fetcher.culprits:
            self._notes.append(
                f"node {self._network.describe(culprit.node)} failed verification on read-back: {culprit.reason}"
            )

    async def remember(self) -> None:
        """Save the learned segments to the catalog."""
        for known in list(self._open.values()):
            with contextlib.suppress(DDSError):  # only a cache
                await self._remember(known)

    @upkeep
    async def learn_version(self, previous: ContentNote) -> None:
        """Learn the segments of an earlier version that another home of this identity stored. They are checked like those
        that a hook names."""
        usage = Usage()
        try:
            async with asyncio.timeout(self._network.connections.wait_s(VERSION_TIMEOUT_S)):
                found = await own_manifest(self._network, self._resolver, previous)
                check_packed(found.manifest)
                async for body in ContentBlocks(found, self._resolver, self._fetcher).bodies():
                    usage.add(body)
        except (DDSError, TimeoutError) as error:
            log.info("the manifest of the previous version is unavailable: %s", error)
            return
        await self.learn([Pointer(row, PublisherID(found.manifest.publisher)) for row in usage.rows.values()])

    async def learn(self, segments: Sequence[Pointer]) -> None:
        """Add those to the catalog that it lacks, and that pass the checks."""
        known = await asyncio.to_thread(self._catalog.holders, [each.row.segment_id for each in segments])
        new = [each for each in segments if each.row.segment_id not in known]
        for at in range(0, len(new), SEGMENTS_LEARNED_AT_ONCE):
            if self._asks():
                await gather_all([self._learn(each) for each in new[at : at + SEGMENTS_LEARNED_AT_ONCE]])
        await self.remember()

    # -- batches ----------------------------------------------------------------------------------------------------------

    def begin(self, batch: Batch) -> None:
        """Start the lookups for a batch that will be decided later."""
        if not self._asks() or len(batch.home) == len(batch.sizes):
            return
        for block in batch.lookups:
            if block not in batch.home and self._in_open(block) is None:
                self._look_up(block)
        self._check(batch, batch.home)

    async def decide(self, batch: Batch, *, at_home: bool = False) -> dict[CID, BlockPlace]:
        """Return the locations of the batch's reusable blocks. The others must be uploaded."""
        places = await self._from_home(batch)
        if not at_home and self.mode == NETWORK:
            if self._asks() and len(places) < len(batch.sizes):
                await self._explore(batch, places)
            await self._from_network(batch, places)
            self._at_end = self._is_last(batch, places, next(reversed(batch.sizes)))
        return places

    async def usable(self, wanted: Sequence[SegmentID]) -> dict[SegmentID, UsableSegment]:
        """Return those of the catalog's segments that the put may rely on."""
        await self._stored.hold(wanted)
        if new := [each for each in wanted if each not in self._at_home and not self._stored.has_answer(each)]:
            await self._stored.look_ahead(await asyncio.to_thread(self._likely, new))
        found = await gather_all([self._segment_at_home(segment_id) for segment_id in wanted])
        return {segment_id: known for segment_id, known in zip(wanted, found, strict=True) if known is not None}

    async def _from_home(self, batch: Batch) -> dict[CID, BlockPlace]:
        usable = await self.usable(list(dict.fromkeys(location.segment_id for location in batch.home.values())))
        for known in usable.values():
            self.use(known)
        return {
            block: usable[location.segment_id].place(location.entry)
            for block, location in batch.home.items()
            if location.segment_id in usable and location.entry < usable[location.segment_id].entry_count
        }

    def _likely(self, new: Sequence[SegmentID]) -> dict[SegmentID, tuple[NodeID, ...]]:
        """Return the holders of these segments and of those that the put will probably reach, since a version needs most of
        what the previous one did.
        """
        expected = self._stored.surveyed or self._catalog.terms.segments_beside(new[0])
        beside = [each for each in expected if each not in self._at_home]
        unasked = [each for each in beside if not self._stored.has_answer(each)]
        return self._catalog.holders(list(dict.fromkeys([*new, *unasked[:SEGMENTS_AHEAD_MAX]])))

    async def _explore(self, batch: Batch, places: dict[CID, BlockPlace]) -> None:
        """Wait for hooks that may lead to these blocks. Where one segment ends, another may begin."""
        await self._settle(batch, places)
        for _ in range(EDGES_PER_BATCH_MAX):
            edge = self._edge(batch, places)
            if edge is None:
                return
            self._look_up(edge)
            await self._settle(batch, places)

    async def _settle(self, batch: Batch, places: dict[CID, BlockPlace]) -> None:
        """Wait for lookups while the time budget lasts. A late answer still helps later blocks."""
        self._check(batch, places)
        loop = asyncio.get_running_loop()
        while self._lookups and any(block not in places and block not in batch.segments for block in batch.sizes):
            is_vetting, began, learned = self._vetting > 0, loop.time(), self._learned
            budget_s = self._vet_budget_s if is_vetting else self._find_budget_s(began)
            if budget_s <= 0:
                return
            self._progressed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(budget_s):
                    await self._progressed.wait()
            if self._learned == learned:
                self._charge(is_vetting, loop.time() - began)
            self._check(batch, places)

    def _find_budget_s(self, now: float) -> float:
        return FIND_PATIENCE_S + FIND_PATIENCE_SHARE * (now - self._started) - self._find_waited_s

    def _charge(self, is_vetting: bool, waited_s: float) -> None:
        if is_vetting:
            self._vet_budget_s -= waited_s
        else:
            self._find_waited_s += waited_s

    def _edge(self, batch: Batch, places: dict[CID, BlockPlace]) -> CID | None:
        """Return an unknown block that directly follows the last block of a segment."""
        at_end = self._at_end
        for block in batch.sizes:
            if at_end and block not in places and block not in batch.segments and block not in self._asked:
                return block
            at_end = self._is_last(batch, places, block)
        return None

    def _is_last(self, batch: Batch, places: dict[CID, BlockPlace], block: CID) -> bool:
        known = batch.segments.get(block)
        if known is not None:
            return known.segment.by_cid[block] == known.entry_count - 1
        place = places.get(block)
        return place is not None and place.entry == self._entry_counts.get(place.segment, 0) - 1

    async def _from_network(self, batch: Batch, places: dict[CID, BlockPlace]) -> None:
        """Reuse the blocks that passed their read-back."""
        for block, known in batch.segments.items():
            task = batch.checks[block]
            if block not in places and (task is None or await task) and not known.given_up:
                self.use(known)
                places[block] = known.place(known.segment.by_cid[block])

    def use(self, known: UsableSegment) -> None:
        segment_id = known.segment_id
        self.rows[segment_id] = SegmentRow(segment_id, known.stored.holders)
        self.geometries[segment_id] = known.geometry
        self._stored.relied[segment_id] = known.stored.live - known.geometry.k, known.stored
        self._entry_counts[segment_id] = known.entry_count
        if not known.is_ours:
            self.from_others.add(segment_id)

    # -- reading back -----------------------------------------------------------------------------------------------------

    def _check(self, batch: Batch, have: Iterable[CID]) -> None:
        """Start reading back the batch's blocks that are in open segments."""
        if not self._open:
            return
        groups: dict[SegmentID, list[CID]] = {}
        for block in batch.sizes.keys() - set(have) - batch.segments.keys():
            known = self._in_open(block)
            if known is not None:
                batch.segments[block], batch.checks[block] = known, None
                if not known.is_trusted and block not in known.verified:
                    groups.setdefault(known.segment.segment_id, []).append(block)
        for segment_id, blocks in groups.items():
            task = self._spawn(self._read_back.check_blocks(self._open[segment_id], blocks))
            batch.checks.update(dict.fromkeys(blocks, task))

    def _in_open(self, block: CID) -> LoadedSegment | None:
        return next((known for known in reversed(self._open.values()) if block in known.segment.by_cid), None)

    def _give_up(self, known: LoadedSegment, why: str) -> None:
        if not known.given_up:
            segment_id = known.segment.segment_id
            known.given_up = True
            self._open.pop(segment_id, None)
            log.warning("segment %s is not reused: %s", id_text(segment_id), why)
            self._liars.add(known.announcer)
            self._unused += 1

    # -- following hooks --------------------------------------------------------------------------------------------------

    def _asks(self) -> bool:
        return self.mode == NETWORK and self._unused < UNUSED_SEGMENTS_MAX

    def _look_up(self, block: CID) -> None:
        if block in self._asked:
            return
        is_first = not self._asked
        self._asked.add(block)
        for pursuit in (self._pursue_hooks(block), self._pursue_pointers(block, is_first=is_first)):
            task = self._spawn(pursuit)
            self._lookups.add(task)
            task.add_done_callback(self._looked_up)

    def _looked_up(self, task: asyncio.Task[None]) -> None:
        self._lookups.discard(task)
        self._progressed.set()

    async def _pursue_hooks(self, block: CID) -> None:
        for hook in await self._hooks.find(block):
            row = SegmentRow(SegmentID(hook.segment_id), tuple(NodeID(holder) for holder in hook.holders))
            if await self._follow(block, Pointer(row, PublisherID(hook.publisher))):
                return

    async def _pursue_pointers(self, block: CID, *, is_first: bool) -> None:
        """An index node reports a miss as fast as a hit, so a put can afford to wait for its first lookup."""
        search, tried = PointerSearch(self._network, Purpose.HOOKS, block), 0
        if not is_first and not await search.has_holder():
            return
        self._vetting += 1
        self._progressed.set()
        try:
            async with contextlib.aclosing(search.pointers()) as pointers:
                async for pointer in pointers:
                    if await self._follow(block, pointer) or (tried := tried + 1) == SEGMENTS_PER_BLOCK_MAX:
                        return
        finally:
            self._vetting -= 1

    async def _follow(self, block: CID, hook: Pointer) -> bool:
        """Follow a hook, and return whether the search for the block is over."""
        if not self._asks() or self._in_open(block) is not None:
            return True
        known = None if hook.publisher in self._liars else await self._learn(hook)
        if known is not None and block not in known.segment.by_cid:
            self._liars.add(hook.publisher)
            self._unused += 1
            return False
        return known is not None

    async def _learn(self, hook: Pointer) -> LoadedSegment | None:
        """Load the segment that a hook names. It is tried once per publisher, however many hooks lead to it."""
        segment_id = hook.row.segment_id
        key = segment_id, hook.publisher
        task = self._learning.get(key)
        if task is None:
            task = self._learning[key] = self._spawn(self._learn_once(segment_id, hook))
        return await shielded(task)

    async def _learn_once(self, segment_id: SegmentID, hook: Pointer) -> LoadedSegment | None:
        self._vetting += 1
        self._progressed.set()
        known = None
        try:
            async with asyncio.timeout(LEARN_TIMEOUT_S):
                known = await self._vet(segment_id, hook)
        except (DDSError, TimeoutError) as error:
            log.info("a deduplication fingerprint points to unusable segment %s: %s", id_text(segment_id), error)
        finally:
            self._vetting -= 1
        if known is None:
            self._unused += 1
            return None
        self._learned += 1
        self._open[segment_id] = known
        self._progressed.set()
        if len(self._open) > SEGMENTS_OPEN_MAX:
            await self._remember(self._open.pop(next(iter(self._open))))
        return known

    async def _vet(self, segment_id: SegmentID, hook: Pointer) -> LoadedSegment | None:
        segment = await pointed_segment(self._network, self._resolver, hook)
        if not self._is_strong(segment):
            return None
        if any(not segment.holders_of(index) for index in range(segment.record.width)):
            for index, node in await self._network.segment_holders(segment_id):
                segment.learn_holder(index, node)
        m = segment.record.loss_tolerance
        await self._stored.hold([segment_id])
        stored = await self._stored.look(segment_id, _holders(segment), absent_max(m))
        if not stored.is_reusable(m) or not _is_present_encoding(stored, segment.record):
            return None
        if stored.entry is not None and all(each.has_notice for each in stored.entry.sponsors):
            return None  # it may hold erased data, and fingerprints outlive a withdrawal
        await self._fetcher.index(segment)
        await note_if_borrowed(self._stored, self._catalog, segment_id)
        is_ours = is_own(self._network, self._catalog, segment.publisher)
        sizes = array("I", (entry.stored_bytes for entry in segment.entries or ()))
        geometry = Geometry(segment.record.width - m, m)
        trusted = is_trusted(self._network, self._catalog, segment.publisher)
        return LoadedSegment(
            segment_id, geometry, stored, is_ours, sizes, segment, trusted, announcer=hook.publisher, changed=is_ours
        )

    async def _remember(self, known: LoadedSegment) -> None:
        """Save a segment to the catalog. For another publisher's segment, only blocks that were read back are saved."""
        if not known.changed or known.segment.entries is None:
            return
        segment = known.segment
        index = encode_index(segment.entries or [])
        only = None if known.is_trusted else frozenset(known.verified)

        def add() -> None:
            if not known.is_ours and not self._catalog.holders([segment.segment_id]):
                self._catalog.note_checked_parity(segment.segment_id)
            self._catalog.add_segment(segment.segment_id, known.stored.holders, segment.encoding, index, only)

        await asyncio.to_thread(self._catalog.database.batch, "recording a segment", add)
        known.changed = False

    # -- segments ---------------------------------------------------------------------------------------------------------

    async def _segment_at_home(self, segment_id: SegmentID) -> UsableSegment | None:
        task = self._at_home.get(segment_id)
        if task is None:
            task = self._at_home[segment_id] = self._spawn(self._recall(segment_id))
        return await shielded(task)

    async def _recall(self, segment_id: SegmentID) -> UsableSegment | None:
        """Load a segment from the catalog, if it is still healthy and at least as redundant as requested."""
        cached = await asyncio.to_thread(self._catalog.segment, segment_id)
        segment = None if cached is None else open_segment(cached.encoding_raw, segment_id, self._network.name)
        if cached is None or segment is None or segment_id_of(cached.index_raw) != segment_id:
            return None
        stored = await self._stored.look(segment_id, cached.holders)
        if await self._follow_move(segment_id, stored):
            return await self._recall(segment_id)
        if await self._was_dropped(segment_id, stored):
            await self._forget(segment_id)
            return None
        is_fit = self._is_strong(segment) and _is_present_encoding(stored, segment.record)
        m, lacks_holders = segment.record.loss_tolerance, stored.entry is not None and not (stored.is_whole or stored.unpaid)
        if is_fit and lacks_holders and (made := await self._stored.repair(segment.record, is_optional=stored.is_reusable(m))):
            self._notes.append(f"an earlier segment had lost holders: {made} of its {stored.width} fragments were rebuilt")
            stored = await self._stored.look(segment_id, cached.holders)
        ended = None
        if stored.is_ended:
            ended = await look_for_ended(self._network, segment.record, cached.holders)
        if ended is not None and ended.places:
            self.ended.append(ended)
            self._notes.append("the term of an earlier segment has ended: its blocks are stored and paid for again")
        elif not stored.is_reusable(m):
            self._notes.append(f"an earlier segment {stored.problem}: its blocks are sent again")
        elif not self._is_strong(segment) or not _is_present_encoding(stored, segment.record):
            self._notes.append(f"an earlier segment has less redundancy than {self._geometry}: its blocks are sent again")
        else:
            sizes = index_sizes(cached.index_raw, stored=True)
            geometry = Geometry(segment.record.width - m, m)
            is_ours = is_own(self._network, self._catalog, segment.publisher)
            if is_ours or await asyncio.to_thread(self._catalog.has_checked_parity, segment_id):
                return UsableSegment(segment_id, geometry, stored, is_ours, sizes)
            segment.learn_holders(stored.holders)  # release 0.4 recorded it without this check
            known = LoadedSegment(segment_id, geometry, stored, is_ours, sizes, segment, is_trusted=False)
            await self._read_back.check_parity(known, set(range(len(segment.record.stripes))))
            if not known.given_up:
                await asyncio.to_thread(self._catalog.note_checked_parity, segment_id)
                return UsableSegment(segment_id, geometry, known.stored, is_ours, sizes)
        payment = self._stored.desk
        if payment is not None and not payment.sealed and stored.entry is not None and stored.entry.seals:
            self._notes.append("that segment was sealed, but this put does not request sealing: put it again with --sealed")
        await self._forget(segment_id)
        return None

    async def _forget(self, segment_id: SegmentID) -> None:
        """A fingerprint or the previous version may have led to the same segment. Paying for it needs its record."""
        if segment_id not in self.rows:
            if (known := self._open.pop(segment_id, None)) is not None:
                known.given_up = True
            await asyncio.to_thread(self._catalog.forget_segment, segment_id)

    async def _was_dropped(self, segment_id: SegmentID, stored: Stored) -> bool:
        """Whether another home has released it. Paying for it again would undo a purge."""
        is_released = stored.entry is not None and not paying(stored.entry)
        return is_released and segment_id in await asyncio.to_thread(self._catalog.compaction.forgotten)

    async def _follow_move(self, segment_id: SegmentID, stored: Stored) -> bool:
        """If holders have moved a segment that this put's contract pays for, update the catalog and return True."""
        payment, entry = self._stored.desk, stored.entry
        if payment is None or entry is None or entry.former is None:
            return False
        is_paid = any(each.contract in payment.terms.payers for each in entry.sponsors)
        return is_paid and await follow_move(self._network, self._catalog, payment.ledger, segment_id, entry)

    def _is_strong(self, segment: Segment) -> bool:
        is_ours = is_own(self._network, self._catalog, segment.publisher)
        return is_strong(segment.record, self._geometry, may_narrow=self._is_default and is_ours)

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


def _is_present_encoding(stored: Stored, record: EncodingRecord) -> bool:
    """Whether `record` is current. A segment that has since moved to another class has other fragments."""
    return stored.entry is None or stored.entry.segment_root == record.root()


def _holders(segment: Segment) -> tuple[NodeID, ...]:
    """Return a holder for each index. An unknown one is filled with another node, which costs one wasted query."""
    known = [segment.holders_of(index)[:1] for index in range(segment.record.width)]
    anybody = segment.nodes()[0]
    return tuple(nodes[0] if nodes else anybody for nodes in known)
