"""Lists all that one key has, through the reader of each kind of store, and says how each item is written.

Source: docs/spec/reading.md, "Getting everything".
"""

from __future__ import annotations

import asyncio
import mimetypes
import os
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from dds.client.buckets.reader import LOG, Index, read_store
from dds.client.discovery.former_keys import formers_among
from dds.client.discovery.resolver import Resolver
from dds.client.get_all.selection import Choice, Rank, choose_versions
from dds.client.links import link_text
from dds.client.objects.shares import origin_of
from dds.client.read.fetch_once import FetchOnce
from dds.client.replicated.heads.holders import Poll, ledger_group
from dds.client.replicated.log.keys import LogKey
from dds.client.results import LeftOut, Progress
from dds.client.session import ClientSession
from dds.client.sites.delegation import site_of
from dds.client.sites.history_access import possible_labels, unseal_own_site
from dds.client.sites.reading import Site, site_among
from dds.client.sites.site_head import is_site_name, label_of
from dds.client.stores.posts.reading import WHOLE as POSTS_LOG
from dds.client.stores.posts.reading import read_posts
from dds.client.stores.state import Gap, State
from dds.client.uploads.reader import read_uploads
from dds.content.anchors import ANCHOR_ROOMS, ROOT_DATA_BYTES
from dds.content.private import Keys
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, FormatError, NotEnoughNodes, NotFoundError, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.primitives.ipns_names import ed25519_key, key_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import CID_BYTES
from dds.protocol.catalog import promised_ms, references_of
from dds.protocol.histories import Version
from dds.protocol.inheriting import unsent_object
from dds.protocol.listings import entry_in
from dds.protocol.log_anchor import is_anchor_size
from dds.protocol.references import ADDRESS_PREFIX, POSTS_NAME, Reference, Role, stated, united
from dds.protocol.store_logs import DEFAULT_STORE, ROOM_BYTES
from dds.protocol.uploads import STORE_NAME, Owners, subject_of
from dds.runtime.dates import exact_text, iso_text
from dds.runtime.tasks import finished
from dds.storage.client_state.term_records import unpack_needs
from dds.storage.disk.fileops import disk_errors
from dds.storage.homes.home import Home
from dds.storage.trees.portable_names import split_ending
from dds.wire.buckets import LABEL_ENDING
from dds.wire.catalog import OBJECT_KEY, SECRET_KEY, TOMBSTONE_KEY, Changes, Entry
from dds.wire.heads import ANCHOR_BYTES
from dds.wire.histories import VersionNote
from dds.wire.labels import blob_label, id_range
from dds.wire.manifest import Manifest

T = TypeVar("T")
TREE_KINDS: Final = ("file", "directory", "symlink")  # any other imported DAG is written as a CAR file
DIGEST_DIGITS: Final = 64
TOO_FEW: Final = UnavailableError("too few of its holders were heard")
NEWEST: Final = Choice()


class Output(NamedTuple):
    path: Path
    progress: Callable[[Progress], None]
    once: FetchOnce


class Lacking(NamedTuple):
    """The entries of an item that were left out."""

    unreadable: Sequence[LeftOut] = ()
    foreign: Sequence[LeftOut] = ()  # neither files, directories nor links
    unwritable: Sequence[LeftOut] = ()


@dataclass(frozen=True, slots=True)
class Item:
    names: tuple[str, ...]  # the wanted path
    record: dict[str, object]  # for the index
    identity: str  # stands for its bytes
    size_bytes: int
    write: Callable[[Output], Awaitable[Lacking]] | None  # None: an empty folder
    content: CID | None = None
    choice: Choice = NEWEST


@dataclass(frozen=True, slots=True)
class _Stored:
    """An object of the catalog, or a post."""

    references: tuple[Reference, ...]
    kind: str
    size_bytes: int
    put_ms: int
    ends_ms: int
    private: tuple[bytes, str, int] | None
    is_logged: bool = False
    versions: Sequence[VersionNote] = ()


