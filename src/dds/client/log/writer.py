"""The writer of a log: fences its predecessors, then appends in batches, one at a time.

A batch leaves at once when none is under way, and otherwise takes all that arrived meanwhile. After a write has failed nobody
knows whether it counts, so the writer closes: opening the log again decides it. Source: docs/spec/log.md, "Writing".
"""

from __future__ import annotations

import asyncio
import random
import secrets
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from dds.client.find.network import Network
from dds.client.log.holders import Answers, Holders
from dds.client.log.keys import LogKey
from dds.client.log.replay import Logged, read_batches, records_of
from dds.primitives.errors import DDSError, InputError, LimitError, LogFenced, LogFull, UnavailableError
from dds.protocol.log import NO_FENCE, RANDOM_BITS, Marks, Tail, first_position, marks_of, next_epoch, tail_of, votes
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
    record_bytes,
    sign_batch,
    signed,
)

FENCE_ATTEMPTS_MAX: Final = 6
FENCE_PAUSE_S: Final = 0.1  # at most, times the attempts so far
BODY_FRAME_BYTES: Final = 8
GROUP_MS: Final = 60_000  # after that a writer reads the holders from the ledger again


class Log:
    """Use `client.logs.open`."""

    def __init__(self, network: Network, key: LogKey, holders: Holders) -> None:
        self.room_bytes = key.room_bytes
        self._network, self._key, self._holders = network, key, holders
        self._fence, self._marks, self._tail = NO_FENCE, Marks(), Tail(0, Point())
        self._is_settled = False  # something of this epoch is acknowledged, so no other tail can win
        self._begins: list[Point] = []  # of batches, as far as known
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
        """Whether it has never had a record."""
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
        answers = await self._fence_holders()
        while (tail := tail_of(answers.values())).header is not None:
            with_it = {node: each for node, each in answers.items() if each.tail == tail.header}
            if votes(self._holders.group, with_it) >= self._holders.copies:
                break
            pages = [page async for page in self._holders.fetch(dict.fromkeys(with_it, (tail.header.id,)))]
            if pages:  # it becomes part of the log, whether it was acknowledged or not
                await self._holders.write(self._fence, marks_of(answers.values()), pages[0][0].raw)
                break
            answers = {node: each for node, each in answers.items() if node not in with_it}
            if not self._holders.has_quorum(answers):
                raise self._holders.too_few(answers)
        self._tail, self._marks = tail, marks_of(answers.values())
        if not self.end:
            self._tail = Tail(0, Point(first_position(self._fence.value.epoch)))
            await self._mark(self._tail.end, b"")
        elif settle:
            await self._mark(self._marks.start, self.note)

    async def _fence_holders(self) -> Answers:
        holders, highest, is_searched = self._holders, 0, False
        for attempt in range(FENCE_ATTEMPTS_MAX):
            epoch = next_epoch(highest, self._network.now_ms(), secrets.randbits(RANDOM_BITS))
            self._fence = signed(self._key.signer, self._network.name, Fence(epoch))
            answers = await holders.survey(Report.TAIL, self._fence.raw)
            if self._network.configured_ledger() is not None:
                await holders.find()  # a node that was replaced meanwhile must not count
            highest = max([epoch, *(each.fence.value.epoch for each in answers.values())])
            answers = {node: each for node, each in answers.items() if each.fence.value.epoch == epoch}
            if highest > epoch:
                await asyncio.sleep(random.SystemRandom().uniform(0, attempt * FENCE_PAUSE_S))
            elif holders.has_quorum(answers):
                return answers
            elif is_searched or not await holders.find(thorough=True):
                raise holders.too_few(answers)
            else:
                is_searched = True
        raise LogFenced(f"other writers keep opening the log {self._key.label}", hint="stop one of them")

    async def replay(self) -> list[Logged]:
        """The records from `start` to `end`.

        Raises:
            NotEnoughNodes, LogIncomplete: too few holders answer.
        """
        async with self._turn:
            batches = await read_batches(self._holders, self._tail, self._marks.start)
            self._begins = [each.header.begin for each in batches]
            return records_of(batches, self._marks.start)

    # -- appending --------------------------------------------------------------------------------------------------------

    async def append(self, data: bytes, post: Post | None = None) -> int:
        """The record's position, once m + 1 holders have it on disk. Calls return in their order.

        Raises:
            LogFull: nothing was written; truncate, and try again. LimitError: the record is too large.
            LogFenced, UnavailableError, RemoteError: the log is closed now, and the record may or may not be in it.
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
                    begin, records = self._tail.end, [record for record, _ in taken]
                    epoch = self._fence.value.epoch
                    batch = sign_batch(self._key.signer, self._network.name, epoch, self._tail.parent, begin, records)
                    await self._holders.write(self._fence, self._marks, batch.raw)
                    self._tail, self._is_settled = Tail(epoch, batch.header.end), True
                    self._begins.append(begin)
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

    def _take(self) -> list[tuple[Record, asyncio.Future[int]]]:
        """The next batch. Records that the log has no room for are refused."""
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
        """Drop the records below `position` and keep `note`, both or neither. A call that fails may still take effect.

        Raises:
            InputError: not between `start` and `end`. LimitError: the note is too long. Otherwise as `append`.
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
        """Returns if no other writer had opened the log when this was called. Raises as `append`."""
        async with self._writing():
            await self._holders.write(self._fence, self._marks, None)

    async def _mark(self, start: Point, note: bytes) -> None:
        epoch, newest = self._fence.value.epoch, self._marks.newest.value
        mark = Mark(epoch, newest.serial + 1 if newest.epoch == epoch else 0, self._tail.parent, start, self._tail.end, note)
        marks = self._marks.merge([signed(self._key.signer, self._network.name, mark)])
        await self._holders.write(self._fence, marks, None, to_all=start != self._marks.start)
        self._marks, self._is_settled = marks, True

    @asynccontextmanager
    async def _writing(self) -> AsyncIterator[None]:
        async with self._turn:
            self._check_open()
            self._find_again()
            try:
                yield
            except BaseException as error:
                self._failure = error if isinstance(error, DDSError) else _interrupted()
                raise

    def _find_again(self) -> None:
        """In the background: writing does not wait for the ledger."""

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
        """Waits for the appends under way."""
        if self._flushing is not None:
            await asyncio.wait([self._flushing])
        self._failure = self._failure or UnavailableError(f"the log {self._key.label} is closed", hint="open it again")


def _interrupted() -> UnavailableError:
    return UnavailableError("a write to the log was interrupted", hint="open it again")
