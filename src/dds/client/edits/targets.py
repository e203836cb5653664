"""What an edit changes: a site or a history. Each reads its newest version, and adds one only if that is still the newest.

A site's head decides between concurrent edits. For a history the catalog does: its head if it is on the network, and otherwise
a transaction in the home. Source: docs/spec/edits.md, "Concurrent edits".
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from msgspec import structs

from dds.client.edits.changes import Size, Tree
from dds.client.edits.storing import Record, VersionStore
from dds.client.links import link_text
from dds.client.named_links import find_name
from dds.client.objects.removal import Erasure
from dds.client.own_names import ambiguous, histories_named, plain_note
from dds.client.payment.holds import current_hold
from dds.client.payment.offers import Confirm
from dds.client.results import PutOptions, PutResult
from dds.client.session import ClientSession
from dds.client.sites.dropping import Dropped
from dds.client.sites.site_head import SiteHead, change_site, find_site, is_site_name
from dds.client.sites.sites import as_version, begin_publication, confirm_head, publish_version
from dds.client.write.continuing import check_name
from dds.client.write.named_versions import note_version
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, HeadConflict, InputError, NotFoundError, UnavailableError, UnknownNameError
from dds.primitives.text import printable
from dds.protocol.histories import History, histories_of, name_id
from dds.protocol.histories import Version as HistoryVersion
from dds.protocol.references import Role
from dds.protocol.restoring import site_of
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.build_home import build_site_of
from dds.wire import site_history
from dds.wire.histories import VersionNote

SALT_SEED_BYTES: Final = 32
START_HINT: Final = "to start a site, pass --public; for a private history, --private (in Python: private=False or True)"


class OutdatedError(Exception):
    """Another version has become the newest."""


class Base(NamedTuple):
    """The version that an edit starts from."""

    content: CID | None = None
    size: Size | None = None  # None: it must be measured


@dataclass(frozen=True, slots=True)
class Edited:
    content: CID
    link: str = field(repr=False)
    size_bytes: int
    address: str = ""  # of a site
    version: int | None = None  # of a site
    stored: PutResult | None = None  # None: the newest version was like that already
    notes: tuple[str, ...] = ()
    erasure: Erasure | None = None
    cost: int = 0  # with the attempts that have lost

    @property
    def all_notes(self) -> list[str]:
        return [*dict.fromkeys([*self.notes, *(() if self.stored is None else (*self.stored.notes, *self.stored.warnings))])]


class SiteTarget:
    """Call `newest` before each `commit`. `drop`: takes the versions that the site no longer keeps."""

    head: SiteHead

    def __init__(self, store: VersionStore, options: PutOptions, drop: Callable[[Dropped], None]) -> None:
        self.store, self.drop = store, drop
        self.options = as_version(replace(options, ack="all"), store.name)
        self.is_contended = False  # another writer has asked for its turn
        self.abandoned: list[PutResult] = []  # stored by attempts that have lost
        self._offered: set[site_history.Version] = set()

    async def newest(self) -> Base:
        self.head = await begin_publication(self.store.client, self.store.name, refresh=False)
        versions = self.head.history.versions
        if versions and not await self._is_removed(versions[0]):
            return Base(CID(versions[0].content), Size(0, versions[0].size_bytes))
        if versions and self.options.private is None:
            raise UnknownNameError(f"the site {self.store.name} was removed", hint=f"restore it; or {START_HINT}")
        return Base()

    async def commit(self, base: Base, tree: Tree, confirm: Confirm) -> Edited:
        """Raises OutdatedError, and as `publish`."""
        client, name, stored = self.store.client, self.store.name, list[PutResult]()
        if tree.root.cid == base.content:  # a record may be readable and yet be lost, until an update confirms it
            site = await confirm_head(client, name, self.head, self)
            return Edited(tree.root.cid, link_text(tree.root.cid), tree.size.content_bytes, site.path, site.versions[0].number)

        async def store(until_ms: int, ask: Confirm) -> PutResult:
            stored.append(
                await self.store.store(tree, replace(self.options, previous=base.content, until_ms_min=until_ms), ask)
            )
            return stored[-1]

        try:
            done = await publish_version(client, name, self.head, store, self.options, confirm, editing=self)
        except OutdatedError:
            self.abandoned += stored
            raise
        number = next(each.number for each in done.site.versions if each.content == tree.root.cid)
        link, size_bytes = link_text(tree.root.cid), tree.size.content_bytes
        return Edited(tree.root.cid, link, size_bytes, done.site.path, number, done.stored, tuple(done.notes))

    def has_happened(self, head: SiteHead, added: site_history.History) -> bool:
        """Whether an update that seemed to fail has added the version. Raises OutdatedError."""
        if not self._offered.isdisjoint(head.history.versions):
            return True
        if head.history.versions[:1] != self.head.history.versions[:1]:
            raise OutdatedError
        self.is_contended |= head.record != self.head.record
        self._offered.update(set(added.versions[:1]) - set(head.history.versions))
        return False

    async def ask_for_turn(self) -> None:
        """Update the head without a change. A writer that makes one version after another notices that, and pauses."""

        async def unchanged(head: SiteHead) -> site_history.History:
            return head.history

        client, name = self.store.client, self.store.name
        await change_site(client, name, await find_site(client, name), unchanged)

    async def give_up(self) -> None:
        """An attempt may equal another writer's version, so only an update may drop it. If this fails, a later edit does."""
        client, name = self.store.client, self.store.name
        with suppress(DDSError):
            if self.abandoned:
                await confirm_head(client, name, await find_site(client, name), self, is_any=True)

    async def _is_removed(self, live: site_history.Version) -> bool:
        """Whether the user has removed the whole site since that version, and nobody has restored it."""
        client, content = self.store.client, CID(live.content)
        tombstones = await asyncio.to_thread(client.catalog.deleted.of, content)
        if not any(site_of(each) == self.store.name and each.removed_ms >= live.published_ms for each in tombstones):
            return False
        await client.refresh_catalog()
        if await asyncio.to_thread(client.catalog.referred, Role.ADDRESS, self.store.name):
            return False
        try:
            await client.ls(content)  # unlike `open`, this bypasses the home's caches
        except NotFoundError:
            return True
        return False


