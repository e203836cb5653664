"""The one writer of a store: commits changes to its log in batches, and only then applies them to the local index.

One task evaluates the requests in order, so they are serializable. No request is answered before the log's holders have
confirmed that this writer is current. After an append or a truncation whose outcome is unknown, nothing is evaluated until the
log has been opened and read again. Source: docs/spec/buckets.md, "Writing".
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeVar

from dds.client.buckets.finding import read_commits, tip_of
from dds.client.replicated.log.keys import LogKey
from dds.client.replicated.log.writer import Log
from dds.client.session import ClientSession
from dds.primitives.errors import DDSError, LimitError, LogFenced, NotEnoughNodes, RemoteError, StorageError, UnavailableError
from dds.primitives.units import KIB
from dds.protocol.buckets.changes import Overlay, Transaction
from dds.protocol.buckets.continuity import InDoubt, Stretch, Verdict, compare, is_taken_over
from dds.protocol.buckets.errors import Fenced, Outdated
from dds.protocol.buckets.short_commits import expand, shorten
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire.buckets import BUCKET, COMPACTED, OBJECT, SETTING, Commit, Root, root_of, seal, to_records
from dds.wire.catalog import SALT_BYTES
from dds.wire.log import RECORD_BYTES_MAX

T = TypeVar("T")
log = logging.getLogger(__name__)

CHECK_S: Final = 10.0  # how long an idle writer may serve reads after another has taken over
YIELD_S: Final = 3.0  # time for a new writer to raise the turn, before this one reopens the log
ATTEMPTS_MAX: Final = 3  # per write, if another writer opens the log but does not take over
BATCH_BYTES_MAX: Final = 768 * KIB  # a single request may be larger
BATCH_EXTRA_BYTES: Final = 4 * KIB  # for encryption and the log's own framing
MOVE_BYTES: Final = 128  # log space reserved for packing each logged piece
CHECKPOINT_BYTES: Final = 16 * KIB  # reserved for the rest of the commit that moves them
BODY_EIGHTHS: Final = 7  # the share of the log that bodies may fill: deletes must work when no checkpoint can be paid for
REQUEST_EIGHTHS: Final = 6  # the share that one request may fill with its history; half of the log without


class NoRoom(UnavailableError):
    """The log is full until the next checkpoint. Nothing has changed."""


class Cut(NamedTuple):
    """The point at which a checkpoint began."""

    root: Root
    position: int  # in the log
    stamp: int  # of the index
    losses: int


@dataclass(slots=True)
class _Request:
    change: Callable[[Transaction], Any]
    is_checkpoint: bool
    done: asyncio.Future[Any]
    result: object = None
    error: Exception | None = None


class Journal:
    """A writer calls `take`, then `follow`, and keeps `run` running. A reader calls only `follow`."""

    def __init__(self, client: ClientSession, key: LogKey, index: BucketIndex) -> None:
        self._client, self.key, self._secret, self._index = client, key, key.signer.seed, index
        self._log: Log | None = None
        self._queue: deque[_Request] = deque()
        self._waiting, self._settling, self._logged = asyncio.Event(), asyncio.Lock(), 0
        self.root = Root()
        self.end = 0  # the index has every record before this log position
        self.failure: DDSError | None = None  # permanent
        self.is_failing = False  # the last append or check of the log failed; an idle writer keeps checking
        self.stopped, self.half_full, self.advanced = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.lacks_changes = False  # holders have lost a part of the log, so only a checkpoint makes the index durable again
        self.start = self._losses = 0
        self._in_doubt, self._contested_until = InDoubt(), 0
        self.is_out_of_money = False  # the last checkpoint could not be paid for
        self.changed_stamp = 0  # of the last change to an object, bucket or setting that only the log has; 0: there is none
        self.compacted_stamp = 0  # the same for the row COMPACTED
        self.history_since_ms: int | None = None  # commits may name the versions that ended later; None: they name none

    @property
    def is_root_final(self) -> bool:
        """Whether the root is safe from an unacknowledged truncation that would replace it with other layers."""
        return self.start >= self._contested_until and not self.lacks_changes

    @property
    def free_bytes(self) -> int:
        """The size of the largest transaction without bodies that needs no checkpoint."""
        assert self._log is not None
        return self._log.room_bytes - CHECKPOINT_BYTES - BATCH_EXTRA_BYTES - self._used_bytes()

    def follow(self, stretch: Stretch, commits: Iterable[Commit]) -> list[str]:
        """Apply commits from the log, and describe what they name in vain. The index must have the layers of the root."""
        missing = []
        for commit in commits:
            missing += self._apply(commit)
        self.root, self.start, self.end = stretch
        self.advanced.set()
        return missing

    def take(self, opened: Log) -> None:
        self._log, self._contested_until = opened, opened.end

    async def close(self) -> None:
        self._stop(_closed())
        if self._log is not None:
            await self._log.close()

    async def commit(self, change: Callable[[Transaction], T], *, is_checkpoint: bool = False) -> T:
        """Run `change` and return its result once its changes are durable. Its exceptions propagate.

        Raises:
            NoRoom, LimitError: nothing has changed. After any other DDSError the change may have taken effect.
        """
        if self.failure is not None:
            raise self.failure
        done: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._queue.append(_Request(change, is_checkpoint, done))
        self._waiting.set()
        return await done

    async def cut(self) -> Cut:
        """Mark the start of a checkpoint. Raises as `commit`."""
        await self._settle()
        return Cut(self.root, self.end, self._index.stamp, self._losses)

    async def truncate(self, cut: Cut, root: Root) -> None:
        """Replace the records and bodies before `cut` by `root`. Raises as `commit`."""
        self._index.drop_bodies(cut.stamp)  # they are packed, even if the truncation fails
        self._logged = self._index.count_bodies()
        for _ in range(ATTEMPTS_MAX - 1):
            with suppress(LogFenced):
                return await self._truncate(cut, root)
            await self._settle()
        return await self._truncate(cut, root)

    async def _truncate(self, cut: Cut, root: Root) -> None:
        async with self._settling:
            assert self._log is not None
            if cut.losses != self._losses:
                raise UnavailableError("holders lost a part of the log during a checkpoint")
            self._in_doubt = self._in_doubt._replace(root=root)
            self._contested_until = max(self._contested_until, cut.position)
            await self._log.truncate(cut.position, seal(self._secret, os.urandom(SALT_BYTES), root))
            self._in_doubt = self._in_doubt._replace(root=None)
            self.root, self.lacks_changes = root, False
            self.start = self._contested_until = cut.position
            if self.changed_stamp <= cut.stamp:
                self.changed_stamp = 0
            if self.compacted_stamp <= cut.stamp:
                self.compacted_stamp = 0
            self.advanced.set()

    async def _settle(self) -> None:
        await self.commit(lambda _: None)

    async def run(self) -> None:
        while self.failure is None:
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_S):
                    await self._waiting.wait()
            self._waiting.clear()
            batch: list[_Request] = []
            try:
                await self._serve(batch)
                self.is_failing = False
            except DDSError as error:
                self.is_failing = True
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
            await self._reopen()
        commit = self._evaluate(batch)
        for attempt in range(1, ATTEMPTS_MAX + 1):
            try:
                await self._write(commit)
                break
            except LogFenced:
                is_done = await self._reopen(may_be_fenced=True) or not commit.changes
                if self.lacks_changes or (attempt == ATTEMPTS_MAX and not is_done):
                    raise
                if is_done:
                    break
            except DDSError:
                self._waiting.set()  # reopen the log at once: until then reads may be stale
                raise
        if self.lacks_changes or 2 * self._used_bytes() >= self._log.room_bytes:
            self.half_full.set()
        if self._queue:
            self._waiting.set()

    async def _write(self, commit: Commit) -> None:
        assert self._log is not None
        if not commit.changes:  # a refusal, or a decision to release packs, must not rest on an outdated index either
            await self._log.check()
            return
        records = to_records(seal(self._secret, os.urandom(SALT_BYTES), commit), RECORD_BYTES_MAX)
        self._in_doubt = self._in_doubt._replace(records=records)
        for record in records:
            position = await self._log.append(record)
        self._in_doubt = self._in_doubt._replace(records=())
        self._apply(commit)
        self.end = position + 1
        self.advanced.set()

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
            except Exception as error:  # the caller's condition may raise anything; it is passed back
                request.error = error
            else:
                rows.changes.update(transaction.changes)
                bodies.update(transaction.bodies)
        commit = Commit(rows.changes, bodies)
        if self.history_since_ms is not None:
            commit = shorten(self._index, commit, now_ms, self.history_since_ms)
            assert expand(self._index, commit) == (rows.changes, [])
        return commit

    def _admit(self, transaction: Transaction, batched_bytes: int, *, is_checkpoint: bool) -> int:
        """Check that the transaction fits into the log, and return its size there."""
        assert self._log is not None
        size, room = transaction.size_bytes + MOVE_BYTES * len(transaction.bodies), self._log.room_bytes
        if is_checkpoint or not size:
            return size
        if 2 * (size - transaction.history_bytes) > room or size > room * REQUEST_EIGHTHS // 8:
            raise LimitError(f"this request changes {size:,} bytes of the bucket index", hint="change less at once")
        used = self._used_bytes() + batched_bytes + BATCH_EXTRA_BYTES
        limit = room * BODY_EIGHTHS // 8
        if not transaction.bodies:
            if self.is_out_of_money and used + size > limit:  # history would use up the room that deletions need
                size -= transaction.history_bytes
                transaction.drop_history()
            limit = room - CHECKPOINT_BYTES
        if self.lacks_changes or used + size > limit:
            raise NoRoom("the log of the buckets is full")
        return size

    def _used_bytes(self) -> int:
        assert self._log is not None
        return self._log.used_bytes + MOVE_BYTES * self._logged

    def _apply(self, commit: Commit) -> list[str]:
        try:
            changes, missing = expand(self._index, commit)
            self._index.apply(changes, commit.bodies)
        except StorageError as error:  # the copy is unusable, but the network has everything
            self._stop(error)
            raise
        self._logged += len(commit.bodies)
        if any(row.startswith((OBJECT, BUCKET, SETTING)) for row in changes):
            self.changed_stamp = self._index.stamp
        if COMPACTED in changes:
            self.compacted_stamp = self._index.stamp
        return missing

    async def _reopen(self, *, may_be_fenced: bool = False) -> bool:
        """Reopen the log, and return whether the commit that was in doubt has taken effect."""
        async with self._settling:
            await self._check_turn()
            if may_be_fenced:
                await asyncio.sleep(self._client.network.connections.wait_s(YIELD_S))
                await self._check_turn()
            opened = await self._client.logs.open(self.key)
            try:
                has_effect = await self._catch_up(opened)
            except BaseException:
                await opened.close()
                raise
            self._log, self._in_doubt = opened, InDoubt()
            return has_effect

    async def _check_turn(self) -> None:
        """Raise Fenced if another writer has taken over. Does not open the log, which would fence that writer."""
        try:
            seen = await self._client.logs.read_what_is_left(self.key)
        except RemoteError:  # another machine may still reach the ledger
            with suppress(NotEnoughNodes):
                if is_taken_over(self.root, root_of(self._secret, (await tip_of(self._client, self.key))[0])):
                    raise Fenced from None
            raise
        if seen is not None and is_taken_over(self.root, root_of(self._secret, seen.note)):
            raise Fenced

    async def _catch_up(self, opened: Log) -> bool:
        own, found = (
            Stretch(self.root, self.start, self.end),
            Stretch(root_of(self._secret, opened.note), opened.start, opened.end),
        )
        left = await opened.salvage()
        later = [each for each in left.records if each.position >= self.end]
        match compare(own, self._in_doubt, found, [each.data for each in later], has_gaps=bool(left.gaps)):
            case Verdict.TAKEN_OVER:
                raise Fenced
            case Verdict.MOVED_ON:
                raise Outdated
            case Verdict.WENT_BACK:
                log.warning("holders have lost a part of the log of the buckets: storing it again")
                self.lacks_changes, self._losses, found = True, self._losses + 1, found._replace(root=self.root)
        commits, _ = read_commits(self._secret, later)
        self.follow(found, commits)
        return bool(commits)

    def _fail(self, batch: list[_Request], error: DDSError) -> None:
        """Fail the batch, including refusals, which may rest on lost changes. Fail the queue too, or its waits would add up."""
        if isinstance(error, Fenced | Outdated):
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
