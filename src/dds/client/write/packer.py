"""Packs blocks into segments in a worker thread: skips stored blocks, then compresses, packs and encodes the rest.

Decides which blocks are uploaded, and records each block's location as the runs of the future manifest. It sends nothing
itself: finished stripes and segments go to an `Outlet`, which blocks when the network is slower than the packer.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, Protocol

from dds.client.write.repeats import PlacedRun, Repeats
from dds.content.anchors import find_anchor
from dds.content.block import Block
from dds.erasure.compression import store_block
from dds.erasure.geometry import Geometry
from dds.erasure.rooms import blank_segment
from dds.erasure.segment_builder import ClosedSegment, SegmentBuilder
from dds.erasure.stripes import EncodedStripe
from dds.primitives.cid import CID
from dds.primitives.cid_set import CIDSet
from dds.primitives.errors import OverLimit, SourceChangedError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.units import SEGMENT_ENTRIES_MAX
from dds.wire.rooms import Room
from dds.wire.segment import INDEX_ROW_BYTES, EncodingRecord

RUNS_WITH_REPEATS_MAX: Final = 2000  # beyond that, an edited version gives its repeats no runs


@dataclass(frozen=True, slots=True)
class BlockPlace:
    """The location of a block that is already stored."""

    segment: SegmentID
    entry: int
    stored_bytes: int  # its size there


class Twin(Enum):
    """The network's copy of a new segment: the same blocks in the same order, from an earlier put or another publisher."""

    NONE = auto()
    WHOLE = auto()  # same encoding, and every fragment is held: nothing needs to be stored
    UNFIT = auto()  # damaged, unpaid or encoded differently: the new segment needs another ID


class Outlet(Protocol):
    """Receives the packer's output, in the packer's thread. Methods may block, and raise to stop the packer."""

    def known(self, cid: CID) -> BlockPlace | None:
        """Return the block's location on the network, if it can be reused."""

    def stripe(self, segment: int, stripe: EncodedStripe, last: bool) -> None: ...

    def room(self, segment: int, record: EncodingRecord, room: Room) -> None:
        """Receive a room instead of the segment's stripes."""

    def twin(self, record: EncodingRecord) -> Twin: ...

    def found(self, segment: int, closed: ClosedSegment) -> None:
        """The segment has a healthy twin, so anything already sent of it is not needed."""

    def closed(self, segment: int, closed: ClosedSegment, final: bool) -> None: ...


