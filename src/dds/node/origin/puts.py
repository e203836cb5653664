"""The origin daemon's job queue: takes over puts from its home's command line and completes them.

A job's source is read once into a copy of its blocks (storage/node_state/block_file.py), after which the user's files are not
needed. The copy is served and announced at once, uploaded until every fragment has a receipt, across retries and restarts, then
kept for a configured time and deleted. A *kept* job, which its owner does not wait for, is acknowledged once copied; after that
only disk damage can fail it, and small ones are batched (packs.py).

Defines job states, retries and limits. Uploading is in sending.py, the disk layout in storage/node_state/origin_jobs.py, and
authorization in part.py.
Source: docs/spec/origin.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from dds.client.discovery.announcing import put_origin_record
from dds.client.discovery.network import Network
from dds.client.write.put_origin import RENEW_S
from dds.content.block import Block
from dds.erasure.geometry import class_geometry
from dds.node.home.session import HomeSession
from dds.node.origin.gathering import send_by_ms
from dds.node.origin.jobs import Job, source_of
from dds.node.origin.packs import RETRY_S_MAX, RETRY_S_MIN, OriginPacks
from dds.node.origin.sending import Sending, result_here
from dds.node.origin.small_copies import SmallCopies
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import CorruptError, DDSError, FormatError, InputError, LimitError, UnavailableError
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.protocol.addresses import is_loopback, parse_ip
from dds.runtime.logs import event
from dds.runtime.tasks import cancel_all, gather_all
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import NodeConfig
from dds.storage.node_state.block_file import BlockFile, BlockFileWriter
from dds.storage.node_state.origin_jobs import REMOVED, JobDirectory, SavedJob
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import SourceOptions
from dds.transport.dht import DHTNode
from dds.wire.origin import (
    DONE,
    FAILED,
    GATHERING,
    KEPT_JOBS_MAX,
    ORIGIN_JOBS_MAX,
    READING,
    SENDING,
    TEXT_CHARS_MAX,
    WAITING,
    Forgotten,
    KeptJob,
    OriginJob,
    OriginPut,
    OriginResult,
)

SENT_AT_ONCE_MAX: Final = 2  # concurrent puts; each holds a few stripes in memory
ANNOUNCED_AT_ONCE_MAX: Final = 8
KEPT_S_MIN: Final = 10  # so that a waiting client learns the outcome
KEPT_S_MAX: Final = 60  # for a kept job, of which there may be thousands per hour
FAILED_KEPT_S: Final = 24 * 3600  # how long a failed job is still shown

_log: Final = logging.getLogger("dds.origin")


@dataclass(frozen=True, slots=True)
class OriginParts:
    """The node's resources that the origin uses."""

    node_key: SigningKey
    dht: DHTNode
    addresses: Callable[[], list[str]]