@dataclass(slots=True)
class Holdings:
    """Call `read`, then `items`. `formers`: other keys of the identity, whose private content this one may have inherited."""

    client: ClientSession
    formers: Sequence[SigningKey] = ()
    home: Home | None = None  # the user's, which is not the session's
    all_versions: bool = False  # the earlier versions of sites are wanted too
    gaps: list[Gap] = field(default_factory=list)
    doubts: list[Gap] = field(default_factory=list)
    has_catalog: bool = False
    objects: dict[CID, _Stored] = field(default_factory=dict)
    removed: set[bytes] = field(default_factory=set)  # the contents with a tombstone
    segments: set[SegmentID] = field(default_factory=set)  # that the catalog's objects need
    parts: set[CID] = field(default_factory=set)  # of the catalog, the sites and the stores
    sites: dict[str, Site] = field(default_factory=dict)
    stores: dict[str, Index] = field(default_factory=dict)
    uploads: Owners | None = None
    has_uploads: bool = False
    secrets: dict[bytes, bytes] = field(default_factory=dict)
    choices: dict[tuple[str, CID], Choice] = field(default_factory=dict)  # for the versions of histories
    warnings: set[str] = field(default_factory=set)  # from writing the items

    async def read(self, stack: AsyncExitStack, base: Changes, pending: Changes) -> None:
        """`base`, `pending`: the catalog as a home of this key last read it, and that home's changes since. `stack` keeps the
        stores' indexes.
        """
        has_posts_log = await self._read_posts()  # first, so that what leaves the log meanwhile is in the catalog
        state = await self.client.catalog_sync.reader.at_head()
        is_whole = state.value is not None and not state.gaps
        found = self._noting(state)
        self.has_catalog = found is not None or bool(base or pending)
        entries = await asyncio.to_thread(
            self._take_catalog, (found or {}) if is_whole else base | (found or {}), base, pending
        )
        for name in sorted({each.owner for each in self._references(Role.ADDRESS)}):
            await self._read_site(name, entries.get(name, {}))
        rooms = {(DEFAULT_STORE, ROOM_BYTES)} | {
            (reference.owner, (each.size_bytes - ROOT_DATA_BYTES) // ANCHOR_ROOMS)
            for each in self.objects.values()
            for reference in each.references
            if reference.role == Role.STORE_LOG and reference.owner != STORE_NAME and is_anchor_size(each.size_bytes)
        }
        for name, room_bytes in sorted(rooms):
            store = await stack.enter_async_context(read_store(self.client, name, room_bytes, salvage=True))
            title = "the buckets" if name == DEFAULT_STORE else f"the store {name}"
            store = await self._doubting_unregistered(store, store.value.key, title)
            if (store.value.root.store or store.gaps) and not await self._is_removed(store.value.key):
                self.stores[name if name not in self.stores else f"{name}-{room_bytes}"] = self._noting(store, title)
        uploads = await stack.enter_async_context(read_uploads(self.client, salvage=True))
        uploads = await self._doubting_unregistered(
            uploads, self.client.logs.key(STORE_NAME + LABEL_ENDING, ROOM_BYTES), "the uploads"
        )
        self.uploads = self._noting(uploads, "the uploads")
        self.has_uploads = bool(uploads.needs or uploads.gaps or next(self.uploads.users(), None))
        self._expect_logs(has_posts_log=has_posts_log)

    def take_manifests(self, manifests: Iterable[Manifest]) -> None:
        """Instead of `read`, for objects that no catalog names. Anchors hold no data."""
        for each in manifests:
            if each.kind in TREE_KINDS and each.content_bytes != ANCHOR_BYTES and not is_anchor_size(each.content_bytes):
                references = (stated(Role.PUT, cid_text(each.content)),)
                self.objects[each.content] = _Stored(references, each.kind, each.content_bytes, each.created_ms, 0, None)

    async def take_own(self, content: CID) -> None:
        """Take an object from the manifest of this key or a former one. Raises DDSError if its holders do not answer."""
        signers = {self.client.network.key.public, *formers_among(self.secrets)}
        with suppress(NotFoundError), closing(Resolver(self.client.network)) as resolver:
            async with aclosing(resolver.manifests(content, exhaustive=True)) as manifests:
                self.take_manifests([each.manifest async for each in manifests if each.manifest.publisher in signers][:1])

    async def _doubting_unregistered(self, state: State[T], log: LogKey, store: str = "") -> State[T]:
        """A log that neither the ledger, the catalog nor a reachable node knows is not missing; others may still have it."""
        ledger = self.client.network.configured_ledger()
        if ledger is None or [each.what for each in state.gaps] not in ([LOG], [POSTS_LOG]):
            return state
        anchor = await asyncio.to_thread(lambda: log.anchor)
        if not isinstance(state.gaps[0].error, NotEnoughNodes) or state.doubts or anchor.content in self.objects:
            return state
        with suppress(DDSError):
            if await ledger_group(ledger, anchor.segment) is None and not await self.client.logs.has_lapsed(log):
                return State(self._noting(State(state.value, doubts=state.gaps), store))
        return state

    async def _is_removed(self, log: LogKey) -> bool:
        """Its holders keep a removed log for weeks."""
        anchor = await asyncio.to_thread(lambda: log.anchor.content)
        return anchor in self.removed and anchor not in self.objects

    def knows(self, item: Item) -> bool:
        """Whether this key has, or has removed, an item of an earlier one, or has taken over the store that held it."""
        if item.content in self.objects or item.content in self.removed:
            return True
        match item.names:
            case "buckets", *_:
                return DEFAULT_STORE in self.stores
            case "stores", name, *_:
                return name in self.stores
        return item.names[0] == "uploads" and self.has_uploads

    def _noting(self, state: State[T], store: str = "") -> T:
        def named(gap: Gap) -> Gap:
            return Gap(f"{gap.what} of {store}", gap.error) if store else gap

        self.doubts += [named(Gap(each.what, TOO_FEW)) for each in state.doubts]
        self.gaps += map(named, state.unreadable)
        self.parts.update(state.needs)
        return state.value

    def _expect_logs(self, *, has_posts_log: bool) -> None:
        """No holder of a log may have been reached, and then it looks as if it had never existed."""
        listed = {each.owner for role in (Role.PACK, Role.INDEX) for each in self._references(role)}
        absent = listed - self.stores.keys() - ({STORE_NAME} if self.has_uploads else set())
        logs = [f"the log of the store {name}" for name in sorted(absent)]
        if not has_posts_log and any(each.name == POSTS_NAME for each in self._references(Role.ANCHOR)):
            logs.append(POSTS_LOG)
        self.gaps += [Gap(each, NotFoundError("the catalog lists it, but no holder was found")) for each in logs]

    def _references(self, role: Role) -> Iterator[Reference]:
        return (reference for each in self.objects.values() for reference in each.references if reference.role == role)

    async def _read_posts(self) -> bool:
        """Returns whether anything is known of the log."""
        state = await read_posts(self.client.logs, self.client.posts.log.key, self.client.catalog, or_claimed=True)
        state = await self._doubting_unregistered(state, self.client.posts.log.key)
        for each in self._noting(state).posts:
            entry = each.entry
            size_bytes = entry.tree.content_bytes
            self.objects[each.content] = _Stored(
                each.references, entry.kind, size_bytes, entry.put_ms, entry.ends_ms, entry.private, is_logged=True
            )
        return bool(state.value.confirmed or state.value.records or state.gaps)

    def _take_catalog(self, changes: Changes, base: Changes, pending: Changes) -> dict[str, dict[CID, Entry]]:
        """Returns the entries of each site's heads."""
        heads = dict[str, dict[CID, Entry]]()
        for key in changes.keys() | pending.keys():
            raw = pending.get(key) or changes.get(key)
            if key.startswith(SECRET_KEY) and raw:
                self.secrets[key[1:]] = raw
            elif key.startswith(TOMBSTONE_KEY) and raw:
                self.removed.add(key[1 : 1 + CID_BYTES])
            elif key.startswith(OBJECT_KEY):
                try:
                    raw = unsent_object(key, changes, base.get(key), pending[key]) if key in pending else raw
                    entry = entry_in(raw) if raw else None
                except DDSError as error:
                    self.gaps.append(Gap("an entry of the catalog", error))
                    continue
                if entry is not None:
                    self._take_entry(CID(key[1:]), entry)
                    if site := site_of(entry):
                        heads.setdefault(site, {})[CID(key[1:])] = entry
        self.choices = choose_versions(
            Version(content, note)
            for content, each in self.objects.items()
            for note in each.versions
            if any(reference.role == Role.PUT and reference.name == note.name for reference in each.references)
        )
        return heads

    def _take_entry(self, content: CID, entry: Entry) -> None:
        self.segments.update(unpack_needs(entry.needs or b""))
        logged = self.objects.get(content)
        references = references_of(entry) if logged is None else united([*references_of(entry), *logged.references])
        self.objects[content] = _Stored(
            references, entry.kind, entry.size_bytes, entry.put_ms, promised_ms(entry), entry.private, versions=entry.versions
        )

    async def _read_site(self, name: str, heads: dict[CID, Entry]) -> None:
        """The catalog lists a site's address and the heads behind it, also those that it no longer leads to."""
        accounts = formers_among(self.secrets)
        labels = possible_labels(name, [self.client.network.key.public, *accounts], self.secrets) if is_site_name(name) else []
        trusted = {self.client.heads.key(each).name for each in labels}
        names = {name.removeprefix(ADDRESS_PREFIX)} if name.startswith(ADDRESS_PREFIX) else set()
        trusted |= names
        for content, entry in heads.items():
            names.update(await self._head_names(name, content, entry))
        best = await site_among(self.client.heads, names, trusted, name)
        self.sites[name] = self._noting(best)
        if not name.startswith(ADDRESS_PREFIX):
            try:
                self.sites[name] = await unseal_own_site(self.client, name, best.value, self.formers, self.secrets, self.home)
            except FormatError as error:
                (self.gaps if self.all_versions else self.doubts).append(Gap(f"the earlier versions of the site {name}", error))
        if best.value.live is None and not best.unreadable:
            self.doubts.append(Gap(f"the versions of the site {name}", NotFoundError("no holder of its address was found")))

    async def _head_names(self, site: str, anchor: CID, entry: Entry) -> list[str]:
        """Only the root could derive an address, but the holders of its anchor know it."""
        if is_site_name(site) and (own := self.client.heads.key(label_of(site))).anchor.content == anchor:
            return [own.name]
        segments = list(unpack_needs(entry.needs or b""))
        if not segments:
            with suppress(DDSError):
                segments = [each.segment for each in (await self.client.stat(anchor)).segments]
        polls = [Poll(self.client.network, each, b"") for each in segments]
        for poll in polls:
            await poll.search(partial(lambda poll: bool(poll.key), poll))
        return [key_text(ed25519_key(each.key)) for each in polls if each.key]

    # -- items ------------------------------------------------------------------------------------------------------------

    def items(self) -> Iterator[Item]:
        """Where names collide, the item that comes first gets the plain one. So the newest object comes first."""
        named = [
            (reference.put_ms or each.put_ms, reference, content)
            for content, each in self.objects.items()
            for reference in each.references
            if reference.role == Role.PUT
        ]
        for put_ms, reference, content in sorted(named, reverse=True):
            stored = self.objects[content]
            kind = "post" if stored.is_logged else "object"
            record: dict[str, object] = {"kind": kind, "name": reference.name, "date": exact_text(put_ms)}
            choice = self.choices.get((reference.name, content), NEWEST)
            record |= {"versions": choice.records} if choice.records else {}
            origin = origin_of(reference.name)
            place = ("shares", origin.rpartition("/")[2]) if origin else ("objects", reference.name or cid_text(content))
            if choice.tag:
                is_folder = any(each.is_folder for each in stored.versions)
                stem, ending = (place[1], "") if is_folder else split_ending(place[1])
                place = "versions" if choice.rank == Rank.OLDER else place[0], stem + choice.tag + ending
            yield replace(self._object(place, record, content, 0, reference.until_ms), choice=choice)
        yield from self._versions()
        for name, store in self.stores.items():
            folder = ("buckets",) if name == DEFAULT_STORE else ("stores", name)
            yield from self._as_far_as_valid(f"the index of the store {name}", _bucket_items(store, folder))
        if self.uploads is not None:
            yield from self._as_far_as_valid("the index of the uploads", self._uploads(self.uploads))

    def _as_far_as_valid(self, what: str, items: Iterator[Item]) -> Iterator[Item]:
        try:
            yield from items
        except DDSError as error:
            self.gaps.append(Gap(f"the rest of {what}", error))

    def _versions(self) -> Iterator[Item]:
        def folder(site: str) -> tuple[str, str]:
            return "sites", site.removeprefix(ADDRESS_PREFIX)

        written = set[tuple[str, bytes]]()
        for name, site in self.sites.items():
            address = site.history.parent or next(iter(site.names), None)
            common = {"kind": "site", "name": name, "address": address and ADDRESS_PREFIX + address}
            earlier = tuple(CID(each.content) for each in site.history.versions[1:])
            for each in site.history.versions:
                is_live = each is site.history.versions[0]
                record = common | {"version": each.number, "live": is_live, "date": exact_text(each.published_ms)}
                item = self._object((*folder(name), str(each.number)), record, CID(each.content), each.size_bytes)
                yield replace(item, choice=Choice(earlier=earlier) if is_live else Choice(Rank.OLDER))
                written.add((name, each.content))
            if site.live is not None and (name, site.live) not in written:
                yield self._object((*folder(name), cid_text(site.live)), common | {"version": None, "live": True}, site.live)
                written.add((name, site.live))
        for content, stored in sorted(self.objects.items()):  # the catalog may be ahead of the head that was found
            for site_name in (each.owner for each in stored.references if each.role == Role.VERSION):
                if (site_name, content) not in written:
                    record = {
                        "kind": "site",
                        "name": site_name,
                        "version": None,
                        "live": False,
                        "date": iso_text(stored.put_ms),
                    }
                    yield self._object((*folder(site_name), cid_text(content)), record, content)

    def _uploads(self, owners: Owners) -> Iterator[Item]:
        keys = defaultdict[str, list[tuple[int, str]]](list)
        for key, upload in owners.all_uploads():
            keys[upload.digest].append((upload.uploaded_s * 1000, key))
        for digest, blob in owners.blobs():
            if blob.owners and not owners.is_refused(blob.content, digest):
                dates = sorted(keys.pop(digest, []))
                record: dict[str, object] = {"kind": "upload", "name": digest, "type": blob.type}
                record["date"] = iso_text(dates[0][0]) if dates else None
                record["owners"] = [{"key": key, "date": iso_text(at_ms)} for at_ms, key in dates]
                ending = mimetypes.guess_extension(blob.type.partition(";")[0].strip()) or ""
                yield self._object(("uploads", digest + ending), record, CID(blob.content), blob.size)
        for _, name in owners.needed():
            if (kept := owners.record(name)) is not None:
                record = {"kind": "record", "name": name, "owners": [{"key": name}], "size_bytes": len(kept.raw)}
                write = partial(_write_chunks, partial(_one_chunk, kept.raw), 0)
                yield Item(("uploads", "names", name + ".ipns-record"), record, kept.id.hex(), len(kept.raw), write)
        for content, stored in sorted(self.objects.items()):
            for digest in {subject_of(each.name) for each in stored.references if each.role == Role.UPLOAD}:
                if _is_blob(content, digest) and owners.blob(digest) is None and not owners.is_refused(content, digest):
                    record = {"kind": "upload", "name": digest, "date": iso_text(stored.put_ms), "owners": []}
                    yield self._object(("uploads", "without-owner", digest), record, content)

    def _object(
        self, names: tuple[str, ...], record: Mapping[str, object], content: CID, size_bytes: int = 0, until_ms: int = 0
    ) -> Item:
        stored = self.objects.get(content) or _Stored((), "directory", size_bytes, 0, 0, None)
        key = b"" if stored.private is None else self._key_of(stored.private[0])
        size_bytes = stored.size_bytes if stored.private is None else stored.private[2]
        until_ms = until_ms or stored.ends_ms
        facts = {"size_bytes": size_bytes, "paid_until": iso_text(until_ms) if until_ms else None}
        facts |= {"content": cid_text(content), "private": stored.private is not None, "link": link_text(content, key)}

        async def get(out: Output) -> Lacking:
            result = await self.client.get(
                content,
                out.path,
                overwrite=True,
                progress=out.progress,
                key=self._key_of,
                keep_going=True,
                warn=self.warnings.add,
                once=out.once,
            )
            return Lacking(result.missing, result.left_out, result.unwritable)

        async def export(out: Output) -> Lacking:
            await self.client.export(content, out.path, overwrite=True, partial=True, progress=out.progress)
            return Lacking()

        if stored.kind not in TREE_KINDS:
            return Item((*names[:-1], names[-1] + ".car"), {**record, **facts}, content.hex(), size_bytes, export, content)
        return Item(names, {**record, **facts}, content.hex(), size_bytes, get, content)

    def _key_of(self, salt: bytes) -> bytes:
        own = Keys(self.client.network.key.seed, lambda name: self.secrets.get(name, b""))
        formers = (Keys(each.seed) for each in self.formers)
        return next(filter(None, (each.key_of(salt) for each in (own, *formers))), b"")


def _is_blob(content: CID, subject: str) -> bool:
    """The catalog lists the labelled value of a large blob under the same name."""
    with suppress(ValueError):
        low, high = id_range(blob_label(bytes.fromhex(subject)))
        return len(subject) == DIGEST_DIGITS and not low <= content <= high
    return False


def _bucket_items(store: Index, folder: tuple[str, ...]) -> Iterator[Item]:
    for name in store.buckets():
        yield Item((*folder, name), {}, "", 0, None)
    for bucket, key, found in store.objects():
        record: dict[str, object] = {"kind": "bucket", "bucket": bucket, "name": key, "date": exact_text(found.modified_ms)}
        record |= {"size_bytes": found.size, "etag": found.etag, "metadata": found.meta}
        identity = sha256(repr((found.modified_ms, found.extents)).encode()).hex()
        if key.endswith("/") and not found.size:  # how S3 clients make a folder
            yield Item((*folder, bucket, *key[:-1].split("/")), record, identity, 0, None)
        else:
            write = partial(_write_chunks, partial(store.read, found), found.modified_ms)
            yield Item((*folder, bucket, *key.split("/")), record, identity, found.size, write)


async def _one_chunk(data: bytes) -> AsyncGenerator[bytes]:
    yield data


async def _write_chunks(read: Callable[[], AsyncGenerator[bytes]], modified_ms: int, output: Output) -> Lacking:
    out, progress, _ = output
    unfinished = out.with_name("unfinished")
    with disk_errors(f"writing {out}"):
        try:
            with unfinished.open("wb") as file:
                async with aclosing(read()) as chunks:
                    async for chunk in chunks:
                        await finished(asyncio.to_thread(file.write, chunk))
                        progress(Progress("fetching", file.tell()))
            if modified_ms:
                os.utime(unfinished, ns=(modified_ms * 1_000_000,) * 2)
            unfinished.replace(out)
        finally:
            unfinished.unlink(missing_ok=True)
    return Lacking()
