"""Payment channels for reads: pays nodes with vouchers backed by a deposit, if the home is configured to pay.

A node that requires payment responds with 402. The transport then calls `pay` and, if that succeeds, retries once. `settle`
pays all but negligible debts at the end of a session, and periodically in a daemon. Storage nodes, origins and edges are paid
alike, but never a node that sent corrupt data. The ledger is not contacted for reads within a node's allowance, or for a
voucher that the deposit is known to cover.

Decides when to pay and when to top up the deposit: by `reading_deposit` at a time, and only if config.toml sets it or
the program has set a read limit.
protocol/reading_purse.py computes voucher amounts, and storage/client_state/purse_book.py stores them.
Source: docs/spec/retrieval.md, "Paying for reads".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from dds.ledger_client.spending import paying_for_reads
from dds.primitives.errors import ConfigError, DDSError, LedgerRefused, OverLimit, PaymentRequired, UnavailableError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN, format_tokens
from dds.primitives.units import KIB, MIB
from dds.protocol.reading_purse import SETTLED_BYTES_MIN, Step, Tab, is_worth_settling, next_promise
from dds.runtime.tasks import gather_all
from dds.storage.client_state.purse_book import PurseBook, ReadLimit
from dds.storage.homes.addresses import LedgerAccess
from dds.transport.client import PeerClient
from dds.wire.codec import decode
from dds.wire.ledger import Deposit
from dds.wire.retrieval import ReadingTerms, VoucherRequest
from dds.wire.vouchers import VOUCHER_VERSION, Voucher, grant_name, open_grant, sign_voucher, stated_networks

if TYPE_CHECKING:  # most reads are free, and load nothing of the ledger
    from dds.ledger_client.watch import LedgerPort

log = logging.getLogger(__name__)

PAID_PATHS: Final = ("/v1/fragments/", "/v1/read", "/v1/blocks/", "/v1/leaves", "/v1/edge/read")
READING_PREFIX: Final = "/v1/reading/"  # paying is no reading
TERMS_BYTES_MAX: Final = KIB
ASK_TIMEOUT_S: Final = 5.0
SETTLE_TIMEOUT_S: Final = 5.0  # all nodes together, at the end
HUNG_TIMEOUT_S: Final = 1.0  # after the others, for nodes that left a read unanswered
UNSETTLED_S: Final = 10.0  # who was waited for in vain is not asked again for so long: a read settles, and then its session
NOTED_BYTES: Final = 8 * MIB  # read from a node, and it is written down: what a crash may forget
POOR_S: Final = 10.0  # the ledger refused a deposit: it is not tried again for so long
LIMITED_DEPOSIT: Final = TOKEN // 100  # at a time under a read limit, without reading_deposit: about 5 GiB of reads
ROUNDS_MAX: Final = 3  # of asking and promising: a promise short of money is made again once there is some


@dataclass(frozen=True, slots=True)
class PurseTerms:
    """What the home is willing to do. `deposit`: base units at a time, 0: nothing; `price_max`: base units per KiB."""

    deposit: int
    price_max: int


class Purse:
    """One session's. Implements the `Payer` of transport/client.py; `start` before it is used, `close` at the end."""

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
        """`ledger`: its host, "NODEID@host:port"; empty: this home names none. `grant`: a signed grant whose sponsor pays.

        Raises:
            FormatError, IntegrityError: the grant is none, or of another network.
            ConfigError: it is made out to another key.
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
        self._book = PurseBook(catalog, network, self._payer + name)
        self._limit: ReadLimit | None = None
        self._client: PeerClient | None = None
        self._asked_ledger: Callable[[], LedgerPort] | LedgerPort | None = None
        self._read: dict[bytes, int] = {}  # since it was written down
        self._came: dict[NodeID, int] = {}  # in this session, less what was counted of the next on its account
        self._given_up: dict[NodeID, int] = {}  # asked for and broken off by us, and not counted as read yet
        self._to_settle: dict[NodeID, int] = {}  # read since the node was last asked what is owed
        self._paying: dict[NodeID, asyncio.Task[bool]] = {}
        self._topping_up = asyncio.Lock()
        self._poor_until = 0.0  # in the loop's time
        self._liars: set[NodeID] = set()
        self._hung: set[NodeID] = set()  # a read was given up there, and nothing has come since
        self._unsettled_until: dict[NodeID, float] = {}  # in the loop's time
        self.paid = 0  # promised in this session
        self.unpaid: dict[NodeID, str] = {}  # who stopped serving, and why it was not paid

    def start(self, client: PeerClient, ledger: Callable[[], LedgerPort] | LedgerPort | None = None) -> None:
        """`ledger`, or a function that gives it: one that signs with the same key already, for a key has one nonce counter."""
        self._client, self._asked_ledger = client, ledger

    def pay_up_to(self, amount: int, now_ms: Callable[[], int]) -> None:
        """Pay whether or not `reading_deposit` is set, but at most `amount` base units in any 30 days. What earlier sessions of
        this home paid under such a limit counts."""
        self._limit = ReadLimit(amount, now_ms)
        self._terms = PurseTerms((self._terms.deposit or LIMITED_DEPOSIT) if amount else 0, self._terms.price_max)

    @property
    def is_willing(self) -> bool:
        """Whether anything is ever paid."""
        return not self._book.refusal and (self._grant is not None or (self._terms.deposit > 0 and bool(self._ledger)))

    # ---- Payer

    def took(self, node: NodeID, path: str, byte_count: int) -> None:
        if self._is_counted(path):
            self._hung.discard(node)
            self._unsettled_until.pop(node, None)
            self._came[node] = self._came.get(node, 0) + byte_count
            self._count(node, byte_count)
            self._count_given_up(node)

    def gave_up(self, node: NodeID, path: str, byte_count: int) -> None:
        """An honest node has read and sent it, and is not to lose by it; one that sends nothing must not earn by hanging. So it
        counts as far as as much has come from that node in this session."""
        if self._is_counted(path):
            self._hung.add(node)
            self._given_up[node] = self._given_up.get(node, 0) + byte_count
            self._count_given_up(node)

    def _is_counted(self, path: str) -> bool:
        """Where nobody is paid there is nothing to remember."""
        return (bool(self._ledger) or self._grant is not None) and path.startswith(PAID_PATHS)

    def _count_given_up(self, node: NodeID) -> None:
        counted = min(self._came.get(node, 0), self._given_up.get(node, 0))
        if counted:
            self._came[node] -= counted
            self._given_up[node] -= counted
            self._count(node, counted)

    def _count(self, node: NodeID, byte_count: int) -> None:
        self._to_settle[node] = self._to_settle.get(node, 0) + byte_count
        noted = self._read[node] = self._read.get(node, 0) + byte_count
        if noted >= NOTED_BYTES:
            self._note()

    async def pay(self, node: NodeID, path: str) -> bool:
        """Whether the node was paid, so that it can be asked again. One payment a node at a time, whoever waits for it."""
        if not path.startswith(PAID_PATHS):
            return False
        task = self._paying.get(node)
        if task is None:
            task = self._paying[node] = asyncio.create_task(self._pay_or_say_why(node))
            task.add_done_callback(lambda _: self._paying.pop(node, None))
        return await asyncio.shield(task)  # who reads may be cancelled; a promise goes out once it is made

    def lied(self, node: NodeID) -> None:
        """It sent wrong bytes: in this session it is paid nothing."""
        self._liars.add(node)

    # ---- the end

    async def settle(self) -> int:
        """Pay the nodes that are owed more than small change; what was promised in this session, in base units."""
        if self.is_willing:
            self._note()
            tabs = await asyncio.to_thread(self._book.tabs)
            asked = [node for node, count in self._to_settle.items() if count and _is_due(tabs.get(node, Tab()), count)]
            now = asyncio.get_running_loop().time()
            await self._settle_all([node for node in asked if self._unsettled_until.get(node, now) <= now])
        return self.paid

    async def close(self) -> None:
        """Finish payments under way, write down what was read."""
        await asyncio.gather(*self._paying.values(), return_exceptions=True)
        self._note()
        self._book.close()

    def hint(self) -> str | None:
        """What to do about nodes that were not paid; None where there are none."""
        if not self.unpaid:
            return None
        reason = next(iter(self.unpaid.values()))
        return f"{len(self.unpaid)} nodes require payment for further reads: {reason}"

    async def _settle_all(self, nodes: list[NodeID]) -> None:
        """Who may hang is asked like the others, but hardly waited for unless it answers."""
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
        if node in self._liars:
            return
        try:
            terms = await self._ask_terms(node)
            self._to_settle[node] = 0
            self._hung.discard(node)
            answered()
            if is_worth_settling(terms):
                await self._pay(node, terms)
        except DDSError as error:
            log.info("cannot settle with node %s: %s", id_text(node), error.message)

    def _note(self) -> None:
        read, self._read = self._read, {}
        if read:
            self._book.add_bytes(read)

    # ---- one payment

    async def _pay_or_say_why(self, node: NodeID) -> bool:
        try:
            if not self.is_willing:
                raise PaymentRequired("this home is not configured to pay for reads", hint=self._how_to_pay())
            if node in self._liars:
                raise PaymentRequired("the node sent corrupt data and will not be paid")
            self._note()
            await self._pay(node, await self._ask_terms(node))
        except DDSError as error:
            self.unpaid[node] = error.message + (f" ({error.hint})" if error.hint else "")
            log.info("cannot pay node %s: %s", id_text(node), error.message)
            return False
        self.unpaid.pop(node, None)
        return True

    def _how_to_pay(self) -> str:
        if self._book.refusal:
            return f"cannot record vouchers because the home is not writable: {self._book.refusal}"
        if not self._ledger:
            return "set ledger and reading_deposit in config.toml"
        if self._limit is not None:
            return "start the server with a higher --read-limit"
        return "set reading_deposit in config.toml to the number of base units to deposit for paid reads"

    async def _pay(self, node: NodeID, terms: ReadingTerms) -> None:
        """
        Raises:
            PaymentRequired: it asks too much, or more than was read there; or no money is to be had.
            DDSError: the node or the ledger cannot be had.
        """
        for round_ in range(ROUNDS_MAX):
            step = await asyncio.to_thread(self._book.promise, node, self._decide(terms), self._limit)
            self.paid += step.amount
            if step.amount or (step.tab.promised and not step.short):
                before, terms = terms, await self._send(node, step.tab.promised)
                if _serves_again(terms):
                    return
                if step.amount and terms.owed > before.owed:
                    continue  # it remembered an older debt
            if round_ + 1 < ROUNDS_MAX:
                await self._top_up(node, max(step.short, 1))
        raise PaymentRequired(
            f"charges {format_tokens(terms.owed - terms.paid)} more than is due for the data read",
            hint="this node will not be paid; reading continues from other nodes",
        )

    def _decide(self, terms: ReadingTerms) -> Callable[[Tab, int, int], Step]:
        return lambda tab, at_hand, others: next_promise(
            tab, terms, price_max=self._terms.price_max, at_hand=at_hand, by_others=others
        )

    async def _ask_terms(self, node: NodeID) -> ReadingTerms:
        assert self._client is not None, "started"
        raw = await self._client.get(node, READING_PREFIX + "terms", max_bytes=TERMS_BYTES_MAX, timeout_s=ASK_TIMEOUT_S)
        return decode(raw, ReadingTerms, max_bytes=TERMS_BYTES_MAX)

    async def _send(self, node: NodeID, cumulative: int) -> ReadingTerms:
        assert self._client is not None, "started"
        epoch = self._book.cover()[1]
        voucher = Voucher(VOUCHER_VERSION, await self._signed_for(node), self._payer, node, cumulative, epoch, self._grant_name)
        request = VoucherRequest(sign_voucher(self._key, voucher), self._grant_file)
        return await self._client.call(
            node, READING_PREFIX + "voucher", request, ReadingTerms, max_bytes=TERMS_BYTES_MAX, timeout_s=2 * ASK_TIMEOUT_S
        )

    async def _signed_for(self, node: NodeID) -> str:
        """The name that vouchers are signed for, as the ledger said when the deposit was counted."""
        if self._grant is not None:
            return self._grant.network
        known = await asyncio.to_thread(self._book.signed_for)
        if not known and self._ledger:  # counted by an earlier release
            await self._count_cover(self._ledger_client(), node)
            known = await asyncio.to_thread(self._book.signed_for)
        return known or self._network

    # ---- money

    async def _top_up(self, node: NodeID, missing: int) -> None:
        """Look at the deposit anew, and put money into it when `missing` base units are not there.

        Raises:
            PaymentRequired: the account has not so much, or a sponsor's grant is used up.
            UnavailableError, RemoteError: the ledger cannot be asked.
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
            if loop.time() < self._poor_until:
                raise PaymentRequired("a recent attempt to top up the deposit failed", hint="see: dds wallet show")
            try:
                with paying_for_reads():
                    await ledger.submit(self._key, Deposit(amount))
            except OverLimit as error:
                message = f"a deposit for reads was not made: {error.message}"
                raise PaymentRequired(message, hint="make it first: dds wallet deposit AMOUNT") from None
            except LedgerRefused as refusal:
                self._poor_until = loop.time() + POOR_S
                raise PaymentRequired(
                    f"the deposit could not be topped up: {refusal.message}", hint="see: dds wallet show"
                ) from None
            if await self._count_cover(ledger, node) < missing:
                raise PaymentRequired(
                    f"reading_deposit in config.toml is too low: {format_tokens(missing)} are needed at once",
                    hint="raise it, or run: dds wallet deposit AMOUNT",
                )

    def _ledger_client(self) -> LedgerPort:
        from dds.ledger_client.client import ledger_at

        assert self._client is not None, "started"
        if self._asked_ledger is None:
            self._asked_ledger = ledger_at(self._ledger, self._client, self._network)
        return self._asked_ledger() if callable(self._asked_ledger) else self._asked_ledger

    async def _count_cover(self, ledger: LedgerPort, node: NodeID) -> int:
        """What of the deposit no promise counts on, by the ledger."""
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
        return await asyncio.to_thread(self._book.set_cover, available, chain.epoch, paid, chain.network)


def _is_due(tab: Tab, count: int) -> bool:
    """Whether what was read and not promised for grew past another SETTLED_BYTES_MIN with the last `count` bytes; it may have
    been free, so that a node is not asked after every little read."""
    return tab.bytes // SETTLED_BYTES_MIN > max(0, tab.bytes - count) // SETTLED_BYTES_MIN


def _serves_again(terms: ReadingTerms) -> bool:
    return terms.free_bytes > 0 or (terms.owed - terms.paid) * KIB < terms.debt_bytes_max * max(1, terms.price)
