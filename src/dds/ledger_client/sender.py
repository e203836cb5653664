"""Sends one account's transactions to the ledger. This is the only place in a program that assigns nonces.

Decides each transaction's nonce, how transactions are batched, and when one is signed again. Transactions submitted during a
request wait and go together in the next one, so several callers share a block.

Another program may use the same account and take a nonce meant for one of our transactions, which is then refused as
`bad-nonce` at no cost. That refusal alone is not final: the transaction may still be queued somewhere, unknown to the host that
was asked. It is definitely lost when the account's proven nonce has passed its nonce *and* the host, asked afterwards for these
exact bytes, knows no block that contains them. Only then is its body signed again with the next nonce, after a delay that
differs between programs. Until then the same bytes are resent (`_final`). Each signing uses a random salt, so two transactions
are never confused.

If the ledger becomes unreachable, the caller is told that the outcome is unknown. The outcome is determined before anything
else is signed. Submitting the same body again returns the first outcome, unless the caller has read the ledger
since that transaction was included; it then counts as a new transaction.

The transactions of one call are applied in order. If one arrived too late and a later one was refused, both are sent again,
because the later one may depend on the first.

Before anything is signed, it is charged to the caller's spending limits (spending.py), and its congestion fee to the home's
(fees.py). A transaction that accepts too low a fee stays valid for a quieter epoch. So its nonce is used up first, which makes
it definitely lost, and then it is signed again.

Source: docs/spec/ledger.md, "Transactions".
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from dds.ledger.rules.traffic import CROWDED, FEE_ABOVE_LIMIT
from dds.ledger_client.fees import Allowance, Fees
from dds.ledger_client.journal import REPEAT_MS_MAX, Journal
from dds.ledger_client.spending import Charges
from dds.primitives.amounts import duration_text
from dds.primitives.errors import DDSError, InputError, OverLimit, UnavailableError
from dds.primitives.keys import SigningKey
from dds.wire.ledger import TX_BYTES_MAX, TX_SALT_BYTES_MAX, AnyBody, Transfer, Tx, open_tx, sign_tx
from dds.wire.ledger_api import OTHER_RULES, OUTCOME_PRUNED, SUBMIT_BYTES_MAX, SUBMIT_TXS_MAX, TxOutcome
from dds.wire.seal import plain_name

BAD_NONCE: Final = "bad-nonce"
SIGN_AGAIN: Final = (BAD_NONCE, FEE_ABOVE_LIMIT, OTHER_RULES)  # refusals that use no nonce
UNDECIDED: Final = (BAD_NONCE, FEE_ABOVE_LIMIT)  # the same bytes may yet be applied
NONCE_ATTEMPTS_MAX: Final = 24  # per transaction
CONTENDED_PAUSE_S: Final = 0.004  # the longest pause before the second attempt; doubled each time
CONTENDED_PAUSE_S_MAX: Final = 0.25

SAME_ATTEMPTS_MAX: Final = 40  # resends of the same bytes: half a minute, plus the round trips
SAME_PAUSE_S: Final = 0.05  # before the first resend; doubled each time
SAME_PAUSE_S_MAX: Final = 1.0

AskNonce = Callable[[bytes], Awaitable[int]]
Sent = tuple[bytes, TxOutcome]  # the signed bytes and their outcome


class Submit(Protocol):
    """Sends signed bytes, resending if the reply is lost, and returns the outcomes. `again`: they may have been sent before."""

    async def __call__(self, raws: Sequence[bytes], *, again: bool = False) -> list[TxOutcome]: ...


@dataclass(slots=True, eq=False)
class _Item:
    """One body. Bodies that were submitted together share `call`."""

    body: AnyBody
    call: object
    done: asyncio.Future[Sent]
    attempts: int = 0


@dataclass(frozen=True, slots=True)
class _Unknown:
    """The transactions in flight when the ledger became unreachable."""

    bodies: Sequence[AnyBody]
    raws: Sequence[bytes]
    first_nonce: int


class AccountSender:
    """The sender of one key, in one event loop. `ask_nonce` returns the account's next nonce as proven by the last block, and
    refreshes `signed_for`, the network name to sign for. `journal` records transactions in flight for a later program.
    """

    def __init__(
        self,
        key: SigningKey,
        signed_for: Callable[[], str],
        ask_nonce: AskNonce,
        submit: Submit,
        *,
        looked_height: Callable[[], int],
        journal: Journal | None = None,
        fees: Fees | None = None,
    ) -> None:
        self._fees = fees
        self._key, self._signed_for = key, signed_for
        self._ask_nonce, self._submit, self._journal = ask_nonce, submit, journal
        self._looked_height = looked_height  # of the newest block whose entries this program has asked for
        self._unknown: _Unknown | None = None
        self._waiting: list[_Item] = []
        self._nonce: int | None = None  # the next nonce, if known
        self._task: asyncio.Task[None] | None = None

    @property
    def is_idle(self) -> bool:
        return self._task is None

    def note_nonce(self, proven: int) -> None:
        """Use the account's next nonce, just read with other entries, instead of asking for it."""
        if self.is_idle and self._unknown is None:
            self._nonce = max(self._nonce or 0, proven)

    def forget_nonce(self) -> None:
        self._nonce = None

    async def send(self, bodies: Sequence[AnyBody], escrow_max: Sequence[int] | None = None) -> list[Sent]:
        """Return when all transactions are final. On cancellation, queued ones are not sent, and the outcomes of those in
        flight stay unknown. `escrow_max` is the most that each body takes from an escrow.

        Raises:
            OverLimit: they exceed a spending limit, and none is sent; or their fees do, and no more are sent.
            RemoteError, UnavailableError: the ledger is unreachable or stalled; the outcomes of those in flight are unknown.
        """
        charges = Charges(bodies, escrow_max)
        await charges.record()
        loop, call = asyncio.get_running_loop(), object()
        items = [_Item(body, call, loop.create_future()) for body in bodies]
        self._waiting += items
        if items and self._task is None:
            self._task = loop.create_task(self._run(), name="ledger-sender")
        try:
            sent = [await item.done for item in items]
            for at, (_, outcome) in enumerate(sent):
                charges.settle(
                    at, is_refused=outcome.code not in ("", OUTCOME_PRUNED), is_reported=outcome.whole and not outcome.code
                )
            return sent
        except OverLimit:
            for at, item in enumerate(items):
                if item.done.done() and isinstance(item.done.exception(), OverLimit):  # its fee; it was not signed
                    charges.settle(at, is_refused=True, is_reported=False)
            raise
        finally:
            for item in items:  # after a failure or cancellation, nobody waits for the others
                if not item.done.cancel() and not item.done.cancelled():
                    item.done.exception()

    async def _run(self) -> None:
        """Send rounds until the queue is empty."""
        batch: list[_Item] = []
        try:
            while batch := self._take():
                await self._pause(batch)
                await self._round(batch)
        finally:  # cancelled with its event loop, so the rest will never be sent
            self._task = None
            for item in (*batch, *self._waiting):
                item.done.cancel()
            self._waiting.clear()

    def _take(self) -> list[_Item]:
        """Take as many items as fit one request."""
        self._waiting = [item for item in self._waiting if not item.done.cancelled()]
        batch, self._waiting = self._waiting[:SUBMIT_TXS_MAX], self._waiting[SUBMIT_TXS_MAX:]
        return batch

    async def _pause(self, batch: Sequence[_Item]) -> None:
        """Back off for a random time after a nonce conflict."""
        attempts = max(item.attempts for item in batch)
        if attempts:
            longest_s = min(CONTENDED_PAUSE_S * 2 ** (attempts - 1), CONTENDED_PAUSE_S_MAX)
            await asyncio.sleep(random.SystemRandom().uniform(0, longest_s))

    async def _round(self, batch: list[_Item]) -> None:
        """Send one request: sign, submit, settle what is final, and requeue the rest at the front."""
        try:
            await self._resolve_unknown(batch)
            if not batch:
                return
            nonce = await self._next_nonce()
            allowance = await self._allow([item.body for item in batch])
            raws = self._signed(batch, nonce, allowance)
            batch, behind = batch[: len(raws)], batch[len(raws) :]
            self._waiting[:0] = behind
            outcomes = await self._request(batch, raws, nonce)
            await self._paid(allowance, outcomes)
        except Exception as error:  # passed on to the callers
            for item in batch:
                if not item.done.done():
                    item.done.set_exception(error)
            return
        if all(outcome.code == "" for outcome in outcomes):
            self._nonce = nonce + len(raws)
        late = self._settle(batch, raws, outcomes)
        self._waiting[:0] = late

    async def _request(self, batch: Sequence[_Item], raws: Sequence[bytes], nonce: int) -> list[TxOutcome]:
        if self._journal is not None:
            self._journal.note(raws)
        self._unknown = _Unknown([item.body for item in batch], raws, nonce)
        outcomes = await self._final(raws, nonce, is_reached=True)
        self._unknown = None
        return outcomes

    async def _resolve_unknown(self, batch: list[_Item]) -> None:
        """Resolve the unknown outcomes. A queued item with the same body gets that outcome and leaves the batch."""
        left, looked = self._unknown, self._looked_height()
        if left is None:
            return
        try:
            outcomes = await self._final(left.raws, left.first_nonce, again=True, is_reached=True)
        except UnavailableError:  # a timeout; it must not block this program forever
            self._unknown = None
            raise
        self._unknown = None
        for body, raw, outcome in zip(left.bodies, left.raws, outcomes, strict=True):
            same = next((item for item in batch if item.body == body), None)
            is_done = not outcome.code and outcome.height > looked
            if same is not None and (is_done or outcome.code == OUTCOME_PRUNED):  # it may have been applied
                batch.remove(same)
                if not same.done.done():
                    same.done.set_result((raw, outcome))

    async def _next_nonce(self) -> int:
        """Return the cached or fetched nonce, and clear the cache until the outcome is known."""
        known, self._nonce = self._nonce, None
        return await self._ask_nonce(self._key.public) if known is None else known

    async def _allow(self, bodies: Sequence[AnyBody]) -> Allowance:
        return await self._fees.allow(bodies) if self._fees and bodies else Allowance()

    async def _paid(self, allowance: Allowance, outcomes: Sequence[TxOutcome]) -> None:
        if self._fees is not None:
            await self._fees.settle(allowance, outcomes)

    def _sign(self, nonce: int, body: AnyBody, allowance: Allowance) -> bytes:
        return sign_tx(self._key, self._signed_for(), nonce, body, os.urandom(TX_SALT_BYTES_MAX), allowance.rate_for(body))

    def _signed(self, batch: Sequence[_Item], nonce: int, allowance: Allowance) -> list[bytes]:
        """Sign as many items as fit one request."""
        raws: list[bytes] = []
        size = 0
        for place, item in enumerate(batch):
            raw = self._sign(nonce + place, item.body, allowance)
            size += len(raw) + 8
            if raws and size > SUBMIT_BYTES_MAX - TX_BYTES_MAX:
                break
            raws.append(raw)
        return raws

    @property
    def _names(self) -> tuple[str, str]:
        """Return the names that an earlier program may have signed for."""
        name = self._signed_for()
        return name, plain_name(name)

    async def repeat(self, is_same: Callable[[AnyBody], bool]) -> Sent | None:
        """Return the outcome of an equal body that an interrupted program sent, or None if it was not applied.

        Raises:
            InputError: it is a payment that may have been applied, and this request may or may not mean another. The next
                one does. As `send`.
        """
        if self._journal is None or not self._journal.has_left():
            return None
        await self._ask_nonce(self._key.public)  # fetches the names to sign for

        def opened(raw: bytes) -> Tx | None:
            """Returns None if it is malformed, or for another ledger."""
            try:
                return open_tx(raw, self._names)
            except DDSError:
                return None

        def is_payment(raw: bytes) -> bool:
            from dds.ledger.outflow import outflow

            return (tx := opened(raw)) is not None and max((flow := outflow(tx.body)).paid, flow.deposited) > 0

        record = self._journal.adopt(lambda raw: (tx := opened(raw)) is not None and is_same(tx.body), is_payment)
        if record is None or (tx := opened(raw := record.txs[0])) is None:
            return None
        is_old = record.age_ms >= REPEAT_MS_MAX
        if is_old and await self._ask_nonce(self._key.public) <= tx.nonce:
            self._journal.settle()
            return None  # it never arrived, and the next transaction takes its nonce
        try:
            (outcome,) = await self._final([raw], tx.nonce, again=True)
        except UnavailableError:
            if tx.nonce <= await self._ask_nonce(self._key.public):
                raise
            return None  # a rollback undid it, and its nonce is out of reach
        if is_payment(raw) and (outcome.code == OUTCOME_PRUNED or (is_old and not outcome.code)):
            fate = "may have gone through" if outcome.code else "went through"
            raise InputError(
                f"the same payment was interrupted {duration_text(record.age_ms)} ago, and {fate}; nothing was paid now",
                hint="see it with: dds explain. To pay once more, repeat the command",
            )
        return None if outcome.code else (raw, outcome)

    async def _final(
        self, raws: Sequence[bytes], first_nonce: int, *, again: bool = False, is_reached: bool = False
    ) -> list[TxOutcome]:
        """Send the transactions, and resend those with a bad nonce until each is applied, refused by its rule, or definitely
        lost.

        `is_reached`: this program saw the account reach `first_nonce`. A lower nonce then means that the ledger was restored,
        and these transactions can no longer be applied.

        Raises:
            UnavailableError: that took too long.
        """
        outcomes = list(await self._submit(raws, again=again))
        left = {first_nonce + at for at, outcome in enumerate(outcomes) if outcome.code in UNDECIDED}
        pause_s = SAME_PAUSE_S
        for _ in range(SAME_ATTEMPTS_MAX):
            if not left:
                if self._journal is not None:
                    self._journal.settle()
                return outcomes
            next_nonce = await self._ask_nonce(
                self._key.public
            )  # read first, so that the host then knows of any block that passed them
            if is_reached and next_nonce < first_nonce:
                left.clear()
                continue
            is_outbid = any(outcomes[nonce - first_nonce].code == FEE_ABOVE_LIMIT for nonce in left)
            if is_outbid and self._fees is not None:
                self._fees.note_fee()
            asked = {nonce: raws[nonce - first_nonce] for nonce in left if nonce < next_nonce or not is_outbid}
            blanks = [nonce for nonce in range(max(first_nonce, next_nonce), max(left) + 1) if nonce not in asked]
            answers, obstacle = await self._resend(asked, blanks)
            for nonce in sorted(left):
                outcome = answers.get(nonce, outcomes[nonce - first_nonce])
                if obstacle is not None and outcome.code in UNDECIDED and nonce >= next_nonce:
                    outcome = obstacle
                outcomes[nonce - first_nonce] = outcome
                if outcome.code not in UNDECIDED or nonce < next_nonce:
                    left.remove(nonce)
            if left:
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, SAME_PAUSE_S_MAX)
        raise UnavailableError(
            f"{len(left)} transactions are not in a block yet but may still be included",
            hint="check the account before you send them again",
        )

    async def _resend(self, asked: dict[int, bytes], blanks: Sequence[int]) -> tuple[dict[int, TxOutcome], TxOutcome | None]:
        """Return the outcomes of `asked` by nonce, and a refusal if the fees of `blanks` cannot be paid.

        Those nonces are used up by empty transfers, which the rules refuse. That also fills a gap that one of our transactions
        left, for example because it was unreadable, and that would block later ones forever.
        """
        nothing = Transfer(self._key.public, 0)
        try:
            allowance = await self._allow([nothing] * len(blanks))
        except OverLimit as error:
            answers, _ = await self._resend(asked, [])
            return answers, TxOutcome(0, CROWDED, f"{error.message}; {error.hint}", ())
        raws = asked | {nonce: self._sign(nonce, nothing, allowance) for nonce in blanks}
        nonces = sorted(raws)
        outcomes = await self._submit([raws[nonce] for nonce in nonces], again=True) if nonces else []
        answers = dict(zip(nonces, outcomes, strict=True))
        of_blanks = [answers.pop(nonce) for nonce in blanks]
        await self._paid(allowance, of_blanks)
        return answers, next((each for each in of_blanks if each.code == CROWDED), None)

    def _settle(self, batch: Sequence[_Item], raws: Sequence[bytes], outcomes: Sequence[TxOutcome]) -> list[_Item]:
        """Return the items to send again, in order."""
        late: list[_Item] = []
        retried_calls: set[object] = set()
        for item, raw, outcome in zip(batch, raws, outcomes, strict=True):
            item.attempts += 1
            needs_signing = outcome.code in SIGN_AGAIN or (bool(outcome.code) and item.call in retried_calls)
            if needs_signing and item.attempts < NONCE_ATTEMPTS_MAX:
                late.append(item)
                retried_calls.add(item.call)
            elif not item.done.done():
                item.done.set_result((raw, outcome))
        return late
