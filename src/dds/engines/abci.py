"""One member of a ledger shared by untrusting operators: CometBFT orders the transactions, and the local replica applies them.

Transactions go to the local CometBFT, and are final once this replica has made their block durable. This module does not start
CometBFT (docs/manual/engines.md).
Source: docs/spec/ledger.md, "Blocks"; docs/why/ledger.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from dds.engines.abci_app import Application
from dds.engines.abci_server import AbciServer
from dds.engines.comet_net import empty_block_ms
from dds.engines.comet_rpc import CometRpc
from dds.engines.outcome import BAD_NONCE, Outcome
from dds.engines.port import FOUNDED, Instance
from dds.engines.replica import Replica, outcomes
from dds.ledger.machine import BlockResult, TxResult
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.hashing import sha256
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.wire.ledger_api import Head

SUBMIT_TIMEOUT_S: Final = 30.0
AGAIN_S: Final = 3.0  # resubmission interval: CometBFT loses its mempool when it restarts
STATUS_EVERY_S: Final = 1.0
LATE_MS_MAX: Final = 30_000  # how late a block may be, allowing for rounds whose proposer is down
USED: Final = Outcome(0, BAD_NONCE, "the same transaction was already submitted")  # the first submitter gets the real outcome


class AbciEngine:
    """An `Engine`; it closes its replica when it stops.

    `listen` is CometBFT's `proxy_app`, and `rpc` its address as http://host:port. `shelf` holds the host's checkpoints.
    """

    name = "abci"

    def __init__(
        self,
        replica: Replica,
        *,
        listen: str,
        rpc: str,
        submit_timeout_s: float = SUBMIT_TIMEOUT_S,
        shelf: CheckpointDirectory | None = None,
        instance: Instance = FOUNDED,
    ) -> None:
        self._replica, self._listen, self._shelf, self._instance = replica, listen, shelf, instance
        self._rpc = CometRpc(rpc)
        self._submit_timeout_s = submit_timeout_s
        self._waits = _Waits()

    @property
    def replica(self) -> Replica:
        return self._replica

    def head(self) -> Head:
        return self._replica.head()

    def sync_problem(self) -> str:
        """Validators make blocks even when idle. A block carries the time of the one before, hence two intervals."""
        if not self._catching_up.done():
            return "CometBFT has not caught up with its peers yet"
        age_ms = wall_clock_ms() - self._replica.time_ms
        if self._replica.height and age_ms <= 2 * empty_block_ms(self._replica.params.epoch_ms) + LATE_MS_MAX:
            return ""
        return f"no new block for {age_ms // 1000:,} s: CometBFT is catching up, or has no quorum"

    async def start(self) -> None:
        """Listen for CometBFT. Until it connects, reads work but `submit` does not.

        Raises:
            ConfigError: the address cannot be bound.
        """
        application = Application(self._replica, _Watcher(self._waits, self._replica), self._shelf, self._instance)
        self._server = AbciServer(application, self._listen)
        await self._server.start()
        self._catching_up = asyncio.create_task(self._catch_up())

    async def _catch_up(self) -> None:
        """Wait until CometBFT takes part in consensus."""
        while True:
            await asyncio.sleep(STATUS_EVERY_S)
            with suppress(UnavailableError, KeyError, TypeError):
                if not (await self._rpc.ask("status"))["sync_info"]["catching_up"]:
                    return

    async def stop(self) -> None:
        self._waits.abandon(UnavailableError("the ledger is stopping"))
        self._catching_up.cancel()
        await asyncio.wait([self._catching_up])
        await self._rpc.close()
        await self._server.stop()
        await asyncio.to_thread(self._replica.close)

    async def let_go(self, height: int) -> None:
        """Nothing to do: CometBFT is told with the next block (abci_app.py)."""

    async def submit(self, raws: Sequence[bytes]) -> list[Outcome]:
        """See engines/port.py. A transaction that CometBFT keeps out of blocks has an outcome of height 0.

        Raises:
            UnavailableError: CometBFT is unreachable or full, or no block came in time.
        """
        problems = await asyncio.to_thread(self._replica.screen, raws)
        sound = [raw for raw, problem in zip(raws, problems, strict=True) if problem is None]
        judged = iter(await self._order(sound))
        return [next(judged) if problem is None else Outcome(0, problem.code, problem.message) for problem in problems]

    async def _order(self, raws: Sequence[bytes]) -> list[Outcome]:
        """Submit well-formed transactions, and return their outcomes.

        CometBFT may lose them (its mempool is only in memory), or refuse one whose nonce is taken by another in the mempool.
        Neither is final, so the same bytes are resubmitted until a block decides.
        """
        height_before = self._replica.height
        with self._waits.begin(raws) as waits:
            try:
                async with asyncio.timeout(self._submit_timeout_s):
                    known = await self._rpc.broadcast(raws)
                    await self._judge([waits[at] for at in sorted(known)], height_before)
                    await self._resubmit_until_final(waits, height_before)
                    return [wait.answer.result() for wait in waits]
            except TimeoutError:
                raise UnavailableError(
                    f"{sum(not wait.answer.done() for wait in waits)} of {len(raws)} transactions are not in a block after "
                    f"{self._submit_timeout_s:g} s",
                    hint="validators with over two thirds of the voting power must be up; sending the same bytes again is safe",
                ) from None

    async def _resubmit_until_final(self, waits: Sequence[_Wait], height_before: int) -> None:
        """Resubmit unanswered transactions until each has an outcome: after a block that may lift a refusal, or a timeout."""
        loop = asyncio.get_running_loop()
        again_at_s = loop.time() + AGAIN_S
        while left := [wait for wait in waits if not wait.answer.done()]:
            news = self._waits.news  # taken before the check, so that no event during it is missed
            height = self._replica.height
            await self._judge([wait for wait in left if wait.refusal is not None], height_before)
            left = [wait for wait in left if not wait.answer.done()]
            first = left[0] if left else None
            if first is not None and first.refusal is not None and first.nonces_before > 0:
                # No transaction here will fill the gap before its nonce.
                first.answer.set_result(Outcome(0, BAD_NONCE, first.refusal.message))
                continue
            if loop.time() >= again_at_s or any(wait.refusal is not None and wait.refused_at < height for wait in left):
                again_at_s = loop.time() + AGAIN_S
                await self._judge(left, height_before)
                await self._resubmit([wait for wait in left if not wait.answer.done()])
            with suppress(TimeoutError):
                async with asyncio.timeout(max(0.0, again_at_s - loop.time())):
                    await news.wait()

    async def _resubmit(self, waits: Sequence[_Wait]) -> None:
        """Resubmit in order: the refused ones, and all the others if the first has left the mempool."""
        if not waits:
            return
        refused = [wait for wait in waits[1:] if wait.refusal is not None]
        for wait in waits:
            wait.refusal = None
        with suppress(UnavailableError):  # CometBFT is restarting; retry later
            is_kept = bool(await self._rpc.broadcast([waits[0].raw]))
            await self._rpc.broadcast([wait.raw for wait in (refused if is_kept else waits[1:])])

    async def _judge(self, waits: Sequence[_Wait], height_before: int) -> None:
        """Answer the waiters whose transactions have a final outcome on the ledger."""

        def look() -> list[tuple[int, Outcome | None]]:
            return [(self._replica.nonces_before(wait.raw) or 0, self._replica.fate_of(wait.raw)) for wait in waits]

        for wait, (nonces_before, fate) in zip(waits, await asyncio.to_thread(look) if waits else [], strict=True):
            wait.nonces_before = nonces_before
            if fate is None or wait.answer.done():
                continue
            if fate.height > height_before:  # applied since this submission; its notification is still on the way
                self._waits.settle(wait.tx_id, fate)
            else:
                wait.answer.set_result(USED if fate.height else fate)


@dataclass(slots=True, eq=False)
class _Wait:
    """One caller's wait for one transaction."""

    raw: bytes
    tx_id: bytes
    answer: asyncio.Future[Outcome]
    refusal: Outcome | None = None  # a nonce refusal; cleared on resubmission
    refused_at: int = 0  # the height of that refusal
    nonces_before: int = 0  # unused nonces before its own, at the last check


