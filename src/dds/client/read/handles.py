"""Caches block locations between reads of content that is read repeatedly.

Each block comes from the source that served last, with the others as fallbacks; every block is verified, so any source will do.
Decides when to search for sources again and how much to cache; evicted entries are rediscovered by the next read. sources.py
orders the sources.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable, Sequence
from functools import partial
from itertools import chain, count
from typing import Any, Final

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.discovery.retry import RETRY_DEADLINE_S, Retry
from dds.client.read.content_blocks import Kept
from dds.client.read.dag_host import Fetch
from dds.client.read.disk_cache import DiskCache
from dds.client.read.edge_blocks import BlockSource
from dds.client.read.fetcher import Fetcher, PieceCache
from dds.client.read.hedged import as_named_by
from dds.client.read.known_packs import KnownPacks, PackedBlocks
from dds.client.read.memory_cache import MemoryCache
from dds.client.read.own_parts import OwnParts
from dds.client.read.read_ahead import ReadAhead
from dds.client.read.sources import Sources, first_working
from dds.content.block import Ref
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID
from dds.primitives.errors import (
    FormatError,
    InputError,
    LongBlockError,
    NotFoundError,
    UnavailableError,
)
from dds.primitives.ids import NodeID
from dds.protocol.erasure import CACHE_LEASE_MS
from dds.runtime.tasks import cancel_all
from dds.storage.client_state.catalog import Catalog

CONTENTS_HELD_MAX: Final = 1024
KEPT: Final = Kept(segments=64, entries=16_384)  # per object; about 10 MB at most
REMOVAL_NOTICED_S: Final = 5.0  # cached blocks are served this long without asking the catalog whether they were removed
LEASE_LOOKUP_S: Final = 15.0  # then the nodes count as not answering
SEARCH_AGAIN_S: Final = 10.0  # a failure after this long starts a new search before it is reported


class ContentHandles:
    """One client's handles. Call `close` at the end."""

    def __init__(self, network: Network, hints: Callable[[CID], Sequence[NodeID]], catalog: Catalog | None = None) -> None:
        """`hints`: returns an object's remembered holders. `catalog`: locates parts of the home's objects."""
        self.own = None if catalog is None else OwnParts(catalog)
        self.network, self.hints = network, hints
        self.shelf, self.pieces = MemoryCache(), PieceCache()
        self.disk: DiskCache | None = None  # behind the memory cache
        self.ahead = ReadAhead(self.shelf)
        self.kept = KEPT._replace(ahead=self.ahead, packs=KnownPacks())
        self.under_way: set[asyncio.Task[None]] = set()  # read-ahead tasks, whose streams may be abandoned
        self.is_closed = False
        self.has_leases = False  # each object is looked up again after CACHE_LEASE_MS; a gateway has leases of its own
        self._held: dict[CID, ContentHandle] = {}  # most recently used last

    def of(self, content: CID) -> ContentHandle:
        held = self._held.pop(content, None) or ContentHandle(self, content)
        self._held[content] = held
        while len(self._held) > CONTENTS_HELD_MAX:
            self._held.pop(next(iter(self._held))).rest()
        return held

    def note_removed(self, contents: Iterable[CID]) -> None:
        """This process has removed them, so their next read must not wait for the regular check."""
        for handle in filter(None, map(self._held.get, contents)):
            handle.checked_until_s = float("-inf")

    async def close(self) -> None:
        self.is_closed = True
        await cancel_all(self.under_way)
        held, self._held = self._held, {}
        for each in held.values():
            await each.close()
        if self.disk is not None:
            await self.disk.close()


