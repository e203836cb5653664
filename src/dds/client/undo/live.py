"""Lists what is live: the home's objects, and all that its catalog's head, its sites and its stores lead to.

References supply only the names of sites and stores. What those need is read from the network, so an object that was
wrongly taken off the list is still found. Source: docs/spec/daily-check.md, "What is live".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, Final

from dds.client.payment.books import read_books
from dds.client.session import ClientSession
from dds.client.sites.reading import site_named
from dds.client.sites.site_head import site_address
from dds.client.stores.catalog.reading import LABEL as CATALOG_LABEL
from dds.client.stores.posts import choice as posts
from dds.client.stores.posts.reading import read_posts
from dds.client.stores.state import State
from dds.content.anchors import ANCHOR_ROOMS, ROOT_DATA_BYTES
from dds.ledger.records import Course
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.log_anchor import is_anchor_size
from dds.protocol.references import ADDRESS_PREFIX, Reference, Role, version_of
from dds.protocol.store_logs import DEFAULT_STORE, ROOM_BYTES, UPLOADS_ROOM_BYTES
from dds.protocol.uploads import STORE_NAME
from dds.storage.client_state.catalog import ContentNote
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import RenewalState
from dds.storage.homes.catalog_mode import catalog_mode
from dds.wire.buckets import LABEL_ENDING
from dds.wire.heads import Anchor

PAGE_OBJECTS: Final = 500
FROM_INDEX: Final = (Role.PACK, Role.INDEX, Role.CATALOG)  # a stale home lists them after their writer has replaced them


@dataclass(frozen=True, slots=True)
class Live:
    content: CID
    name: str  # for the owner
    holders: Sequence[NodeID] = ()
    put_ms: int = 0
    promised_ms: int = 0
    segment: SegmentID | None = None  # of an anchor, which follows from its key
    may_be_removed: bool = True  # on purpose, although something still leads to it
    may_be_gone: bool = False  # an old version, which nobody renews
    has_other_payer: bool = False  # a site's build key, or its owner
    reference: Reference | None = None  # under which it belongs on the list


class LiveObjects:
    """One walk. The counts and `gaps` are complete when `pages` has ended."""

    def __init__(self, client: ClientSession) -> None:
        self._client = client
        self._catalog = client.catalog
        self._is_shared = catalog_mode(client.home).is_on
        self._site_names: set[str] = set()
        # By store: the sizes of its listed logs. A server acknowledges writes before the catalog lists anything.
        self._rooms: dict[str, set[int]] = {DEFAULT_STORE: set(), STORE_NAME: set()}
        self.sites = 0
        self.stores = 0
        self.ended = 0  # objects whose term is over
        self.gaps: list[str] = []  # what could not be read

    async def pages(self) -> AsyncGenerator[list[Live]]:
        last = None
        while notes := await asyncio.to_thread(self._catalog.contents, after=last, limit=PAGE_OBJECTS):
            yield await asyncio.to_thread(self._listed, notes)
            last = notes[-1]
        for what, source in self._sources():
            try:
                async with aclosing(source):
                    async for page in source:
                        yield await asyncio.to_thread(self._unlisted, page)
            except DDSError as error:
                self.gaps.append(f"{what}: {error.message}")

    def _sources(self) -> Iterator[tuple[str, AsyncGenerator[list[Live]]]]:
        yield "the log of small objects", self._of_posts()
        if self._is_shared:
            yield "the catalog", self._of_catalog()
        for name in sorted(self._site_names):
            yield f"the site {name}", self._of_site(name)
        for name, rooms in sorted(self._rooms.items()):
            for room_bytes in sorted(rooms) or [UPLOADS_ROOM_BYTES if name == STORE_NAME else ROOM_BYTES]:
                yield f"the store {name}", self._of_store(name, room_bytes)

    def _listed(self, notes: Sequence[ContentNote]) -> list[Live]:
        contents = [note.cid for note in notes]
        promised = self._catalog.wanted.promised(contents)
        renewals = self._catalog.terms.kept(contents)
        now_ms = self._client.network.now_ms()
        page = []
        for note in notes:
            self._note_owners(note)
            if note.role in FROM_INDEX:
                continue
            promised_ms = promised.get(note.cid, 0)
            if note.cid in renewals and renewals[note.cid].state == RenewalState.ENDED and promised_ms <= now_ms:
                self.ended += 1
                continue
            # No pin protects an anchor, so without a shared catalog its removal elsewhere leaves it listed here.
            may_be_removed = note.role.is_exclusive and not self._is_shared
            page.append(Live(note.cid, note.name, note.holders, note.put_ms, promised_ms, may_be_removed=may_be_removed))
        return page

    def _note_owners(self, note: ContentNote) -> None:
        for each in note.references:
            if each.role in (Role.ADDRESS, Role.VERSION) and not each.owner.startswith(ADDRESS_PREFIX):
                self._site_names.add(each.owner)
            elif each.role.is_of_buckets:
                rooms = self._rooms.setdefault(each.owner, set())
                if each.role == Role.STORE_LOG and is_anchor_size(note.size_bytes):
                    rooms.add((note.size_bytes - ROOT_DATA_BYTES) // ANCHOR_ROOMS)

    def _unlisted(self, page: Sequence[Live]) -> list[Live]:
        """Leave out what `_listed` has covered, what is still in the log, and what is being withdrawn."""
        catalog = self._catalog
        done = {note.cid for note in catalog.contents_of(each.content for each in page) if note.role not in FROM_INDEX}
        done.update(catalog.removed.to_withdraw())
        return [each for each in page if each.content not in done and not catalog.posts.get(each.content)]

    async def _is_kept(self, anchor: Anchor) -> bool:
        """Whether a head or log counts. One that is released and unlisted was removed, and so was all that it leads to."""
        network = self._client.network
        books = await read_books(self._client.ledger(), network.key.public, [anchor.segment], network.now_ms)
        if (entry := books.segments[anchor.segment]) is None:
            return False
        is_paid = any(each.course != Course.LEAVING for each in entry.sponsors)
        return is_paid or await asyncio.to_thread(self._catalog.content, anchor.content) is not None

    async def _of_posts(self) -> AsyncGenerator[list[Live]]:
        key = self._client.logs.key(posts.LABEL, posts.ROOM_BYTES)
        is_listed = await asyncio.to_thread(self._catalog.posts.unpacked, 1)
        if is_listed or (await read_posts(self._client.logs, key, with_unconfirmed=False)).certain().posts:
            anchor = await asyncio.to_thread(lambda: key.anchor)
            yield [Live(anchor.content, "the log of small objects", segment=anchor.segment)]

    async def _of_catalog(self) -> AsyncGenerator[list[Live]]:
        state = await self._client.catalog_sync.reader.root()
        if state.certain() is not None:
            anchor = self._client.heads.key(CATALOG_LABEL).anchor
            until_ms = await asyncio.to_thread(SyncState(self._catalog.database).last_end_ms, 0)
            part = partial(Live, name="the catalog", promised_ms=until_ms, may_be_removed=False)
            yield [part(each, segment=anchor.segment if each == anchor.content else None) for each in state.needs]

    async def _of_site(self, name: str) -> AsyncGenerator[list[Live]]:
        if not await self._is_kept((await site_address(self._client, name)).anchor):
            return
        state = await site_named(self._client, name)
        site = state.certain()
        if site.head is None or site.history.is_revoked:  # a build key's home, whose owner has taken the site back
            return
        self.sites += 1
        has_build_key = site.head.has_build_key
        version = partial(Live, has_other_payer=has_build_key, reference=None if has_build_key else version_of(name))
        anchors = site.anchors
        yield [version(each, what, may_be_gone=each != site.live) for each, what in state.needs.items() if each not in anchors]

    async def _of_store(self, name: str, room_bytes: int) -> AsyncGenerator[list[Live]]:
        key = self._client.logs.key(name + LABEL_ENDING, room_bytes)
        if not await self._is_kept(await asyncio.to_thread(lambda: key.anchor)):
            return
        from dds.client.buckets.reader import read_store  # half of a check's time in a home without stores
        from dds.client.uploads.reader import read_uploads

        reading: AbstractAsyncContextManager[State[Any]]
        if (name, room_bytes) == (STORE_NAME, UPLOADS_ROOM_BYTES):
            reading = read_uploads(self._client, salvage=True, preload=[])
        else:
            reading = read_store(self._client, name, room_bytes, salvage=True, preload=[])
        async with reading as state:
            self.stores += 1
            self.gaps += [f"the store {name}: {each}" for each in state.gaps]
        for page in _paged(Live(*each) for each in state.needs.items()):
            yield page


def _paged(objects: Iterable[Live]) -> Iterator[list[Live]]:
    rest = iter(objects)
    while page := list(islice(rest, PAGE_OBJECTS)):
        yield page
