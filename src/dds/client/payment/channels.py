"""Payment channels for reads: pays nodes with vouchers backed by a deposit.

A node that requires payment responds with 402. The transport then calls `pay` and, if that succeeds, retries. `settle`
pays all but negligible debts at the end of a session, and periodically in a daemon. Storage nodes, origins and edges are paid
alike, but never a node that sent corrupt data. The ledger is not contacted for reads within a node's allowance, or for a
voucher that the deposit is known to cover.

Decides when to pay and when to top up the deposit. Under an accepted quote (read_budget.py) it deposits what vouchers need.
Otherwise it deposits `reading_deposit` at a time, and only if config.toml sets it or the program has set a read limit.
protocol/payment_channel.py computes voucher amounts, and storage/client_state/payment_channels.py stores them.
Source: docs/spec/retrieval.md, "Paying for reads".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from dds.client.payment.read_budget import ReadBudget, current_budget
from dds.ledger_client.spending import paying_for_reads
from dds.platforms.shielding import shielded
from dds.primitives.errors import (
    ConfigError,
    DDSError,
    LedgerRefused,
    OverLimit,
    PaymentRequired,
    RemoteError,
    StorageError,
    UnavailableError,
)
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN, format_tokens
from dds.primitives.units import KIB, MIB
from dds.protocol.payment_channel import SETTLED_BYTES_MIN, NodeBalance, Step, is_worth_settling, next_promise
from dds.protocol.read_quote import debt_bytes
from dds.runtime.tasks import gather_all
from dds.storage.client_state.payment_channels import ChannelStore, ReadLimit
from dds.storage.homes.addresses import LedgerAccess
from dds.transport.client import PeerClient
from dds.wire.codec import decode
from dds.wire.retrieval import VOUCHER_REQUEST_BYTES_MAX, ReadingTerms, VoucherRequest
from dds.wire.vouchers import VOUCHER_VERSION, Voucher, grant_name, open_grant, open_voucher, sign_voucher, stated_networks

if TYPE_CHECKING:  # most reads are free and import no ledger code
    from dds.ledger_client.watch import LedgerPort

log = logging.getLogger(__name__)

PAID_PATHS: Final = ("/v1/fragments/", "/v1/read", "/v1/blocks/", "/v1/leaves", "/v1/edge/read")
READING_PREFIX: Final = "/v1/reading/"  # requests about payment do not count as reads
TERMS_BYTES_MAX: Final = KIB
ASK_TIMEOUT_S: Final = 5.0
SETTLE_TIMEOUT_S: Final = 5.0  # for all nodes together
HUNG_TIMEOUT_S: Final = 1.0  # extra wait for nodes that left a read unanswered
UNSETTLED_S: Final = 10.0  # a node that timed out is skipped for this long: both a read and its session settle
NOTED_BYTES: Final = 8 * MIB  # usage is saved after this much from one node; AHEAD_BYTES cover it after a crash
FIRST_NOTED_BYTES: Final = MIB  # the same, for a node that has no bytes recorded ahead yet
TOP_UP_PAUSE_S: Final = 10.0  # pause after the ledger refused a deposit
LIMITED_DEPOSIT: Final = TOKEN // 100  # one top-up under a read limit without reading_deposit: about 5 GiB of reads
ROUNDS_MAX: Final = 3  # voucher attempts: a voucher that the deposit did not cover is sent again after a top-up
ROUND_PAUSE_S: Final = 0.6  # under a quote: a node looks at a deposit twice a second, and charges for replies still in flight
QUOTED_ROUNDS_MAX: Final = 8
_FUNDS_HINT: Final = (
    "ask a member to send tokens to the account in 'dds wallet show', or read a part each day with --path or --range"
)


@dataclass(frozen=True, slots=True)
class PurseTerms:
    """The home's limits. `deposit`: base units per top-up, 0 to pay nothing. `price_max`: base units per KiB."""

    deposit: int
    price_max: int


