"""The ledger on many machines of one trust domain: blocks ordered by a NATS JetStream stream on three servers.

Every host follows the log and applies each entry to its own replica. Any host may append the next block, fenced by the last one
that it applied. A host whose append is rejected applies the intervening entries and proposes again. So DDS needs no leader, and
a host that was suspended can do no harm. Only the log shows whether a block was included; a lost acknowledgement decides
nothing.

    height = sequence     entry h of the log is block h. An entry that is not a known host's block (bad bytes, a key that is not
                          a present host's, another height, a time far ahead of the log's own) is an empty block, for all hosts
    parent                a block names the root before it; a host that has another root stops, so it never continues with
                          a log that was rewritten, or with different rules. The conversion's block names a hash of that
                          root, so a host of an earlier release stops before it, and applies it once it is upgraded

Source: docs/manual/engines.md; docs/spec/ledger.md, "Blocks"; docs/why/ledger.md. The log itself is in nats_log.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from dds.engines.nats_log import RETRY_S, LogEntry, NatsLog
from dds.engines.outcome import Outcome
from dds.engines.replica import CONVERSION, Replica, outcomes
from dds.ledger.machine import TxResult
from dds.ledger.records import HOSTING
from dds.primitives.errors import ConfigError, CorruptError, DDSError, FormatError, LimitError, UnavailableError
from dds.primitives.hashing import sha256, tagged_hash
from dds.primitives.keys import SigningKey
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.ledger_api import BLOCK_TXS_MAX, Head
from dds.wire.ledger_block import Block, block_room, open_block, sign_block

SUBMIT_S: Final = 30.0  # longer than a new leader's election takes
APPLY_S: Final = 2.0  # wait for an acknowledged append to come back as an entry, before retrying
STOP_S: Final = 5.0
WAKE_S: Final = 60.0  # check the clock at least this often: it may have been set
BEHIND_BLOCKS_MAX: Final = 16  # known but not applied; a busy host always has a few
QUEUE_MAX: Final = 20_000  # transactions that wait for their block
CLOCK_AHEAD_MS_MAX: Final = 60_000  # how far a block's time may lead the log's: a wrong clock must not end epochs

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class _Waiting:
    """A submitted transaction that awaits its outcome."""

    raw: bytes
    answer: asyncio.Future[Outcome]


@dataclass(frozen=True, slots=True)
class _Proposal:
    """This host's candidate for the next block. `digest` is its log entry's, and is empty until the entry is built."""

    digest: bytes
    txs: Sequence[_Waiting]


class NatsEngine:
    """An `Engine`: one ledger host."""

    name: Final = "nats"

    def __init__(
        self,
        replica: Replica,
        key: SigningKey,
        sequencers: Sequence[bytes],
        log: NatsLog,
        *,
        now_ms: Callable[[], int] = wall_clock_ms,
        may_follow: bool = False,
    ) -> None:
        """`key` signs this host's blocks. `sequencers` are the keys of all hosts until the ledger names others, the same list
        on each. One that `may_follow` need not be among them.

        Raises:
            ConfigError: this host's key is not among them.
        """
        if key.public not in sequencers and not may_follow:
            raise ConfigError("this host's own key is not among the ledger's sequencers", hint="add it on every host first")
        self._replica, self._key, self._founders = replica, key, frozenset(sequencers)
        self._log, self._now_ms = log, now_ms
        self._queue: deque[_Waiting] = deque()
        self._proposal: _Proposal | None = None
        self._work = asyncio.Event()  # set while transactions await a block
        self._moved = asyncio.Event()  # replaced after each applied entry
        # Waiters have been answered up to here. The replica is ahead while a block is durable but its thread has not returned.
        self._settled = replica.height
        self._tasks: list[asyncio.Task[None]] = []
        self._worker = ThreadPoolExecutor(1, thread_name_prefix="ledger")  # stop waits for it, so no block is interrupted
        self._closing = False
        self.fault: DDSError | None = None  # why this host stopped following

    @property
    def replica(self) -> Replica:
        return self._replica

    def head(self) -> Head:
        return self._replica.head()

    @property
    def _sequencers(self) -> frozenset[bytes]:
        """Whose blocks count after the last one."""
        hosting = self._replica.find(HOSTING)
        return self._founders if hosting is None or hosting.present is None else hosting.present.keys

    def sync_problem(self) -> str:
        if self.fault is not None:
            return self.fault.message
        behind = self._log.last - self._settled
        return self._log.trouble or (f"{behind} blocks are yet to be applied" if behind > BEHIND_BLOCKS_MAX else "")

    # -- lifecycle ----------------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start, and return once all existing log entries are applied.

        Raises:
            ConfigError: the stream has the wrong settings.
            CorruptError: this host's ledger does not match the log.
            UnavailableError: no majority of the servers answers.
        """
        try:
            await self._log.open()
            self._tasks = [asyncio.create_task(self._guard(part)) for part in (self._follow(), self._sequence())]
            await self._catch_up(self._log.last)
        except BaseException:
            await self.stop()
            raise

    async def _catch_up(self, height: int) -> None:
        while self._settled < height:
            await self._wait_past(self._settled, APPLY_S)
            if self.fault is not None:
                raise self.fault

    async def stop(self) -> None:
        """Wait up to STOP_S for pending transactions, then stop. Entries left in the log are applied at the next start."""
        self._closing = True
        if self.fault is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(STOP_S):
                    while self._queue or self._proposal is not None:
                        await self._moved.wait()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._give_up("this ledger host is stopping")
        await self._log.close()
        await asyncio.to_thread(self._worker.shutdown)
        await asyncio.to_thread(self._replica.close)

    # -- submitting ---------------------------------------------------------------------------------------------------------

    async def submit(self, raws: Sequence[bytes]) -> list[Outcome]:
        """
        Raises:
            LimitError: too many transactions are waiting.
            UnavailableError: the outcome is unknown; the same bytes may be submitted again, to any host.
        """
        self._ensure_running()
        if len(self._queue) + len(raws) > QUEUE_MAX:
            raise LimitError(
                f"{len(self._queue)} transactions are already queued; the limit is {QUEUE_MAX}", hint="try again later"
            )
        refusals = await asyncio.to_thread(self._replica.screen, raws)
        self._ensure_running()
        answers = [self._enqueue(raw, refusal) for raw, refusal in zip(raws, refusals, strict=True)]
        self._work.set()
        try:
            async with asyncio.timeout(SUBMIT_S):
                return list(await asyncio.gather(*answers))
        except TimeoutError:
            trouble = self._log.trouble or "the log does not answer"
            raise UnavailableError(f"not in the ledger's log after {SUBMIT_S:.0f} s: {trouble}") from None

    def _enqueue(self, raw: bytes, refusal: FormatError | None) -> asyncio.Future[Outcome]:
        """Refuse malformed transactions here, because they would stay in the log forever."""
        answer: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        if refusal is None:
            self._queue.append(_Waiting(raw, answer))
        else:
            answer.set_result(Outcome(0, refusal.code, refusal.message))
        return answer

    def _ensure_running(self) -> None:
        if self._closing or self.fault is not None:
            reason = "it is stopping" if self.fault is None else self.fault.message
            raise UnavailableError(f"this ledger host is not accepting transactions: {reason}")

    # -- proposing blocks ---------------------------------------------------------------------------------------------------

    async def _sequence(self) -> None:
        """Propose blocks whenever transactions are waiting or an epoch has ended."""
        while self._replica.needs_conversion:
            await self._propose_conversion()
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._epoch_left_s()):
                    await self._work.wait()
            txs = self._take()
            if txs or self._epoch_left_s() == 0:
                await self._propose(txs)

    async def _propose_conversion(self) -> None:
        await self._wait_past(self._log.last - 1, APPLY_S)
        base = self._settled
        if base < self._log.last or self._key.public not in self._sequencers:
            await self._wait_past(base, APPLY_S)
        elif raw := await asyncio.get_running_loop().run_in_executor(self._worker, self._conversion_after, base):
            await self._append(base, raw)

    def _conversion_after(self, base: int) -> bytes:
        """Runs in the thread that applies blocks. A conversion that fails must not enter the log."""
        replica = self._replica
        if replica.height != base or not replica.needs_conversion:
            return b""
        replica.check_conversion()
        time_ms = 0  # it gets the last block's, so no clock decides whether the entry counts
        return sign_block(self._key, replica.network, base + 1, time_ms, self._parent_of([CONVERSION]), [CONVERSION])

    def _parent_of(self, txs: Sequence[bytes]) -> bytes:
        root = self._replica.root
        return tagged_hash(CONVERSION, root) if list(txs) == [CONVERSION] else root

    def _epoch_left_s(self) -> float:
        """Return the time until the ledger's current epoch ends, at most WAKE_S."""
        params = self._replica.params
        end_ms = params.genesis_ms + (self._replica.epoch + 1) * params.epoch_ms
        return min(max(0, end_ms - self._now_ms()) / 1000, WAKE_S)

    def _take(self) -> list[_Waiting]:
        """Take the oldest transactions for the next block, skipping those whose callers have gone."""
        waiting = [each for each in self._queue if not each.answer.done()]
        room = block_room([each.raw for each in waiting[:BLOCK_TXS_MAX]])
        self._queue = deque(waiting[room:])
        if not self._queue:
            self._work.clear()
        return waiting[:room]

    async def _propose(self, txs: list[_Waiting]) -> None:
        """Propose these as the next block, until a next block exists. `_settle` finds out whether it is ours."""
        self._proposal = proposal = _Proposal(b"", txs)  # any entry now is another host's, and requeues them
        await self._wait_past(self._log.last - 1, APPLY_S)  # catch up first, or the append would be refused
        # Use our clock even if the ledger is ahead of it (a clock was wrong once): replicas never let time go backwards, and a
        # block that is ahead of the log would have no effect.
        base, time_ms = self._replica.height, self._now_ms()
        if self._key.public not in self._sequencers:  # read after `base`: a later change fences this block off
            self._put_back(txs if self._proposal is proposal else ())
            self._proposal = None
            self._give_up("this machine is not a host of the ledger now")
            self._work.clear()
            await self._wait_past(base, APPLY_S)
            return
        raws = [each.raw for each in txs]
        count = await asyncio.get_running_loop().run_in_executor(self._worker, self._applicable_count, time_ms, raws)
        if self._proposal is not proposal:
            return
        self._proposal = None
        self._put_back(txs[max(1, count) :])
        if txs and not count:
            _answer(txs[0], Outcome(0, "internal", "unexpected error; see the host's log"))
            return
        raw = sign_block(self._key, self._replica.network, base + 1, time_ms, self._replica.root, raws[:count])
        self._proposal = _Proposal(sha256(raw), txs[:count])
        await self._append(base, raw)

    async def _append(self, base: int, raw: bytes) -> None:
        while self._settled <= base:
            timeout_s = APPLY_S
            try:
                await self._log.append(raw, after=base)
            except UnavailableError as error:
                self._log.trouble = error.message
                timeout_s = RETRY_S
            await self._wait_past(base, timeout_s)

    def _applicable_count(self, time_ms: int, raws: list[bytes]) -> int:
        """Return how many of the leading transactions can be applied: all, only the first, or none.

        Runs in a thread. A transaction that triggers a bug must not enter the log, where it would stop every host at every
        replay. A bug in an epoch change is raised instead, and stops this host before the block is appended.
        """
        for count in (len(raws), 1):
            try:
                self._replica.simulate(time_ms, raws[:count])
                return min(count, len(raws))
            except Exception:  # our bug: in the log it would stop every host
                logger.exception("unexpected error in %d transactions", count)
        self._replica.simulate(time_ms, [])
        return 0

    def _put_back(self, txs: Sequence[_Waiting]) -> None:
        """Requeue transactions at the front, to keep their order."""
        self._queue.extendleft(reversed(txs))
        if self._queue:
            self._work.set()

    # -- following the log --------------------------------------------------------------------------------------------------

    async def _follow(self) -> None:
        loop = asyncio.get_running_loop()
        async with contextlib.aclosing(self._log.entries(self._replica.height)) as entries:
            async for entry in entries:
                block = self._block_of(entry)
                results = await loop.run_in_executor(self._worker, self._apply, entry.sequence, block)
                self._settle(entry, block, results)

    def _block_of(self, entry: LogEntry) -> Block | None:
        """Return the block in an entry, or None. This depends only on the log and the ledger, so all hosts agree.

        Raises:
            CorruptError: a known host built the block on a different state than ours.
        """
        try:
            key, block = open_block(entry.payload, self._replica.network)
            problem = self._problem(entry, key, block)
        except FormatError as error:
            problem = error.message
        if problem:
            logger.warning("entry %d of the ledger's log counts as an empty block: %s", entry.sequence, problem)
            return None
        if block.parent != self._parent_of(block.txs):
            raise CorruptError(
                f"block {block.height} from host {key.hex()[:16]} follows root {block.parent.hex()[:16]}, but this ledger has "
                f"{self._replica.root.hex()[:16]}: one of the two is damaged, or they run different rules",
                hint="compare their dds versions; then move ledger.sqlite aside and restore this host from another",
            )
        return block

    def _problem(self, entry: LogEntry, key: bytes, block: Block) -> str:
        """Explain why a signed block has no effect at its position; empty if it is valid."""
        if key not in self._sequencers:
            return f"key {key.hex()[:16]} does not belong to a sequencer"
        if block.height != entry.sequence:
            return f"it was meant to be block {block.height}"
        ahead_ms = block.time_ms - entry.stored_ms
        return f"its time is {ahead_ms} ms ahead of the log's" if ahead_ms > CLOCK_AHEAD_MS_MAX else ""

    def _apply(self, height: int, block: Block | None) -> tuple[TxResult, ...]:
        """Runs in a thread, because it waits for the disk."""
        time_ms, txs = (self._replica.time_ms, []) if block is None else (block.time_ms, block.txs)
        applied = self._replica.apply(height, time_ms, txs)
        self._replica.commit()
        return applied.results

    def _settle(self, entry: LogEntry, block: Block | None, results: tuple[TxResult, ...]) -> None:
        """Answer our proposal's transactions, or requeue them if the entry was another host's.

        Raises:
            ConfigError: our block had no effect because of its time.
        """
        proposal, self._proposal = self._proposal, None
        if proposal is not None and proposal.digest != sha256(entry.payload):
            self._put_back(proposal.txs)
        elif proposal is not None and block is None:
            self._proposal = proposal  # it fails with the rest: proposing it again would only fill the log
            raise ConfigError("this ledger host's clock is far ahead of the log's", hint="set the clock, then start it again")
        elif proposal is not None:
            for waiting, outcome in zip(proposal.txs, outcomes(entry.sequence, results), strict=True):
                _answer(waiting, outcome)
        self._settled = entry.sequence
        moved, self._moved = self._moved, asyncio.Event()
        moved.set()

    async def _wait_past(self, height: int, timeout_s: float) -> None:
        """Wait up to `timeout_s` for a block after `height` to be applied and answered. Returns early if none can be."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._settled <= height and self.fault is None:
                    await self._moved.wait()

    async def let_go(self, height: int) -> None:
        """Trim the log. A host that was offline for longer than this must restore from a checkpoint."""
        await self._log.trim(min(height, self._settled - 1))

    # -- stopping -----------------------------------------------------------------------------------------------------------

    async def _guard(self, part: Coroutine[None, None, None]) -> None:
        """Run one of the two loops. If it fails, this host stops taking part and reports why."""
        try:
            await part
        except DDSError as error:
            self._stop_for(error)
        except Exception as error:  # this host's state may now differ from the others', so it stops
            logger.exception("the ledger host is stopping")
            self._stop_for(CorruptError(f"internal error in the ledger host: {error!r}"))

    def _stop_for(self, error: DDSError) -> None:
        if self.fault is None:
            logger.error("the ledger host is stopping at block %d: %s", self._replica.height, error.message)
            self.fault = error
        for task in self._tasks:
            if task is not asyncio.current_task():
                task.cancel()
        self._give_up(f"this ledger host stopped: {error.message}")
        self._moved.set()

    def _give_up(self, reason: str) -> None:
        """Fail all waiting transactions with an unknown outcome."""
        proposal, self._proposal = self._proposal, None
        for waiting in (*(() if proposal is None else proposal.txs), *self._queue):
            _fail(waiting, UnavailableError(reason))
        self._queue.clear()


def _answer(waiting: _Waiting, outcome: Outcome) -> None:
    if not waiting.answer.done():
        waiting.answer.set_result(outcome)


def _fail(waiting: _Waiting, error: DDSError) -> None:
    if not waiting.answer.done():
        waiting.answer.set_exception(error)
