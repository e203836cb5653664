"""Lists every object of a large home in bounded memory: it expands a summary, one pack of posts at a time.

A post has the term and health of the row that stands for it. Source: docs/manual/listing.md, "Large homes".
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from dataclasses import replace
from itertools import count
from typing import Final

from dds.client.discovery.own_manifests import without_manifest
from dds.client.discovery.upkeep import upkeep
from dds.client.maintenance.compaction.usage import SegmentSizes, segment_sizes, total_sizes
from dds.client.objects.health import Seen
from dds.client.objects.history_rows import with_histories
from dds.client.objects.listing import ContentRow, HomeList, end_order, renew_command
from dds.client.session import ClientSession
from dds.client.stores.posts.listing import with_posts
from dds.primitives.cid import CID, cid_text
from dds.primitives.ids import SegmentID
from dds.primitives.money import apportion
from dds.protocol.references import puts
from dds.storage.client_state.catalog import ContentNote
from dds.storage.client_state.selection import ambiguous_names

OBJECTS_MIN: Final = 1000  # a smaller home is listed at once


async def streamed_list(client: ClientSession, *, health: bool) -> StreamedList | None:
    """As `ClientSession.contents`. Returns None if the home is too small to need this."""
    if len(await asyncio.to_thread(client.catalog.contents, limit=OBJECTS_MIN)) < OBJECTS_MIN:
        return None
    notes = await client.refresh_catalog(to_list=True)
    seen = await client.look(health=health, summed=True)
    found = await client.rows_of(seen)
    notes += await client.listing_notes(seen)
    listing = StreamedList(client, seen, replace(found, notes=[*notes, *found.notes]))
    await listing.prepare()
    return listing


class StreamedList:
    def __init__(self, client: ClientSession, seen: Seen, summary: HomeList) -> None:
        self._client = client
        self._seen = seen
        self._terms = seen.terms
        self.summary = summary  # without live and paid bytes
        self._sizes = SegmentSizes()
        self._ambiguous: Collection[str] = ()
        self._users: dict[SegmentID, list[ContentNote]] = {}  # of the segments that are not measured yet
        for note in seen.terms.notes:
            for segment in () if note.holds_catalog else seen.terms.needs.get(note.cid, ()):
                self._users.setdefault(segment, []).append(note)

    async def prepare(self) -> None:
        catalog = self._client.catalog
        terms = self._terms
        if any(row.renews is False for row in self.summary.contents):
            self._ambiguous = await asyncio.to_thread(ambiguous_names, catalog)
        await self._measure(self._users.keys() - {segment for each in terms.alike for segment in terms.needs.get(each, ())})
        logged = {post.cid for post in await asyncio.to_thread(catalog.posts.in_segments)}  # their rows may differ
        rows = []
        for row in self.summary.contents:
            if not row.posts:
                rows.append(replace(await self._with_sizes(row), todo=self._todo(row, row.name, row.content)))
            elif logged and logged.intersection(terms.alike[row.content].contents()):
                rows += await self._posts(row)
            else:
                rows.append(row)
        summary = replace(self.summary, contents=rows)
        summary = await asyncio.to_thread(with_posts, summary, catalog, self._client.network.now_ms())
        self.summary = await asyncio.to_thread(with_histories, summary, catalog)

    async def expand(
        self, rows: Iterable[ContentRow], stays: Callable[[ContentRow], object] = lambda row: False
    ) -> AsyncIterator[ContentRow]:
        """Yield rows of the summary in order, with the posts in place of each row that stands for some, unless it `stays`."""
        serial = count()
        # Such a row is its newest post, so without its name it comes before all of them.
        heap = [(end_order(row), "" if row.posts else row.name, next(serial), row) for row in rows]
        heapq.heapify(heap)
        while heap:
            row = heapq.heappop(heap)[-1]
            if not row.posts or stays(row):
                yield row
                continue
            for post in await self._posts(row):
                heapq.heappush(heap, (end_order(post), post.name, next(serial), post))

    async def totals(self) -> HomeList:
        """The summary with its live and paid bytes. Reads the manifests that `expand` has not."""
        if self._terms.books is None:
            return self.summary
        for segment in [*self._users]:
            await self._measure([segment])
        rooms = {each for row in self.summary.contents if row.room for each in self._terms.needs.get(row.content, ())}
        live, paid = total_sizes(self._sizes, self._sizes.keys() - rooms)
        return replace(self.summary, live_bytes=live, paid_bytes=paid)

    async def _posts(self, row: ContentRow) -> list[ContentRow]:
        catalog = self._client.catalog
        contents = self._terms.alike[row.content].contents()
        notes, privates = await asyncio.to_thread(lambda: (catalog.contents_of(contents), catalog.care.privates(contents)))
        if not notes:  # removed meanwhile
            return []
        unfindable = await self._unfindable(row, notes)
        rents = apportion(row.rent_month or 0, [note.size_bytes for note in notes])
        row = await self._with_sizes(row)
        return [
            replace(
                row,
                content=note.cid,
                name=note.name,
                kind=(inside := privates.get(note.cid) or note).kind,
                size_bytes=inside.size_bytes,
                put_ms=note.put_ms,
                health="no-manifest" if note.cid in unfindable else row.health,
                rent_month=None if row.rent_month is None else rent,
                todo=self._todo(row, note.name, note.cid),
                private=note.cid in privates,
                posts=0,
                role=(references := note.references)[0].role,
                owner=references[0].owner,
                names=tuple(each.name for each in puts(references)),
            )
            for note, rent in zip(notes, rents, strict=True)
        ]

    def _todo(self, row: ContentRow, name: str, content: CID) -> str | None:
        if row.renews is not False or row.term == "unregistered":
            return row.todo
        return renew_command(cid_text(content) if name in self._ambiguous else name, content)

    @upkeep
    async def _unfindable(self, row: ContentRow, notes: list[ContentNote]) -> set[CID]:
        if self._seen.live is None or self._seen.is_offline or row.health in ("lost", "unknown"):
            return set()
        holders = {node for node, has_answered in self._seen.answers.items() if has_answered}
        if found := await without_manifest(self._client.network, notes, holders):
            await asyncio.to_thread(self._client.catalog.care.note_unfindable, found, found)
        return found

    async def _with_sizes(self, row: ContentRow) -> ContentRow:
        if self._terms.books is None or row.room or (needs := self._terms.needs.get(row.content)) is None:
            return row
        for segment in needs:
            await self._measure([segment])
        live, paid = total_sizes(self._sizes, needs)
        return replace(row, live_bytes=live, paid_bytes=paid)

    async def _measure(self, segments: Collection[SegmentID]) -> None:
        terms = self._terms
        users = {note.cid for segment in segments for note in self._users.pop(segment, ())}
        if users and terms.books is not None:
            catalog = self._client.catalog
            needs = terms.spread({each: terms.needs[each] for each in users})
            found = replace(terms, notes=await asyncio.to_thread(catalog.contents_of, needs), needs=needs)
            self._sizes |= await segment_sizes(self._client.network, catalog, found, segments)
