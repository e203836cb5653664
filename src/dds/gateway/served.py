"""The client's content without the parts of denied content, which could otherwise be requested by their own CIDs.

The client finds a part by a link that it has seen, which names the containing content, or in the home's catalog or by a pointer
to indexed content, which do not. For these the denied DAGs are walked once, without their leaves: those that the home stored,
or all of them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing, asynccontextmanager
from typing import Final

from cachetools import FIFOCache

from dds.client.read.dag_export import Wanted, all_links, walk_dag
from dds.client.read.handles import ContentHandle
from dds.client.read.own_parts import OwnParts
from dds.content.block import Ref
from dds.gateway.interfaces import Contents
from dds.primitives.cid import CID, RAW, cid_text, codec_of
from dds.primitives.errors import ContentRefused, DDSError, UnavailableError
from dds.runtime.tasks import gather_all
from dds.storage.node_state.denylist import DenylistFile

RETRY_S: Final = 60.0  # after a denied DAG could not be read
FOREIGN_RETRY_S: Final = 3600.0  # the same for content that the home did not store, which may not be on this network
WALKS_PER_REQUEST_MAX: Final = 64
WALKS_AT_ONCE: Final = 16
LOOKUP_KEPT_S: Final = 60.0  # cache time for whether a CID is part of indexed content
LOOKUPS_KEPT_MAX: Final = 4096

_log: Final = logging.getLogger(__name__)


class ServedContents:
    """Implements `Contents`."""

    def __init__(self, contents: Contents, denylist: DenylistFile, is_indexed: Callable[[CID], Awaitable[bool]]) -> None:
        self._contents, self._denylist, self._is_indexed = contents, denylist, is_indexed
        self._lookups = FIFOCache[CID, tuple[bool, float]](LOOKUPS_KEPT_MAX)  # with the expiry in event loop time
        self._own: set[CID] = set()  # denied objects that this home stored
        self._listed: frozenset[CID] = frozenset()
        self._unwalked: dict[CID, float] = {}  # with the next attempt in event loop time
        self._parts: set[CID] = set()
        self._lock = asyncio.Lock()

    @asynccontextmanager
    async def reading(self, cid: CID) -> AsyncIterator[tuple[ContentHandle, Ref]]:
        """
        Raises:
            ContentRefused: `cid` is on the denylist, or is found as a part of something that is.
            UnavailableError: it is a part of indexed content, and a long denylist has not been walked yet.
        """
        async with self._contents.reading(cid) as (held, ref):
            listed = self._denylist.look().contents
            if listed and (held.root.cid in listed or await self._is_denied_part(held.own, held.root.cid)):
                raise ContentRefused(f"this gateway does not serve {cid_text(cid)}")
            yield held, ref

    def saw(self, content: CID, ref: Ref, block: bytes) -> None:
        self._contents.saw(content, ref, block)

    def has_at_hand(self, cid: CID) -> bool:
        return self._contents.has_at_hand(cid)

    async def _is_denied_part(self, own: OwnParts | None, cid: CID) -> bool:
        is_own = own is not None and await own.has(cid)
        is_indexed = await self._look_up(cid)
        if not is_own and not is_indexed:
            return False
        async with self._lock:
            if (listed := self._denylist.look().contents) is not self._listed:
                roots = [each for each in listed if codec_of(each) != RAW]
                self._own = set() if own is None else set(await own.stored(roots))
                self._listed, self._parts, self._unwalked = listed, set(), dict.fromkeys(roots, 0.0)
            now_s = asyncio.get_running_loop().time()
            due = sorted((root for root, due_s in self._unwalked.items() if due_s <= now_s), key=self._unwalked.__getitem__)
            foreign = [root for root in due if is_indexed and root not in self._own]
            waiting = iter([*(root for root in due if root in self._own), *foreign[:WALKS_PER_REQUEST_MAX]])
            await gather_all([self._walk_each(waiting) for _ in range(WALKS_AT_ONCE)])
            if cid not in self._parts and any(not self._unwalked[root] for root in foreign[WALKS_PER_REQUEST_MAX:]):
                raise UnavailableError("this gateway is still checking its denylist", hint="try again, or use CONTENTID/PATH")
            return cid in self._parts

    async def _look_up(self, cid: CID) -> bool:
        now_s = asyncio.get_running_loop().time()
        found = self._lookups.get(cid)
        if found is None or found[1] <= now_s:
            found = self._lookups[cid] = await self._is_indexed(cid), now_s + LOOKUP_KEPT_S
        return found[0]

    async def _walk_each(self, roots: Iterator[CID]) -> None:
        for root in roots:
            try:
                await self._walk(root)
            except DDSError as error:
                _log.info("cannot read denied content %s: %s", cid_text(root), error.message)
                self._unwalked[root] = asyncio.get_running_loop().time() + (RETRY_S if root in self._own else FOREIGN_RETRY_S)
            else:
                del self._unwalked[root]

    async def _walk(self, root: CID) -> None:
        def inner(at: Wanted, block: bytes) -> list[Wanted]:
            links = list(all_links(at, block))
            self._parts.update(link.ref.cid for link in links)
            return [link for link in links if codec_of(link.ref.cid) != RAW]

        async with (
            self._contents.reading(root) as (held, ref),
            aclosing(walk_dag(Wanted(root, ref), held.fetch, inner)) as blocks,
        ):
            async for _ in blocks:
                pass
