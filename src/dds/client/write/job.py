"""A put of a path as a job: records it once it is worth resuming, and starts another attempt when one fails on the way.

Each attempt is an ordinary put, which chooses its geometry again and reuses the segments of the earlier ones. The job carries
the key, the accepted quote and the end of the term from one to the next. Source: docs/spec/transfers.md, "Put jobs".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import structs

from dds.client.payment.offers import Confirm, NoSpace, Offer, Spent, accept
from dds.client.results import PutOptions, PutResult
from dds.client.write.job_keys import JobKeys
from dds.client.write.preview import is_small_file
from dds.content.private import Keys
from dds.primitives.errors import DDSError, LinkDown, OverLimit, RemoteError, SourceChangedError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.text import printable
from dds.runtime.logs import TOLD
from dds.storage.client_state.compaction_journal import try_lock
from dds.storage.client_state.put_jobs import JobKey, JobNote, PutJobs, job_id
from dds.storage.client_state.sources import source_of
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.trees.sampling import SampledSource, is_elsewhere
from dds.transport.long_outage import OutageDeadline, outlasting_outages

STALLS_MAX: Final = 3  # attempts in a row that get no further
OBSTACLES_MAX: Final = 100  # entries that each make a backup start again
SMALL_ATTEMPTS_MAX: Final = 2  # of a put that is not recorded
LONG_ATTEMPT_MS: Final = 10 * 60_000  # the machine may have slept, and what the attempt knew of the network is stale

told = logging.getLogger(TOLD)
_running: Final[ContextVar[Job | None]] = ContextVar("put_job", default=None)


def job_of(source: object) -> Job | None:
    """The caller's job, unless `source` is something else that is stored along the way, such as a pack of posts."""
    return job if (job := _running.get()) is not None and job.source == source else None


