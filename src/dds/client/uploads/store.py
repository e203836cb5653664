"""The uploads of one identity: stores users' blobs and IPNS records as public content, and their owners in a bucket store.

    async with open_uploads(client, Policy(is_open=True)) as uploads:
        with uploads.admit(key, len(data)):
            await uploads.add(key, Received(sha256(data).hex(), len(data), "image/png", data))

A change returns once it is durable on the network: the content first, then its row. Content without a row is released by
`sweep`. protocol/uploads.py decides. Source: docs/spec/uploads.md.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import time
from collections.abc import AsyncIterator, Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from dds.client.alerts.notices import is_large_removal, leave_notice
from dds.client.buckets.packs import paying
from dds.client.buckets.repair import RepairReport, repair_store
from dds.client.buckets.store import Store, open_store
from dds.client.erasing import purge_due, recording, withdraw_queued
from dds.client.maintenance.compaction.compaction import AFTER_REMOVAL_BYTES_MAX, DAEMON_BYTES_MAX
from dds.client.objects.paid import paid_ends
from dds.client.recent_work import PROBE_BYTES, RecentWork
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.stores.posts.post_log import only_while
from dds.client.write.earlier_copy import refer_to
from dds.client.write.storing import BytesSource
from dds.content.block import Block, Built
from dds.content.builder import Sink
from dds.ledger_client.outage import surviving_outages
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID, RAW, cid_from_digest, cid_of
from dds.primitives.errors import ConfigError, DDSError, InputError, RemoteError, StorageError
from dds.primitives.hashing import sha256
from dds.primitives.ids import ID_BYTES, SegmentID
from dds.primitives.ipns_names import key_text
from dds.primitives.text import counted
from dds.primitives.units import CHUNK_BYTES, MIB, human_bytes
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.errors import Damaged
from dds.protocol.buckets.frames import KeyRange
from dds.protocol.erasure import BATCH_MS
from dds.protocol.references import Reference, Role, stated
from dds.protocol.store_logs import UPLOADS_ROOM_BYTES
from dds.protocol.terms import MONTH_MS
from dds.protocol.upload_reservations import Reservation, Reservations
from dds.protocol.uploads import (
    CHARGED_BYTES_MIN,
    NEEDED_KEYS,
    OWNED_KEYS,
    STORE_NAME,
    TAG_BYTES,
    Access,
    Blob,
    Changes,
    GatewayFull,
    KeptRecord,
    NotAdmitted,
    NotOwned,
    Owners,
    Policy,
    Rates,
    TooLarge,
    Upload,
    charged_bytes,
    is_forgettable,
    record_growth,
    subject_of,
)
from dds.storage.client_state.catalog import ContentNote
from dds.storage.client_state.post_index import PostRow
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.scratch import make_scratch
from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode, set_catalog_mode
from dds.storage.trees.source import compute_cid
from dds.storage.trees.source_types import BuiltTree
from dds.wire.ipns import Record
from dds.wire.labels import blob_label, labelled_id, record_id
from dds.wire.nostr import Token

T = TypeVar("T")
ROOM_BYTES: Final = UPLOADS_ROOM_BYTES
OPTIONS: Final = PutOptions(log=True, dedup="home", private=False, role=Role.UPLOAD)
PHOTO_PUTS_MAX: Final = 32  # at once, which bounds memory; they share packs
LARGE_PUTS_MAX: Final = 2
ROWS_AT_ONCE: Final = 500  # in one commit, or between yields to the event loop
_EVERYTHING: Final = ""  # in place of a blob that is busy
RELEASED_MAX: Final = 20_000  # objects in one sweep


@dataclass(frozen=True, slots=True)
class Received:
    """A blob's bytes if they fit into the log of posts, or else their file. That is renamed within its directory."""

    digest: str
    size: int
    type: str
    body: bytes | Path


@dataclass(frozen=True, slots=True)
class _Labelled:
    """The blocks of a labelled value (wire/labels.py)."""

    id: CID
    value: bytes

    def replay(self, sink: Sink) -> BuiltTree:
        sink(Block(cid_of(self.value), self.value), 0)
        return BuiltTree(Built(self.id, len(self.value), len(self.value)), 1, 0, 0, len(self.value))


