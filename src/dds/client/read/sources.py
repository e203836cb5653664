"""The sources of an object's blocks, best first: a nearby edge, manifests as they arrive, then an origin.

Anyone can publish a manifest and any may be wrong, so a reader moves to the next source when one does not match the ContentID.
Until the network has an object, its origin serves it: an origin found in the DHT is used when no manifest arrives or none
yields the blocks. `first_working` is the failover, both for a whole read (get.py) and for a batch of blocks (handles.py).
Source: docs/spec/reading.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from functools import partial
from typing import Final, TypeVar

from dds.client.discovery.manifest_search import HEAD_START_S
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver
from dds.client.discovery.retry import SilentAnswers
from dds.client.read.content_blocks import ContentBlocks, Kept
from dds.client.read.edge_blocks import BlockSource, EdgeFirst, Edges, Upcoming, open_edges
from dds.client.read.fetcher import Fetcher
from dds.client.read.hedged import HedgedSource
from dds.client.read.origin_blocks import OriginBlocks
from dds.client.read.own_parts import OwnPart, OwnParts
from dds.client.read.size_guard import UnsignedSizeError
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import (
    DDSError,
    FormatError,
    LinkDown,
    LongBlockError,
    NotEnoughFragments,
    NotFoundError,
    UnavailableError,
)
from dds.primitives.foreign_cid import inline_block
from dds.primitives.ids import NodeID
from dds.protocol.lookup import Presence, after_failure
from dds.runtime.tasks import cancel_all

log = logging.getLogger(__name__)
S = TypeVar("S")
T = TypeVar("T")

MANIFESTS_TRIED_MAX: Final = 16  # anyone can publish a manifest for any object, and all may be wrong
ORIGIN_PATIENCE_S: Final = 0.5  # how long to wait for a manifest once the DHT has named an origin


class Sources:
    """The sources of one object. The fetcher records corrupt nodes. `kept`: as in ContentBlocks."""

    def __init__(
        self,
        network: Network,
        content: CID,
        hints: Sequence[NodeID],
        fetcher: Fetcher,
        resolver: Resolver,
        kept: Kept | None = None,
    ) -> None:
        self._network, self._content, self._hints = network, content, hints
        self._fetcher, self._resolver, self._kept = fetcher, resolver, kept
        self.asks_nodes = False  # first, so that no edge or known pack stands in for a withdrawn manifest
        self.likely_nodes: Sequence[NodeID] = ()  # some nodes behind the latest source
        self.signers: set[bytes] = set()  # of the manifests so far
        self._origin_tried = False
        self._origin: OriginBlocks | None = None
        self._edges: Edges | None = None  # nearby edges, if the network has any

    @property
    def edge_bytes(self) -> int:
        """The block bytes that came from edges."""
        return 0 if self._edges is None else self._edges.used_bytes

    async def all(self, own: OwnParts | None = None) -> AsyncGenerator[BlockSource]:
        """Yield `own` if the object is a part of this home's content, then a nearby edge backed by the first ordinary source,
        then the other ordinary sources.

        Raises:
            NotFoundError, UnavailableError: see `_ordinary`.
        """
        if inline_block(self._content) is not None:
            yield OriginBlocks(self._network, self._content, (), self._fetcher.culprits)  # the root needs no request
            return
        if own is not None and (through_ms := own.offline_through(self._content)) is not None:
            async with contextlib.aclosing(self._other_copies(own, through_ms)) as copies:
                async for source in copies:
                    yield source
            return
        if own is not None and await own.is_served(self._content, self._fetcher):
            yield OwnPart(own, self._content, self._fetcher)
        async with contextlib.aclosing(self._ordinary()) as ordinary:
            self._edges = open_edges(self._network, self._content, self._fetcher.culprits)
            if self._edges is not None:
                upcoming = Upcoming(ordinary)
                try:
                    if self.asks_nodes:
                        await shielded(upcoming.look_up())
                    self.likely_nodes = list(filter(None, [self._edges.current()]))
                    yield EdgeFirst(self._edges, upcoming)
                finally:
                    await upcoming.close()
            async for source in ordinary:
                yield source

    async def _other_copies(self, own: OwnParts, through_ms: int) -> AsyncGenerator[BlockSource]:
        """For an object that this home has taken offline. Edges and returning holders may still have its own copy.

        Raises:
            NotFoundError: there is no other. UnavailableError: nodes do not answer.
        """
        tried = 0
        failure: UnavailableError = NotFoundError(f"{cid_text(self._content)} was removed")
        try:
            async with contextlib.aclosing(self._resolver.manifests(self._content, self._hints)) as manifests:
                async for found in manifests:
                    if not own.is_offline(self._network, found.manifest, through_ms):
                        self.signers.add(found.manifest.publisher)
                        yield self._blocks_of(found)
                        if (tried := tried + 1) == MANIFESTS_TRIED_MAX:
                            break
        except UnavailableError as error:
            failure = error
        if tried:
            return
        if (origin := await self._origin_if_any()) is None:  # an origin may have a new put that no node has yet
            raise failure
        try:
            await origin.fetch([origin.root])  # its announcement may be of the removed one
        except DDSError:
            raise failure from None
        yield origin

    async def _ordinary(self) -> AsyncGenerator[BlockSource]:
        """Yield manifests as they arrive, and an origin if the DHT names one before any manifest arrives, or if none works.
        Failing both, try the CID as a part of indexed content.

        Raises:
            NotFoundError, UnavailableError: no reachable node has a manifest, and the DHT names no origin.
        """
        packs = None if self._kept is None or self.asks_nodes else self._kept.packs
        if packs and (packed := packs.source(self._content, self._fetcher)):
            yield packed
        silence = SilentAnswers(self._network.count_silent).unless_answered
        manifests = self._fetcher.patience.run_stream(lambda: self._resolver.manifests(self._content, self._hints), silence)
        upcoming: asyncio.Task[Found | None] | None = None
        tried = 0
        try:
            while tried < MANIFESTS_TRIED_MAX:
                upcoming = upcoming or asyncio.create_task(_next(manifests))
                if not tried and not self._origin_tried and await self._is_origin_sooner(upcoming):
                    yield await self._origin_first(upcoming)
                    continue
                found = await upcoming
                upcoming = None
                if found is None:
                    break
                tried += 1
                self.signers.add(found.manifest.publisher)
                self.likely_nodes = [node for row in found.manifest.body.segments[:1] for node in row.holders]
                yield HedgedSource(
                    ContentBlocks(found, self._resolver, self._fetcher, self._kept),
                    self._origin_if_any,
                    self._network.received_bytes,
                )
        except UnavailableError as error:
            if upcoming is not None and not self._origin_tried and (await self._resolver.providers(self._content)).origins:
                yield await self._origin_first(upcoming)
                if after_failure(error) is Presence.UNKNOWN:
                    raise
                return
            from dds.client.discovery.pointers import is_indexed  # most reads never get here
            from dds.client.read.indexed_part import IndexedPart

            if isinstance(error, LinkDown) or not await is_indexed(self._network, self._content):
                raise
            yield IndexedPart(self._content, self._resolver, self._fetcher)
        finally:
            await cancel_all([] if upcoming is None else [upcoming])
            await manifests.aclose()

    async def _is_origin_sooner(self, manifest: asyncio.Task[Found | None]) -> bool:
        """Whether the DHT names an origin, and no manifest arrives shortly after."""
        await asyncio.wait((manifest,), timeout=self._network.connections.wait_s(HEAD_START_S))
        if manifest.done():
            return False
        lookup = self._resolver.providers(self._content)
        await asyncio.wait((manifest, lookup), return_when=asyncio.FIRST_COMPLETED)
        if manifest.done() or not lookup.result().origins:
            return False
        await asyncio.wait((manifest,), timeout=self._network.connections.wait_s(ORIGIN_PATIENCE_S))
        return not manifest.done()

    async def _origin_first(self, upcoming: asyncio.Task[Found | None]) -> HedgedSource:
        self._origin_tried = True
        manifest, received = partial(self._blocks_by_now, upcoming), self._network.received_bytes
        return HedgedSource(
            await self._origin_blocks(), manifest, received, patience_s=self._network.connections.wait_s(ORIGIN_PATIENCE_S)
        )

    async def _blocks_by_now(self, upcoming: asyncio.Task[Found | None]) -> BlockSource | None:
        """Return the source for a manifest that arrived during a read from an origin. If there was none at first, ask the nodes
        again, because a put's origin stops once the network has the content.
        """
        try:
            found = await shielded(upcoming)
        except UnavailableError:
            self._resolver.ask_anew(self._content)
            async with contextlib.aclosing(self._resolver.manifests(self._content, self._hints)) as manifests:
                found = await anext(manifests)
        return None if found is None else self._blocks_of(found)

    def _blocks_of(self, found: Found) -> ContentBlocks:
        return ContentBlocks(found, self._resolver, self._fetcher, self._kept)

    async def _origin_if_any(self) -> BlockSource | None:
        return await self._origin_blocks() if (await shielded(self._resolver.providers(self._content))).origins else None

    async def _origin_blocks(self) -> OriginBlocks:
        """Return the source for the DHT's origins. The whole read shares it, so that a failed origin is not asked again."""
        if self._origin is None:
            origins = (await shielded(self._resolver.providers(self._content))).origins
            self._origin = OriginBlocks(self._network, self._content, origins, self._fetcher.culprits)
        return self._origin


async def first_working(network: Network, content: CID, sources: AsyncGenerator[S], use: Callable[[S], Awaitable[T]]) -> T:
    """Run `use` on each source in turn, and return the first result.

    Raises:
        The most informative error: NotEnoughFragments if any source raised it, else the last source's. A failed search for
        further sources replaces only a NotFoundError. LongBlockError is raised at once, since every source has the same block.
    """
    last: DDSError | None = None
    async with contextlib.aclosing(sources):
        while True:
            try:
                source = await anext(sources)
            except StopAsyncIteration:
                break
            except UnavailableError as error:
                last = error if last is None or isinstance(last, NotFoundError) else last
                break
            try:
                return await use(source)
            except LongBlockError:
                raise
            except (FormatError, NotFoundError, NotEnoughFragments, UnsignedSizeError) as error:
                log.info("a source of %s failed: %s", cid_text(content), error.message)
                last = last if isinstance(last, NotEnoughFragments) else error
    assert last is not None  # a search that finds no source raises
    if network.purse is not None:  # nodes may have refused because they were not paid
        last.hint = network.purse.hint() or last.hint
    raise last


async def _next(manifests: AsyncGenerator[Found]) -> Found | None:
    return await anext(manifests, None)