class Job:
    """Call `run` once."""

    keys: JobKeys

    def __init__(
        self, records: PutJobs, source: Path, options: PutOptions, last_key: tuple[bytes, bool] = (b"", False)
    ) -> None:
        """`last_key`: as for `JobKeys`."""
        self._last_key = last_key
        self.source = source
        self.note: JobNote | None = None  # None until it is worth resuming
        self.end_epoch = 0  # of the term that this run pays for
        self.payments = list[Spent]()  # one for each attempt
        self.sent_bytes = 0
        self.source_bytes = 0  # as listed; for a network without quotes
        self._records = records
        self._options = options
        self._path = source_of(source)
        self._id = job_id(self._path, is_private=bool(options.private) or options.key_of is not None)
        self._lock = ExitStack()
        self._done_bytes = 0
        self._stored_segments = 0
        self._reused = set[SegmentID]()
        self._unrecorded = list[bytes]()  # reservations
        self._accepted: Offer | None = None
        self._spent_max = 0
        self._deadline = OutageDeadline()

    @property
    def id(self) -> bytes:
        return self._id

    @property
    def has_segments(self) -> bool:
        return self.note is not None and self._done_bytes > 0

    async def run(self, keys: Keys, confirm: Confirm, attempt: Callable[[Confirm], Awaitable[PutResult]]) -> PutResult:
        """Raises what the last attempt has raised."""
        if not is_small_file(self.source):
            self.note = await asyncio.to_thread(self._unfinished)
        begun = JobKey() if self.note is None else self.note.key
        self.keys = JobKeys(self._records, keys, self._path, self._options, begun, self._last_key)
        token = _running.set(self)
        try:
            if self.note is not None:
                self._done_bytes = self.note.done_bytes
                self._mark_running()
            with outlasting_outages(self._deadline):
                result = await self._repeat(confirm if confirm is accept else partial(self._confirm, confirm), attempt)
            said = await asyncio.to_thread(self._finish) if self.note or self.keys.key.salt else []
        except asyncio.CancelledError:
            if self.note is not None:
                told.warning("the put is unfinished: the same command resumes it, and 'dds job list' shows it")
            raise
        finally:
            _running.reset(token)
            self._lock.close()
        return self._with_earlier_attempts(replace(result, notes=[*result.notes, *said]))

    def _unfinished(self) -> JobNote | None:
        """This path's job, or that of the same source before it was moved or mounted elsewhere."""
        notes = self._records.resumable(wall_clock_ms())
        if own := next((each for each in notes if each.id == self._id), None):
            return own
        source = SampledSource(self.source)
        for note in notes:
            sample = self._records.sample(note.id)
            is_alike = job_id(self._path, is_private=bool(note.key.salt)) == self._id and source.matches(sample)
            if is_alike and not is_elsewhere(sample, note.path, self._path):
                with try_lock(self._records.lock_file(note.id), shared=False) as is_stopped:
                    if is_stopped:
                        self._records.move(note, self._path)
                        told.warning("resuming the unfinished put of %s", printable(note.path))
                        return replace(note, path=self._path)
        return None

    async def _repeat(self, confirm: Confirm, attempt: Callable[[Confirm], Awaitable[PutResult]]) -> PutResult:
        stalls = 0
        furthest_bytes = 0
        obstacles = set[str]()
        while True:
            began_ms = wall_clock_ms()
            self._stored_segments = 0
            try:
                return await attempt(confirm)
            except (SourceChangedError, OverLimit, UnavailableError, RemoteError) as error:
                # Storing the same part again is no progress, or a network that loses data would be paid forever.
                is_stall = not self._is_new_obstacle(error, obstacles)
                stalls = 0 if self._done_bytes > furthest_bytes else stalls + is_stall
                furthest_bytes = max(furthest_bytes, self._done_bytes)
                if stalls >= (STALLS_MAX if self.note else SMALL_ATTEMPTS_MAX) or not self._may_pass(
                    error, wall_clock_ms() - began_ms
                ):
                    raise
                told.warning("%s, so the source is read again and the put resumes", error.message)

    def _is_new_obstacle(self, error: DDSError, met: set[str]) -> bool:
        """A backup's next walk gets past the entry that has stopped this one, so each such entry earns another attempt."""
        is_entrys = isinstance(error, SourceChangedError) and "path" in error.fields
        if self._options.retention is None or not is_entrys or error.message in met or len(met) >= OBSTACLES_MAX:
            return False
        met.add(error.message)
        return True

    def _may_pass(self, error: DDSError, lasted_ms: int) -> bool:
        is_by_daemon = self._options.ack != "all"  # which does not say what it has paid for
        may_have_paid = is_by_daemon or self._stored_segments or any(each.segments for each in self.payments)
        if isinstance(error, NoSpace):
            return False
        if isinstance(error, LinkDown) or (self._options.dedup == "off" and may_have_paid):
            return False  # the link was waited for; the segments would be paid twice
        if isinstance(error, SourceChangedError):
            return True
        return self._options.ack == "all" and (self._stored_segments > 0 or lasted_ms >= LONG_ATTEMPT_MS)

    def _confirm(self, confirm: Confirm, offer: Offer) -> bool:
        """Nobody is there to answer after a night's upload, so what is left of an accepted quote is not asked for again."""
        spent_max = sum(each.total for each in self.payments) + offer.total
        accepted = self._accepted
        is_same_deal = accepted is not None and not offer.keeps_ms and offer.narrowed in ("", accepted.narrowed)
        if self.note is not None and is_same_deal and spent_max <= self._spent_max:
            return True
        if is_accepted := confirm(offer):
            self._accepted = offer
            self._spent_max = spent_max
        return is_accepted

    async def record(self, total_bytes: int, done_bytes: int) -> None:
        """Call once in an attempt, before its first segment is paid for."""
        now_ms = wall_clock_ms()
        if self.note is None:
            self._mark_running()
        self._done_bytes = done_bytes
        began_ms = now_ms if self.note is None else self.note.began_ms
        self.note = JobNote(self._path, self.keys.key, total_bytes or self.source_bytes, done_bytes, began_ms, now_ms)
        await asyncio.to_thread(self._records.save, self.note)
        await asyncio.to_thread(lambda: self._records.note_sample(self._id, SampledSource(self.source).sample))
        await asyncio.to_thread(self.keys.note_choice)
        await self.reserved()

    async def reserved(self, *reservations: bytes) -> None:
        self._unrecorded += reservations
        while self.note is not None and self._unrecorded:
            await asyncio.to_thread(self._records.reserve, self._id, self._unrecorded.pop())

    def sent(self, size_bytes: int) -> None:
        self.sent_bytes += size_bytes
        if self.note is not None:
            self._deadline.note_progress()

    async def stored(self, segment: SegmentID, size_bytes: int) -> None:
        if self.note is not None:
            self._stored_segments += 1
            self._done_bytes += size_bytes
            await asyncio.to_thread(self._records.advance, self._id, segment, self._done_bytes, wall_clock_ms())

    async def reused(self, segments: Collection[SegmentID]) -> None:
        """Call after `record`. Those that another job has stored then outlast it."""
        if new := set(segments) - self._reused:
            self._reused |= new
            await asyncio.to_thread(self._records.share, self._id, new)

    def _mark_running(self) -> None:
        self._lock.enter_context(try_lock(self._records.lock_file(self._id), shared=True))

    def _finish(self) -> list[str]:
        notes = self.keys.finish()
        if self.note is not None:
            self._records.forget(self._id)
            self._lock.close()
            with suppress(OSError):
                self._records.lock_file(self._id).unlink()
        return notes

    def _with_earlier_attempts(self, result: PutResult) -> PutResult:
        paid = result.payment
        for each in self.payments[:-1]:
            if paid is not None and each.total:
                paid = structs.replace(
                    paid,
                    rent=paid.rent + each.rent,
                    fee=paid.fee + each.fee,
                    reserve=paid.reserve + each.reserve,
                    segments=paid.segments + each.segments,
                )
        return replace(result, payment=paid, sent_bytes=max(result.sent_bytes, self.sent_bytes))