@dataclass(slots=True)
class Packer:
    """Packs one object or one manifest. New segments are numbered from `first_segment`."""

    geometry: Geometry
    class_name: str
    outlet: Outlet
    first_segment: int = 0
    runs: list[PlacedRun] = field(default_factory=list)
    starts: dict[int, int] = field(default_factory=dict)  # new segment -> position of its first block
    unique_bytes: int = 0
    stored_bytes: int = 0  # of new blocks, after compression
    reused_bytes: int = 0
    reused_stored_bytes: int = 0  # of reused blocks, as stored
    quoted_bytes_left: int | None = field(default=None, kw_only=True)  # None: there is no limit
    grow: Callable[[int], int] | None = field(default=None, kw_only=True)  # renews that, given the next block's size
    _seen: CIDSet = field(default_factory=CIDSet)
    _earlier: list[PlacedRun] = field(default_factory=list)  # the runs that a second pass replaces
    _builder: SegmentBuilder | None = None
    _number: int = -1
    repeats: Repeats = field(default_factory=Repeats, init=False)
    is_splicing: bool = field(default=False, init=False)  # every block is stored, and a repeat gets a run of its own
    _places: dict[CID, tuple[PlacedRun, int]] = field(default_factory=dict, init=False)  # then: of the first blocks

    def block(self, block: Block, position: int) -> None:
        """Take the next block of the post-order walk. A repeat within the object costs nothing."""
        if block.cid in self._seen:
            if not self.is_splicing:
                self.repeats.repeated(block, position)
            elif block.size_bytes and len(self.runs) < RUNS_WITH_REPEATS_MAX and (first := self._places.get(block.cid)):
                self._note(first[0].segment, first[1], position)
            return
        self.repeats.distinct(block)
        self._seen.add(block.cid)
        self.unique_bytes += block.size_bytes
        place = None if self.is_splicing else self.outlet.known(block.cid)
        if place is not None:
            self.reused_bytes += block.size_bytes
            self.reused_stored_bytes += place.stored_bytes
            self._note(place.segment, place.entry, position)
        else:
            self._store(block, position)
        if self.is_splicing and len(self._places) < SEGMENT_ENTRIES_MAX:
            self._places[block.cid] = self.runs[-1], self.runs[-1].first + self.runs[-1].count - 1

    def reuse(self, segment: SegmentID, first: int, count: int, position: int, size_bytes: int, stored_bytes: int) -> None:
        """Take the next blocks as rows of a stored segment."""
        self.unique_bytes += size_bytes
        self.reused_bytes += size_bytes
        self.reused_stored_bytes += stored_bytes
        self._note(segment, first, position, count)

    def second_pass(self, copies: Mapping[SegmentID, Mapping[int, int]]) -> Callable[[Block, int], SegmentID | None]:
        """Return a sink for a second pass over the same blocks; call before `finish`. The sink stores again the blocks that
        were reused from `copies` (stored sizes by segment and index row), and returns the segment that each no longer uses.
        """
        self._earlier, self.runs, seen = self.runs, [], CIDSet()
        places = ((run.segment, run.first + at) for run in self._earlier for at in range(run.count))

        def take(block: Block, position: int) -> SegmentID | None:
            if block.cid in seen:
                return None
            if block.cid not in self._seen:
                raise SourceChangedError("the source changed while it was read", hint="run the same put again")
            seen.add(block.cid)
            segment, entry = next(places)
            if isinstance(segment, int) or entry not in copies.get(segment, ()):
                self._note(segment, entry, position)
                return None
            self.reused_bytes -= block.size_bytes
            self.reused_stored_bytes -= copies[segment][entry]
            self._store(block, position)
            return segment

        return take

    def _store(self, block: Block, position: int) -> None:
        if self.quoted_bytes_left is not None:  # before packing: nodes would refuse a segment that outgrows its reservation
            needed_bytes = block.size_bytes + INDEX_ROW_BYTES
            if self.quoted_bytes_left < needed_bytes and self.grow is not None:
                self.quoted_bytes_left = self.grow(needed_bytes)
            self.quoted_bytes_left -= needed_bytes
            if self.quoted_bytes_left < 0:
                raise OverLimit("more must be stored than was quoted", hint="run it again for a new quote")
        stored = store_block(block.cid, block.data)
        self.stored_bytes += len(stored.stored)
        if self._builder is not None and not self._builder.fits(len(stored.stored), and_mark=True):
            self._close(final=False)
        if self._builder is None:
            self._number = self._number + 1 if self._number >= 0 else self.first_segment
            self.starts[self._number] = position
            self._builder = SegmentBuilder(self.geometry.k, self.geometry.m, self.class_name)
        self._note(self._number, len(self._builder), position)
        for stripe in self._builder.add_stored(stored, block.reread):
            self.outlet.stripe(self._number, stripe, last=False)

    def room(self, room: Room) -> None:
        """Take an anchor as the whole object, without its blocks.

        Raises:
            UnavailableError: it is already registered, in another encoding or with holders missing.
        """
        closed = blank_segment(room.key, find_anchor(room).entries, self.class_name, self.geometry)
        self._number, self.starts[self.first_segment] = self.first_segment, 0
        self.runs.append(PlacedRun(self._number, 0, len(closed.entries), 0))
        self.unique_bytes = self.stored_bytes = closed.record.index_offset
        match self.outlet.twin(closed.record):
            case Twin.WHOLE:
                self._use_twin(closed)
            case Twin.UNFIT:  # the key leads to only this segment ID
                raise UnavailableError(f"the anchor of this {room.kind} is already on the ledger", hint="try again later")
            case Twin.NONE:
                self.outlet.room(self._number, closed.record, room)
                self.outlet.closed(self._number, closed, True)

    def has(self, cid: CID) -> bool:
        """Whether the packer has seen the block."""
        return cid in self._seen

    def flush(self) -> None:
        """Close the open segment early, if there is any."""
        if self._builder is not None:
            self._close(final=False)

    def finish(self) -> None:
        """Close the last segment, if there is any."""
        if self._builder is not None:
            self._close(final=True)

    def _close(self, *, final: bool) -> None:
        assert self._builder is not None
        builder, self._builder = self._builder, None
        closed = builder.close()
        while (twin := self.outlet.twin(closed.record)) is Twin.UNFIT:
            closed = builder.close_beside(closed.record.segment_id)
        if twin is Twin.WHOLE:
            self._use_twin(closed)
            return
        while closed.stripes:  # pop them, or they stay in memory until the segment is registered
            stripe = closed.stripes.pop(0)
            self.outlet.stripe(self._number, stripe, last=not closed.stripes)
        self.outlet.closed(self._number, closed, final)

    def _use_twin(self, closed: ClosedSegment) -> None:
        for run in (*self.runs, *self._earlier):
            if run.segment == self._number:
                run.segment = closed.record.segment_id
        self.stored_bytes -= closed.record.index_offset
        self.reused_stored_bytes += closed.record.index_offset
        self.reused_bytes += sum(entry.raw_bytes for entry in closed.entries)
        self.outlet.found(self._number, closed)

    def _note(self, segment: int | SegmentID, entry: int, position: int, count: int = 1) -> None:
        last = self.runs[-1] if self.runs else None
        if last is not None and last.segment == segment and last.first + last.count == entry:
            last.count += count
        else:
            self.runs.append(PlacedRun(segment, entry, count, position))
