"""The part of a put that runs in its worker thread: it reads the source, feeds the packer, and hands the stripes to the loop.

put.py orders the steps before and after it. The thread waits for the loop in `_await`, so it reads no faster than that sends.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event
from typing import Any, TypeVar

from dds.client.discovery.network import Network
from dds.client.payment.put_payment import PutPayment
from dds.client.read.dag_check import InnerBlocks
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.write.changing_source import reading_options
from dds.client.write.earlier_copy import Replacement
from dds.client.write.job import Job
from dds.client.write.job_attempt import JobAttempt
from dds.client.write.lookahead import LookAhead
from dds.client.write.packer import BlockPlace, Packer, Twin
from dds.client.write.publishing import Publishing
from dds.client.write.put_origin import PutOrigin
from dds.client.write.put_segments import NewSegments
from dds.client.write.put_source import (
    KeptPack,
    KeptSource,
    Packed,
    Source,
    SourceReader,
    file_cache,
)
from dds.client.write.reuse_cost import Copies
from dds.client.write.reuse_paid import cheaper_to_copy
from dds.client.write.splice import Splice
from dds.client.write.stored_segments import RepairSegment
from dds.client.write.survey import Survey
from dds.client.write.term_keeper import TermKeeper
from dds.content.block import Block
from dds.erasure.geometry import Geometry, class_geometry
from dds.erasure.segment_builder import ClosedSegment
from dds.erasure.stripes import EncodedStripe
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, OverLimit, SourceChangedError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.units import human_bytes
from dds.storage.client_state.catalog import Catalog
from dds.storage.trees.file_cache import Unread
from dds.storage.trees.source_types import BuiltTree
from dds.storage.trees.stopping import check_stopped, stopped_by
from dds.wire.manifest import INLINE_BODY_BYTES_MAX, SegmentRow
from dds.wire.rooms import Room
from dds.wire.segment import EncodingRecord

T = TypeVar("T")


@dataclass(slots=True)
class PutThread:
    """The state that a put's thread and its steps share, and the `Outlet` of its packer."""

    network: Network
    catalog: Catalog
    spool_dir: Path
    options: PutOptions
    progress: Callable[[Progress], None]
    inline_body_bytes_max: int = INLINE_BODY_BYTES_MAX
    serve: bool = True  # act as the origin while it runs
    on_enough: Callable[[PutResult, list[NodeID]], None] | None = None
    desk: PutPayment | None = None  # None on an unpaid network
    packed: Packed = field(default_factory=Packed)  # just stored by `run_pack`, and reused without any check
    manifest_holders: list[NodeID] = field(default_factory=list)  # set by `run`
    mend: RepairSegment | None = None  # repairs degraded paid segments for reuse; without it, their blocks are sent again
    survey: Survey | None = field(default=None, kw_only=True)  # with it, only what is missing is quoted
    unread: Unread = field(default_factory=Unread, kw_only=True)
    job: Job | None = field(default=None, kw_only=True)
    is_unattended: bool = field(default=False, kw_only=True)  # the daemon's
    _term: TermKeeper | None = field(default=None, init=False)
    _attempt: JobAttempt | None = field(default=None, init=False)
    _is_sound: bool = field(default=True, init=False)  # the loop has taken all that the packer gave it
    _loop: asyncio.AbstractEventLoop = field(default_factory=asyncio.get_running_loop)
    _ahead: LookAhead | None = None
    _rows: dict[SegmentID, SegmentRow] = field(default_factory=dict)
    _reused: dict[SegmentID, Geometry] = field(default_factory=dict)
    _notes: list[str] = field(default_factory=list)
    _inner: InnerBlocks = field(default_factory=InnerBlocks)
    _read_bytes: int = 0
    _built: BuiltTree | None = None
    _packer: Packer = field(init=False)
    _segments: NewSegments = field(init=False)
    _publishing: Publishing = field(init=False)
    _replacement: Replacement = field(init=False)
    _origin: PutOrigin | None = None
    _started: float = field(default_factory=time.monotonic)
    _stop: Event = field(default_factory=Event)

    def _read_or_save(self, source: Source | KeptPack, packer: Packer, ahead: LookAhead, total_bytes: int | None) -> BuiltTree:
        """If the source or the quote fails a job, what was sent so far is stored for its next attempt."""
        try:
            return self._read(source, packer, ahead, total_bytes)
        except SourceChangedError, OverLimit:
            if self._attempt is not None and self._attempt.is_recorded:
                with suppress(DDSError):
                    if self._is_sound:
                        packer.flush()
                    self._await(self._attempt.drain())
            raise

    def _grow(self, needed_bytes: int) -> int:
        assert self._attempt is not None
        if not self._attempt.is_recorded:  # little was sent: a partial quote is made again, and a full one may have room
            return needed_bytes if self.desk is None or self.desk.missing is None else 0
        self._packer.flush()  # it must not outgrow its reservation
        return self._attempt.grow(needed_bytes)

    def _read(self, source: Source | KeptPack, packer: Packer, ahead: LookAhead, total_bytes: int | None) -> BuiltTree:
        def sink(block: Block, position: int) -> None:
            check_stopped()
            if packer.is_splicing:
                packer.block(block, position)
            else:
                self._inner.add(block)
                ahead.block(packer, block, position)
            self._read_bytes += block.size_bytes
            self._report("sending" if self._segments.sent_bytes else "reading", self._read_bytes, total_bytes)

        if isinstance(source, KeptSource) and isinstance(source.blocks, Splice):
            packer.is_splicing = True
            built = source.blocks.replay(sink, packer)
            packer.finish()
            return built
        if isinstance(source, KeptSource) and source.room is not None:
            packer.room(source.room)
            return source.blocks.replay(sink)
        with file_cache(self.spool_dir, source, self.options, self.unread) as cache:
            reader = SourceReader(source, reading_options(self.options), self._stop.is_set, cache=cache)
            built = reader.read(sink)
            ahead.finish(packer)
            may_copy = reader.is_repeatable and not self.packed.segments  # a pack has already chosen for all its objects
            stored, is_replacing = self._segments.stored, self.options.previous is not None
            if may_copy and self._rows:
                self._await(ahead.reuse.remember())  # segments are priced from the catalog
            width = self._manifest_width(source)
            if may_copy and (copies := cheaper_to_copy(stored, self.catalog, packer, is_replacing=is_replacing, width=width)):
                self._copy(reader, built, copies, ahead)
        packer.finish()
        return built

    def _manifest_width(self, source: Source | KeptPack) -> int | None:
        """Only the daemon packs directories, whose manifests may need sections. All of the pack's runs then count as one's."""
        if isinstance(source, KeptPack) and not self.is_unattended:
            return None
        return max([self._geometry().n, *(len(row.holders) for row in self._rows.values())])

    def _copy(self, reader: SourceReader, built: BuiltTree, copies: Copies, ahead: LookAhead) -> None:
        """Read the source again, and store these reused blocks after all."""
        take, reused_bytes = self._packer.second_pass(copies), self._packer.reused_bytes

        def sink(block: Block, position: int) -> None:
            check_stopped()
            if take(block, position) in ahead.reuse.from_others:
                ahead.from_others_bytes -= block.size_bytes

        if reader.read(sink).root != built.root:
            raise SourceChangedError("the source changed while it was read", hint="run the same put again")
        for segment_id in copies.keys() - {run.segment for run in self._packer.runs}:
            del self._rows[segment_id]
        size = human_bytes(reused_bytes - self._packer.reused_bytes)
        self._notes.append(
            f"{size} that the network already has were stored again, because that is cheaper: the existing copy lies "
            "together with other data, which you would have to pay for too"
        )

    def known(self, cid: CID) -> BlockPlace | None:
        assert self._ahead is not None
        return self._ahead.known(cid)

    def stripe(self, segment: int, stripe: EncodedStripe, last: bool) -> None:
        if self._attempt is not None and self._attempt.is_worth_recording:
            self._await(self._attempt.record(self._packer.reused_bytes))
            self._await(self._attempt.job.reused(self._rows))
        if self._term is not None and self._term.is_due:
            self._await(self._term.keep(self._packer.runs))
        self._await(self._segments.add(segment, stripe, last))

    def room(self, segment: int, record: EncodingRecord, room: Room) -> None:
        self._await(self._segments.add_room(segment, record, room))

    def twin(self, record: EncodingRecord) -> Twin:
        return Twin.NONE if self.desk is None else self._await(self._segments.twin(record))

    def found(self, segment: int, closed: ClosedSegment) -> None:
        row = self._await(self._segments.use_twin(segment, closed))
        self._rows[row.segment_id] = row

    def closed(self, segment: int, closed: ClosedSegment, final: bool) -> None:
        if self._origin is not None:
            self._origin.add(segment, closed, self._segments.senders[segment])
        if final:
            self._publishing.last = (segment, closed)
        else:
            self._await(self._finish_soon(segment, closed))

    async def _finish_soon(self, segment: int, closed: ClosedSegment) -> None:
        if self.desk is not None:
            self.desk.is_drafting = True  # only now, so that a put of one segment needs no further transaction
        if self._attempt is not None:
            await self._attempt.record(self._packer.reused_bytes)
            await self._attempt.job.reused(self._rows)
        await self._segments.finish_soon(segment, closed)

    def _await(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop from the worker thread and wait for it. This applies backpressure to the worker."""
        if self._stop.is_set():
            work.close()
            raise UnavailableError("the put was stopped")
        try:
            return asyncio.run_coroutine_threadsafe(work, self._loop).result()
        except BaseException:
            self._is_sound = False
            raise

    async def _in_thread(self, work: Callable[[], T]) -> T:
        """Run `work` in a dedicated thread and always wait for it, because it uses our senders.

        The shared pool would deadlock: the thread waits for the loop, which itself needs pool threads. The context is copied,
        so that the spending limits apply to whatever the thread asks the loop to do.
        """
        thread = ThreadPoolExecutor(1, thread_name_prefix="put")
        with stopped_by(self._stop):
            context = copy_context()
        task = asyncio.ensure_future(self._loop.run_in_executor(thread, context.run, work))
        thread.shutdown(wait=False)  # the thread exits after this job
        try:
            return await shielded(task)
        except asyncio.CancelledError:
            self._stop.set()
            await self._cancel_all()
            await asyncio.gather(task, return_exceptions=True)
            raise

    async def _cancel_all(self) -> None:
        await self._segments.cancel()
        if self._origin is not None:
            await self._origin.stop()

    def _geometry(self) -> Geometry:
        return class_geometry(self.options.class_name, self.options.k, self.options.m)

    def _report(self, phase: str, done: int, total: int | None) -> None:
        self.progress(Progress(phase, done, total))
