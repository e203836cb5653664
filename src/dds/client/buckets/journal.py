"""The one writer of a store: commits changes to its log in batches, and only then applies them to the local index.

One task evaluates the requests in order, so they are serializable. After an append or a truncation whose outcome is unknown,
nothing is evaluated until the log has been opened and read again. Source: docs/spec/buckets.md, "Writing".
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from dds.client.client import Client
from dds.client.log.keys import LogKey
from dds.client.log.replay import Logged
from dds.client.log.writer import Log
from dds.primitives.errors import DDSError, LimitError, LogFenced, StorageError, UnavailableError
from dds.primitives.units import KIB
from dds.protocol.buckets.changes import Overlay, Transaction
from dds.protocol.buckets.errors import Fenced
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire.buckets import Commit, Root, from_records, seal, to_records, unseal
from dds.wire.catalog import SALT_BYTES
from dds.wire.log import RECORD_BYTES_MAX

T = TypeVar("T")
log = logging.getLogger(__name__)

CHECK_S: Final = 10.0  # how long an idle writer may serve reads after another has taken over
BATCH_BYTES_MAX: Final = 768 * KIB  # but for a single larger request
BATCH_EXTRA_BYTES: Final = 4 * KIB  # for encryption and the log's own framing
MOVE_BYTES: Final = 128  # of the log, reserved for packing each piece in it
CHECKPOINT_BYTES: Final = 16 * KIB  # reserved for the rest of the commit that moves them
BODY_EIGHTHS: Final = 7  # of the log, bodies may fill so much: deleting must work when no checkpoint can be paid for


class NoRoom(UnavailableError):
    """The log is full until the next checkpoint. Nothing has changed."""


@dataclass(slots=True)
class _Request:
    change: Callable[[Transaction], Any]
    is_checkpoint: bool
    done: asyncio.Future[Any]
    result: object = None
    error: Exception | None = None


class Journal:
    """Call `take` or `follow` first. A writer then keeps `run` running."""

    def __init__(self, client: Client, key: LogKey, index: BucketIndex) -> None:
        self._client, self._key, self._secret, self._index = client, key, key.signer.seed, index
        self._log: Log | None = None
        self._queue: deque[_Request] = deque()
        self._waiting, self._settling, self._logged = asyncio.Event(), asyncio.Lock(), 0
        self.root = Root()
        self.end = 0  # the position in the log up to which the index has every record
        self.failure: DDSError | None = None  # for good
        self.stopped, self.half_full = asyncio.Event(), asyncio.Event()

    def root_of(self, note: bytes) -> Root:
        return unseal(self._secret, Root, note) if note else Root()

    def follow(self, root: Root, records: Iterable[Logged], end: int) -> None:
        """The index has the layers of `root`."""
        for commit in self._commits(records):
            self._apply(commit)
        self.root, self.end = root, end

    def take(self, opened: Log) -> None:
        self._log = opened

    async def close(self) -> None:
        self._stop(_closed())
        if self._log is not None:
            await self._log.close()

    async def commit(self, change: Callable[[Transaction], T], *, is_checkpoint: bool = False) -> T:
        """What `change` returns, once its changes are durable; or what it raises.

        Raises:
            NoRoom, LimitError, Fenced: nothing has changed. Any other DDSError: it may have.
        """
        if self.failure is not None:
            raise self.failure
        done: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._queue.append(_Request(change, is_checkpoint, done))
        self._waiting.set()
        return await done

    async def truncate(self, position: int, root: Root, stamp: int) -> None:
        """Replace the records below `position`, and so the bodies up to the local `stamp`, by `root`. Raises as `commit`."""
        assert self._log is not None
        self._index.drop_bodies(stamp)  # they are packed, whatever happens here
        self._logged = self._index.count_bodies()
        async with self._settling:
            try:
                await self._log.truncate(position, seal(self._secret, os.urandom(SALT_BYTES), root))
            except LogFenced:
                self._stop(Fenced())
                raise Fenced from None
            self.root = root

    async def run(self) -> None:
        while self.failure is None:
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_S):
                    await self._waiting.wait()
            self._waiting.clear()
            batch: list[_Request] = []
            try:
                await self._serve(batch)
            except DDSError as error:
                self._fail(batch, error)
            except BaseException:
                self._stop(_closed())
                self._fail(batch, _closed())
                raise
            finally:
                for request in batch:
                    _answer(request)

    async def _serve(self, batch: list[_Request]) -> None:
        assert self._log is not None
        if not self._log.is_open:
            async with self._settling:
                await self._reopen()
        elif not self._queue:
            await self._log.check()
            return
        commit = self._evaluate(batch)
        if commit.changes:
            records = to_records(seal(self._secret, os.urandom(SALT_BYTES), commit), RECORD_BYTES_MAX)
            for record in records:
                position = await self._log.append(record)
            self._apply(commit)
            self.end = position + 1
        if 2 * self._used_bytes() >= self._log.room_bytes:
            self.half_full.set()
        if self._queue:
            self._waiting.set()

    def _evaluate(self, batch: list[_Request]) -> Commit:
        """Move requests from the queue to `batch`. Each sees the changes of those before it."""
        rows, now_ms, size = Overlay(self._index), self._client.network.now_ms(), 0
        bodies: dict[bytes, bytes] = {}
        while self._queue and size < BATCH_BYTES_MAX:
            request, transaction = self._queue.popleft(), Transaction(rows, now_ms)
            if request.done.cancelled():
                continue
            batch.append(request)
            try:
                request.result = request.change(transaction)
                size += self._admit(transaction, size, is_checkpoint=request.is_checkpoint)
            except Exception as error:  # the caller's own condition may raise anything, and gets it back
                request.error = error
            else:
                rows.changes.update(transaction.changes)
                bodies.update(transaction.bodies)
        return Commit(rows.changes, bodies)

    def _admit(self, transaction: Transaction, batched_bytes: int, *, is_checkpoint: bool) -> int:
        """How much of the log it takes."""
        assert self._log is not None
        size, room = transaction.size_bytes + MOVE_BYTES * len(transaction.bodies), self._log.room_bytes
        if is_checkpoint or not size:
            return size
        if 2 * size > room:
            raise LimitError(f"this request changes {size:,} bytes of the bucket index", hint="change less at once")
        limit = room * BODY_EIGHTHS // 8 if transaction.bodies else room - CHECKPOINT_BYTES
        if self._used_bytes() + batched_bytes + size + BATCH_EXTRA_BYTES > limit:
            raise NoRoom("the log of the buckets is full")
        return size

    def _used_bytes(self) -> int:
        assert self._log is not None
        return self._log.used_bytes + MOVE_BYTES * self._logged

    def _apply(self, commit: Commit) -> None:
        try:
            self._index.apply(commit.changes, commit.bodies)
        except StorageError as error:  # the copy is unusable, but the network has everything
            self._stop(error)
            raise
        self._logged += len(commit.bodies)

    async def _reopen(self) -> None:
        """Look first: opening would fence a writer that has taken over meanwhile."""
        if (seen := await self._client.logs.read(self._key)) is not None:
            self._own_root(seen.note)
        opened = await self._client.logs.open(self._key)
        try:
            root, records = self._own_root(opened.note), await opened.replay()
            self.follow(root, (each for each in records if each.position >= self.end), opened.end)
        except BaseException:
            await opened.close()
            raise
        self._log = opened

    def _own_root(self, note: bytes) -> Root:
        if (root := self.root_of(note)).turn > self.root.turn:
            raise Fenced
        return root

    def _commits(self, records: Iterable[Logged]) -> Iterable[Commit]:
        return (unseal(self._secret, Commit, sealed) for sealed in from_records(each.data for each in records))

    def _fail(self, batch: list[_Request], error: DDSError) -> None:
        """Refusals fail too, since they may rest on changes that were lost. So does the queue, or its waits would add up."""
        if isinstance(error, LogFenced | Fenced):
            error = Fenced()
            self._stop(error)
        log.warning("the log of the buckets failed: %s", error.message)
        batch.extend(self._queue)
        self._queue.clear()
        for request in batch:
            request.error = error

    def _stop(self, error: DDSError) -> None:
        self.failure = self.failure or error
        self.stopped.set()
        while self._queue:
            request = self._queue.popleft()
            request.error = error
            _answer(request)


def _closed() -> DDSError:
    return UnavailableError("the store of buckets is closed")


def _answer(request: _Request) -> None:
    if request.done.done():
        return
    if request.error is None:
        request.done.set_result(request.result)
    else:
        request.done.set_exception(request.error)
