"""The writer of a log: fences its predecessors, then appends in batches, one at a time.

A batch is sent at once if none is in flight, and otherwise collects the records that arrive meanwhile. The outcome of a failed
write is unknown, so the writer closes; reopening the log decides it. When new holders seal its epoch, the writer renews the
epoch and repeats the write. Source: docs/spec/log.md, "Writing".
"""

from __future__ import annotations

import asyncio
import random
import secrets
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from dds.client.discovery.network import Network
from dds.client.replicated.log.holders import Answers, Holders, check_writer
from dds.client.replicated.log.keys import LogKey
from dds.client.replicated.log.replay import Chain, Logged, Salvage, read_chain
from dds.primitives.errors import DDSError, InputError, LimitError, LogFenced, LogFull, LogSealed, UnavailableError
from dds.protocol.log import (
    NO_FENCE,
    RANDOM_BITS,
    Marks,
    Progress,
    Tail,
    copies_on,
    first_position,
    marks_of,
    next_epoch,
    renewed_epoch,
    tail_of,
)
from dds.wire.log import (
    BATCH_OVERHEAD_BYTES,
    BODY_BYTES_MAX,
    NOTE_BYTES_MAX,
    RECORD_BYTES_MAX,
    Fence,
    Mark,
    Point,
    Post,
    Record,
    Report,
    VerifiedBatch,
    record_bytes,
    sign_batch,
    signed,
)

FENCE_ATTEMPTS_MAX: Final = 6
FENCE_PAUSE_S: Final = 0.1  # the longest pause is this times the attempts so far
RENEWALS_AT_ONCE_MAX: Final = 8  # for one write; each new holder may seal the epoch once
BODY_FRAME_BYTES: Final = 8
GROUP_MS: Final = 60_000  # the interval at which a writer reads the holders from the ledger again


