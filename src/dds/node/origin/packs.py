"""Uploads a batch (pack) of small puts as one segment, which is registered on the ledger once.

A pack's jobs are recorded before anything is sent, so a crash at any point leads to the same segment and never to a second paid
one. Then its blocks are stored, and its objects are published at no extra cost. Every failure is retried, because these
puts were already acknowledged.

gathering.py forms the packs, and sending.py uploads them.
Source: docs/spec/origin.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import Final

from dds.client.objects.settling import relying
from dds.client.payment.offers import Confirm
from dds.node.home.session import HomeSession
from dds.node.origin.gathering import Small, close_packs, is_small, terms_of
from dds.node.origin.jobs import Job
from dds.node.origin.sending import Sending, within_quotes
from dds.primitives.errors import CorruptError, DDSError, StorageError
from dds.runtime.logs import event
from dds.runtime.tasks import cancel_all
from dds.storage.node_state.origin_jobs import JobDirectory
from dds.wire.origin import DONE, SENDING, OriginResult

LOOK_S: Final = 5.0  # between checks of the wall clock; timers stop while the machine sleeps
RETRY_S_MIN: Final = 5.0
RETRY_S_MAX: Final = 600.0

_log: Final = logging.getLogger("dds.origin")


@dataclass(slots=True)
class Pack:
    id: str
    jobs: list[Job]
    is_stored: bool = False  # its blocks were stored once, so the jobs' copies are no longer needed in order


@dataclass(slots=True)
class OriginPacks:
    """Call `start`, then `through` for each job that may wait. After `stop`, a restart can resume everything.

    `done` records that a job's content is on the network. `window_ms` is how long a pack's first job waits for others.
    """

    directory: JobDirectory
    session: HomeSession
    sending: Sending
    senders: asyncio.Semaphore
    done: Callable[[Job, OriginResult], Awaitable[None]]
    window_ms: int
    clock_ms: Callable[[], int]
    _waiting: dict[str, Job] = field(default_factory=dict)
    _settled: dict[str, asyncio.Future[None]] = field(default_factory=dict)
    _packs: dict[str, Pack] = field(default_factory=dict)  # by job
    _news: asyncio.Event = field(default_factory=asyncio.Event)
    _again: asyncio.Event = field(default_factory=asyncio.Event)
    _tasks: set[asyncio.Task[None]] = field(default_factory=set)

    async def start(self, jobs: Mapping[str, Job]) -> None:
        """Resume the packs of an earlier run.

        Raises:
            StorageError
        """
        for pack, names in (await asyncio.to_thread(self.directory.packs)).items():
            self._begin(Pack(pack, [jobs[name] for name in names if name in jobs]))
        copied = [job for job in jobs.values() if job.saved.is_kept and job.saved.state == SENDING]
        self._spawn(self._gather(copied))

    async def stop(self) -> None:
        await cancel_all(self._tasks)

    def takes(self, job: Job) -> bool:
        """Whether a copied job is sent in a pack."""
        if job.id in self._packs:
            return True
        blocks = job.blocks
        return job.saved.is_kept and blocks is not None and is_small(job.saved.put, blocks.size_bytes, blocks.count)

    async def through(self, job: Job) -> None:
        """Wait until the job is on the network, or removed and no longer needed.

        Raises:
            CorruptError: its copy is damaged.
        """
        settled = self._settled[job.id] = asyncio.get_running_loop().create_future()
        if job.id not in self._packs:
            self._waiting[job.id] = job
            self._news.set()
        try:
            await settled
        finally:
            self._settled.pop(job.id, None)
            self._waiting.pop(job.id, None)

    def is_waiting(self, job: Job) -> bool:
        """Whether it still waits for others."""
        return job.id in self._waiting

    def needs(self, job: Job) -> bool:
        """Whether the copy is part of a pack that may have been stored in part."""
        pack = self._packs.get(job.id)
        return pack is not None and not pack.is_stored

    def send_now(self) -> None:
        """Send the urgent jobs now, without waiting for a retry delay."""
        self._news.set()
        self._again.set()

    # ---- gathering

    async def _gather(self, copied: Sequence[Job]) -> None:
        """`copied` are the jobs of an earlier run. All are loaded first, so that the first one to open is not sent without the
        others.
        """
        for job in copied:
            await job.opened.wait()
        while True:
            self._news.clear()
            small = [_small(job) for job in self._waiting.values()]
            for names in close_packs(small, self.clock_ms(), self.window_ms):
                await self._close([self._waiting.pop(name) for name in names if name in self._waiting])
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_S if self._waiting else None):
                    await self._news.wait()

    async def _close(self, jobs: list[Job]) -> None:
        """Record a pack. Jobs that are removed meanwhile stay in it."""
        try:
            pack = Pack(await asyncio.to_thread(self.directory.note_pack, [job.id for job in jobs]), jobs)
        except DDSError as error:  # the disk is full: they go on waiting
            event(_log, logging.WARNING, "pack not noted", again_in_s=LOOK_S, error=error)
            self._waiting.update({job.id: job for job in jobs if job.id in self._settled})
            return
        self._begin(pack)

    def _begin(self, pack: Pack) -> None:
        self._packs.update({job.id: pack for job in pack.jobs})
        self._spawn(self._complete(pack))

    def _spawn(self, work: Awaitable[None]) -> None:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # ---- a pack's life

    async def _complete(self, pack: Pack) -> None:
        pause_s = RETRY_S_MIN
        for job in pack.jobs:
            await job.opened.wait()
        while any(job.is_pending for job in pack.jobs):
            try:
                await self._try(pack)
            except DDSError as error:
                for job in pack.jobs:
                    job.failure = error if job.is_pending else None
            except Exception as error:  # our bug: log it, and give up no post
                event(_log, logging.ERROR, "pack stopped", pack=pack.id, error=error)
            if any(job.is_pending for job in pack.jobs):
                failure = next((job.failure for job in pack.jobs if job.failure is not None), None)
                event(_log, logging.WARNING, "pack waits", pack=pack.id, again_in_s=pause_s, error=failure)
                self._again.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause_s):
                        await self._again.wait()
                pause_s = min(2 * pause_s, RETRY_S_MAX)
        await asyncio.to_thread(self.directory.forget_pack, pack.id)
        for job in pack.jobs:
            self._packs.pop(job.id, None)
            self._settle(job)
        event(_log, logging.INFO, "pack done", pack=pack.id, jobs=len(pack.jobs))

    async def _try(self, pack: Pack) -> None:
        """
        Raises:
            DDSError: the pack was not stored. A single job's failure is recorded in that job.
        """
        was_stored = pack.is_stored or any(job.saved.state == DONE for job in pack.jobs)
        wanted = [job for job in pack.jobs if job.is_pending or not was_stored]
        whole = [job for job in wanted if await self._is_intact(job)]
        if not any(job.is_pending for job in whole):
            return
        network = await self.session.network()
        async with relying(network, await self.session.catalog(), self.session.ledger(network)):
            with within_quotes(pack.jobs, self.session.home.catalog_file) as confirm:
                await self._send(pack, whole, confirm)

    async def _send(self, pack: Pack, whole: Sequence[Job], confirm: Confirm) -> None:
        async with self.senders:
            packed = await self.sending.pack(pack.id, whole, confirm)
        pack.is_stored = True
        network = await self.session.network()
        async with AsyncExitStack() as sending:
            for job in whole:
                await sending.enter_async_context(job.sending)
            results = await self.sending.publish_pack([job for job in whole if job.is_pending], network, packed)
            for job in whole:
                if job.id in results:
                    await self._finish(job, results[job.id])

    async def _finish(self, job: Job, result: OriginResult) -> None:
        job.failure = None
        await self.done(job, result)
        self._settle(job)

    async def _is_intact(self, job: Job) -> bool:
        """A damaged or unreadable copy must not delay the others."""
        if job.blocks is None:
            return False
        try:
            await asyncio.to_thread(job.blocks.replay, lambda block, position: None)
        except CorruptError as error:
            self._settle(job, error)
        except StorageError as error:
            job.failure = error
        else:
            return True
        return False

    def _settle(self, job: Job, error: DDSError | None = None) -> None:
        settled = self._settled.get(job.id)
        if settled is not None and not settled.done():
            if error is None:
                settled.set_result(None)
            else:
                settled.set_exception(error)


def _small(job: Job) -> Small:
    assert job.blocks is not None, "copied before it waits"
    return Small(job.id, terms_of(job.saved.put), job.blocks.size_bytes, job.blocks.count, job.saved.created_ms, job.is_urgent)