class _Waits:
    """The waiters of each transaction. Every caller has its own futures, so a cancellation does not affect the others."""

    def __init__(self) -> None:
        self._by_id: dict[bytes, list[_Wait]] = {}
        self.news = asyncio.Event()  # set and replaced on each block or non-final refusal

    @contextmanager
    def begin(self, raws: Sequence[bytes]) -> Iterator[list[_Wait]]:
        loop = asyncio.get_running_loop()
        waits = [_Wait(raw, sha256(raw), loop.create_future()) for raw in raws]
        for wait in waits:
            self._by_id.setdefault(wait.tx_id, []).append(wait)
        try:
            yield waits
        finally:
            for wait in waits:
                if not wait.answer.cancel() and not wait.answer.cancelled():
                    wait.answer.exception()  # mark it as retrieved: a call reads only its first error
                self._forget(wait)

    def tell(self) -> None:
        news, self.news = self.news, asyncio.Event()
        news.set()

    def settle(self, tx_id: bytes, outcome: Outcome) -> None:
        """Give the outcome to the first remaining waiter. The others get USED, because the transaction happened only once."""
        still_waiting = [wait.answer for wait in self._by_id.pop(tx_id, ()) if not wait.answer.done()]
        for place, answer in enumerate(still_waiting):
            answer.set_result(outcome if place == 0 else USED)

    def refuse(self, tx_id: bytes, refusal: Outcome, height: int) -> None:
        """Record a nonce refusal at `height`, which is not final."""
        for wait in self._by_id.get(tx_id, ()):
            wait.refusal, wait.refused_at = refusal, height

    def abandon(self, error: DDSError) -> None:
        for waits in self._by_id.values():
            for wait in waits:
                if not wait.answer.done():
                    wait.answer.set_exception(error)
        self.tell()

    def _forget(self, wait: _Wait) -> None:
        waits = self._by_id.get(wait.tx_id, [])
        if wait in waits:
            waits.remove(wait)
        if not waits:
            self._by_id.pop(wait.tx_id, None)


class _Watcher:
    """Forwards notifications from the application's thread to the event loop."""

    def __init__(self, waits: _Waits, replica: Replica) -> None:
        self._waits, self._replica = waits, replica
        self._loop = asyncio.get_running_loop()

    def refused(self, raw: bytes, refusal: TxResult) -> None:
        outcome = Outcome(0, refusal.code, refusal.message)
        self._loop.call_soon_threadsafe(self._take, self._replica.height, [raw], [outcome])

    def committed(self, height: int, txs: Sequence[bytes], result: BlockResult) -> None:
        self._loop.call_soon_threadsafe(self._take, height, txs, outcomes(height, result.results))

    def _take(self, height: int, txs: Sequence[bytes], judged: Sequence[Outcome]) -> None:
        for raw, outcome in zip(txs, judged, strict=True):
            if outcome.code == BAD_NONCE:
                self._waits.refuse(sha256(raw), outcome, height)
            else:
                self._waits.settle(sha256(raw), outcome)
        self._waits.tell()