class Uploads:
    """Use `open_uploads`. Besides an UploadRefused, a change raises as `Store` and `ClientSession.put` do."""

    def __init__(self, client: ClientSession, store: Store, policy: Policy) -> None:
        self._client, self.store, self.policy, self.owners = client, store, policy, Owners(store)
        self._prefix = self.owners.name_prefix(store.id)
        self._rates = Rates(policy)
        self._reserved = Reservations()
        self._busy: dict[Hashable, asyncio.Event] = {}  # blobs and records that are being stored or released
        self._photos, self._large = asyncio.Semaphore(PHOTO_PUTS_MAX), asyncio.Semaphore(LARGE_PUTS_MAX)
        self.needs_sweep, self._is_new, self._unswept_bytes = True, True, 0
        self.on_deletion: Callable[[CID], None] = lambda content: None  # when it is acknowledged, and when it is erased
        self.problems: list[str] = []  # that kept the last sweep or purge from erasing something
        self._refused: set[CID] = set()  # taken down without an owner, and not yet queued for erasure
        self._cleaning = asyncio.Lock()  # one of those at a time
        self.posts = RecentWork(self._probe_post)
        self.files = RecentWork(self._probe_file)
        self.recent_work = (self.posts, self.files, store.health.commits, store.loader.health)

    @property
    def is_accepting(self) -> bool:
        """Whether recent uploads worked, and there is room and money for another."""
        if self.store.failure is not None or self.store.money_warning or self.posts.is_failing or self.files.is_failing:
            return False
        used_bytes = self.owners.total().used_bytes + self._unswept_bytes
        return self.store.health.can_write and used_bytes + CHARGED_BYTES_MIN <= self.policy.total_bytes_max

    @contextmanager
    def spooling(self) -> Iterator[None]:
        """Of what can go wrong while a body arrives, only the disk is the gateway's fault."""
        try:
            yield
        except StorageError:
            self.files.is_failing = True
            raise

    async def _probe_post(self) -> None:
        data = os.urandom(CHARGED_BYTES_MIN)
        await self._probe(data, data)

    async def _probe_file(self) -> None:
        data = os.urandom(PROBE_BYTES)
        with disk_errors(f"writing to {self._client.home.spool_dir}"):
            path = await asyncio.to_thread(make_scratch, self._client.home.spool_dir) / "body"
            try:
                await asyncio.to_thread(path.write_bytes, data)
                await self._probe(data, path)
            finally:
                shutil.rmtree(path.parent, ignore_errors=True)

    async def _probe(self, data: bytes, body: bytes | Path) -> None:
        """It gets no row, so the next sweep releases it."""
        received = Received(sha256(data).hex(), len(data), "", body)
        await self.store.loader.lookup(lambda: self.owners.blob(received.digest))
        async with self._storing(received.digest):
            await self._put_blob(received, await _content_of(received))
        self.needs_sweep = True

    async def commit(self, change: Callable[[Changes], T], now_ms: int = 0) -> T:
        def apply(transaction: Transaction) -> tuple[T, Changes]:
            rows = Changes(transaction, now_ms or self._client.network.now_ms())
            return change(rows), rows

        result, changes = await self.store.commit(apply)
        for blob in changes.deleted:
            self.needs_sweep = True
            self._unswept_bytes += charged_bytes(blob.size)  # they are paid for until then
            self.on_deletion(CID(blob.content))
        if changes.refused_unowned:
            self._refused.update(changes.refused_unowned)
            self.needs_sweep = True
        return result

    async def find(self, key: str, digest: str) -> Upload | None:
        """As `Owners.upload`, but load the rows. In a store with `preload`, `check` and `receiving` need this first."""
        return await self.store.loader.lookup(lambda: self.owners.upload(key, digest)) if digest else None

    async def user_of(self, token: Token) -> str:
        """A key that acts for a name hands its uploads over, unless that would evade a block or add to the name's own."""
        if not token.name or (signer := self.owners.user(token.key)).access is Access.BLOCKED:
            return token.key
        with suppress(NotAdmitted):  # it can still delete
            self.owners.check_access(self.policy, token.name)
            for _ in range(
                0, signer.objects if self.owners.user(token.name).objects <= 1 else 0, ROWS_AT_ONCE
            ):  # 1: its record
                await self.commit(lambda rows: rows.hand_over(token.key, token.name, ROWS_AT_ONCE))
        return token.name

    def check(self, key: str, size: int, digest: str = "") -> int:
        """Check an upload before its body, and return the bytes that it would be charged. Raises UploadRefused."""
        self._check_size(key, size)
        if digest and (found := self.owners.upload(key, digest)) is not None and found.blob.size == size:
            return 0
        self._check_growth(key, charged_bytes(size), self._reserved.of(key, digest))
        return charged_bytes(size)

    def _check_size(self, key: str, size: int) -> None:
        self.owners.check_access(self.policy, key)
        if size > self.policy.blob_bytes_max:
            raise TooLarge(f"this gateway accepts blobs of up to {human_bytes(self.policy.blob_bytes_max)}")

    def _check_growth(self, key: str, size: int, held: Reservation) -> None:
        self._reserved.check(partial(self.owners.check_room, self.policy, key), key, held, size, self._unswept_bytes)
        if self.store.money_warning:  # a record that replaces another is paid for too
            raise GatewayFull("this gateway cannot pay for more uploads", hint="use another gateway, or tell its operator")

    @contextmanager
    def admit(self, key: str, size: int, digest: str = "") -> Iterator[None]:
        """As `check`, and count the upload against the rates and, while it lasts, against the quotas."""
        with self.receiving(key, size, digest) as arrived:
            arrived(size)
            yield

    @contextmanager
    def receiving(self, key: str, declared: int | None, digest: str = "") -> Iterator[Callable[[int], None]]:
        """As `admit`, but yield a function that counts bytes as they arrive, and raises as `check`. A declared size takes
        nothing from other keys.
        """
        had = self.owners.upload(key, digest) if digest else None
        free = 0 if had is None or declared not in (None, had.blob.size) else had.blob.size
        charged = self.check(key, free if declared is None else declared, digest)
        size = 0
        self._count_write(key)

        def arrived(count: int) -> None:
            nonlocal size
            self._rates.charge(key, (size + count) // MIB - size // MIB, int(time.monotonic() * 1000))
            size += count
            if size > free:
                self._check_size(key, size)
                self._check_growth(key, charged_bytes(size), held)
                self._reserved.grow(key, held, charged_bytes(size), charged_bytes(size))

        with self._reserved.attempt(key, digest) as held:
            self._reserved.grow(key, held, charged, 0)
            yield arrived

    def _count_write(self, key: str) -> None:
        self._rates.take(key, 0, int(time.monotonic() * 1000))

    async def add(
        self, key: str, received: Received, check: Callable[[CID], object] = lambda content: None, uploaded_ms: int = 0
    ) -> tuple[Upload, bool]:
        """Store a blob for a key. Also returns whether the key did not have it. `check` may refuse its ContentID by raising."""
        await self.find(key, received.digest)
        async with self._storing(received.digest):
            check(content := await _content_of(received))
            await self._put_blob(received, content)
            blob = Blob(content, received.size, received.type)
            return await self.commit(lambda rows: rows.add(self.policy, key, received.digest, blob), uploaded_ms)

    async def delete(self, key: str, digest: str) -> None:
        """The blob stays while another key has it."""
        if await self.find(key, digest) is not None:  # strangers use up no rate, and an owner can always delete
            self.needs_sweep = True
            return await self.commit(lambda rows: rows.delete(key, digest))
        raise NotOwned("this key has not uploaded this blob here, or has already deleted it")

    async def take_down(self, content: CID) -> None:
        """Refuse it, and delete it for its owners. If their rows are unreadable, a later sweep deletes it."""
        try:
            await self.store.loader.load_ranges(*OWNED_KEYS)  # any key may own it
            await self.commit(lambda rows: rows.set_refused(content, is_refused=True))
        except Damaged:
            await self.commit(lambda rows: rows.note_refused(content))
            self.needs_sweep = True

    async def publish(self, key: bytes, record: Record) -> None:
        """Store a verified record of the name with this multihash."""
        name, labelled = key_text(key), record_id(key, record)
        self.owners.check_access(self.policy, name)
        new = KeptRecord(labelled, record.raw)
        if (before := self.owners.record(name)) == new and await self._is_stored(labelled):
            return  # anybody can repeat a record, so that costs its owner nothing
        self._check_growth(name, record_growth(before, new), Reservation())
        self._count_write(name)
        async with self._storing(labelled):
            with self.posts.attempt():
                await self._client.put_small(self._prefix + name, _Labelled(labelled, record.raw), len(record.raw), OPTIONS)
            await self.commit(lambda rows: rows.publish(self.policy, name, new))
        self.needs_sweep |= before is not None

    @asynccontextmanager
    async def _storing(self, what: Hashable) -> AsyncIterator[None]:
        while (other := self._busy.get(what) or self._busy.get(_EVERYTHING)) is not None:
            await other.wait()
        done = self._busy[what] = asyncio.Event()
        try:
            with paying():
                yield
        except BaseException:
            self.needs_sweep = True
            raise
        finally:
            del self._busy[what]
            done.set()

    async def _put_blob(self, received: Received, content: CID) -> None:
        """What is stored already gets a reference, and keeps its class and any longer term."""
        body, name, is_one_block = received.body, self._prefix + received.digest, received.size <= CHUNK_BYTES
        listed, blob = await asyncio.to_thread(self._listed, content), self.owners.blob(received.digest)
        is_owned = blob is not None and blob.owners > 0
        is_referred = any(
            each.role == Role.UPLOAD for each in await asyncio.to_thread(self._client.catalog.references, content)
        )
        if ((is_owned and is_referred) or isinstance(listed, ContentNote)) and await self._is_stored(content):
            if not (is_owned and is_referred):
                network = self._client.network
                added = [stated(Role.UPLOAD, name)]
                await refer_to(
                    network, self._client.catalog, network.configured_ledger(), content, added, network.now_ms() + MONTH_MS
                )
                self._client.batching.changed()
        elif isinstance(body, bytes):
            with self.posts.attempt():
                await self._client.put_small(name, BytesSource(body), len(body), OPTIONS)
        else:
            with disk_errors(f"renaming {body}"):
                body = body.rename(body.with_name(name))
            async with self._photos if is_one_block else self._large:
                with self.files.attempt():
                    await self._client.put(body, OPTIONS)
        if not is_one_block:
            labelled = labelled_id(blob_label(bytes.fromhex(received.digest)), content)
            if not (is_owned and await self._is_stored(labelled)):
                with self.posts.attempt():
                    await self._client.put_small(name, _Labelled(labelled, content), len(content), OPTIONS)

    def _listed(self, content: CID) -> ContentNote | PostRow | None:
        return self._client.catalog.content(content) or self._client.catalog.posts.get(content)

    async def _is_stored(self, content: CID) -> bool:
        """Whether it is listed, whole and findable, and the ledger pays for it now."""
        network, catalog = self._client.network, self._client.catalog
        listed = await asyncio.to_thread(self._listed, content)
        if listed is None or content in await asyncio.to_thread(lambda: catalog.care.partials() | catalog.care.unfindable()):
            return False
        with surviving_outages():
            if isinstance(listed, PostRow):  # after its date, the log may have expired and begun again without it
                return network.now_ms() < listed.ends_ms <= await self._client.posts.term.ends_ms()
            return network.configured_ledger() is None or content in await paid_ends(network, catalog, [content])

    # -- releasing ----------------------------------------------------------------------------------------------------------

    async def sweep(self) -> int:
        """Stop paying for deleted blobs, replaced records and interrupted uploads, and return their number. Deleted blobs are
        erased.

        Raises:
            As `ClientSession.remove`.
        """
        async with self._cleaning:
            return await self._sweep()

    async def _sweep(self) -> int:
        self.needs_sweep, unswept_bytes = False, self._unswept_bytes
        try:
            await self._client.refresh_catalog(to_list=True)
            await self.store.loader.load_ranges(*NEEDED_KEYS)
            await self.store.loader.load_failed()  # a damaged store releases nothing
            for content in self.owners.unfinished_takedowns():
                await self.store.loader.load_ranges(*OWNED_KEYS)
                await self.commit(partial(Changes.finish_takedown, content=content))
            deleted = await self._deletions()
            count = await self._release(await self._unused(), deleted)
            self._unswept_bytes = max(0, self._unswept_bytes - unswept_bytes)
        except BaseException:
            self.needs_sweep = True
            raise
        return count

    async def _unused(self) -> dict[CID, str]:
        """Return the listed uploads that may be released, each with its name in the catalog."""
        catalog, unused = self._client.catalog, dict[CID, str]()
        page = [(row.cid, each) for row in await asyncio.to_thread(catalog.posts.unpacked) for each in row.references]
        last: ContentNote | None = None
        while len(unused) < RELEASED_MAX:
            uploads = [(content, each.name) for content, each in page if each.role == Role.UPLOAD]
            unused |= {each: name for each, name in uploads if self.owners.is_unused(each, name, self._prefix)}
            if not (notes := await asyncio.to_thread(catalog.contents, after=last, limit=ROWS_AT_ONCE)):
                return unused
            page, last = [(note.cid, each) for note in notes for each in note.references], notes[-1]
        self.needs_sweep = True
        return unused

    async def _release(self, unused: dict[CID, str], deleted: dict[str, Blob]) -> int:
        """The commit proves that no later gateway has taken over, whose uploads this one would not know."""
        idle = {content: name for content, name in unused.items() if not {content, subject_of(name)} & self._busy.keys()}
        done, held = asyncio.Event(), {*idle, *map(subject_of, idle.values()), *(deleted.keys() - self._busy.keys())}
        self._busy |= dict.fromkeys(held, done)
        try:
            put_ms = await asyncio.to_thread(lambda: {each: self._put_ms(each) for each in idle})
            contents = await self.commit(lambda rows: [each for each in idle if rows.is_unused(each, idle[each], self._prefix)])
            going = {digest: blob for digest, blob in deleted.items() if digest in held and self.owners.blob(digest) == blob}
            erased = [*sorted(self._refused), *(CID(blob.content) for blob in going.values())]
            async with recording(self._client, erased, erase=True):
                if contents:
                    await self._remove(contents, put_ms)
            self._refused.difference_update(erased)
            self.needs_sweep |= await self._withdraw(going) < len(deleted)
        finally:
            for each in held:
                del self._busy[each]
            done.set()
        return await asyncio.to_thread(lambda: sum(self._listed(each) is None for each in contents))

    def _put_ms(self, content: CID) -> int:
        return 0 if (listed := self._listed(content)) is None else listed.put_ms

    async def _remove(self, contents: list[CID], put_ms: Mapping[CID, int]) -> None:
        """A removal merges the network's catalog. It may find some already gone, or put again since `put_ms` by a gateway
        that has just taken over. A record in the log of posts removes all before it, so it needs a proof that none has.
        """

        def which(content: CID, reference: Reference) -> bool:
            is_put_again = self._put_ms(content) > put_ms[content]
            self.needs_sweep |= is_put_again
            return not is_put_again and reference.role == Role.UPLOAD

        try:
            with only_while(lambda: self.commit(lambda rows: None)):
                await self._client.remove(contents, which=which)
        except InputError:
            if await asyncio.to_thread(all, map(self._listed, contents)):
                raise
            self.needs_sweep = True

    async def _withdraw(self, blobs: dict[str, Blob]) -> int:
        """Returns how many need nothing more. The operator may keep the same bytes."""
        found, references = await withdraw_queued(self._client), self._client.catalog.references
        self.problems = list(dict.fromkeys(found.problems.values()))

        def is_finished(content: CID) -> bool:
            return content not in found.problems and all(each.role != Role.UPLOAD for each in references(content))

        done = await asyncio.to_thread(lambda: [each for each in blobs.items() if is_finished(CID(each[1].content))])
        for _, blob in done:
            self.on_deletion(CID(blob.content))
        removed = self._client.catalog.removed
        segments = await asyncio.to_thread(
            lambda: {digest: b"".join(removed.segments(CID(blob.content))) for digest, blob in done}
        )
        for at in range(0, len(done), ROWS_AT_ONCE):
            await self.commit(partial(Changes.note_erased, blobs=done[at : at + ROWS_AT_ONCE], segments=segments))
        return len(done)

    async def purge(self) -> None:
        """Repack the segments that erased blobs shared. A repack needs a moment without puts, so
        uploads wait for one that is overdue.
        """
        async with self._cleaning:
            await self._purge()

    async def _purge(self) -> None:
        late_ms = self._client.network.now_ms() - BATCH_MS // 4
        is_overdue, done = (
            bool(await asyncio.to_thread(self._client.catalog.removed.due, late_ms, only_erased=True)),
            asyncio.Event(),
        )
        self._busy |= {_EVERYTHING: done} if is_overdue else {}
        try:
            with unattended(self._client.catalog.path, "purging removed data"):
                result = await purge_due(self._client, bytes_max=AFTER_REMOVAL_BYTES_MAX if is_overdue else DAEMON_BYTES_MAX)
        finally:
            self._busy.pop(_EVERYTHING, None)
            done.set()
        self.problems = [*result.problems, *result.notes]

    async def _deletions(self) -> dict[str, Blob]:
        """Return the deleted blobs that are not erased yet, and forget those of long ago."""
        old, deleted, now_ms = list[str](), dict[str, Blob](), self._client.network.now_ms()
        recent = []  # the sizes of those that were deleted within a day
        for count, (digest, blob) in enumerate(self.owners.blobs(), 1):
            recent += [blob.size] * (blob.deleted_ms > now_ms - DAY_MS)
            old += [digest] * (blob.is_erased and is_forgettable(blob, now_ms))
            if not (blob.owners or blob.is_erased):
                deleted[digest] = blob
            elif self._is_new and blob.segments:  # an earlier gateway may not have repacked them
                await asyncio.to_thread(self._queue_purge, blob)
            if not count % ROWS_AT_ONCE:
                await asyncio.sleep(0)
        for at in range(0, len(old), ROWS_AT_ONCE):
            await self.commit(partial(Changes.forget, digests=old[at : at + ROWS_AT_ONCE]))
        self._is_new = False
        total = self.owners.total()
        if is_large_removal(len(recent), sum(recent), total.objects, total.used_bytes):
            text = f"deleted from the gateway within a day: {counted(len(recent), 'upload')} ({human_bytes(sum(recent))})"
            todo = "they are being erased; if neither you nor their owners meant that, stop the gateway"
            await asyncio.to_thread(leave_notice, self._client.home, "large-removal", text, todo, now_ms, about="the uploads")
        return deleted

    def _queue_purge(self, blob: Blob) -> None:
        catalog, named = (
            self._client.catalog,
            (blob.segments[at : at + ID_BYTES] for at in range(0, len(blob.segments), ID_BYTES)),
        )
        needed = catalog.terms.needed([*map(SegmentID, named)])
        catalog.removed.add(CID(blob.content), needed, blob.deleted_ms + BATCH_MS, is_erased=True)


async def _content_of(received: Received) -> CID:
    if isinstance(received.body, bytes) or received.size <= CHUNK_BYTES:
        return cid_from_digest(bytes.fromhex(received.digest), RAW)
    return await asyncio.to_thread(compute_cid, received.body)


@contextmanager
def in_own_terms() -> Iterator[None]:
    """A bucket store's errors speak of the S3 server."""
    try:
        yield
    except DDSError as error:
        error.message = error.message.replace("any buckets", "any uploads").replace("the buckets", "the records of uploads")
        error.hint = error.hint and error.hint.replace("dds s3 ", "dds gateway ")
        raise


@asynccontextmanager
async def open_uploads(
    client: ClientSession, policy: Policy, preload: Sequence[KeyRange] | None = None
) -> AsyncIterator[Uploads]:
    """Take over this identity's uploads, which stops any other gateway from changing them. Puts the home's catalog on the
    network, so that another machine can release what users delete.

    Raises:
        ConfigError: the catalog is turned off. As `open_store`.
    """
    if (mode := catalog_mode(client.home)) == CatalogMode.OFF:
        raise ConfigError("uploads need this home's catalog on the network", hint="run: dds catalog sync")
    if mode == CatalogMode.UNSET:
        await asyncio.to_thread(set_catalog_mode, client.home, CatalogMode.RESTORING)
    with in_own_terms():
        async with open_store(client, STORE_NAME, room_bytes=ROOM_BYTES, preload=preload) as store:
            with suppress(DDSError):  # the first upload tries again
                await client.posting.prepare(OPTIONS)
            uploads = Uploads(client, store, policy)
            async with aclosing(uploads.posts), aclosing(uploads.files):
                yield uploads


@asynccontextmanager
async def read_owners(
    client: ClientSession, *, or_without_ledger: bool = False, only: Sequence[KeyRange] | None = None
) -> AsyncIterator[Owners]:
    """Read a snapshot, without disturbing a gateway. One read without the ledger may be outdated. Raises as `open_store`."""
    snapshot = partial(open_store, client, STORE_NAME, read_only=True, room_bytes=ROOM_BYTES, preload=only)
    with in_own_terms():
        async with AsyncExitStack() as stack:
            try:
                store = await stack.enter_async_context(snapshot())
            except RemoteError:
                if not or_without_ledger:
                    raise
                store = await stack.enter_async_context(snapshot(ask_ledger=False))
            yield Owners(store)


async def repair_owners(
    client: ClientSession, confirm: Callable[[RepairReport], bool], *, give_up_unreachable: bool = False
) -> RepairReport:
    """Make a damaged store of owners writable again. Uploads whose rows are lost stay stored. Raises as `repair_store`."""

    def recount(transaction: Transaction) -> None:
        Changes(transaction, client.network.now_ms()).recount(os.urandom(TAG_BYTES))

    with in_own_terms():
        return await repair_store(
            client, STORE_NAME, confirm=confirm, room_bytes=ROOM_BYTES, amend=recount, give_up_unreachable=give_up_unreachable
        )
