"""A store of buckets: all buckets, objects and settings of one identity, encrypted on the network.

    async with open_client(home) as client, open_store(client) as store:
        await store.create_bucket("media")
        await store.put("media", "a.jpg", await store.receive(chunks))

Lookups are plain calls on a local copy, and show only what is durable. A change returns once it is durable; concurrent ones
share an append. Besides a BucketError it raises Fenced, OutOfMoney, or another DDSError after which it may have taken effect.
Source: docs/spec/buckets.md.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, closing
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from dds.client.buckets.bodies import Bodies, Body
from dds.client.buckets.checkpoints import Checkpoints
from dds.client.buckets.journal import MOVE_BYTES, Journal
from dds.client.buckets.layers import Layers
from dds.client.buckets.packs import Packs, paying
from dds.client.buckets.terms import Terms
from dds.client.buckets.upkeep import Upkeep
from dds.client.client import Client
from dds.client.log.holders import Holders
from dds.client.log.keys import LogKey
from dds.client.log.replay import Replay, read_log
from dds.client.pay.after_end import RECOVER
from dds.client.results import PutOptions
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError, LimitError, NotFoundError
from dds.primitives.units import MIB
from dds.protocol.buckets.changes import Condition, Data, Transaction, cut
from dds.protocol.buckets.errors import InvalidArgument
from dds.protocol.buckets.view import View
from dds.runtime.tasks import cancel_all
from dds.storage.client_state.bucket_index import BucketIndex
from dds.storage.homes.home import private_directory
from dds.wire.buckets import LABEL_ENDING, Bucket, Object, Part, Upload

T = TypeVar("T")
ROOM_BYTES: Final = 8 * MIB  # of the log. It is part of the log's identity: with another value, no store is found
LOGGED_SHARE: Final = 16  # a body goes into the log if so many of them fit
RANDOM_ID_BYTES: Final = 8
ABORT_PARTS_MAX: Final = 100  # in one commit, where an upload is too large for one
NOTHING: Final[Mapping[str, Any]] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class Status:
    objects: int
    size_bytes: int
    warnings: list[str]


class _CurrentRows:
    """Stops answering when the writer has stopped: its copy may be stale."""

    def __init__(self, index: BucketIndex, journal: Journal) -> None:
        self._index, self._journal = index, journal

    def get(self, key: bytes) -> bytes | None:
        return self._checked().get(key)

    def scan(self, start: bytes, stop: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        return self._checked().scan(start, stop, limit)

    def _checked(self) -> BucketIndex:
        if self._journal.failure is not None:
            raise self._journal.failure.with_traceback(None)
        return self._index


class Store(View):
    """Use `open_store`."""

    def __init__(self, client: Client, key: LogKey, index: BucketIndex, packs: Packs, room_bytes: int) -> None:
        self._client, self._key, self._packs = client, key, packs
        self._journal = Journal(client, key, index)
        super().__init__(_CurrentRows(index, self._journal))
        self._layers = Layers(key.signer.seed, index, packs)
        self._bodies = Bodies(key.signer.seed, index, packs, room_bytes // LOGGED_SHARE)
        self._checkpoints = Checkpoints(index, self._journal, packs, self._bodies, self._layers)
        terms, pieces_max = Terms(client, key, packs.options), room_bytes // (16 * MOVE_BYTES)
        self._upkeep = Upkeep(self, self._journal, self._checkpoints, packs, self._bodies, terms, pieces_max=pieces_max)
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def is_writer(self) -> bool:
        return bool(self._tasks)

    @property
    def turn(self) -> int:
        """The number of writers so far."""
        return self._journal.root.turn

    async def load(self, *, ask_ledger: bool) -> None:
        """For `open_store`: a snapshot."""
        if (seen := await (self._client.logs.read(self._key) if ask_ledger else self._read_by_claims())) is not None:
            root = self._journal.root_of(seen.note)
            await self._layers.load(root)
            self._journal.follow(root, seen.records, seen.end)

    async def _read_by_claims(self) -> Replay | None:
        key = self._key
        holders = Holders(self._client.network, None, key.anchor.segment, key.signer.public, key.room_bytes)
        return await read_log(holders) if await holders.find() else None

    async def take_over(self) -> None:
        """For `open_store`: become the writer."""
        logs, journal = self._client.logs, self._journal
        try:
            opened = await logs.open(self._key)
        except NotFoundError:
            if await asyncio.to_thread(self._client.catalog.content, anchor := self._key.anchor.content) is not None:
                hint = f"{RECOVER}; if its term has ended, start with empty buckets: dds rm --force {cid_text(anchor)}"
                raise NotFoundError("the log of the buckets, which this home has used, cannot be found", hint=hint) from None
            with paying():
                await logs.keep(self._key, self._packs.options, None)
            opened = await logs.open(self._key)
        journal.take(opened)
        root, records = journal.root_of(opened.note), await opened.replay()
        await self._layers.load(root)
        journal.follow(root, records, opened.end)
        self._packs.writer = replace(root, store=root.store or os.urandom(RANDOM_ID_BYTES), turn=root.turn + 1)
        await journal.truncate(opened.start, self._packs.writer, 0)  # needs no room, so a full log can be taken over
        await self._packs.adopt(self.packs())
        self._tasks = [asyncio.create_task(work) for work in (journal.run(), self._upkeep.keep_log_short(), self._upkeep.run())]

    async def close(self) -> None:
        await cancel_all(self._tasks)
        await self._checkpoints.close()
        await self._journal.close()
        await self._packs.close()

    def status(self) -> Status:
        totals = self.totals()
        return Status(totals.objects, totals.size_bytes, [*self._upkeep.warnings.values()])

    async def wait_fenced(self) -> None:
        """Until another writer has taken over, or the local copy has failed. Every call raises the reason from then on."""
        await self._journal.stopped.wait()

    async def maintain(self) -> None:
        """Make a checkpoint and a round of upkeep now. What fails in the round is in `status`."""
        self._check_writer()
        await self._checkpoints.make()
        await self._upkeep.round()

    # -- settings and buckets ---------------------------------------------------------------------------------------------

    async def set_setting(self, name: str, value: bytes | None) -> None:
        await self._commit(lambda change: change.set_setting(name, value))

    async def create_bucket(self, name: str, settings: Mapping[str, bytes] = NOTHING) -> Bucket:
        return await self._commit(lambda change: change.create_bucket(name, settings))

    async def configure_bucket(self, name: str, settings: Mapping[str, bytes | None]) -> Bucket:
        return await self._commit(lambda change: change.configure_bucket(name, settings))

    async def delete_bucket(self, name: str) -> None:
        """Aborts its uploads."""
        await self._commit(lambda change: change.delete_bucket(name))

    # -- objects ----------------------------------------------------------------------------------------------------------

    async def receive(self, chunks: AsyncIterable[bytes]) -> Body:
        """Of any size, in bounded memory. Nothing is visible before `put` or `put_part`."""
        self._check_writer()
        return await self._bodies.receive(chunks)

    async def put(
        self, bucket: str, key: str, body: Body, meta: Mapping[str, str] = NOTHING, condition: Condition | None = None
    ) -> Object:
        received = body.take()
        return await self._commit(lambda change: change.put(bucket, key, received.data, body.md5.hex(), meta, condition))

    def read(self, source: Object, start: int = 0, stop: int | None = None) -> AsyncGenerator[bytes, None]:
        """Bytes [start, stop). Called with no `await` since `head`, it is not disturbed by an overwrite or a deletion."""
        return self._bodies.read(source.extents, start, source.size if stop is None else stop)

    async def copy(
        self, source: Object, bucket: str, key: str, meta: Mapping[str, str], condition: Condition | None = None
    ) -> Object:
        return await self._commit(lambda change: change.copy(source, bucket, key, meta, condition))

    async def set_meta(self, bucket: str, key: str, meta: Mapping[str, str | None]) -> Object:
        return await self._commit(lambda change: change.set_meta(bucket, key, meta))

    async def delete(self, bucket: str, keys: Sequence[str], condition: Condition | None = None) -> None:
        """In one commit, unless the objects have too many pieces for one."""
        try:
            await self._commit(lambda change: change.delete(bucket, keys, condition))
        except LimitError:
            if len(keys) == 1:
                raise
            for half in keys[: len(keys) // 2], keys[len(keys) // 2 :]:
                await self.delete(bucket, half, condition)

    # -- multipart uploads ------------------------------------------------------------------------------------------------

    async def create_upload(self, bucket: str, key: str, meta: Mapping[str, str] = NOTHING) -> Upload:
        return await self._commit(lambda change: change.create_upload(bucket, key, meta, os.urandom(RANDOM_ID_BYTES)))

    async def put_part(
        self, bucket: str, key: str, upload_id: str, number: int, body: Body, meta: Mapping[str, str] = NOTHING
    ) -> Part:
        received, etag = body.take(), body.md5.hex()
        return await self._commit(lambda change: change.put_part(bucket, key, upload_id, number, received.data, etag, meta))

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
        """Stores no data, but reads it unless the source's ETag is its MD5."""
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
        return await self._commit(lambda change: change.put_part(bucket, key, upload_id, number, data, etag, meta))

    async def complete_upload(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        parts: Sequence[tuple[int, str]],
        meta: Mapping[str, str] = NOTHING,
        condition: Condition | None = None,
    ) -> Object:
        """`parts`: numbers and ETags. Repeating it returns the object, until that is replaced."""
        return await self._commit(lambda change: change.complete_upload(bucket, key, upload_id, parts, meta, condition))

    async def abort_upload(self, bucket: str, key: str, upload_id: str) -> None:
        while True:
            try:
                return await self._commit(lambda change: change.abort_upload(bucket, key, upload_id))
            except LimitError:
                await self._commit(lambda change: change.drop_parts(bucket, key, upload_id, ABORT_PARTS_MAX))

    async def _commit(self, change: Callable[[Transaction], T]) -> T:
        self._check_writer()
        return await self._checkpoints.commit(change)

    def _check_writer(self) -> None:
        if not self.is_writer:
            raise InputError("the buckets are open for reading only")
        if self._journal.failure is not None:
            raise self._journal.failure.with_traceback(None)


@asynccontextmanager
async def open_store(
    client: Client,
    name: str = "default",
    options: PutOptions | None = None,
    *,
    read_only: bool = False,
    ask_ledger: bool = True,
    room_bytes: int = ROOM_BYTES,
) -> AsyncIterator[Store]:
    """Creates the store if there is none, and fences its earlier writer. With `read_only`, a snapshot that disturbs nobody.
    Without `ask_ledger` a snapshot is read from the nodes that claim to hold the log, as on a network that has no ledger.
    `options`: class, term and price limit of what is stored. Stores that differ in `name` or `room_bytes` are unrelated.

    Raises:
        InputError: not a name. OutOfMoney. UnavailableError, RemoteError: the log or a layer cannot be read now.
        NotFoundError: this home knows a store whose log is gone.
    """
    key = client.logs.key(name + LABEL_ENDING, room_bytes=room_bytes)
    async with AsyncExitStack() as stack:
        index = stack.enter_context(closing(BucketIndex(private_directory(client.home.spool_dir))))
        store = Store(client, key, index, Packs(client, name, options or PutOptions()), room_bytes)
        stack.push_async_callback(store.close)
        await (store.load(ask_ledger=ask_ledger) if read_only else store.take_over())
        yield store