class Origin:
    """Call `start`, then `submit`, `block` and the reports. After `stop`, a restart can resume every job."""

    def __init__(
        self, session: HomeSession, config: NodeConfig, parts: OriginParts, clock_ms: Callable[[], int] = wall_clock_ms
    ) -> None:
        self._session, self._config, self._parts = session, config, parts
        self._home = session.home
        self._directory = JobDirectory(self._home.node.origin_dir)
        self._jobs: dict[str, Job] = {}
        self._one_reader, self._announcers = asyncio.Semaphore(1), asyncio.Semaphore(ANNOUNCED_AT_ONCE_MAX)
        self._senders = asyncio.Semaphore(SENT_AT_ONCE_MAX)
        self._sending, self._clock_ms = Sending(session), clock_ms
        self._copies = SmallCopies()
        self._packs = OriginPacks(
            self._directory, session, self._sending, self._senders, self._done, 1000 * config.origin_gather_s, clock_ms
        )
        self._stopping = False

    async def start(self) -> None:
        """Resume the jobs of an earlier run.

        Raises:
            StorageError: the jobs cannot be read.
        """
        found = await asyncio.to_thread(lambda: list(self._directory.load()))
        self._jobs = {job: Job(job, saved) for job, saved in found}
        await self._packs.start(self._jobs)
        for job in list(self._jobs.values()):
            self._begin(job)

    async def stop(self) -> None:
        self._stopping = True
        await self._packs.stop()
        await cancel_all(task for job in self._jobs.values() for task in job.tasks)
        for job in self._jobs.values():
            if job.blocks is not None:
                job.blocks.close()

    # ---- requests

    async def submit(self, put: OriginPut, *, is_kept: bool = False) -> Job:
        """Take over a put and record it durably. `is_kept`: its owner does not wait for the network.

        Raises:
            InputError: no such class or geometry.
            LimitError: too many jobs.
            StorageError
        """
        class_geometry(put.class_name, put.k, put.m)
        most = KEPT_JOBS_MAX if is_kept else ORIGIN_JOBS_MAX
        if sum(job.saved.is_kept == is_kept for job in self._jobs.values()) >= most:
            raise LimitError(f"the origin has reached its limit of {most} jobs", hint="see: dds node status")
        saved = SavedJob(put, self._clock_ms(), is_kept=is_kept)
        job = Job(await asyncio.to_thread(self._directory.create, saved), saved)
        self._begin(job)
        return job

    def job(self, job: str) -> OriginJob | None:
        found = self._jobs.get(job)
        return None if found is None else self._report(found, with_result=True)

    def jobs(self) -> list[OriginJob]:
        return [self._report(job, with_result=False) for job in self._jobs.values() if not job.is_removed]

    def kept_job(self, job: str) -> KeptJob | None:
        """Report a kept job. It has a result as soon as its copy is durable."""
        found = self._jobs.get(job)
        if found is None or not found.saved.is_kept:
            return None
        report, saved = self._report(found, with_result=True), found.saved
        if report.result is None and found.blocks is not None and found.opened.is_set() and saved.state == SENDING:
            report = msgspec.structs.replace(report, result=result_here(found.blocks.built, saved.put.class_name))
        is_waiting = self._packs.is_waiting(found)
        return KeptJob(report, send_by_ms(saved.created_ms, self._window_ms, self._clock_ms()) if is_waiting else 0)

    def send_now(self) -> list[OriginJob]:
        """Send the waiting jobs now. Returns all promised jobs that are not finished."""
        kept = [job for job in self._jobs.values() if job.saved.is_promised and job.is_pending]
        for job in kept:
            job.failure, job.is_urgent = None, True  # forget earlier failures; a job that is still being copied follows later
            job.again.set()
        self._packs.send_now()
        return [self._report(job, with_result=False) for job in kept]

    async def forget(self, content: CID) -> Forgotten:
        """Stop sending and serving a promised object.

        Raises:
            StorageError
        """
        dropped = stored = 0
        dropped += await self._forget_lost(content)
        for job in [job for job in self._jobs.values() if job.saved.is_promised and not job.is_removed]:
            if job.blocks is None or job.content != content:
                continue
            async with job.sending:  # let its pack be published first
                is_pending = job.is_pending
                if is_pending and self._packs.needs(job):
                    await self._save(job, state=FAILED, ended_ms=self._clock_ms(), error_code=REMOVED)
                    self._copies.remove(job.id)
                    await self._withdraw(content)
                else:
                    await self._drop(job)
                dropped, stored = dropped + is_pending, stored + (not is_pending)
        return Forgotten(dropped, stored)

    async def _forget_lost(self, content: CID) -> int:
        lost = [job for job in self._jobs.values() if job.is_lost(content)]
        for job in lost:
            await self._drop(job)
        return len(lost)

    @property
    def owner(self) -> NodeID:
        """Read each time, because `dds key protect` replaces the key while the daemon runs."""
        return NodeID(self._home.identity().public)

    def is_own_machine(self, source: str) -> bool:
        """Whether a connection came from this machine. Dialling a bound interface address uses it as the source."""
        return is_loopback(source) or parse_ip(source) == parse_ip(self._config.host)

    def summary(self) -> dict[str, object]:
        """For /healthz, which anybody may read: counts and sizes only."""
        jobs = self._jobs.values()
        return {
            "jobs": len(jobs),
            "pending": sum(job.is_pending for job in jobs),
            "copy_bytes": self._copy_bytes(),
            "copy_bytes_max": self._config.origin_bytes_max,
        }

    async def block(self, cid: CID) -> bytes | None:
        """Return a block of any object kept here, unverified: the reader checks it."""
        return await asyncio.to_thread(self._find, cid)

    def _find(self, cid: CID) -> bytes | None:
        small = self._copies.find(cid)
        if small is not None:
            return small
        for job in reversed(list(self._jobs.values())):
            block = job.blocks.read(cid) if job.blocks is not None and self._is_searched(job) else None
            if block is not None:
                return block
        return None

    def _is_searched(self, job: Job) -> bool:
        return not job.is_removed and job.id not in self._copies

    def _copy_bytes(self) -> int:
        return sum(job.copy_bytes for job in self._jobs.values())

    def _report(self, job: Job, *, with_result: bool) -> OriginJob:
        saved, failure = job.saved, job.failure
        state = WAITING if saved.state == SENDING and failure is not None else saved.state
        return OriginJob(
            job=job.id,
            state=GATHERING if self._packs.is_waiting(job) else state,
            name=source_of(saved.put).name,
            content=b"" if job.blocks is None else job.blocks.content,
            done_bytes=job.done_bytes,
            content_bytes=job.total_bytes if job.blocks is None else job.blocks.built.content_bytes,
            copy_bytes=job.copy_bytes,
            is_enough=saved.is_enough,
            created_ms=saved.created_ms,
            kept_until_ms=saved.ended_ms + self._kept_ms(saved) if saved.ended_ms and not saved.is_lost else 0,
            error_code=saved.error_code if failure is None else failure.code,
            error=saved.error if failure is None else failure.message[:TEXT_CHARS_MAX],
            hint=saved.hint if failure is None else (failure.hint or "")[:TEXT_CHARS_MAX],
            result=saved.result if with_result else None,
        )

    @property
    def _window_ms(self) -> int:
        return 1000 * self._config.origin_gather_s

    def _kept_ms(self, saved: SavedJob) -> int:
        if saved.state == FAILED:
            return 0 if saved.error_code == REMOVED else 1000 * FAILED_KEPT_S
        most = KEPT_S_MAX if saved.is_kept else self._config.origin_keep_s
        return 1000 * max(min(most, self._config.origin_keep_s), KEPT_S_MIN)

    # ---- a job's life

    def _begin(self, job: Job) -> None:
        self._jobs[job.id] = job
        job.tasks.append(asyncio.create_task(self._live(job)))

    async def _live(self, job: Job) -> None:
        try:
            await self._work(job)
        except DDSError as error:
            await self._fail(job, error)
        except Exception as error:  # our bug: leave the job for the next start, and go on with the others
            event(_log, logging.ERROR, "job stopped", job=job.id, error=error)
            return
        finally:
            job.opened.set()
        if not job.saved.is_lost:
            await asyncio.sleep(max(0, job.saved.ended_ms + self._kept_ms(job.saved) - self._clock_ms()) / 1000)
            await self._drop(job)

    async def _work(self, job: Job) -> None:
        """Run the job's remaining steps.

        Raises:
            DDSError: it failed permanently.
        """
        if job.saved.state == FAILED and not (job.is_removed and self._packs.needs(job)):
            return
        if job.saved.state != READING or self._directory.has_copy(job.id):
            job.blocks = await asyncio.to_thread(BlockFile, self._directory.path(job.id))
        else:
            async with self._one_reader:
                await self._read(job)
        if job.saved.state == READING:
            await self._save(job, state=SENDING)
            event(_log, logging.INFO, "job read", job=job.id, content=cid_text(job.content), bytes=job.copy_bytes)
            await self._forget_lost(job.content)  # it is here again
        goes_with_others = self._packs.takes(job)
        if goes_with_others and not job.is_removed:
            assert job.blocks is not None, "copied"
            await asyncio.to_thread(self._copies.add, job.id, job.blocks)
        if not job.is_removed:
            job.tasks.append(asyncio.create_task(self._announce(job)))
        job.opened.set()  # no await between this and adding the job to a pack
        if goes_with_others and job.saved.state != DONE:
            await self._packs.through(job)
        elif job.saved.state == SENDING:
            await self._send_until_done(job)

    async def _save(self, job: Job, **changes: Any) -> None:
        job.saved = msgspec.structs.replace(job.saved, **changes)
        async with job.saving:
            await asyncio.to_thread(self._directory.save, job.id, job.saved)

    async def _end(self, job: Job, **changes: Any) -> None:
        """Save a job's last state before reporting it, so that a restart does not take it back."""
        changes["ended_ms"] = self._clock_ms()
        async with job.saving:
            try:
                await asyncio.to_thread(self._directory.save, job.id, msgspec.structs.replace(job.saved, **changes))
            finally:
                job.saved = msgspec.structs.replace(job.saved, **changes)

    async def _read(self, job: Job) -> None:
        """Copy the source. The thread is always awaited; it notices a stop at its next block."""
        put = job.saved.put
        options = SourceOptions.of(put)

        def read() -> BlockFile:
            writer = BlockFileWriter(self._directory.path(job.id), self._config.origin_bytes_max - self._copy_bytes())

            def sink(block: Block, position: int) -> None:
                if self._stopping:
                    raise UnavailableError("the origin is stopping")
                writer.add(block, position)
                job.done_bytes += len(block.data)

            try:
                return writer.seal(build_dag(source_of(put), options, sink))
            finally:
                writer.close()

        reading = asyncio.ensure_future(asyncio.to_thread(read))
        try:
            job.blocks = await shielded(reading)
        except asyncio.CancelledError:
            await asyncio.gather(reading, return_exceptions=True)
            raise

    async def _send_until_done(self, job: Job) -> None:
        """Retry until all receipts have arrived.

        Raises:
            InputError, CorruptError, FormatError: a retry cannot help.
        """
        pause_s = RETRY_S_MIN
        while True:
            try:
                async with self._senders:
                    result = await self._send(job)
            except (InputError, CorruptError, FormatError) as error:
                if isinstance(error, CorruptError) or not job.saved.is_promised:
                    raise
                job.failure = error  # usually a lack of money; the put was already acknowledged
            except DDSError as error:
                job.failure = error
            else:
                await self._done(job, result)
                return
            event(_log, logging.WARNING, "job waits", job=job.id, again_in_s=pause_s, error=job.failure)
            job.again.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await job.again.wait()
            pause_s = min(2 * pause_s, RETRY_S_MAX)

    async def _done(self, job: Job, result: OriginResult) -> None:
        job.failure = None
        await self._end(job, state=DONE, is_enough=True, result=result)
        event(_log, logging.INFO, "job done", job=job.id, content=cid_text(job.content))

    async def _send(self, job: Job) -> OriginResult:
        def on_enough(result: OriginResult, network: Network, holders: list[NodeID]) -> None:
            job.saved = msgspec.structs.replace(job.saved, is_enough=True, result=result)
            job.tasks.append(asyncio.create_task(self._is_enough(job, network, holders)))

        return await self._sending.put(job, on_enough)

    async def _is_enough(self, job: Job, network: Network, holders: list[NodeID]) -> None:
        """Announce and record that the object is readable without the origin. The holders keep the receipts durably."""
        await gather_all([self._save(job), network.announce(job.content, holders)])

    async def _announce(self, job: Job) -> None:
        parts = self._parts
        while not job.is_removed:
            async with self._announcers:
                await put_origin_record(parts.dht, parts.node_key, self._config.network, job.content, parts.addresses())
            await asyncio.sleep(RENEW_S)

    async def _withdraw(self, content: CID) -> None:
        parts = self._parts
        others = (job for job in self._jobs.values() if job.blocks is not None and not job.is_removed)
        if all(job.content != content for job in others) and (where := parts.addresses()):
            await put_origin_record(parts.dht, parts.node_key, self._config.network, content, where, is_over=True)

    async def _fail(self, job: Job, error: DDSError) -> None:
        event(_log, logging.WARNING, "job failed", job=job.id, error=error)
        text, hint = error.message[:TEXT_CHARS_MAX], (error.hint or "")[:TEXT_CHARS_MAX]
        if job.saved.is_kept and job.blocks is not None:  # names what is lost
            job.saved = msgspec.structs.replace(job.saved, result=result_here(job.blocks.built, job.saved.put.class_name))
            hint = "put it again"
        await cancel_all(task for task in job.tasks if task is not asyncio.current_task())
        await self._end(job, state=FAILED, error_code=error.code, error=text, hint=hint)
        self._copies.remove(job.id)
        if job.blocks is not None:
            await asyncio.to_thread(job.blocks.close)
            job.blocks = None
        await asyncio.to_thread(self._directory.remove_copy, job.id)

    async def _drop(self, job: Job) -> None:
        """Stop serving the object, and withdraw its announcement."""
        self._jobs.pop(job.id, None)
        self._copies.remove(job.id)
        if job.is_pending:
            job.saved = msgspec.structs.replace(job.saved, state=FAILED, error_code=REMOVED)
        await cancel_all(task for task in job.tasks if task is not asyncio.current_task())
        if job.blocks is not None:
            await self._withdraw(job.content)
            await asyncio.to_thread(job.blocks.close)
            job.blocks = None
        await asyncio.to_thread(self._directory.remove, job.id)
        event(_log, logging.INFO, "job dropped", job=job.id, state=job.saved.state)