class Log:
    """Use `client.logs.open`."""

    def __init__(self, network: Network, key: LogKey, holders: Holders) -> None:
        self.room_bytes = key.room_bytes
        self._network, self._key, self._holders = network, key, holders
        self._fence, self._marks, self._tail = NO_FENCE, Marks(), Tail(0, Point())
        self._progress = Progress(0, None)  # as of the last write that was begun
        self._is_settled = False  # a write of this epoch is acknowledged, so no other tail can win
        self._begins: list[Point] = []  # the known batch starts
        self._queue: deque[tuple[Record, asyncio.Future[int]]] = deque()
        self._turn = asyncio.Lock()
        self._flushing: asyncio.Task[None] | None = None
        self._finding: asyncio.Task[None] | None = None
        self._found_ms = network.now_ms()
        self._failure: DDSError | None = None

    @property
    def start(self) -> int:
        return self._marks.start.position

    @property
    def end(self) -> int:
        return self._tail.end.position

    @property
    def note(self) -> bytes:
        return self._marks.truncation.value.note

    @property
    def used_bytes(self) -> int:
        return self._tail.end.offset - self._marks.start.offset

    @property
    def is_unused(self) -> bool:
        """Whether the log has never had a record."""
        return not self._tail.end.offset

    @property
    def is_open(self) -> bool:
        return self._failure is None

    @property
    def holders(self) -> Holders:
        return self._holders

    # -- opening ----------------------------------------------------------------------------------------------------------

    async def open(self, *, settle: bool) -> None:
        """See `Logs.open`."""
        for left in reversed(range(RENEWALS_AT_ONCE_MAX)):
            try:
                await self._recover(await self._fence_holders())
                break
            except LogSealed:
                if not left:
                    raise
        if not self.end:
            self._tail = Tail(0, Point(first_position(self._fence.value.epoch)))
            await self._mark(self._tail.end, b"")
        elif settle:
            await self._mark(self._marks.start, self.note)

    async def _recover(self, answers: Answers) -> None:
        """Find the tail, and give its batch m + 1 copies."""
        holders = self._holders
        while (tail := tail_of(answers.values())).header is not None:
            with_it = {node: each for node, each in answers.items() if each.tail == tail.header}
            if copies_on(holders.group, with_it) >= holders.copies:
                break
            pages = [page async for page in holders.fetch(dict.fromkeys(with_it, (tail.header.id,)))]
            if pages:  # it becomes part of the log, whether it was acknowledged or not
                await holders.write(self._fence, marks_of(answers.values()), pages[0][0].raw)
                break
            answers = {node: each for node, each in answers.items() if node not in with_it}
            if not self._may_write(answers):
                raise self._too_few(answers)
        self._tail, self._marks = tail, marks_of(answers.values())

    def _may_write(self, answers: Answers) -> bool:
        """A write needs m + 1 holders. If fewer answered, one that takes it may have a tail that the writer has not seen."""
        return self._holders.has_quorum(answers) and copies_on(self._holders.group, answers) >= self._holders.copies

    def _too_few(self, answers: Answers) -> DDSError:
        return self._holders.too_few(answers, self._holders.copies if self._holders.has_quorum(answers) else 0)

    async def _offer_fence(self, epoch: int) -> Answers:
        holders = self._holders
        self._fence = signed(self._key.signer, self._network.name, Fence(epoch))
        answers = await holders.survey(Report.TAIL, self._fence.raw, is_enough=self._may_write, thorough=True)
        if self._network.configured_ledger() is not None:
            await holders.find()  # a node that was replaced meanwhile must not count
        return answers

    async def _fence_holders(self) -> Answers:
        holders, highest, is_searched = self._holders, self._fence.value.epoch, False
        for attempt in range(FENCE_ATTEMPTS_MAX):
            epoch = next_epoch(highest, self._network.now_ms(), secrets.randbits(RANDOM_BITS))
            answers = await self._offer_fence(epoch)
            highest = max([epoch, *(each.fence.value.epoch for each in answers.values())])
            answers = {node: each for node, each in answers.items() if each.fence.value.epoch == epoch}
            if highest > epoch:
                await asyncio.sleep(random.SystemRandom().uniform(0, attempt * FENCE_PAUSE_S))
            elif self._may_write(answers):
                return answers
            elif is_searched or not await holders.find(thorough=True):
                raise self._too_few(answers)
            else:
                is_searched = True
        raise LogFenced(f"other writers keep opening the log {self._key.label}", hint="stop one of them")

    async def _renew(self) -> None:
        """Continue in the next epoch, with the holders that the ledger names now. No other writer can have intervened."""
        holders = self._holders
        await holders.find(thorough=True)
        for _ in range(FENCE_ATTEMPTS_MAX):
            epoch, asked = renewed_epoch(self._fence.value.epoch), holders.group
            answers = await self._offer_fence(epoch)
            for replica in answers.values():
                check_writer(self._progress, replica, epoch)
            answers = {node: each for node, each in answers.items() if each.fence.value.epoch == epoch}
            if self._may_write(answers):
                return
            if holders.group == asked:
                break
        raise self._too_few(answers)

    async def _renewing(self, write: Callable[[], Awaitable[None]]) -> None:
        for _ in range(RENEWALS_AT_ONCE_MAX):
            with suppress(LogSealed):
                return await write()
            await self._renew()
        return await write()

    async def _write(self, marks: Marks, batch: VerifiedBatch | None = None, *, to_all: bool = False) -> None:
        header, raw = (None, None) if batch is None else (batch.header, batch.raw)
        self._progress = Progress(self._fence.value.epoch, self.end, header, marks.newest.value)
        await self._holders.write(self._fence, marks, raw, to_all=to_all, writer=self._progress)

    async def replay(self) -> list[Logged]:
        """The records from `start` to `end`.

        Raises:
            NotEnoughNodes, LogIncomplete: too few holders answer.
        """
        return (await self._read()).whole().salvage.records

    async def salvage(self) -> Salvage:
        """As `replay`, but report missing batches as gaps instead of raising. Truncating past a gap gives it up."""
        return (await self._read()).salvage

    async def _read(self) -> Chain:
        async with self._turn:
            found = await read_chain(self._holders, (self._tail, self._marks.truncation.value))
            self._begins = [each.header.begin for each in found.batches]
            return found

    # -- appending --------------------------------------------------------------------------------------------------------

    async def append(self, data: bytes, post: Post | None = None) -> int:
        """Append a record, and return its position once m + 1 holders have it on disk. Calls return in order.

        Raises:
            LogFull: nothing was written; truncate, and try again. LimitError: the record is too large.
            LogFenced, LogBehind, UnavailableError, RemoteError: the log is closed now, and the record may or may not be in it.
        """
        record = Record(data, post)
        self._check_open()
        if record_bytes(record) > record_bytes(Record(b"")) + RECORD_BYTES_MAX:
            raise LimitError(f"a record of a log has at most {RECORD_BYTES_MAX:,} bytes")
        done: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._queue.append((record, done))
        if self._flushing is None or self._flushing.done():
            self._flushing = asyncio.create_task(self._flush())
        return await done

    async def _flush(self) -> None:
        taken: list[tuple[Record, asyncio.Future[int]]] = []
        try:
            while self._queue:
                async with self._writing():
                    if not (taken := self._take()):
                        continue
                    begin = self._tail.end
                    await self._renewing(partial(self._write_batch, [record for record, _ in taken]))
                for position, (_, done) in enumerate(taken, begin.position):
                    if not done.done():
                        done.set_result(position)
        except BaseException as error:
            for _, done in (*taken, *self._queue):
                if not done.done():
                    done.set_exception(error if isinstance(error, Exception) else _interrupted())
            self._queue.clear()
            if not isinstance(error, DDSError):
                raise

    async def _write_batch(self, records: list[Record]) -> None:
        epoch, begin = self._fence.value.epoch, self._tail.end
        batch = sign_batch(self._key.signer, self._network.name, epoch, self._tail.parent, begin, records)
        await self._write(self._marks, batch)
        self._tail, self._is_settled = Tail(epoch, batch.header.end), True
        self._begins.append(begin)

    def _take(self) -> list[tuple[Record, asyncio.Future[int]]]:
        """Take the next batch from the queue. Records that do not fit into the log are refused."""
        taken, size = [], BODY_FRAME_BYTES
        while self._queue and size + (more := record_bytes(self._queue[0][0])) <= BODY_BYTES_MAX:
            record, done = self._queue.popleft()
            if done.cancelled():
                continue
            if self.used_bytes + BATCH_OVERHEAD_BYTES + size + more > self.room_bytes:
                done.set_exception(LogFull(f"the log {self._key.label} is full", hint="truncate it after a checkpoint"))
            else:
                taken.append((record, done))
                size += more
        return taken

    # -- marks ------------------------------------------------------------------------------------------------------------

    async def truncate(self, position: int, note: bytes = b"") -> None:
        """Atomically drop the records below `position` and store `note`. A call that fails may still take effect.

        Raises:
            InputError: the position is not between `start` and `end`. LimitError: the note is too long. Otherwise as `append`.
        """
        if len(note) > NOTE_BYTES_MAX:
            raise LimitError(f"the note of a log has at most {NOTE_BYTES_MAX:,} bytes")
        if not self.start <= position <= self.end:
            raise InputError(f"cannot truncate at {position}: the log reaches from {self.start} to {self.end}")
        async with self._writing():
            if position < self.start:  # overtaken by another call
                return
            if not self._is_settled:
                await self._mark(self._marks.start, self.note)
            points = (self._marks.start, *self._begins, self._tail.end)
            await self._mark(Point(position, max(each.offset for each in points if each.position <= position)), note)
            self._begins = [each for each in self._begins if each.position > position]

    async def check(self) -> None:
        """Verify that no other writer had opened the log before this call. Raises as `append`."""
        async with self._writing():
            await self._renewing(partial(self._write, self._marks))

    async def _mark(self, start: Point, note: bytes) -> None:
        await self._renewing(partial(self._write_mark, start, note))

    async def _write_mark(self, start: Point, note: bytes) -> None:
        epoch, newest = self._fence.value.epoch, self._marks.newest.value
        mark = Mark(epoch, newest.serial + 1 if newest.epoch == epoch else 0, self._tail.parent, start, self._tail.end, note)
        marks = self._marks.merge([signed(self._key.signer, self._network.name, mark)])
        await self._write(marks, to_all=start != self._marks.start)
        self._marks, self._is_settled = marks, True

    @asynccontextmanager
    async def _writing(self) -> AsyncIterator[None]:
        async with self._turn:
            self._check_open()
            self._refresh_holders()
            try:
                yield
            except BaseException as error:
                self._failure = error if isinstance(error, DDSError) else _interrupted()
                raise

    def _refresh_holders(self) -> None:
        """Refresh the holders in the background, so that writes do not wait for the ledger."""

        async def find() -> None:
            with suppress(DDSError):
                await self._network.keep_current()
                await self._holders.find(thorough=True)

        now_ms = self._network.now_ms()
        if abs(now_ms - self._found_ms) >= GROUP_MS and (self._finding is None or self._finding.done()):
            self._found_ms, self._finding = now_ms, asyncio.create_task(find())
            self._network.connections.detach(self._finding)

    def _check_open(self) -> None:
        if self._failure is not None:
            raise self._failure.with_traceback(None)

    async def close(self) -> None:
        """Close the log after the running appends."""
        if self._flushing is not None:
            await asyncio.wait([self._flushing])
        self._failure = self._failure or UnavailableError(f"the log {self._key.label} is closed", hint="open it again")


def _interrupted() -> UnavailableError:
    return UnavailableError("a write to the log was interrupted", hint="open it again")