class Purse:
    """A session's payment channels. Implements `Payer` of transport/client.py. Call `start` first and `close` last."""

    def __init__(
        self,
        key: SigningKey,
        network: str,
        catalog: Path,
        terms: PurseTerms,
        ledger: str | LedgerAccess,
        *,
        grant: bytes = b"",
    ) -> None:
        """`ledger`: the host as "NODEID@host:port", or empty if none is configured. `grant`: a signed grant whose sponsor pays.

        Raises:
            FormatError, IntegrityError: the grant is malformed or for another network.
            ConfigError: the grant is for another key.
            StorageError
        """
        self._key, self._network, self._terms, self._ledger = key, network, terms, ledger
        self._grant_file, self._grant = grant, open_grant(grant, stated_networks(grant, network)) if grant else None
        if self._grant is not None and self._grant.grantee != key.public:
            raise ConfigError(
                f"the grant is for {id_text(self._grant.grantee)}, but this home's identity is {id_text(key.public)}"
            )
        name = grant_name(self._grant) if self._grant else b""
        self._payer, self._grant_name = (self._grant.sponsor if self._grant else key.public), name
        self._catalog_file = catalog
        self._book = ChannelStore(catalog, network, self._payer + name)
        self._limit: ReadLimit | None = None
        self._client: PeerClient | None = None
        self._ledger_source: Callable[[], LedgerPort] | LedgerPort | None = None
        self._read: dict[bytes, int] = {}  # bytes read but not saved yet
        self._received: dict[NodeID, int] = {}  # bytes received in this session, minus the abandoned bytes counted against them
        self._abandoned: dict[NodeID, int] = {}  # bytes of requests that we abandoned, not counted as read yet
        self._to_settle: dict[NodeID, int] = {}  # bytes read since the node was last asked for its balance
        self._paying: dict[tuple[NodeID, ReadBudget | None], asyncio.Task[bool]] = {}
        self._in_flight: dict[asyncio.Future[None], NodeID] = {}  # each is done when its request has ended
        self._overdrawn = 0  # base units of unredeemed vouchers beyond the deposit, when it was last checked
        self._deposit_error: PaymentRequired | None = None  # why deposits under a quote are paused
        self._topping_up = asyncio.Lock()
        self._top_up_paused_until = 0.0  # event loop time
        self._corrupt: set[NodeID] = set()
        self._hung: set[NodeID] = set()  # nodes that have sent nothing since we abandoned a read
        self._unsettled_until: dict[NodeID, float] = {}  # event loop time
        self.paid = 0  # base units promised in this session
        self.unpaid: dict[NodeID, str] = {}  # nodes that stopped serving, and why each was not paid
        self.unpaid_at_s: dict[NodeID, float] = {}  # event loop time; without corrupt nodes

    def start(self, client: PeerClient, ledger: Callable[[], LedgerPort] | LedgerPort | None = None) -> None:
        """`ledger` is a client, or a factory for one, that already signs with this key: a key has only one nonce counter."""
        self._client, self._ledger_source = client, ledger
        # Other nodes wait for FIRST_NOTED_BYTES, so that a small free read costs no further write.
        with suppress(StorageError):  # a full disk must not stop a free read
            self._book.record_ahead(node for node, tab in self._book.tabs().items() if tab.promised)

    def pay_up_to(self, amount: int, now_ms: Callable[[], int]) -> None:
        """Pay even if `reading_deposit` is not set, but at most `amount` base units in any 30 days. Payments that earlier
        sessions of this home made under such a limit count too.
        """
        self._limit = ReadLimit(amount, now_ms)
        self._terms = PurseTerms((self._terms.deposit or LIMITED_DEPOSIT) if amount else 0, self._terms.price_max)

    def has_spent_half(self) -> bool:
        """Of the limit that `pay_up_to` has set."""
        return self._limit is not None and 2 * self._book.left(self._limit) < self._limit.amount

    @property
    def is_willing(self) -> bool:
        """Whether this home pays for reads at all."""
        return not self._book.refusal and (self._grant is not None or (self._terms.deposit > 0 and bool(self._ledger)))

    @property
    def can_deposit(self) -> bool:
        """Whether this home could pay from its own account."""
        return not self._book.refusal and self._grant is None and bool(self._ledger)

    @property
    def price_max(self) -> int:
        return self._terms.price_max

    async def require_funds(self, amount: int) -> None:
        """Raises PaymentRequired if the account and its deposit together have less than `amount` base units."""
        from dds.ledger.records import ACCOUNTS, DEPOSITS

        account, deposit = await self._ledger_client().find_many([(ACCOUNTS, self._payer), (DEPOSITS, self._payer)])
        funds = (account.balance if account else 0) + (deposit.amount if deposit else 0)
        if funds < amount:
            message = f"this read exceeds today's free allowance, and the account has too few tokens: {format_tokens(funds)}"
            raise PaymentRequired(message, hint=_FUNDS_HINT)

    # ---- Payer

    @contextmanager
    def requesting(self, node: NodeID, path: str) -> Iterator[None]:
        ended = asyncio.get_running_loop().create_future()
        if self._is_counted(path):
            self._in_flight[ended] = node
        try:
            yield
        finally:
            self._in_flight.pop(ended, None)
            ended.set_result(None)

    def took(self, node: NodeID, path: str, byte_count: int) -> None:
        if self._is_counted(path):
            self._hung.discard(node)
            self._unsettled_until.pop(node, None)
            self._received[node] = self._received.get(node, 0) + byte_count
            self._count(node, byte_count)
            self._count_abandoned(node)

    def gave_up(self, node: NodeID, path: str, byte_count: int) -> None:
        """Count an abandoned read, but only up to the bytes received from that node in this session. An honest node did the
        work and should be paid, but a node that sends nothing must not earn by hanging.
        """
        if self._is_counted(path):
            self._hung.add(node)
            self._abandoned[node] = self._abandoned.get(node, 0) + byte_count
            self._count_abandoned(node)

    def _is_counted(self, path: str) -> bool:
        """Usage is tracked only if payment is possible."""
        return (bool(self._ledger) or self._grant is not None) and path.startswith(PAID_PATHS)

    def _count_abandoned(self, node: NodeID) -> None:
        counted = min(self._received.get(node, 0), self._abandoned.get(node, 0))
        if counted:
            self._received[node] -= counted
            self._abandoned[node] -= counted
            self._count(node, counted)

    def _unsettled(self) -> dict[NodeID, int]:
        """Reads under a budget are settled only within it, not at the end of the session."""
        budget = current_budget.get()
        return self._to_settle if budget is None else budget.to_settle

    def _count(self, node: NodeID, byte_count: int) -> None:
        if (budget := current_budget.get()) is not None:
            budget.own_bytes[node] += byte_count
        unsettled = self._unsettled()
        unsettled[node] = unsettled.get(node, 0) + byte_count
        noted = self._read[node] = self._read.get(node, 0) + byte_count
        if noted >= (NOTED_BYTES if self._book.is_ahead(node) else FIRST_NOTED_BYTES):
            self._save_usage()

    async def pay(self, node: NodeID, path: str) -> bool:
        """Pay the node; return whether the request can be retried. Concurrent callers share one payment per node."""
        if not path.startswith(PAID_PATHS):
            return False
        key = node, current_budget.get()
        task = self._paying.get(key)
        if task is None:
            task = self._paying[key] = asyncio.create_task(self._try_pay(node))
            task.add_done_callback(lambda _: self._paying.pop(key, None))
        return await shielded(task)  # a voucher is sent even if the reader is cancelled

    def lied(self, node: NodeID) -> None:
        """Stop paying a node for the rest of the session, because it sent corrupt data."""
        self._corrupt.add(node)

    # ---- settling

    async def settle(self) -> int:
        """Pay all but negligible debts. Returns the base units promised in this session."""
        budget = current_budget.get()
        if paying := [task for (_, each), task in self._paying.items() if each is budget]:
            await asyncio.wait(paying)  # a payment outlasts a request that was hedged, and belongs in the total
        if self.is_willing if budget is None else budget.left:
            self._save_usage()
            tabs = await asyncio.to_thread(self._book.tabs)
            asked = [
                node for node, count in self._unsettled().items() if count and _is_due(tabs.get(node, NodeBalance()), count)
            ]
            now = asyncio.get_running_loop().time()
            await self._settle_all([node for node in asked if self._unsettled_until.get(node, now) <= now])
        return self.paid

    async def close(self) -> None:
        """Finish the payments in progress and save the usage."""
        await asyncio.gather(*self._paying.values(), return_exceptions=True)
        self._save_usage(is_final=True)
        with suppress(StorageError):  # if this fails, the bytes stay payable, as after a crash
            self._book.take_back_ahead()
        self._book.close()

    def hint(self) -> str | None:
        """Return advice about nodes that were not paid, or None if there are none."""
        if not self.unpaid:
            return None
        reason = next(iter(self.unpaid.values()))
        return f"{len(self.unpaid)} nodes require payment for further reads: {reason}"

    async def _settle_all(self, nodes: list[NodeID]) -> None:
        """Nodes that may be hung are asked too, but get only a short timeout until they answer."""
        now, left = asyncio.get_running_loop().time, set(nodes)
        end = now() + SETTLE_TIMEOUT_S
        limit = asyncio.timeout_at(end)

        def set_limit() -> None:
            if not limit.expired():
                limit.reschedule(min(end, now() + HUNG_TIMEOUT_S) if left <= self._hung else end)

        async def settle(node: NodeID) -> None:
            await self._settle(node, set_limit)
            left.remove(node)
            set_limit()

        try:
            async with limit:
                set_limit()
                await gather_all([settle(node) for node in nodes])
        except TimeoutError:
            self._unsettled_until |= dict.fromkeys(left & self._hung, now() + UNSETTLED_S)
            log.info("settling with some nodes timed out; the next session will settle with them")

    async def _settle(self, node: NodeID, answered: Callable[[], None]) -> None:
        if node in self._corrupt:
            return
        try:
            terms = await self._ask_terms(node)
            self._unsettled()[node] = 0
            self._hung.discard(node)
            answered()
            if is_worth_settling(terms):
                await self._pay(node, terms)
        except DDSError as error:
            log.info("cannot settle with node %s: %s", id_text(node), error.message)

    def _save_usage(self, *, is_final: bool = False) -> None:
        read, self._read = self._read, {}
        if read:
            self._book.add_bytes(read)
        if not is_final:
            self._book.record_ahead(read)

    # ---- one payment

    async def _try_pay(self, node: NodeID) -> bool:
        budget = current_budget.get()
        try:
            if budget is not None:
                await budget.approve(node)
            elif not self.is_willing:
                raise PaymentRequired("this home is not configured to pay for reads", hint=self._how_to_pay())
            if node in self._corrupt:
                raise PaymentRequired("the node sent corrupt data and will not be paid")
            self._save_usage()
            is_served = await self._pay(node, await self._ask_terms(node))
            if not is_served and await self._count_late_replies(node):
                is_served = await self._pay(node, await self._ask_terms(node))
            if not is_served:
                raise PaymentRequired(
                    "charges more than is due for the data read",
                    hint="this node will not be paid; reading continues from other nodes",
                )
        except DDSError as error:
            self.unpaid[node] = error.message + (f" ({error.hint})" if error.hint else "")
            if node not in self._corrupt:
                self.unpaid_at_s[node] = asyncio.get_running_loop().time()
            log.info("cannot pay node %s: %s", id_text(node), error.message)
            if budget is not None:
                budget.unpaid[node] = error
            return False
        self.unpaid.pop(node, None)
        if budget is not None:
            budget.unpaid.pop(node, None)
        return True

    async def _count_late_replies(self, node: NodeID) -> bool:
        """A node charges for a reply when it makes it, and a reader pays only once it has arrived. Wait for those in between,
        and return whether there may be more to pay. Each has its own timeout.
        """
        if replies := [ended for ended, sender in self._in_flight.items() if sender == node]:
            await asyncio.wait(replies)
        has_more = bool(replies or self._read.get(node))
        self._save_usage()
        return has_more and node not in self._corrupt

    def _how_to_pay(self) -> str:
        if self._book.refusal:
            return f"cannot record vouchers because the home is not writable: {self._book.refusal}"
        if not self._ledger:
            return "it knows no ledger; connect it with: dds network join INVITATION"
        if self._limit is not None:
            return "start the server with a higher --read-limit"
        return f'to pay for all reads without asking, set reading_deposit = "{format_tokens(LIMITED_DEPOSIT)}" in config.toml'

    async def _pay(self, node: NodeID, terms: ReadingTerms) -> bool:
        """Return whether the node serves again. If not, it charges for more than has arrived.

        Raises:
            PaymentRequired: the price is too high, or funds are insufficient.
            DDSError: the node or the ledger is unreachable.
        """
        budget = current_budget.get()
        return await (self._pay_standing(node, terms) if budget is None else self._pay_quoted(node, terms, budget))

    async def _pay_standing(self, node: NodeID, terms: ReadingTerms) -> bool:
        await self._adopt_voucher(node, terms)
        for round_ in range(ROUNDS_MAX):
            step = await asyncio.to_thread(self._book.promise, node, self._decide(terms), self._limit)
            self.paid += step.amount
            if step.amount or (step.tab.promised and not step.short):
                before, terms = terms, await self._send(node, step.tab.promised)
                if _serves_again(terms):
                    return True
                if step.amount and terms.owed > before.owed:
                    continue  # the node added an older debt
            if round_ + 1 < ROUNDS_MAX:
                await self._top_up(node, max(step.short, 1))
        return False

    async def _pay_quoted(self, node: NodeID, terms: ReadingTerms, budget: ReadBudget) -> bool:
        async with self._topping_up:
            quoted = list(budget.quoted.items())
            budget.quoted.clear()
            budget.own_bytes.update({holder: debt_bytes(each) for holder, each in quoted})
            await gather_all([self._catch_up(*each) for each in quoted])
        await self._adopt_voucher(node, terms)
        for round_ in range(QUOTED_ROUNDS_MAX):
            # Parallel reads share one debt. Each first pays for its own part, so that a large one does not drain a small one.
            share = max(0, budget.own_bytes[node]) * terms.price // KIB if 2 * round_ < QUOTED_ROUNDS_MAX else terms.owed
            if cumulative := await self._promise_quoted(node, terms, budget, share):
                terms = await self._send(node, cumulative)
            if _serves_again(terms):
                return True
            await asyncio.sleep(ROUND_PAUSE_S)
            self._save_usage()
        return False

    async def _promise_quoted(self, node: NodeID, terms: ReadingTerms, budget: ReadBudget, share: int) -> int:
        """Deposit what the next voucher needs, record it, and return its cumulative amount."""
        decide = self._decide(terms)
        due = (await asyncio.to_thread(self._book.promise, node, lambda tab, _, others: decide(tab, 0, others))).short
        due = min(due, share)
        budget.waiting[node] = due
        try:
            async with self._topping_up:  # until the promise is recorded, so that no other voucher takes its money
                if due and not budget.left:
                    message = f"the accepted {format_tokens(budget.amount)} is spent"
                    raise PaymentRequired(message, hint="run it again for a new quote")
                due = min(due, budget.left)
                if self._book.cover()[0] < due:
                    await self._deposit_quoted(node, due, budget)
                budget.promised += due  # first, because the thread goes on if this task is cancelled
                step = await asyncio.to_thread(
                    self._book.promise, node, lambda tab, cover, others: decide(tab, min(cover, due), others), self._limit
                )
                budget.promised -= due - step.amount
                budget.own_bytes[node] -= step.amount * KIB // max(1, terms.price)
                self.paid += step.amount
                return step.tab.promised
        finally:
            budget.waiting.pop(node, None)

    async def _catch_up(self, node: NodeID, terms: ReadingTerms) -> None:
        """A restored home has no record of its key's earlier reads. Accept the debt in the quote, once for each node."""
        tab = await asyncio.to_thread(self._book.tab, node)
        if not tab.promised and tab.bytes < debt_bytes(terms):
            await asyncio.to_thread(self._book.add_bytes, {node: debt_bytes(terms)})
        await self._adopt_voucher(node, terms)

    async def _adopt_voucher(self, node: NodeID, terms: ReadingTerms) -> None:
        """Continue from a voucher that another home of this key has sent. Only our own signature proves its amount."""
        assert self._client is not None, "started"
        if self._grant is not None or terms.paid <= (await asyncio.to_thread(self._book.tab, node)).promised:
            return
        with suppress(DDSError):  # the ledger also shows it, once it is redeemed
            path = READING_PREFIX + "last-voucher"
            raw = await self._client.get(node, path, max_bytes=VOUCHER_REQUEST_BYTES_MAX, timeout_s=ASK_TIMEOUT_S)
            voucher, _ = open_voucher(raw, await self._signed_for(node), {})
            if (voucher.payer, voucher.node_id) == (self._payer, node):
                await asyncio.to_thread(self._book.adopt, node, voucher.cumulative)

    def _decide(self, terms: ReadingTerms) -> Callable[[NodeBalance, int, int], Step]:
        return lambda tab, at_hand, others: next_promise(
            tab, terms, price_max=self._terms.price_max, at_hand=at_hand, by_others=others
        )

    async def _ask_terms(self, node: NodeID) -> ReadingTerms:
        assert self._client is not None, "started"
        return await ask_terms(self._client, node)

    async def _send(self, node: NodeID, cumulative: int) -> ReadingTerms:
        assert self._client is not None, "started"
        epoch = self._book.cover()[1]
        voucher = Voucher(VOUCHER_VERSION, await self._signed_for(node), self._payer, node, cumulative, epoch, self._grant_name)
        request = VoucherRequest(sign_voucher(self._key, voucher), self._grant_file)
        return await self._client.call(
            node, READING_PREFIX + "voucher", request, ReadingTerms, max_bytes=TERMS_BYTES_MAX, timeout_s=2 * ASK_TIMEOUT_S
        )

    async def _signed_for(self, node: NodeID) -> str:
        """Return the network name for vouchers, as the ledger reported it when the deposit was last checked."""
        if self._grant is not None:
            return self._grant.network
        known = await asyncio.to_thread(self._book.signed_for)
        if not known and self._ledger:  # an earlier release did not save the name
            await self._count_cover(self._ledger_client(), node)
            known = await asyncio.to_thread(self._book.signed_for)
        return known or self._network

    # ---- the deposit

    async def _top_up(self, node: NodeID, missing: int) -> None:
        """Check the deposit again, and top it up if it does not cover `missing` base units.

        Raises:
            PaymentRequired: the account has too little, or a sponsor's grant is used up.
            UnavailableError, RemoteError: the ledger is unreachable.
        """
        if not self._ledger:
            raise PaymentRequired("the grant is used up, according to this home's records", hint=self._how_to_pay())
        async with self._topping_up:
            ledger, amount = self._ledger_client(), self._terms.deposit
            left = None if self._limit is None else await asyncio.to_thread(self._book.left, self._limit)
            if self._limit is not None and left is not None and left < missing:
                message = f"the read limit of {format_tokens(self._limit.amount)} in 30 days is used up"
                raise PaymentRequired(message, hint=self._how_to_pay())
            if (cover := await self._count_cover(ledger, node)) >= missing:
                return
            if left is not None:
                amount = min(max(amount, missing), left - cover)
            if self._grant is not None:
                raise PaymentRequired("the sponsor's grant or deposit is used up", hint="ask for another one")
            loop = asyncio.get_running_loop()
            if loop.time() < self._top_up_paused_until:
                raise PaymentRequired("a recent attempt to top up the deposit failed", hint="see: dds wallet show")
            from dds.ledger_client.unattended import Unattended

            try:
                with paying_for_reads(Unattended(self._catalog_file, "reading")):
                    await self._deposit(ledger, amount)
            except OverLimit as error:
                message = f"a deposit for reads was not made: {error.message}"
                raise PaymentRequired(message, hint="make it first: dds wallet deposit AMOUNT") from None
            except LedgerRefused as refusal:
                self._top_up_paused_until = loop.time() + TOP_UP_PAUSE_S
                raise PaymentRequired(
                    f"the deposit could not be topped up: {refusal.message}", hint="see: dds wallet show"
                ) from None
            if await self._count_cover(ledger, node) < missing:
                raise PaymentRequired(
                    f"reading_deposit in config.toml is too low: {format_tokens(missing)} are needed at once",
                    hint="raise it, or run: dds wallet deposit AMOUNT",
                )

    async def _deposit_quoted(self, node: NodeID, due: int, budget: ReadBudget) -> None:
        now = asyncio.get_running_loop().time
        if self._deposit_error is not None and now() < self._top_up_paused_until:
            raise self._deposit_error
        ledger = self._ledger_client()
        try:
            cover = await self._count_cover(ledger, node)
            if cover < due and (amount := budget.next_deposit(cover - self._overdrawn)) > 0:
                budget.deposited += amount  # first, because a transaction that is not answered may still succeed
                with paying_for_reads():
                    await self._deposit(ledger, amount)
                await self._count_cover(ledger, node)
            return
        except LedgerRefused as refusal:
            self._deposit_error = PaymentRequired(f"the account cannot pay: {refusal.message}", hint=_FUNDS_HINT)
        except RemoteError, UnavailableError:
            hint = "only paid reads need it; try again when 'dds ledger status' shows that it is back"
            self._deposit_error = PaymentRequired("the ledger is unreachable", hint=hint)
        self._top_up_paused_until = now() + TOP_UP_PAUSE_S
        raise self._deposit_error

    async def _deposit(self, ledger: LedgerPort, amount: int) -> None:
        from dds.client.payment.executor import deposit_for_reads  # a free read does not need it

        await deposit_for_reads(ledger.submit, self._key, amount)

    def _ledger_client(self) -> LedgerPort:
        from dds.ledger_client.client import ledger_at

        assert self._client is not None, "started"
        if self._ledger_source is None:
            self._ledger_source = ledger_at(self._ledger, self._client, self._network)
        return self._ledger_source() if callable(self._ledger_source) else self._ledger_source

    async def _count_cover(self, ledger: LedgerPort, node: NodeID) -> int:
        """Read the deposit from the ledger and return the part that backs no voucher yet."""
        from dds.ledger.records import CHAIN, DEPOSITS, PAID
        from dds.ledger.rules.retrieval import direct_key, grant_key

        tabs = await asyncio.to_thread(self._book.tabs)
        nodes = sorted({*tabs, node})
        keys: list[tuple[Any, bytes]] = [(CHAIN, b""), (DEPOSITS, self._payer)]
        keys += [(PAID, grant_key(self._grant_name, each) if self._grant else direct_key(self._payer, each)) for each in nodes]
        if self._grant is not None:
            keys.append((PAID, grant_key(self._grant_name)))
        chain, deposit, *found = await ledger.find_many(keys)
        if chain is None:
            raise UnavailableError("the ledger has no genesis state")
        paid = {each: entry.amount for each, entry in zip(nodes, found, strict=False) if entry is not None}
        available = deposit.amount if deposit else 0
        if self._grant is not None:
            left = (
                self._grant.amount - (found[-1].amount if found[-1] else 0) if chain.epoch <= self._grant.expires_epoch else 0
            )
            available = min(available, left)
        unredeemed = sum(max(0, tab.promised - paid.get(each, 0)) for each, tab in tabs.items())
        self._overdrawn = max(0, unredeemed - available)
        return await asyncio.to_thread(self._book.set_cover, available, chain.epoch, paid, chain.network)


async def ask_terms(client: PeerClient, node: NodeID) -> ReadingTerms:
    raw = await client.get(node, READING_PREFIX + "terms", max_bytes=TERMS_BYTES_MAX, timeout_s=ASK_TIMEOUT_S)
    return decode(raw, ReadingTerms, max_bytes=TERMS_BYTES_MAX)


def _is_due(tab: NodeBalance, count: int) -> bool:
    """Whether the last `count` bytes took the unpaid usage past another multiple of SETTLED_BYTES_MIN. The reads may have been
    free, so this avoids querying the node after every small read.
    """
    return tab.bytes // SETTLED_BYTES_MIN > max(0, tab.bytes - count) // SETTLED_BYTES_MIN


def _serves_again(terms: ReadingTerms) -> bool:
    return terms.free_bytes > 0 or (terms.owed - terms.paid) * KIB < terms.debt_bytes_max * max(1, terms.price)
