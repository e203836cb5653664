"""Follows anybody's site: yields each new version with the paths that differ from the one before.

The author may remove or erase a version as soon as the next is out. So the follower keeps the blocks that list the last one,
and reads only those that are new. Source: docs/manual/python.md, "Following a site".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

from dds.client.links import Link, parse_path
from dds.client.named_links import NamedLink
from dds.client.read.opened import OpenedContent
from dds.client.read.paths import find_path, split_path
from dds.client.read.tree_changes import Change, Tree, tree_changes
from dds.client.session import ClientSession
from dds.content.block import Ref
from dds.content.nodes import DirectoryNode, ShardNode, parse_node
from dds.primitives.cid import CID, RAW, codec_of
from dds.primitives.errors import DDSError, FormatError, NoEntryError, NotFoundError, RemoteError, UnavailableError
from dds.primitives.units import MIB
from dds.runtime.tasks import cancel_all, wait_for_event, within
from dds.wire.ipns import Record

log = logging.getLogger(__name__)
T = TypeVar("T")

KEPT_BYTES_MAX: Final = 64 * MIB  # for one site; 100,000 entries take about 8 MiB
SWEPT_BYTES_MIN: Final = MIB // 4  # fewer are not worth a search for unused blocks
FORMER_READ_S: Final = 10.0  # for one request; then the former version counts as gone
RETRY_S_MIN: Final = 0.25
RETRY_S_MAX: Final = 10.0
_PASSING: Final = (UnavailableError, RemoteError, FormatError)  # the last: nodes lie, or the next version may be well-formed


@dataclass(frozen=True, slots=True)
class SiteUpdate:
    content: CID
    changes: list[Change]
    is_full: bool  # `changes` has all paths of this version as added, because no former version is known


class _FormerVersionGone(Exception):
    pass


async def follow_site(client: ClientSession, named: NamedLink, since: CID | None = None) -> AsyncGenerator[SiteUpdate]:
    """Ends with the session. A path in `named` limits the changes to it.

    Raises:
        NotFoundError: at the start, nothing is published there. PrivateError, LimitError: a version cannot be compared.
    """
    watcher, news, differ = client.heads.watcher, asyncio.Event(), _Differ(client, since)
    has_begun, retry_s = False, RETRY_S_MIN

    async def record_of(names: ExitStack, name: str) -> Record | None:
        watched = names.enter_context(watcher.watching(name, news))
        if not watched.is_known:
            raise UnavailableError(f"{name} has not been looked up yet")
        return watched.record

    try:
        while not watcher.is_closed:
            news.clear()
            with ExitStack() as names:
                try:
                    link = parse_path(await client.heads.names.follow(named, partial(record_of, names)))
                except _PASSING as error:
                    if isinstance(error, NotFoundError | FormatError) and not has_begun:
                        raise
                    await news.wait()
                    continue
                has_begun = True
                try:
                    update = await differ.advance(link)
                except _PASSING as error:
                    level = logging.WARNING if retry_s < RETRY_S_MAX <= 2 * retry_s else logging.DEBUG
                    log.log(level, "waiting for the newest version of %s: %s", named.name, error.message)
                    await wait_for_event(news, retry_s)
                    retry_s = min(2 * retry_s, RETRY_S_MAX)
                    continue
                retry_s = RETRY_S_MIN
                if update is not None:
                    yield update
                await news.wait()
    except DDSError:
        if not watcher.is_closed:
            raise
    finally:
        await differ.close()


class _Differ:
    """Compares each version with the last, whose blocks it keeps, apart from files' data."""

    def __init__(self, client: ClientSession, since: CID | None) -> None:
        self._client, self._last = client, since
        self._roots: dict[CID, Ref] = {}  # of private content, the root of its plaintext
        self._blocks: dict[CID, bytes] = {}
        self._kept_bytes = self._swept_bytes = 0
        self._is_complete = False  # a whole version has been read; not so after `since`
        self._completing: list[asyncio.Task[None]] = []

    async def advance(self, link: Link) -> SiteUpdate | None:
        """None if there is nothing to report. Raises what reading the new version raises."""
        update = None
        if link.cid != self._last:
            limit_bytes = min(max(SWEPT_BYTES_MIN, 2 * self._swept_bytes), (self._swept_bytes + KEPT_BYTES_MAX) // 2)
            if self._is_complete and self._last is not None and self._kept_bytes > limit_bytes:
                await asyncio.to_thread(self._sweep, self._roots[self._last].cid)
            try:
                update = await self._compare(self._last, link)
            except _FormerVersionGone:
                update = await self._compare(None, link)
            self._last, self._roots = link.cid, {link.cid: self._roots[link.cid]}
        if not self._is_complete and all(task.done() for task in self._completing):
            self._completing = [asyncio.create_task(self._complete(link))]
            self._client.network.connections.detach(self._completing[0])
        return update if update is not None and (update.changes or update.is_full or not link.path) else None

    async def close(self) -> None:
        await cancel_all(self._completing)

    async def _complete(self, link: Link) -> None:
        with suppress(DDSError):  # it starts again with the next version
            await self._compare(None, link)

    async def _compare(self, former: CID | None, link: Link) -> SiteUpdate:
        new = await self._tree(link.cid, link, is_former=False)
        old = None if former is None else await self._tree(former, link, is_former=True)
        changes = [change async for change in tree_changes(old, new, link.path.strip("/"))]
        self._is_complete |= former is None
        return SiteUpdate(link.cid, sorted(changes, key=lambda each: (each.path, each.change != "removed")), former is None)

    async def _tree(self, content: CID, link: Link, *, is_former: bool) -> Tree | None:
        """None if it lacks the path. The former version is opened only for what is not kept."""
        opened: list[OpenedContent] = []

        async def open_root() -> OpenedContent:
            opened[:] = opened or [await self._client.open(content, "", link.key)]
            return opened[0]

        async def from_network(work: Awaitable[T]) -> T:
            if not is_former:
                return await work
            try:
                return await within(work, FORMER_READ_S)
            except DDSError, TimeoutError:
                raise _FormerVersionGone from None

        async def fetch(refs: Sequence[Ref]) -> list[bytes]:
            found = {ref.cid: self._blocks[ref.cid] for ref in refs if ref.cid in self._blocks}
            if missing := [ref for ref in refs if ref.cid not in found]:
                blocks = await from_network((await from_network(open_root())).fetch(missing))
                for ref, block in zip(missing, blocks, strict=True):
                    self._keep(ref.cid, block)
                    found[ref.cid] = block
            return [found[ref.cid] for ref in refs]

        if content not in self._roots:
            root = await from_network(open_root())
            self._roots[content] = root.ref._replace(tsize=root.size) if codec_of(root.cid) == RAW else root.ref
        try:
            return Tree(await find_path(self._roots[content], split_path(link.path), fetch), fetch)
        except NoEntryError:
            return None

    def _keep(self, cid: CID, block: bytes) -> None:
        if codec_of(cid) != RAW and cid not in self._blocks and self._kept_bytes + len(block) <= KEPT_BYTES_MAX:
            self._blocks[cid] = block
            self._kept_bytes += len(block)

    def _sweep(self, root: CID) -> None:
        """Forget the blocks that `root` does not lead to."""
        used, waiting = dict[CID, bytes](), [root]
        while waiting:
            if (cid := waiting.pop()) in self._blocks and cid not in used:
                used[cid] = self._blocks[cid]
                if isinstance(node := parse_node(cid, used[cid]), DirectoryNode | ShardNode):
                    waiting += [link.cid for link in node.links]
        self._blocks = used
        self._kept_bytes = self._swept_bytes = sum(map(len, used.values()))
