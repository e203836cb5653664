"""A store of buckets: all buckets, objects and settings of one identity, encrypted on the network.

    async with open_client(home) as client, open_store(client) as store:
        await store.create_bucket("media")
        await store.put("media", "a.jpg", await store.receive(chunks))

Lookups are plain calls on a local copy, and show only what is durable. A change returns once it is durable; concurrent ones
share an append. Besides a BucketError it raises OutOfMoney, or another DDSError, such as Fenced, after which it may have
taken effect. In a store that was opened with `preload`, a lookup of other keys goes through `loader`.
Source: docs/spec/buckets.md.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, closing, suppress
from dataclasses import dataclass
from functools import partial
from types import MappingProxyType
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from dds.client.buckets.bodies import Bodies, Body
from dds.client.buckets.checkpoints import Checkpoints
from dds.client.buckets.finding import Found, tip_of
from dds.client.buckets.health import StoreHealth
from dds.client.buckets.journal import MOVE_BYTES, Journal
from dds.client.buckets.layers import described
from dds.client.buckets.packs import BucketPacks
from dds.client.buckets.points import StorePoints
from dds.client.buckets.reader import Index
from dds.client.buckets.removals import RemovalWatch
from dds.client.buckets.terms import Terms
from dds.client.buckets.upkeep import LIMIT_SETTING, Upkeep
from dds.client.payment.headroom import Purpose, storing_for
from dds.client.replicated.log.keys import LogKey
from dds.client.replicated.log.replay import Fetched, Salvage
from dds.client.results import PutOptions
from dds.client.revoked import revocation_note, succession_error
from dds.client.session import ClientSession
from dds.primitives.errors import ConfigError, DDSError, InputError, LimitError, LocalError, UnavailableError
from dds.protocol.buckets.changes import Condition, Data, Transaction, cut
from dds.protocol.buckets.errors import BucketError, Damaged, InvalidArgument, NoSuchKey, NoSuchUpload
from dds.protocol.buckets.frames import KeyRange, under
from dds.protocol.buckets.view import PARTS_MAX, View
from dds.protocol.store_logs import DEFAULT_STORE, ROOM_BYTES
from dds.runtime.file_streams import Span
from dds.runtime.tasks import cancel_all, finished
from dds.runtime.workers import Wait, Worker, start_workers
from dds.storage.client_state.bucket_index import BucketIndex
from dds.storage.homes.home import private_directory
from dds.wire.buckets import (
    BUCKET,
    FORGOTTEN,
    FORMER,
    LABEL_ENDING,
    PACK,
    PIECE,
    SETTING,
    TOTALS,
    Bucket,
    Extent,
    Object,
    Pack,
    Part,
    Progress,
    ShortCommit,
    Upload,
    object_key,
    seal,
)
from dds.wire.catalog import SALT_BYTES

T = TypeVar("T")
LOGGED_SHARE: Final = 16  # a body goes into the log if this many of its size would fit
RANDOM_ID_BYTES: Final = 8
PROGRESS_EVERY_S: Final = 2.0  # the shortest interval at which the home records the log's position
ABORT_PARTS_MAX: Final = 100  # per commit, if an upload is too large for one
LAST_COUNT_S: Final = 10.0  # how long closing waits for the count of removals
# Upkeep reads these without the loader.
WRITER_KEYS: Final = [under(each) for each in (BUCKET, FORGOTTEN, PACK, TOTALS, SETTING + LIMIT_SETTING.encode())]
NOTHING: Final[Mapping[str, Any]] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class Status:
    objects: int
    size_bytes: int
    warnings: list[str]


def pack_pieces_max(room_bytes: int) -> int:
    """The most pieces in a pack, so that the commit that moves them fits into the log."""
    return room_bytes // (16 * MOVE_BYTES)


class _CurrentRows:
    """Refuses reads once the writer has stopped, since its copy may be stale. A damaged index does not prove an absence."""

    def __init__(self, index: BucketIndex, journal: Journal, missing: Sequence[str]) -> None:
        self._index, self._journal, self._missing = index, journal, missing

    def get(self, key: bytes) -> bytes | None:
        value = self._checked().get(key)
        if value is None and self._missing and key != TOTALS and not key.startswith(SETTING):
            raise Damaged(self._missing)
        return value

    def scan(self, start: bytes, stop: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        return self._checked().scan(start, stop, limit)

    def _checked(self) -> BucketIndex:
        if self._journal.failure is not None:
            raise self._journal.failure.with_traceback(None)
        return self._index


class Store(View):
    """Use `open_store`."""

    def __init__(self, client: ClientSession, key: LogKey, index: BucketIndex, packs: BucketPacks, room_bytes: int) -> None:
        self._client, self._key, self._index, self._packs = client, key, index, packs
        self._journal = Journal(client, key, index)
        self.history = Index(client, key, index, packs)
        self._finder = self.history.finder
        self.missing: list[str] = []  # in a partial snapshot: a description of each unreadable part
        super().__init__(_CurrentRows(index, self._journal, self.missing))
        self._layers = self.history.layers
        self.loader = self._layers.loader
        self._bodies = Bodies(key.signer.seed, index, packs, room_bytes // LOGGED_SHARE)
        self._terms = terms = Terms(client, key, packs.options)
        self._checkpoints = Checkpoints(index, self._journal, packs, self._bodies, self._layers, terms)
        self.health = StoreHealth(client, self._journal, self._checkpoints, packs)
        self._logged_bytes_max = room_bytes // LOGGED_SHARE
        pieces_max = pack_pieces_max(room_bytes)
        self.points = StorePoints(client, index, self._journal, packs)
        self._removals = RemovalWatch(client, self.history, self.loader)
        self._has_upkeep = False
        self._fetched = Fetched()  # the log, as a snapshot last read it
        self._upkeep = Upkeep(
            self, self._journal, self._checkpoints, packs, self._bodies, terms, pieces_max=pieces_max, points=self.points
        )
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def is_writer(self) -> bool:
        return bool(self._tasks)

    @property
    def turn(self) -> int:
        """The number of writers so far."""
        return self._journal.root.turn

    @property
    def id(self) -> bytes:
        """Random, and chosen by the first writer."""
        return self._journal.root.store

    @property
    def layers(self) -> list[bytes]:
        """The ContentIDs of its index."""
        return [each.content for each in self._journal.root.layers]

    @property
    def money_warning(self) -> str:
        """Why renewals may soon stop, as the writer last saw it; empty if they are paid for."""
        return self._terms.warning

    @property
    def renew_limit(self) -> int | None:
        """The limit of the identity's renewal budget, as the writer last saw it; None if the ledger has no budgets."""
        return None if self._terms.funded is None else self._terms.funded.budget

    @property
    def position(self) -> int:
        """The position in the log. It grows with every commit."""
        return self._journal.end

    @property
    def failure(self) -> DDSError | None:
        """The reason why the store has stopped permanently, if it has."""
        return self._journal.failure

    async def load(self, *, ask_ledger: bool, partial: bool = False, preload: Sequence[KeyRange] | None = None) -> None:
        """Load a snapshot, for `open_store`."""
        if (found := await self.history.find(ask_ledger=ask_ledger, salvage=partial, fetched=self._fetched)) is None:
            return
        self.missing += [*found.missing, *described(await self.history.load(found, preload))]
        self.missing += await self._follow(found)
        if self.missing and not partial:
            raise Damaged(self.missing)
        if self.missing:
            await self.history.add_lost_buckets()

    async def _follow(self, found: Found) -> list[str]:
        # First, since requests must not see the log half applied.
        if any(isinstance(each, ShortCommit) for each in found.commits):
            await self.loader.load_ranges(under(FORMER))
        return self._journal.follow(found.stretch, found.commits)

    async def catch_up(self) -> bool:
        """Apply the commits since this snapshot was read. Returns False if a new snapshot is needed, as after a checkpoint.
        Raises as `open_store`.
        """
        journal = self._journal
        if self.missing:
            return False
        if (extent := await self._client.logs.extent(self._key)) == (journal.start, journal.end):
            return True
        if extent is None or extent[0] != journal.start:
            return False
        if (found := await self._finder.look(fetched=self._fetched)) is None or found.missing:
            return False
        if found.stretch.root != journal.root or found.stretch.end < journal.end:
            return False
        self.missing += await self._follow(found)  # applying a commit twice changes nothing
        return not self.missing

    async def newest_position(self) -> int:
        """How far any writer has got, as `position`. Needs no ledger. Raises as `tip_of`."""
        return (await tip_of(self._client, self._key))[1]

    async def take_over(self, *, upkeep: bool = True, preload: Sequence[KeyRange] | None = None) -> None:
        """Become the writer, for `open_store`. A running writer is fenced only if the whole store is readable."""
        if note := await revocation_note(self._client.home, self._client.network.configured_ledger()):
            raise ConfigError(note)  # first: its store may be ruined or expired, and no repair would help
        finder, journal = self._finder, self._journal
        preload = None if preload is None else [*preload, *WRITER_KEYS]
        if (found := await finder.look()) is None and await finder.revive():
            found = await finder.look()
        if found is None:
            await finder.create()
        else:
            await self._load_complete(found, preload)
            await self._layers.require_readable()
        journal.take(opened := await self._client.logs.open(self._key))
        found = finder.examine(Salvage(opened.start, opened.end, opened.note, [], [], 0))
        await self._load_complete(found, preload)  # reloads only if the last writer has just made a checkpoint
        root = found.stretch.root
        # After the log is open, so that a succession either shows here or fences this writer.
        if root.is_inherited and (error := await succession_error(self._client.ledger(), self._client.network.key.public)):
            raise error
        turn = max(root.turn, finder.reached.turn if finder.reached.store == root.store else 0) + 1
        self._packs.writer = replace(root, store=root.store or os.urandom(RANDOM_ID_BYTES), turn=turn)
        # Do this before reading the records: the last writer waits only briefly for it. It needs no room in the log.
        await opened.truncate(opened.start, seal(self._key.signer.seed, os.urandom(SALT_BYTES), self._packs.writer))
        found = finder.examine(await opened.salvage())
        await self._load_complete(found, preload)
        if missing := await self._follow(found):
            raise Damaged(missing)
        await self._packs.adopt(self.packs())
        if upkeep:
            await self._upkeep.provide_budget()
        self._has_upkeep = upkeep
        workers = {"store-progress": Worker(self._keep_progress, Wait(event=journal.advanced))}
        if upkeep:
            workers["store-checkpoints"] = self._upkeep.keep_log_short
            workers["store-upkeep"] = Worker(self._upkeep.run)
            workers["store-removals"] = self._removals.run
        if upkeep and not self.loader.is_complete:
            workers["store-copy"] = self._upkeep.copy_index
        self._tasks = [asyncio.create_task(journal.run()), *start_workers(workers)]

    async def list_in_catalog(self) -> None:
        """List the packs and layers of a snapshot in this home's catalog. A writer has done so."""
        if not self.is_writer:
            self._packs.writer = self._journal.root
            await self._packs.adopt(self.packs())

    def has_body(self, piece: bytes) -> bool:
        """Whether the log has a piece's bytes."""
        return self.history.has_body(piece)

    @property
    def free_bytes(self) -> int:
        """See `Journal.free_bytes`."""
        return self._journal.free_bytes

    def shorten_commits(self, since_ms: int) -> None:
        """Let commits name the versions that ended after `since_ms`."""
        assert not self._has_upkeep  # it prunes the history, and makes checkpoints during commits
        self._journal.history_since_ms = since_ms

    def own_pack(self, pack: Pack) -> Pack:
        """See `BucketPacks.as_own`."""
        return self._packs.as_own(pack)

    async def _load_complete(self, found: Found, preload: Sequence[KeyRange] | None) -> None:
        if missing := found.missing or described(await self.history.load(found, preload)):
            raise Damaged(missing)

    async def _keep_progress(self) -> None:
        await finished(asyncio.to_thread(self._save_progress))
        await asyncio.sleep(PROGRESS_EVERY_S)

    def _save_progress(self) -> None:
        journal = self._journal
        if journal.failure is None and not journal.lacks_changes:
            with suppress(LocalError):  # the network has everything
                self._finder.progress.write(Progress(journal.root.store, journal.root.turn, journal.end))

    async def close(self) -> None:
        await self.health.aclose()
        await cancel_all(self._tasks)
        await self._checkpoints.close()
        if self.is_writer:
            await asyncio.to_thread(self._save_progress)
        await self._journal.close()
        if self._has_upkeep:
            with suppress(LocalError, TimeoutError):  # the copy of the index has failed, or its holders hang
                async with asyncio.timeout(LAST_COUNT_S if self._index.unread else None):
                    await self._removals.check()

    def status(self) -> Status:
        totals = self.totals()
        return Status(totals.objects, totals.size_bytes, [*self._upkeep.warnings.values()])

    @property
    def stopped(self) -> asyncio.Event:
        """Set once another writer takes over, or the local copy is outdated or fails. Calls then raise the reason."""
        return self._journal.stopped

    async def wait_fenced(self) -> None:
        await self.stopped.wait()

    async def maintain(self) -> None:
        """Run a checkpoint and a round of upkeep now. `status` reports the round's failures."""
        self._check_writer()
        await self._checkpoints.make()
        await self._upkeep.round()

    async def mark_last_point(self) -> None:
        """Call when a server stops: a revocation trusts only restore points, and none follows. A failure is logged."""
        if self.is_writer and self.failure is None:
            await self._upkeep.mark_last_point()

    # -- settings and buckets ---------------------------------------------------------------------------------------------

    async def set_setting(self, name: str, value: bytes | None) -> None:
        await self.commit(lambda change: change.set_setting(name, value))

    async def create_bucket(self, name: str, settings: Mapping[str, bytes] = NOTHING) -> Bucket:
        return await self.commit(lambda change: change.create_bucket(name, settings))

    async def configure_bucket(self, name: str, settings: Mapping[str, bytes | None]) -> Bucket:
        return await self.commit(lambda change: change.configure_bucket(name, settings))

    @storing_for(Purpose.UPKEEP)
    async def delete_bucket(self, name: str) -> None:
        """Delete a bucket and abort its uploads."""
        await self.commit(lambda change: change.delete_bucket(name))

    # -- objects ----------------------------------------------------------------------------------------------------------

    async def receive(self, chunks: AsyncIterable[bytes], *, is_part: bool = False) -> Body:
        """Receive a body of any size in bounded memory. Nothing is visible before `put` or `put_part`. `is_part`: it is for
        the latter, so that its space is soon free again if the upload is aborted.
        """
        self._check_writer()
        with self.health.large_bodies.attempt(proves_health=False):
            body = await self._bodies.receive(chunks, is_part=is_part)
        if body.size > self._logged_bytes_max:
            self.health.large_bodies.succeeded()
        return body

    async def put(
        self, bucket: str, key: str, body: Body, meta: Mapping[str, str] = NOTHING, condition: Condition | None = None
    ) -> Object:
        received = body.take()
        await self._load_objects(bucket, [key])
        await self._packs.finish(received.unfinished)
        return await self.commit(lambda change: change.put(bucket, key, received.data, body.md5.hex(), meta, condition))

    async def _load_objects(self, bucket: str, keys: Sequence[str]) -> None:
        """Load what replacing these objects reads. A commit would do so one frame at a time."""
        self._check_writer()
        if self._index.unread:
            rows = [object_key(bucket, key) for key in keys]
            await self.loader.lookup(lambda: self._index.require(rows))
            found = filter(None, (self.history.current(bucket, key) for key in keys))
            await self._load_pieces([extent for each in found for extent in each.extents])

    async def _load_pieces(self, extents: Sequence[Extent]) -> None:
        await self.loader.lookup(lambda: self._index.require(PIECE + each.piece for each in extents))

    def read(self, source: Object, start: int = 0, stop: int | None = None) -> AsyncGenerator[bytes]:
        """Read bytes [start, stop). If there was no `await` since `head`, an overwrite or a deletion does not affect it."""
        stop = source.size if stop is None else stop
        return self.span(source, start, stop).read(start, stop)

    def span(self, source: Object, start: int, stop: int) -> Span:
        """As `read`, for a reader that takes the range in portions."""
        try:
            return Span(self._bodies.open(source.extents, start, stop), start, stop)
        except NoSuchKey:
            if self.missing:
                raise Damaged(self.missing) from None
            raise

    async def copy(
        self, source: Object, bucket: str, key: str, meta: Mapping[str, str], condition: Condition | None = None
    ) -> Object:
        await self._require_paid(source.extents)
        return await self.commit(lambda change: change.copy(source, bucket, key, meta, condition))

    async def _require_paid(self, extents: Sequence[Extent]) -> None:
        """Call this before acknowledging a write that only names stored pieces again. Revives their packs if necessary.

        Raises:
            UnavailableError: the ledger no longer keeps them. As `BucketPacks.revive`.
        """
        packs = partial(self._packs_of, extents)  # compaction may move pieces meanwhile
        self._check_writer()
        await self._load_pieces(extents)
        if unpaid := await self._packs.unpaid(packs()) & packs():
            await self._packs.revive(unpaid)
            if await self._packs.unpaid(unpaid) & packs():
                raise UnavailableError("the data that this write refers to is no longer paid for", hint="upload it again")

    def _packs_of(self, extents: Sequence[Extent]) -> set[bytes]:
        return {piece.pack for each in extents if (piece := self.piece(each.piece)) is not None and piece.pack}

    async def set_meta(self, bucket: str, key: str, meta: Mapping[str, str | None]) -> Object:
        return await self.commit(lambda change: change.set_meta(bucket, key, meta))

    @storing_for(Purpose.UPKEEP)
    async def delete(self, bucket: str, keys: Sequence[str], condition: Condition | None = None) -> None:
        """Delete objects in one commit, unless they have too many pieces for one."""
        await self._load_objects(bucket, keys)
        try:
            await self.commit(lambda change: change.delete(bucket, keys, condition))
        except LimitError:
            if len(keys) == 1:
                raise
            for half in keys[: len(keys) // 2], keys[len(keys) // 2 :]:
                await self.delete(bucket, half, condition)

    # -- multipart uploads ------------------------------------------------------------------------------------------------

    async def create_upload(self, bucket: str, key: str, meta: Mapping[str, str] = NOTHING) -> Upload:
        return await self.commit(lambda change: change.create_upload(bucket, key, meta, os.urandom(RANDOM_ID_BYTES)))

    async def put_part(
        self, bucket: str, key: str, upload_id: str, number: int, body: Body, meta: Mapping[str, str] = NOTHING
    ) -> Part:
        received, etag = body.take(), body.md5.hex()
        return await self.commit(lambda change: change.put_part(bucket, key, upload_id, number, received.data, etag, meta))

    async def copy_part(
        self,
        source: Object,
        bucket: str,
        key: str,
        upload_id: str,
        number: int,
        start: int = 0,
        stop: int | None = None,
        meta: Mapping[str, str] = NOTHING,
    ) -> Part:
        """Copy a range as a part. Stores no data, but reads it unless the source's ETag is its MD5."""
        stop = source.size if stop is None else stop
        if not 0 <= start <= stop <= source.size:
            raise InvalidArgument(f"bytes {start} to {stop} are not within the source's {source.size}")
        self.upload(bucket, key, upload_id)
        data, etag = Data(cut(source.extents, start, stop)), source.etag
        if source.part_sizes or data.size != source.size:
            md5 = hashlib.md5(usedforsecurity=False)
            async with aclosing(self.read(source, start, stop)) as chunks:
                async for chunk in chunks:
                    md5.update(chunk)
            etag = md5.hexdigest()
        await self._require_paid(data.extents)
        return await self.commit(lambda change: change.put_part(bucket, key, upload_id, number, data, etag, meta))

    async def complete_upload(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        parts: Sequence[tuple[int, str]],
        meta: Mapping[str, str] = NOTHING,
        condition: Condition | None = None,
    ) -> Object:
        """Complete an upload from part numbers and ETags. A repeated call returns the object, until that is replaced."""
        with suppress(NoSuchUpload):  # the commit tells whether this is a repetition
            numbers, stored = dict(parts), self.parts(bucket, key, upload_id, limit=PARTS_MAX).items
            extents = [extent for part in stored if part.number in numbers for extent in part.extents]
            await self._require_paid(extents)
            await self._packs.finish(self._packs_of(extents))
        return await self.commit(lambda change: change.complete_upload(bucket, key, upload_id, parts, meta, condition))

    @storing_for(Purpose.UPKEEP)
    async def abort_upload(self, bucket: str, key: str, upload_id: str) -> None:
        with suppress(BucketError):  # the commit tells
            parts = await self.loader.lookup(lambda: self.parts(bucket, key, upload_id, limit=PARTS_MAX))
            await self._load_pieces([extent for part in parts.items for extent in part.extents])
        while True:
            try:
                return await self.commit(lambda change: change.abort_upload(bucket, key, upload_id))
            except LimitError:
                await self.commit(lambda change: change.drop_parts(bucket, key, upload_id, ABORT_PARTS_MAX))

    async def commit(self, change: Callable[[Transaction], T]) -> T:
        """Run `change` in order with all others, and return its result once it is durable."""
        self._check_writer()
        with self.health.commits.attempt():
            result, vacated = await self._checkpoints.commit(lambda transaction: (change(transaction), transaction.vacated))
        self._removals.note(vacated)
        return result

    def _check_writer(self) -> None:
        if not self.is_writer:
            raise InputError("the buckets are open for reading only")
        if self._journal.failure is not None:
            raise self._journal.failure.with_traceback(None)


@asynccontextmanager
async def open_store(
    client: ClientSession,
    name: str = DEFAULT_STORE,
    options: PutOptions | None = None,
    *,
    read_only: bool = False,
    ask_ledger: bool = True,
    partial: bool = False,
    room_bytes: int = ROOM_BYTES,
    upkeep: bool = True,
    preload: Sequence[KeyRange] | None = None,
) -> AsyncIterator[Store]:
    """Open a store as its writer, creating it if needed and fencing the previous writer. `read_only` opens a snapshot instead.

    Without `ask_ledger`, a snapshot is read from the nodes that claim to hold the log, as on a network that has no ledger.
    With `partial`, a snapshot of a damaged store has the readable part, and `Store.missing` says what it lacks.
    `options` gives the class, term and price limit of packs. Stores that differ in `name` or `room_bytes` are unrelated.
    Without `upkeep`, a writer releases, compacts and renews nothing, and makes a checkpoint only when the log is full.
    With `preload`, only those keys of the index are read now. A lookup of others may raise NotLoaded: see `Store.loader`.

    Raises:
        InputError: the name is invalid. OutOfMoney. UnavailableError, RemoteError: the log cannot be read or opened now.
        Damaged: a part of the log or the index cannot be read. NotFoundError: there is a store, but its log has no anchor.
    """
    key = client.logs.key(name + LABEL_ENDING, room_bytes=room_bytes)
    async with AsyncExitStack() as stack:
        index = stack.enter_context(closing(BucketIndex(private_directory(client.home.spool_dir))))
        store = Store(client, key, index, BucketPacks(client, name, options or PutOptions()), room_bytes)
        stack.push_async_callback(store.close)
        if read_only:
            await store.load(ask_ledger=ask_ledger, partial=partial, preload=preload)
        else:
            await store.take_over(upkeep=upkeep, preload=preload)
        yield store
