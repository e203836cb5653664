"""Cache warming: an edge fetches missed content on demand, in the background, with the ordinary verifying reader.

There is one job per object, however many readers request it. A few jobs run at once with a bounded queue behind them; when it
is full, new requests are dropped. Unreadable content is not retried for a while. Only blocks that match their CID are cached.
storage/node_state/block_cache.py decides what to keep, and protocol/warming_budget.py how much may be fetched for each reader.

Source: docs/spec/retrieval.md, "Warming".
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

from cachetools import FIFOCache

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.fetcher import Fetcher
from dds.content.block import Ref, child_refs
from dds.content.dagpb import PBLink
from dds.content.nodes import DirectoryNode, FileNode, ShardNode, parse_node
from dds.primitives.cid import CID, RAW, cid_text, codec_of
from dds.primitives.errors import DDSError, FormatError, NotFoundError
from dds.primitives.foreign_cid import is_kept
from dds.primitives.units import CHUNK_BYTES, KIB
from dds.protocol.warming_budget import WarmingBudget
from dds.runtime.tasks import cancel_all
from dds.transport.flow import stall_timeout

JOBS_AT_ONCE: Final = 2
READERS_PER_JOB_MAX: Final = 16  # among whom its bytes are charged
JOBS_MAX: Final = 64  # running and queued; one per object
WANTED_MAX: Final = 4096  # blocks per job
BATCH_BLOCKS: Final = 8  # fetched together; at most 16 MiB of memory per job
SLICE_S: Final = 20.0  # then a job yields to queued ones
LINGER_S: Final = 3.0  # a job keeps its lookups this long, in case its reader asks for more
FETCH_TIMEOUT_S: Final = 60.0  # without progress
LOOKUP_TIMEOUT_S: Final = 20.0
MANIFESTS_TRIED_MAX: Final = 4
STRANGERS_MAX: Final = 4  # a job ends after so many blocks that are not in its object
PAUSE_S: Final = 30.0  # an unreadable object is not retried for this long
PAUSED_MAX: Final = 1024
WALK_BLOCKS_MAX: Final = 16_384  # per request to warm a whole object
NODE_BYTES_TYPICAL: Final = 64 * KIB

_log: Final = logging.getLogger("dds.edge")


class Shelf(Protocol):
    """The block store. Its methods are fast enough for a request, but block on the disk."""

    async def peek(self, cid: CID) -> bytes | None: ...

    async def wants(self, cids: Sequence[tuple[CID, int]]) -> list[bool]:
        """Whether each (block, estimated bytes) is worth fetching."""
        ...

    async def keep(self, blocks: Sequence[tuple[CID, bytes]]) -> None: ...


@dataclass(slots=True)
class WarmingCounters:
    fetched_blocks: int = 0
    fetched_bytes: int = 0
    dropped: int = 0  # objects dropped because the queue was full
    failed: int = 0  # objects that could not be read
    over_budget: int = 0  # jobs that exceeded their readers' budgets


@dataclass(slots=True)
class _Walk:
    waiting: list[Ref]
    seen: set[CID]


@dataclass(slots=True)
class _Job:
    content: CID
    wanted: OrderedDict[CID, None] = field(default_factory=OrderedDict)
    is_walk: bool = False  # the whole object is wanted
    walk: _Walk | None = None  # its progress
    more: asyncio.Event = field(default_factory=asyncio.Event)
    readers: OrderedDict[str, None] = field(default_factory=OrderedDict)

    @property
    def is_done(self) -> bool:
        return not (self.wanted or self.is_walk or self.walk)

    def drop(self) -> None:
        """Forget all wanted blocks. Readers that still need them ask again."""
        self.wanted.clear()
        self.is_walk, self.walk = False, None


class Warmer:
    """Call `start`, then `want` on each miss, then `stop`. `network` is called once per job."""

    def __init__(self, network: Callable[[], Network], shelf: Shelf) -> None:
        self.counters, self.budget = WarmingCounters(), WarmingBudget()
        self._network, self._shelf = network, shelf
        self._jobs: dict[CID, _Job] = {}
        self._line: asyncio.Queue[_Job] = asyncio.Queue()
        self._paused = FIFOCache[CID, float](PAUSED_MAX)
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self._tasks = [asyncio.create_task(self._work()) for _ in range(JOBS_AT_ONCE)]

    async def stop(self) -> None:
        await cancel_all(self._tasks)

    def served(self, reader: str, byte_count: int) -> None:
        """Credit a reader's warming budget for bytes served."""
        self.budget.served(reader, byte_count, asyncio.get_running_loop().time())

    def want(self, content: CID, blocks: Iterable[CID], *, walk: bool = False, reader: str = "") -> bool:
        """Queue the blocks that a reader of `content` missed. Returns whether they were queued."""
        job = self._jobs.get(content)
        if job is None:
            if len(self._jobs) >= JOBS_MAX or self._is_paused(content):
                self.counters.dropped += 1
                return False
            job = self._jobs[content] = _Job(content)
            self._line.put_nowait(job)
        for cid in (content, *blocks):  # the next reader begins with the root
            if len(job.wanted) < WANTED_MAX:
                job.wanted[cid] = None
        job.is_walk = job.is_walk or walk
        if len(job.readers) < READERS_PER_JOB_MAX:
            job.readers[reader] = None
        job.more.set()
        return True

    @property
    def busy(self) -> int:
        """The number of running and queued jobs."""
        return len(self._jobs)

    async def _work(self) -> None:
        while True:
            job = await self._line.get()
            try:
                is_done = await self._run(job)
            except (DDSError, TimeoutError) as error:
                _log.info("content %s cannot be warmed: %s", cid_text(job.content), error)
                self.counters.failed += 1
                self._pause(job.content)
                is_done = True
            except Exception:  # our bug: give up on this object and keep serving
                _log.exception("warming %s failed", cid_text(job.content))
                is_done = True
            if is_done:
                self._jobs.pop(job.content, None)
            else:
                self._line.put_nowait(job)

    async def _run(self, job: _Job) -> bool:
        """Fetch the wanted blocks, including those added meanwhile. Returns False if the job yields before it is done.

        Raises:
            DDSError, TimeoutError: the content cannot be read.
        """
        loop = asyncio.get_running_loop()
        began = loop.time()
        async with contextlib.aclosing(_Source(self._network(), job.content)) as source:
            while True:
                job.more.clear()
                if job.is_walk and job.walk is None:
                    job.is_walk, job.walk = False, _Walk([Ref(job.content, 0)], {job.content})
                while job.walk is not None or job.wanted:
                    if job.walk is not None:
                        await self._continue_walk(job, job.walk, source)
                    if job.wanted and (job.walk is None or self._line.empty()):  # a reader is waiting for just these
                        await self._fetch(job, source, [job.wanted.popitem(last=False)[0] for _ in _batch(job.wanted)])
                    if self._line.qsize() and loop.time() - began > SLICE_S:
                        return job.is_done
                if self._line.qsize() or not await _comes(job.more, LINGER_S):
                    return job.is_done

    async def _fetch(self, job: _Job, source: _Source, cids: Sequence[CID]) -> None:
        wants = await self._shelf.wants([(cid, _size_of(cid)) for cid in cids])
        await self._get(job, source, [Ref(cid, None) for cid, is_wanted in zip(cids, wants, strict=True) if is_wanted])

    async def _get(self, job: _Job, source: _Source, refs: Sequence[Ref]) -> list[tuple[CID, bytes]]:
        """Fetch and cache these blocks. Drops the job if no reader has the budget; failed fetches are not refunded."""
        if not refs:
            return []
        loop, thought = asyncio.get_running_loop(), sum(_size_of(ref.cid) for ref in refs)
        reader = self.budget.spend(job.readers, thought, loop.time())
        if reader is None:
            self.counters.over_budget += 1
            job.drop()
            return []
        blocks = await source.fetch(refs)
        fetched = sum(len(block) for _, block in blocks)
        self.budget.settle(reader, thought - fetched, loop.time())
        if blocks:
            self.counters.fetched_blocks += len(blocks)
            self.counters.fetched_bytes += fetched
            await self._shelf.keep(blocks)
        return blocks

    async def _continue_walk(self, job: _Job, walk: _Walk, source: _Source) -> None:
        """Fetch the object's next few blocks in reading order, while they are worth caching, up to WALK_BLOCKS_MAX."""
        refs = [walk.waiting.pop() for _ in _batch(walk.waiting)]
        found: list[Ref] = []
        for ref, block in await self._inner_blocks(job, source, refs):
            for child in child_refs(ref.start, _links_of(ref, block)):
                if child.cid not in walk.seen and len(walk.seen) < WALK_BLOCKS_MAX:
                    walk.seen.add(child.cid)
                    found.append(child)
        walk.waiting += reversed(found)
        if not walk.waiting:
            job.walk = None

    async def _inner_blocks(self, job: _Job, source: _Source, refs: Sequence[Ref]) -> list[tuple[Ref, bytes]]:
        """Return the inner blocks among these, from the cache or the network. Leaves are only fetched."""
        here = [(ref, await self._shelf.peek(ref.cid) if codec_of(ref.cid) != RAW else None) for ref in refs]
        absent = [ref for ref, block in here if block is None]
        wants = await self._shelf.wants([(ref.cid, _size_of(ref.cid)) for ref in absent])
        got = await self._get(job, source, [ref for ref, is_wanted in zip(absent, wants, strict=True) if is_wanted])
        blocks = dict(got)
        both = [(ref, blocks.get(ref.cid) if block is None else block) for ref, block in here]
        return [(ref, block) for ref, block in both if block is not None and codec_of(ref.cid) != RAW]

    def _pause(self, content: CID) -> None:
        self._paused[content] = asyncio.get_running_loop().time() + PAUSE_S

    def _is_paused(self, content: CID) -> bool:
        if self._paused.get(content, 0.0) > asyncio.get_running_loop().time():
            return True
        self._paused.pop(content, None)
        return False


