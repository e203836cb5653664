"""A gateway inside the test's own process, over contents in its memory: a real server and real requests, no nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Coroutine, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import aiohttp

from dds.client.read.memory_cache import MemoryCache
from dds.content.block import Ref
from dds.gateway.server import DOMAINS, Gateway, serving
from dds.primitives.cid import CID
from dds.primitives.errors import NotFoundError
from dds.primitives.foreign_cid import inline_block


class HeldHere:
    """A content whose blocks are in a dict, in the shape of client/read/handles.py."""

    def __init__(self, contents: ContentsHere, content: CID) -> None:
        self.root, self.shelf, self._contents = Ref(content, 0), contents.shelf, contents

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        return await self.shelf.fetch(refs, self._contents.take)

    def in_background(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return asyncio.create_task(work)


@dataclass
class ContentsHere:
    """`asked`: for which blocks the "network" was asked, in order."""

    blocks: Mapping[CID, bytes]
    shelf: MemoryCache = field(default_factory=MemoryCache)
    asked: list[CID] = field(default_factory=list)

    @asynccontextmanager
    async def reading(self, cid: CID) -> AsyncIterator[tuple[HeldHere, Ref]]:
        held = HeldHere(self, cid)
        yield held, held.root

    def saw(self, content: CID, ref: Ref, block: bytes) -> None:
        """Every block is found here by its CID alone."""

    def has_at_hand(self, cid: CID) -> bool:
        return inline_block(cid) is not None or self.shelf.has(cid)

    async def take(self, refs: Sequence[Ref]) -> list[bytes]:
        self.asked += [ref.cid for ref in refs]
        missing = [ref.cid for ref in refs if ref.cid not in self.blocks]
        if missing:
            raise NotFoundError("nobody has it")
        return [self.blocks[ref.cid] for ref in refs]


@dataclass(frozen=True)
class Got:
    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode()


class Browser:
    """Asks a gateway, and follows nothing."""

    def __init__(self, session: aiohttp.ClientSession, port: int) -> None:
        self.session, self.port = session, port

    async def get(self, path: str, *, host: str = "", method: str = "GET", **headers: str) -> Got:
        """`headers`: names with _ for -; `path` is sent as it is."""
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        if host:
            named["Host"] = host
        url = aiohttp.client.URL(f"http://127.0.0.1:{self.port}{path}", encoded=True)
        async with self.session.request(method, url, headers=named, allow_redirects=False) as response:
            return Got(response.status, response.headers, await response.read())


@asynccontextmanager
async def browsing(contents: ContentsHere, *, domains: Collection[str] = DOMAINS, **options: Any) -> AsyncIterator[Browser]:
    async with (
        serving(Gateway(contents, domains=domains, **options), "127.0.0.1", 0) as port,
        aiohttp.ClientSession() as session,
    ):
        yield Browser(session, port)


def all_blocks(stores: Iterable[Mapping[CID, bytes]]) -> dict[CID, bytes]:
    return {cid: block for store in stores for cid, block in store.items()}
