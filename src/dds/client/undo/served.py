"""Reads what a live object needs from the manifests that nodes serve, and from the ledger how that is paid for.

It consults no record of what the home's objects need. Source: docs/spec/daily-check.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import aclosing, closing
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import MANIFESTS_LOOKED_AT_MAX, Found, Resolver
from dds.client.objects.home_terms import need_of
from dds.client.payment.books import read_books
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.content_stat import Usage
from dds.client.read.dag_check import DagCheck, named_rows, rows_digest
from dds.client.read.fetcher import Fetcher
from dds.client.undo.live import Live
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID
from dds.protocol.daily_check import ALL_STRIPES, Copy, Cover, cover_of
from dds.storage.client_state.catalog import Catalog
from dds.wire.log import LOGGED_CLASS

SEGMENTS_AT_ONCE: Final = 1000  # ledger entries in memory


class ServedCopies:
    """For one page of objects. The methods raise DDSError."""

    def __init__(self, network: Network, ledger: LedgerClient, catalog: Catalog | None = None) -> None:
        self._network = network
        self._ledger = ledger
        self._catalog = catalog
        self.covers: dict[SegmentID, Cover] = {}
        self.dags = DagCheck(network, catalog)

    async def read_covers(self, segments: Iterable[SegmentID]) -> None:
        wanted = sorted({at for at in segments if at not in self.covers})
        for start in range(0, len(wanted), SEGMENTS_AT_ONCE):
            some = wanted[start : start + SEGMENTS_AT_ONCE]
            books = await read_books(self._ledger, self._network.key.public, some, self._network.now_ms)
            self.covers |= {at: cover_of(books, at) for at in some}

    async def first(self, live: Live) -> frozenset[SegmentID] | None:
        """Return the segments of the manifest that a reader gets first; None if it is another publisher's, or incomplete."""
        if live.segment is not None:
            return frozenset([live.segment])
        with closing(Resolver(self._network)) as resolver:
            async with aclosing(resolver.manifests(live.content, live.holders)) as manifests:
                found = await anext(manifests)
            if found.manifest.publisher != self._network.key.public:
                return None
            blocks = ContentBlocks(found, resolver, Fetcher(self._network))
            return None if await self.lacks_blocks(blocks) else frozenset((await _usage(blocks)).rows)

    async def lacks_blocks(self, blocks: ContentBlocks) -> bool:
        """Walks the DAG only if no earlier check has found it in the same rows. A partial import is taken as it is."""
        content = blocks.root.cid
        if not (usage := await _usage(blocks)).rows:
            return False
        if (catalog := self._catalog) is not None:
            known = self.dags.complete.get(content) or (await asyncio.to_thread(catalog.checks.complete, [content])).get(
                content
            )
            if known == rows_digest(usage) or content in await asyncio.to_thread(catalog.care.partials):
                return False
        return await self.dags.first_missing(blocks) is not None

    async def every(self, live: Live) -> list[Copy]:
        """Ask all holders. Returns at least one copy, and reads the covers of all."""
        if live.segment is not None:
            await self.read_covers([live.segment])
            return [Copy({live.segment: ALL_STRIPES}, is_own=True)]
        own: list[Found] = []
        others: list[Found] = []
        with closing(Resolver(self._network)) as resolver:
            async with aclosing(resolver.manifests(live.content, live.holders)) as manifests:
                async for found in manifests:
                    alike = own if found.manifest.publisher == self._network.key.public else others
                    if len(alike) < MANIFESTS_LOOKED_AT_MAX:
                        alike.append(found)
            own.sort(key=lambda each: -each.manifest.created_ms)
            copies = []
            failures = []
            for found in [*own, *others]:
                try:
                    copies.append(await self.copy(ContentBlocks(found, resolver, Fetcher(self._network))))
                except DDSError as error:
                    if own and found is own[0]:  # an older copy must not pass for the live one
                        raise
                    failures.append(error)
        if not copies:
            raise failures[0]
        return copies

    async def copy(self, blocks: ContentBlocks) -> Copy:
        usage = await _usage(blocks)
        await self.read_covers(usage.rows)
        stripes = dict.fromkeys(usage.rows, ALL_STRIPES)
        for at, row in usage.rows.items():
            if self.covers[at].until_ms and self.covers[at].released:  # only here does it matter which stripes
                stripes[at] = need_of(await blocks.load_index(row), usage.bits[at]).stripes
                blocks.forget(at)
        manifest = blocks.found.manifest
        return Copy(stripes, manifest.publisher == self._network.key.public, manifest.dag_bytes, manifest.created_ms, manifest)


async def _usage(blocks: ContentBlocks) -> Usage:
    return Usage() if blocks.found.manifest.class_name == LOGGED_CLASS else await named_rows(blocks)