class ContentHandle:
    """A handle to one object. Every read of it goes through `fetch`."""

    def __init__(self, held: ContentHandles, content: CID) -> None:
        self.root, self.shelf, self.own = Ref(content, 0), held.shelf, held.own
        self.guard: Callable[[], None] = lambda: None  # may refuse a read from the network, by raising
        self._held = held
        self._search: _Search | None = None
        self._resting: set[asyncio.Task[None]] = set()
        self.checked_until_s = float("-inf")  # in event loop time
        self._outlasted_ms: int | None = None  # the home's removal after which nodes have shown another copy
        self._leased_s = asyncio.get_running_loop().time()
        self._removals: int | None = None  # for a part: those around it, when it was last checked

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Return the verified blocks, in order.

        Raises:
            InputError: the client is closed.
            NotFoundError, UnavailableError: no node has them. LongBlockError: they are larger than their references allow.
            FormatError: no manifest matches the ContentID.
        """
        await self._check_servable()
        return await self.shelf.fetch(refs, partial(self._cached, self._from_sources))

    async def block(self, cid: CID) -> bytes:
        """Return a block of this object by its CID alone. Raises NotFoundError if the current manifest does not list it."""
        await self._check_servable()
        return (await self.shelf.fetch([Ref(cid, None)], partial(self._cached, self._from_one)))[0]

    async def confirm(self) -> None:
        """Look the object up again, whatever the caches have. Later reads use the result.

        Raises:
            NotFoundError: nodes no longer lead to it. UnavailableError: they do not answer.
        """
        self._check_open()
        self.rest()
        self._search = _Search(self._held, self.root.cid, asks_nodes=True)
        await self._searching(_Search.begin)

    @property
    def signers(self) -> set[bytes]:
        """The publishers of the manifests that the current search has found. There may be others."""
        return set() if self._search is None else self._search.signers

    async def _check_servable(self) -> None:
        """The caches and the current search know nothing of removals, which any process of the home may make."""
        self._check_open()
        if self.own is None or (now_s := asyncio.get_running_loop().time()) < self.checked_until_s:
            return
        through_ms = self.own.offline_through(self.root.cid)
        removals = self.own.removals_around(self.root.cid)
        may_be_removed = removals != self._removals and (removals, self._removals) != (0, None)
        if may_be_removed or (through_ms is not None and through_ms != self._outlasted_ms):
            await self.confirm()
        elif self._held.has_leases and now_s >= self._leased_s + CACHE_LEASE_MS / 1000:
            await self._renew_lease(now_s)
        self._outlasted_ms, self._removals = through_ms, removals
        self.checked_until_s = now_s + REMOVAL_NOTICED_S

    async def _renew_lease(self, now_s: float) -> None:
        """Only the nodes know of other homes' removals. While they do not answer, the caches go on serving."""
        self._leased_s = now_s  # first, so that concurrent reads do not ask too
        try:
            async with asyncio.timeout(LEASE_LOOKUP_S):
                await self.confirm()
        except (UnavailableError, TimeoutError) as error:
            if isinstance(error, NotFoundError):
                self._leased_s = self.checked_until_s = float("-inf")
                raise

    def _check_open(self) -> None:
        if self._held.is_closed:
            raise InputError("the client that opened this content is closed")

    def in_background(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a task that is cancelled when the client closes."""
        task = asyncio.create_task(work)
        self._held.under_way.add(task)
        task.add_done_callback(self._held.under_way.discard)
        return task

    def rest(self) -> None:
        """Drop the cached sources, so that the next read searches again. Reads in progress continue."""
        search, self._search = self._search, None
        if search is not None:
            search.is_over = True
            if not search.users:
                task = asyncio.create_task(search.close())
                self._resting.add(task)
                task.add_done_callback(self._resting.discard)

    async def close(self) -> None:
        self.rest()
        await asyncio.gather(*self._resting)

    async def _cached(self, fetch: Fetch, refs: Sequence[Ref]) -> list[bytes]:
        disk = self._held.disk
        fetch = partial(self._held.ahead.fetch, self.root.cid, fetch)
        return await fetch(refs) if disk is None else (await disk.fetch(self.root.cid, refs, fetch))[0]

    async def _from_sources(self, refs: Sequence[Ref]) -> list[bytes]:
        self.guard()
        return await self._searching(lambda search: search.fetch(refs))

    async def _from_one(self, refs: Sequence[Ref]) -> list[bytes]:
        return await self._searching(lambda search: search.fetch_from_one(refs))

    async def _searching(self, use: Callable[[_Search], Awaitable[list[bytes]]]) -> list[bytes]:
        while True:
            search = self._search = self._search or _Search(self._held, self.root.cid)
            search.users += 1
            try:
                return await use(search)
            except (FormatError, UnavailableError) as error:
                if isinstance(error, LongBlockError) or (search.has_served and not search.is_old):
                    raise
                if search is self._search:
                    self.rest()
                if not search.has_served:  # it may be put at any moment, so no failure is cached
                    raise
            finally:
                search.users -= 1
                if search.is_over and not search.users:
                    await search.close()


class _Search:
    """One lazy pass through an object's sources."""

    def __init__(self, held: ContentHandles, content: CID, *, asks_nodes: bool = False) -> None:
        self.users, self.is_over, self.has_served = 0, False, False
        self._began = asyncio.get_running_loop().time()
        self._content, self._network = content, held.network
        self._resolver = Resolver(held.network)
        fetcher = Fetcher(held.network, Retry(RETRY_DEADLINE_S), pieces=held.pieces)
        sources = Sources(held.network, content, held.hints(content), fetcher, self._resolver, held.kept)
        sources.asks_nodes = asks_nodes
        self.signers = sources.signers
        self._further: AsyncGenerator[BlockSource] = sources.all(held.own)
        self._next: asyncio.Task[BlockSource | None] | None = None
        self._found: list[BlockSource] = []
        self._best = 0  # the source that served last

    @property
    def is_old(self) -> bool:
        """Whether the object may have moved since the search began."""
        return asyncio.get_running_loop().time() > self._began + SEARCH_AGAIN_S

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Fetch from the first source that has all the blocks, starting with the one that served last."""

        async def use(at: int) -> list[bytes]:
            blocks = await self._found[at].fetch(as_named_by(self._found[at], refs))
            self._best, self.has_served = at, True
            return blocks

        return await first_working(self._network, self._content, self._order(self._best), use)

    async def begin(self) -> list[bytes]:
        await self._source(0)
        self.has_served = True  # so that a failure much later starts a new search
        return []

    async def _order(self, best: int) -> AsyncGenerator[int]:
        """Indexes into `_found`, starting with `best`. Searches for further sources only as they are needed."""
        for at in chain([best], range(best), count(best + 1)):
            if await self._source(at) is None:
                return
            yield at

    async def fetch_from_one(self, refs: Sequence[Ref]) -> list[bytes]:
        """Fetch only from the source that served last. A block that it does not list is no reason to doubt it."""
        source = await self._source(self._best)
        assert source is not None
        if isinstance(source, PackedBlocks):  # it may have only a part of the object
            return await self.fetch(refs)
        return await source.fetch(as_named_by(source, refs))

    async def _source(self, at: int) -> BlockSource | None:
        """Return the source at this position, or None if there are fewer.

        Raises:
            NotFoundError, UnavailableError: there is no source at all.
        """
        while at >= len(self._found):
            looking = self._next = self._next or asyncio.create_task(_next(self._further))
            source = await shielded(looking)  # other readers wait for it even if this one is cancelled
            if source is None:
                return None
            if looking is self._next:
                self._next = None
                self._found.append(source)
        return self._found[at]

    async def close(self) -> None:
        if self._next is not None:
            await cancel_all([self._next])
        await self._further.aclose()
        self._resolver.close()


async def _next(sources: AsyncGenerator[BlockSource]) -> BlockSource | None:
    return await anext(sources, None)