class HistoryTarget:
    """As `SiteTarget`. `options.private` is needed to start one, or to make a public one private."""

    is_contended = False

    def __init__(self, store: VersionStore, options: PutOptions) -> None:
        self.store, self.options = store, replace(options, ack="all")
        self.history: History | None = None
        self.abandoned: list[PutResult] = []  # none is ever listed

    async def newest(self) -> Base:
        client = self.store.client
        if await client.catalog_sync.is_on():
            await client.catalog_sync.pull(is_patient=True)
        self.history = await asyncio.to_thread(only_history, client.catalog, self.store.name)
        if self.history is None:
            return Base()
        content, note = self.history.newest
        return Base(content, size_of(note))

    async def commit(self, base: Base, tree: Tree, confirm: Confirm) -> Edited:
        """Raises OutdatedError, and as a put and `CatalogSync.sync`."""
        client, before = self.store.client, self.history
        catalog, name = client.catalog, self.store.name
        old_salt = b"" if tree.base is None or tree.base.envelope is None else tree.base.envelope.salt
        if old_salt and not self.options.is_private:  # the changes were checked as public ones, and may be meant to be
            raise InputError(f"{printable(name)} has just become private, so nothing was changed")
        is_same = tree.base is not None and tree.root.cid == tree.base.root.cid and bool(old_salt) == self.options.is_private
        if is_same and base.content is not None:
            await list_version(client, lambda: self._require_newest(None), lambda: None)
            key = client.keys.key_of(old_salt) if old_salt else b""
            return Edited(base.content, link_text(base.content, key), tree.size.content_bytes)
        salt, keeps_key = await asyncio.to_thread(self._choose_salt, old_salt, tree.root.tsize)

        async def commit(content: CID, record: Record) -> None:
            def add_version() -> None:
                if not self._require_newest(content):
                    record()
                    _note_version(catalog, name, before, content, tree.size, salt * keeps_key, client.network.now_ms())

            await list_version(client, add_version, record)

        until_ms = 0 if base.content is None or self.options.term else await self.store.promised_ms(base.content)
        options = replace(self.options, follows=base.content, until_ms_min=until_ms)
        stored = await self.store.store(tree, options, confirm, salt=salt, commit=commit)
        return Edited(stored.content, stored.link, stored.content_bytes, stored=stored)

    async def ask_for_turn(self) -> None:
        """The catalog's head changes too often to carry that."""

    async def give_up(self) -> None:
        """An attempt that has lost was never listed."""

    def _require_newest(self, content: CID | None) -> bool:
        """Returns whether an update that seemed to fail has added this version. Raises OutdatedError."""
        now = only_history(self.store.client.catalog, self.store.name)
        known, versions = (
            [(each.content, each.note.key) for each in (() if history is None else history.versions)]
            for history in (self.history, now)
        )
        if any(each[0] == content and each not in known for each in versions):
            return True
        if versions[:1] != known[:1]:
            raise OutdatedError
        return False

    def _choose_salt(self, old_salt: bytes, size_bytes: int) -> tuple[bytes, bool]:
        """Also returns whether later versions share it. A link of one opens the others only where the history says so."""
        if not self.options.is_private:
            return b"", False
        client = self.store.client
        kept = b"" if self.history is None else self.history.newest.note.kept_salt
        if kept and kept == old_salt and client.keys.is_safe(kept) and not client.catalog.jobs.is_revoked(kept):
            return kept, True
        seed = secrets.token_bytes(SALT_SEED_BYTES)
        keeps_key = bool(kept) or not old_salt
        return client.keys.backup_salt_for(seed, size_bytes) if keeps_key else client.keys.salt_for(seed), keeps_key