class _Source:
    """Reads verified blocks of one object from its holders, using the first manifest that works."""

    def __init__(self, network: Network, content: CID) -> None:
        self._content = content
        self._resolver, self._fetcher = Resolver(network), Fetcher(network)
        self._manifests = self._resolver.manifests(content)
        self._blocks: ContentBlocks | None = None
        self._tried = self._strangers = 0

    async def fetch(self, refs: Sequence[Ref]) -> list[tuple[CID, bytes]]:
        """Return those blocks that belong to the object.

        Raises:
            DDSError, TimeoutError: they cannot be fetched.
        """
        if not refs:
            return []
        while True:
            blocks = await self._current()
            try:
                async with stall_timeout(FETCH_TIMEOUT_S, lambda: self._fetcher.downloader.operation.moved_bytes):
                    return await self._each(blocks, [blocks.root if ref.cid == self._content else ref for ref in refs])
            except FormatError:  # this manifest is wrong; try another
                self._blocks = None

    async def _each(self, blocks: ContentBlocks, refs: Sequence[Ref]) -> list[tuple[CID, bytes]]:
        """Fetch all at once, or one by one if a block is not in the object, since readers may ask for anything."""
        try:
            return [(ref.cid, block) for ref, block in zip(refs, await blocks.fetch(refs), strict=True)]
        except NotFoundError:
            got: list[tuple[CID, bytes]] = []
            for ref in refs:
                try:
                    got.append((ref.cid, (await blocks.fetch([ref]))[0]))
                except NotFoundError:
                    self._strangers += 1
                    if self._strangers > STRANGERS_MAX:
                        raise
            return got

    async def _current(self) -> ContentBlocks:
        if self._blocks is None:
            self._tried += 1
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                found = await anext(self._manifests, None) if self._tried <= MANIFESTS_TRIED_MAX else None
            if found is None:
                raise NotFoundError(f"no manifest of {cid_text(self._content)} locates its blocks")
            self._blocks = ContentBlocks(found, self._resolver, self._fetcher)
        return self._blocks

    async def aclose(self) -> None:
        self._resolver.close()
        await self._manifests.aclose()


def _size_of(cid: CID) -> int:
    """Estimate a block's size in bytes before it is fetched."""
    return CHUNK_BYTES if codec_of(cid) == RAW else NODE_BYTES_TYPICAL


def _batch(waiting: Sequence[Ref] | OrderedDict[CID, None]) -> range:
    return range(min(len(waiting), BATCH_BLOCKS))


def _links_of(ref: Ref, block: bytes) -> tuple[PBLink, ...]:
    match parse_node(ref.cid, block):
        case FileNode(links=links) | DirectoryNode(links=links) | ShardNode(links=links):
            return tuple(link for link in links if is_kept(link.cid))
        case _:
            return ()


async def _comes(event: asyncio.Event, timeout_s: float) -> bool:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
            return True
    return False
