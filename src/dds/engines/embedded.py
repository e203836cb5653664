"""The ledger of a single trusted operator: an in-process sequencer that batches incoming transactions into blocks.

Transactions are ordered by arrival; ledger_time.py sets the block time. A block holds what arrived within 1 ms of its first
transaction, up to BLOCK_TXS_MAX and BLOCK_BYTES_MAX, and the next block fills while one is applied. Every epoch ends with a
block, even an empty one. Unparsable transactions are refused and never stored.

The operator is trusted: it can omit and reorder transactions and choose the time.
Source: docs/spec/ledger.md, "Blocks"; docs/manual/engines.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from typing import Final

from dds.engines.ledger_time import LedgerTime, SteadyClock, passed_ms
from dds.engines.outcome import Outcome
from dds.engines.replica import CONVERSION, Replica, outcomes
from dds.primitives.errors import DDSError, FormatError, LimitError, UnavailableError
from dds.primitives.units import MIB
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.ledger_api import BLOCK_BYTES_MAX, BLOCK_TXS_MAX, Head

GATHER_S: Final = 0.001  # how long a block waits for more after its first transaction
CLOCK_CHECK_S: Final = 1.0  # the longest wait between clock checks: the clock may be set, or the machine may sleep
LOOK_S_MIN: Final = 0.005  # the shortest: the ledger's time may stand still just before an epoch ends
RETRY_S: Final = 1.0  # after a disk failure
QUEUE_TXS_MAX: Final = 20_000
QUEUE_BYTES_MAX: Final = 64 * MIB

_log: Final = logging.getLogger("dds.ledger.embedded")


@dataclass(slots=True)
class _Submission:
    """What one caller waits for."""

    raws: Sequence[bytes]
    done: asyncio.Future[None]
    outcomes: dict[int, Outcome] = field(default_factory=dict)

    def settle(self, index: int, outcome: Outcome) -> None:
        self.outcomes[index] = outcome
        if len(self.outcomes) == len(self.raws) and not self.done.done():
            self.done.set_result(None)

    def fail(self, error: BaseException) -> None:
        if not self.done.done():
            self.done.set_exception(error)


_Item = tuple[_Submission, int]  # one transaction: its submission, and its position in it


class EmbeddedEngine:
    """An `Engine`. Blocks are applied in a worker thread; everything else runs in the event loop."""

    name = "embedded"

    def __init__(self, replica: Replica, *, now_ms: Callable[[], int] | None = None, today: date | None = None) -> None:
        """`now_ms` is a trusted clock; the default is this machine's, checked by LedgerTime. `today` is the date that the
        operator has confirmed.
        """
        self._replica, self._given_ms, self._today = replica, now_ms, today
        self._queue: deque[_Item] = deque()
        self.clock: SteadyClock | None = None  # set before `start`, in place of this machine's
        self._queue_bytes = 0
        self._first_at_s = 0.0  # when the queue's first transaction came
        self._stopping = False
        self._has_handed_over = False

    @property
    def replica(self) -> Replica:
        return self._replica

    @property
    def waiting(self) -> int:
        """The number of transactions that are not in a block yet."""
        return len(self._queue)

    def head(self) -> Head:
        return self._replica.head()

    async def start(self) -> None:
        """See engines/port.py.

        Raises:
            ConfigError: this machine's clock is far ahead of the last block, and the operator has not confirmed it.
            StorageError, DiskFullError: the ledger of an earlier release could not be converted, and is unchanged.
        """
        home = self._replica.store.path.parent
        if self.clock is not None and self.clock.is_confirmed:
            self._today = datetime.fromtimestamp(self.clock.now_ms() / 1000, UTC).date()
        self._now_ms = self._given_ms or LedgerTime(
            self._replica.time_ms,
            today=self._today,
            home=home,
            clock_ms=wall_clock_ms if self.clock is None else self.clock.now_ms,
            passed_ms=passed_ms if self.clock is None else self.clock.passed_ms,
        )
        if self._replica.needs_conversion:
            self._commit(self._replica.time_ms, [CONVERSION])  # not in a thread: a stop must not close the replica under it
        self._loop = asyncio.get_running_loop()
        self._wake, self._full = asyncio.Event(), asyncio.Event()
        self._worker = ThreadPoolExecutor(1, thread_name_prefix="ledger")
        self._task = asyncio.create_task(self._sequence())

    async def stop(self) -> None:
        self._stopping = True
        self._wake.set()
        self._full.set()
        await self._task
        await asyncio.to_thread(self._worker.shutdown)
        await asyncio.to_thread(self._replica.close)

    async def submit(self, raws: Sequence[bytes]) -> list[Outcome]:
        if self._stopping:
            raise UnavailableError("the ledger is stopping")
        size = sum(map(len, raws))
        if len(self._queue) + len(raws) > QUEUE_TXS_MAX or self._queue_bytes + size > QUEUE_BYTES_MAX:
            raise LimitError(f"{len(self._queue)} transactions are already queued", hint="try again in a second")
        if not raws:
            return []
        if not self._queue:
            self._first_at_s = self._loop.time()
        submission = _Submission(raws, self._loop.create_future())
        self._queue.extend((submission, index) for index in range(len(raws)))
        self._queue_bytes += size
        self._wake.set()
        if len(self._queue) >= BLOCK_TXS_MAX:
            self._full.set()
        await submission.done
        return [submission.outcomes[index] for index in range(len(raws))]

    async def hand_over(self, signed_for: Callable[[int], bytes]) -> None:
        """Make the ledger's last block on this engine, with the transaction that `signed_for` returns for its height."""

        def last_block() -> None:
            if not self._has_handed_over:
                self._has_handed_over = self._commit(self._now_ms(), [signed_for(self._replica.height + 1)])[0].ok

        await self._loop.run_in_executor(self._worker, last_block)

    def sync_problem(self) -> str:
        return ""

    async def let_go(self, height: int) -> None:
        """Nothing to do: this engine keeps no blocks of its own."""

    # ---- the sequencer

    async def _sequence(self) -> None:
        """Make blocks until stopped and every earlier submission is answered."""
        while True:
            await self._work_to_do()
            await self._gather()
            batch = self._take()
            if not batch and self._stopping:
                return
            await self._make_block(batch)

    async def _work_to_do(self) -> None:
        while not self._queue and not self._stopping and not self._epoch_due_ms() <= 0:
            self._wake.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(min(CLOCK_CHECK_S, max(LOOK_S_MIN, self._epoch_due_ms() / 1000))):
                    await self._wake.wait()

    def _epoch_due_ms(self) -> int:
        """Return the time until the last block's epoch ends; zero or negative if it has ended."""
        params = self._replica.params
        return params.genesis_ms + (self._replica.epoch + 1) * params.epoch_ms - self._now_ms()

    async def _gather(self) -> None:
        left_s = self._first_at_s + GATHER_S - self._loop.time()
        if self._queue and left_s > 0 and not self._stopping:
            self._full.clear()
            if len(self._queue) < BLOCK_TXS_MAX:
                with suppress(TimeoutError):
                    async with asyncio.timeout(left_s):
                        await self._full.wait()

    def _take(self) -> list[_Item]:
        batch: list[_Item] = []
        size = 0
        while self._queue and len(batch) < BLOCK_TXS_MAX:
            submission, index = self._queue[0]
            size += len(submission.raws[index])
            if batch and size > BLOCK_BYTES_MAX:
                break
            self._queue_bytes -= len(submission.raws[index])
            batch.append(self._queue.popleft())
        return batch

    async def _make_block(self, batch: list[_Item]) -> None:
        raws = [submission.raws[index] for submission, index in batch]
        try:
            done = await self._loop.run_in_executor(self._worker, self._apply, self._now_ms(), raws)
        except DDSError as error:  # nothing was committed
            if not self._has_handed_over:
                _log.error("block %d could not be written: %s", self._replica.height + 1, error.message)
            for submission, _ in batch:
                submission.fail(error)
            if not batch:
                await asyncio.sleep(RETRY_S)
            return
        for (submission, index), outcome in zip(batch, done, strict=True):
            submission.settle(index, outcome)

    # ---- in the worker's thread

    def _apply(self, time_ms: int, raws: Sequence[bytes]) -> list[Outcome]:
        """Apply the well-formed `raws` as one block. If that hits a bug, apply each as its own block."""
        if self._has_handed_over:
            raise UnavailableError("the ledger is moving to other hosts")
        faults = self._replica.screen(raws)
        sound = [raw for raw, fault in zip(raws, faults, strict=True) if fault is None]
        try:
            done = iter(self._commit(time_ms, sound))
        except DDSError:
            raise
        except Exception:  # a bug triggered by one transaction must not fail the others
            _log.exception("unexpected error in block %d", self._replica.height + 1)
            done = iter([self._alone(time_ms, raw) for raw in sound])
        return [next(done) if fault is None else _malformed(fault) for fault in faults]

    def _commit(self, time_ms: int, raws: Sequence[bytes]) -> list[Outcome]:
        if not raws and self._replica.params.epoch_of(time_ms) <= self._replica.epoch:
            return []
        height = self._replica.height + 1
        result = self._replica.apply(height, time_ms, raws)
        try:
            self._replica.commit()
        except BaseException:
            self._replica.abandon()
            raise
        return outcomes(height, result.results)

    def _alone(self, time_ms: int, raw: bytes) -> Outcome:
        try:
            return self._commit(time_ms, [raw])[0]
        except DDSError:
            raise
        except Exception:  # nothing was committed; tell its sender and continue
            _log.exception("unexpected error in a transaction")
            return Outcome(0, "internal", "unexpected error; see the ledger's log")


def _malformed(fault: FormatError) -> Outcome:
    return Outcome(0, fault.code, fault.message)