async def list_version(client: ClientSession, change: Callable[[], object], record: Record) -> None:
    """Make a change in the catalog of all homes, unless it raises OutdatedError. `record`: the part that the put has made."""
    database, action = client.catalog.database, "recording a version"
    try:
        if not await client.catalog_sync.is_on():
            await asyncio.to_thread(database.batch, action, change)
            return
        while True:
            with suppress(HeadConflict):  # other homes are making progress
                await client.catalog_sync.sync_with(change)
                break
    except OutdatedError:
        if (hold := current_hold()) is not None:  # no repetition needs its segments, so their rent ends at once
            hold.may_resume = False
        client.batching.changed(is_on_ledger=True)
        raise
    await asyncio.to_thread(database.batch, action, record)  # only the home needs some of it


def _note_version(
    catalog: Catalog, name: str, before: History | None, content: CID, size: Size, kept_salt: bytes, now_ms: int
) -> None:
    history = name_id(name) if before is None else before.id
    histories = catalog.histories
    listed_ms = max((each.put_ms for each in catalog.references(content) if each.name == name), default=now_ms)
    known = {each.key for each in histories.notes([content])[content]}
    note_version(catalog, content, history, name, listed_ms)
    last_ms = 0 if before is None else before.newest.note.order_ms
    for note in (each for each in histories.notes([content])[content] if each.key not in known):
        after_ms = max(note.after_ms, last_ms) if note.put_ms <= last_ms else note.after_ms
        histories.write(content, structs.replace(note, files=size.files, kept_salt=kept_salt, after_ms=after_ms))
    for earlier, note in () if before is None else before.versions:
        if note.kept_salt not in (b"", kept_salt):  # or removing this version would bring the former key back
            histories.write(earlier, structs.replace(note, kept_salt=b""))
    for setting in catalog.care.kept([] if before is None else [before.newest.content]).values():  # `dds renew --keep`
        catalog.care.keep([content], setting.term)


def size_of(note: VersionNote) -> Size | None:
    """Only a put of a path or an edit counts the files."""
    return Size(note.files, note.size_bytes) if note.files else None


def only_history(catalog: Catalog, name: str) -> History | None:
    """Raises InputError if the name is ambiguous."""
    histories, others = histories_named(catalog, name)
    if len(histories) + len(others) > 1:
        raise ambiguous(name, histories, others)
    alone = [HistoryVersion(each.cid, plain_note(catalog, each.cid, name_id(name), name, each.put_ms)) for each in others]
    return next(iter(histories or histories_of(alone)), None)


async def find_kind(client: ClientSession, name: str, private: bool | None) -> tuple[bool, bool]:
    """Whether the name means a site, and whether the next version is private.

    Raises:
        NotFoundError: nothing has the name, and `private` does not say what to start.
        InputError: the name is invalid, both kinds have it, or `private` would start the second.
    """

    def look() -> tuple[bool, History | None, bool]:
        has_site = is_site_name(name) and bool(client.catalog.referred(Role.ADDRESS, name))
        history = None if has_site and private is False else only_history(client.catalog, name)
        return has_site, history, history is not None and client.catalog.private_of(history.newest.content) is not None

    if not name or find_name(name):
        raise InputError("an edit takes the name that you gave the site or history", hint="see: dds site list, or dds list")
    check_name(name)
    if build_site_of(client.home) and not private:
        return True, False
    has_site, history, is_private = await asyncio.to_thread(look)
    doubts = list[str]()
    if private or not has_site:  # the log of posts, or another home, may have a later version
        doubts = await client.refresh_catalog(to_list=True)
        has_site, history, is_private = await asyncio.to_thread(look)
    if not has_site and history is None and private is None:
        if is_site_name(name) and (await find_site(client, name)).history.versions:
            return True, False
        if doubts:
            raise UnavailableError(f"cannot tell what {printable(name)} is: {doubts[0]}", hint="try again later")
        raise UnknownNameError(f"there is no site or history called {printable(name)}", hint=START_HINT)
    if has_site and history is not None and private is None:
        hint = "pass --public for the site, or --private for a private history (in Python: private=False or True)"
        raise InputError(f"{name} is the name of a site and of a history", hint=hint)
    if (private and has_site and history is None) or (private is False and is_private):
        what = "a site, which is public" if has_site else "a private history"
        raise InputError(f"{printable(name)} is {what}, so nothing was changed", hint="choose another name")
    if not private and (has_site or history is None):
        return True, False
    return False, is_private or bool(private)
