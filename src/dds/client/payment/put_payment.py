"""Manages the payment for one put: quote, reservations, registration, and cancelling what a failure leaves.

Decides when to pay; _executor.py sends the transactions, or escrowed/puts.py before rules 10. The ledger's rules set prices and
select nodes, and the caller's `confirm` accepts the quote. Nothing is uploaded before the ledger has selected its nodes, and a
segment counts as stored only when the ledger has its receipts.

    quote -> confirm -> per segment: reserve -> [upload] -> register with receipts
                        reused segments: prepay
    on failure: cancel the reservations, which returns the money that they hold
    on interruption: reservations with substantial uploads stay until they expire, so that the same put can resume
    after a kill: all reservations stay, and the contract's next put cancels those that have expired

Source: docs/spec/ledger.md, "Contracts", "Segments, assignments, sponsors".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Coroutine, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeVar

from dds.client.payment._executor import FEES as FEES
from dds.client.payment._executor import Executor, new_contract
from dds.client.payment._holds import current_hold
from dds.client.payment.contracts import default_ids, find_contracts, find_pools, living
from dds.client.payment.escrowed.claims import EscrowClaims
from dds.client.payment.escrowed.puts import GIVE_BACK_ATTEMPTS_MAX as GIVE_BACK_ATTEMPTS_MAX
from dds.client.payment.escrowed.puts import PutEscrow
from dds.client.payment.escrowed.shares import Share, seals_owed, sizes_of, term_cost
from dds.client.payment.offers import Confirm, Offer, Reserved, Spent
from dds.client.payment.put_terms import PRICE_HEADROOM, PRICE_SLACK_PPM, PutTerms, settle_terms
from dds.client.payment.reusing import Reused, plan_reuse, reuse_cost, unpaid
from dds.client.payment.sealing import SEALED_ALREADY, require_seals, seal_due
from dds.client.payment.unused_reservations import Holders, UnusedReservations, left_reservations
from dds.client.results import Payment, PutOptions
from dds.erasure.geometry import (
    ARCHIVE_CLASS,
    SIZED_CLASSES,
    WIDE_CLASS,
    Geometry,
    built_in_contracts,
    class_geometry,
    contract_class,
    stored_bytes,
)
from dds.ledger._pins import first_pin
from dds.ledger.records import (
    ACCOUNTS,
    CHAIN,
    CONTRACTS,
    ENDOWMENTS,
    PARAMS,
    RENEWAL_BUDGETS,
    RENT,
    RESERVATIONS,
    SEGMENTS,
    Chain,
    Contract,
    Rent,
    Reservation,
    Segment,
    contract_id,
    reservation_id,
)
from dds.ledger.rent import quote
from dds.ledger.versions import Rules
from dds.ledger_client.client import LedgerClient, TxDone
from dds.ledger_client.prefetch import Prefetch, Wanted
from dds.ledger_client.spending import amount_left, require_within
from dds.placement.roles import more_nodes, storage_role
from dds.placement.selection import Draw
from dds.primitives.errors import DDSError, InputError, LedgerRefused, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.money import AMOUNT_MAX, format_tokens, share_ppm
from dds.primitives.units import GIB
from dds.protocol._replacement import paying
from dds.protocol.ask_price import own_rise_ppm
from dds.protocol.contract_choice import DEFAULT_NAMES, Funds, choose_contract
from dds.protocol.quote import reserved_shapes, segments_of, sizes_by_index
from dds.protocol.terms import LedgerSnapshot, paid_until_ms
from dds.runtime.logs import TOLD
from dds.storage.client_state.standing_terms import StandingTerms
from dds.storage.disk.clock import wall_clock_ms
from dds.wire._pins import UNRECORDED
from dds.wire.ledger import (
    SegmentEntry,
    stripe_runs,
)
from dds.wire.segment import EncodingRecord, StripeShape

T = TypeVar("T")
told = logging.getLogger(TOLD)

TICKET_RENEWED_S: Final = 120.0  # nodes accept a ticket for ten minutes (node/keep/admission.py)
SEGMENT_EXISTS: Final = "segment-exists"
NO_RESERVATION: Final = "no-such-reservation"
NO_NODES: Final = "not-enough-nodes"
TOO_DEAR: Final = "price-above-limit"
PLAN_ATTEMPTS_MAX: Final = 3  # for reused segments, if the price changes between the plan and its block
REPLACED_READ_MAX: Final = 16  # segments of an earlier version whose payers are looked up
GIVE_BACK_S: Final = 15.0  # how long a failed put waits for its refund


@dataclass(slots=True)
class PutPayment:
    """Pays for one put. Call `begin` once, then `reserve`, `register` and `reuse` as needed, and `fail` if the put fails."""

    ledger: LedgerClient
    key: SigningKey
    class_name: str
    geometry: Geometry
    term: str  # "30d", or a number of epochs; empty: the contract's usual term
    price_max: int | None  # per MiB-epoch; None: the contract's limit, or a multiple of the quoted price
    confirm: Confirm
    claims: EscrowClaims = field(default_factory=EscrowClaims)  # shared by the session's puts
    standing: StandingTerms | None = None  # the usual terms of this home's contracts
    segments: list[list[StripeShape]] | None = None  # the segments to store, if known; they make the quote exact
    spent: Spent = field(default_factory=Spent)
    sealed: bool = False  # seal everything that the put stores or reuses
    until_ms_min: int = 0  # the term is extended to reach this time
    cost_max: int = 0  # set by `begin`: the quote, or what the spending limits leave if that is less
    has_budget: bool = False  # the identity has a renewal budget; set by `offer` and `begin`
    usual: Geometry | None = field(default=None, kw_only=True)  # the contract's, if that is another
    replaces: Collection[SegmentID] = field(default=(), kw_only=True)  # the money that renews these renews the new data
    contract: bytes | None = field(default=None, kw_only=True)  # rules 10: pays, whatever the class
    keeps_end: bool = field(default=False, kw_only=True)  # rules 10: a re-encoding ends exactly when the old one did
    is_dependency: bool = field(default=False, kw_only=True)  # rules 10: the contract's price limit does not apply
    _executor: Executor = field(init=False)
    _shortens_others: str = field(default="", init=False)
    _paid_price: int = 0  # for the last segment
    _ends: set[int] = field(default_factory=set)  # the first unpaid epoch of each stored or reused segment
    _escrow: PutEscrow = field(init=False)
    _absent: SegmentID | None = None  # not on the ledger at the time of the quote
    _reservations: int = 0  # the contract's last known reservation count, which determines the next ID
    _open: set[bytes] = field(default_factory=set)  # reservations not registered yet
    _left: UnusedReservations = field(default_factory=UnusedReservations)  # left by earlier puts
    _in_flight: set[asyncio.Task[Any]] = field(default_factory=set)  # ledger requests in flight

    def __post_init__(self) -> None:
        self._escrow = PutEscrow(self.ledger, self.key, self.class_name, self.usual or self.geometry, self.claims, self.spent)
        self._executor = Executor(self.ledger, self.key)

    @property
    def terms(self) -> PutTerms:
        """The payment terms, set by `offer` and `begin`."""
        return self._escrow.terms

    @property
    def _is_escrowed(self) -> bool:
        return self.terms.funds is None

    async def offer(self, data_bytes: int | None) -> Offer:
        """Return the maximum cost of a put of `data_bytes` and how it would be paid. Changes nothing.

        Raises:
            InputError: the price is above the limit, or the account has too little.
        """
        return (await self._quote(data_bytes))[0]

    async def begin(self, data_bytes: int | None, uploads: Sequence[Holders] = (), segment: SegmentID | None = None) -> None:
        """Compute the quote, and have it confirmed.

        `data_bytes` is None for a stream, which is paid segment by segment. `uploads` lists the holders of the segments that an
        interrupted run had started to send. `segment` is the one that the put expects to store; it is looked up with the quote
        (`was_absent`).

        Raises:
            InputError: the quote was declined, or cannot be paid.
        """
        offer, contract = await self._quote(data_bytes, uploads, segment)
        if not self.confirm(offer):
            raise InputError("the quote was not accepted: nothing was stored", hint="accept it with --yes")
        self.cost_max = amount_left(offer.total)
        if self.cost_max < offer.total:  # an earlier quote was accepted, so its slack must absorb any price rise since
            price = max(self.terms.price_now, self.terms.price * self.cost_max // offer.total - 1)
            self._escrow.terms = replace(self.terms, price=price)
        self._shortens_others = offer.shortens_others
        if self._is_escrowed:
            await self._escrow.begin(contract, offer, self.cost_max, self._left.earmarked, self.standing)
        try:
            await self._cancel(self._left.expired)
        except BaseException:
            self.end()
            raise

    async def agree_until(self, end_epoch: int, packed_bytes: int, reused: Sequence[list[StripeShape]]) -> None:
        """Ask for a second quote, to keep so much new data and these segments until `end_epoch`. Pays nothing.

        Raises:
            InputError: it was declined, cannot be paid, or exceeds a spending limit.
        """
        price = self.terms.price + share_ppm(self.terms.price, PRICE_SLACK_PPM)  # an extension adds its own allowance
        terms = replace(self.terms, epochs=end_epoch - self.terms.epoch, price=price)
        account, contract = await self.ledger.find_many([(ACCOUNTS, self.key.public), (CONTRACTS, terms.contract)])
        escrow = self._escrow.free(contract) if contract is not None and self._is_escrowed else 0
        funds = escrow, 0 if account is None else account.balance
        offer = terms.offer([*segments_of(self.geometry, packed_bytes), *reused], packed_bytes, *funds, sealed=self.sealed)
        if not self.confirm(replace(offer, keeps_ms=terms.until_ms)):
            raise InputError("the quote was not accepted: the earlier copy stays as it is", hint="accept it with --yes")
        require_within(offer.total)

    def add_extension(self, rent: int, fee: int, reserve: int, until_ms: int) -> None:
        """Count what the executor has paid to keep the whole object until that time."""
        self._add(rent, fee, reserve)
        self._ends = {self.terms.params.epoch_of(until_ms)}

    def _add(self, rent: int, fee: int, reserve: int) -> None:
        self.spent.rent += rent
        self.spent.fee += fee
        self.spent.reserve += reserve

    def storing_cost(self, packed_bytes: int) -> int:
        """Return the maximum cost of storing `packed_bytes` in new segments at the current price."""
        return self.terms.cost(list(segments_of(self.geometry, packed_bytes)), self.terms.price_now, sealed=self.sealed).total

    def was_absent(self, segment: SegmentID) -> bool:
        """Whether the quote came with a proof that the ledger lacks this segment. Valid once; `register` handles races."""
        absent, self._absent = self._absent, None
        return absent == segment

    async def _cancel(self, reservations: Iterable[bytes]) -> None:
        ids = sorted(reservations)
        await self._executor.cancel(ids)
        self._open.difference_update(ids)

    async def _quote(
        self, data_bytes: int | None, uploads: Sequence[Holders] = (), segment: SegmentID | None = None
    ) -> tuple[Offer, Contract | None]:
        contract, balance, epoch = await self._read_terms(segment)
        identifier = self.terms.contract
        escrow = 0
        if contract is not None:
            if uploads or self.claims.swept.get(identifier) != epoch:
                self._left = await left_reservations(self.ledger, identifier, contract, epoch, uploads)
            if not self._left.expired:
                self.claims.swept[identifier] = epoch
            if self._is_escrowed:
                escrow = self._escrow.free(contract) + self._left.earmarked
            else:
                balance += self._left.earmarked + self._left.expired_earmarks
        shapes = list(
            segments_of(self.geometry, data_bytes or 0) if self.segments is None else map(reserved_shapes, self.segments)
        )
        nodes = self.ledger.numbers
        rise_ppm = own_rise_ppm(sum(map(stored_bytes, shapes)), nodes.count, nodes.capacities.values())
        if not self._is_escrowed and (rise_ppm or data_bytes is None):
            self._escrow.terms = self.terms.allowing_rise(rise_ppm, up_to_limit=self.price_max is not None)
        offer = self.terms.offer(shapes, data_bytes or 0, escrow, balance, sealed=self.sealed)
        if data_bytes is None:
            rate = self.terms.cost(list(segments_of(self.geometry, GIB)), self.terms.price, sealed=self.sealed)
            offer = replace(offer, per_gib=rate.total)
        return offer, contract

    async def _read_terms(self, segment: SegmentID | None) -> tuple[Contract | None, int, int]:
        """Set `terms`, usually with one request. Returns the contract if it is open, the balance and the ledger's epoch."""
        publisher = self.key.public
        identifier = self.contract or contract_id(publisher, self.class_name)
        names = list(default_ids(publisher)) if identifier in default_ids(publisher) else [identifier]
        replaced = sorted(self.replaces)[:REPLACED_READ_MAX]
        wanted: list[Wanted] = [(PARAMS, b""), (RENEWAL_BUDGETS, publisher), (ENDOWMENTS, identifier)]
        wanted += [*((CONTRACTS, each) for each in names), *((SEGMENTS, each) for each in replaced)]
        if segment is not None:
            wanted += [(SEGMENTS, segment), *self.ledger.numbers.ahead()]
        chain, account, params, budget, pool, *rest = await self.ledger.find_before_signing(self.key, wanted)
        if params is None or chain is None:
            raise UnavailableError("the ledger has no parameters yet", hint="check that it is initialized: dds ledger status")
        entries = iter(rest)
        found = {name: next(entries) for name in names}
        former = {each.contract for _ in replaced for each in paying(next(entries))}
        self._absent = segment if next(entries, None) is None else None
        self.has_budget = budget is not None and budget.limit > 0
        self.sealed &= self.class_name != ARCHIVE_CLASS  # archive data is always sealed
        if self.sealed:
            await require_seals(self.ledger)
        balance = 0 if account is None else account.balance
        rules = self.ledger.upgrade
        funds = None
        if rules.version >= Rules.V10:
            others = (
                {contract_id(publisher, name) for name in built_in_contracts()}
                if self.has_budget and len(names) == 1
                else set()
            )
            found |= await find_contracts(self.ledger, sorted((former | others) - found.keys()))
            contracts = living(publisher, found)
            pools = await find_pools(self.ledger, [each for each in contracts if each != identifier])
            pools[identifier] = 0 if pool is None else pool.pool
            funds = Funds(params, chain.lane(storage_role(self.class_name)).price, contracts, pools, balance * self.has_budget)
            identifier = self.contract or choose_contract(funds, self.class_name, former) or identifier
            if self.contract:  # each of a repack's payers must pay for itself
                funds = replace(funds, contracts={each: contracts[each] for each in contracts.keys() & {identifier}})
        self._reservations = 0 if found[identifier] is None else found[identifier].reservations
        contract = living(publisher, found).get(identifier)
        if contract is None and identifier == contract_id(publisher, self.class_name):
            self._executor.opening[identifier] = new_contract(self.class_name, *(self.usual or self.geometry), params, chain)
        standing = None if self.standing is None else await asyncio.to_thread(self.standing.of, identifier)
        if standing is None and funds is not None and contract is not None and contract.opened_epoch >= rules.since_epoch:
            standing = contract.term_epochs  # no put has left its own term there
        price_max = self.price_max
        if funds is not None and self.is_dependency and price_max is None:
            price_max = funds.price * PRICE_HEADROOM
        terms = settle_terms(
            identifier,
            self.class_name,
            (params, chain, contract),
            now_ms=wall_clock_ms(),
            term=self.term,
            standing_epochs=standing,
            price_max=price_max,
            until_ms_min=self.until_ms_min,
        )
        self._escrow.terms = replace(terms, funds=funds)
        return contract, balance, chain.epoch

    async def _shielded(self, work: Coroutine[Any, Any, T]) -> T:
        """Let a ledger request finish even if the put is cancelled, so that `fail` knows its outcome."""
        task = asyncio.create_task(work)
        self._in_flight.add(task)
        task.add_done_callback(self._in_flight.discard)
        return await asyncio.shield(task)

    # -- new segments -----------------------------------------------------------------------------------------------------

    async def reserve(self, width: int, m: int, fragment_bytes_max: int, begun: Holders = ()) -> Reserved:
        """Reserve nodes for one segment, each to hold at most `fragment_bytes_max` bytes. `begun` names the nodes of an
        interrupted upload, which are reused if they are still reserved.

        Raises:
            LedgerRefused: there are too few nodes, or the price is above the limit.
        """
        ahead = Prefetch(
            [*self._ticket_entries(reservation_id(self.terms.contract, self._reservations)), *self.ledger.numbers.ahead()]
        )
        try:
            identifier = self._resume_reservation(m, fragment_bytes_max, begun)
            if identifier is None:
                self._reservations += 1
                with ahead.riding(self.ledger.prefetches):
                    identifier = await self._shielded(self._reserve(width, m, fragment_bytes_max))
        except LedgerRefused as refusal:
            if refusal.refusal == TOO_DEAR and not self._is_escrowed:
                raise _price_has_risen() from None
            hint = more_nodes(storage_role(self.class_name), width) if refusal.refusal == NO_NODES else refusal.hint
            raise LedgerRefused(refusal.refusal, f"class {self.class_name}: {refusal.message}", hint=hint) from None
        reservation, ticket = await self._prove(identifier, ahead)
        if reservation is None:
            raise UnavailableError("the reservation no longer exists on the ledger", hint="run the same put again")
        if reservation.price > self.terms.price:
            raise _price_has_risen()
        ids = await self.ledger.node_ids([*reservation.chosen, *reservation.spares])
        draw = Draw(tuple(ids[:width]), tuple(ids[width:]), reservation.relaxed_rules())
        return Reserved(identifier, ticket, _now_s(), reservation.price, draw, tuple(each.describe(m) for each in draw.bends))

    def _resume_reservation(self, m: int, fragment_bytes_max: int, begun: Holders) -> bytes | None:
        """Return an interrupted put's reservation, if it still suits the segment."""
        identifier, made = self._left.begun.get(begun, (b"", None))
        if (
            made is None
            or made.loss_tolerance != m
            or made.fragment_bytes_max < fragment_bytes_max
            or made.price > self.terms.price
        ):
            return None
        self._open.add(identifier)
        return identifier

    async def _reserve(self, width: int, m: int, fragment_bytes_max: int) -> bytes:
        needed = quote(self.terms.params, [fragment_bytes_max] * width, self.terms.price, self.terms.drawn_epochs).total
        require_within(needed)  # the signer would refuse only the registration, after the upload
        if self._is_escrowed:
            done = await self._escrow.reserve(needed, width, m, fragment_bytes_max)
        else:
            is_wide = (
                self.class_name in DEFAULT_NAMES and self.geometry in SIZED_CLASSES[WIDE_CLASS]
            )  # a repack names its payer
            name = contract_class(WIDE_CLASS, *self.geometry) if is_wide else self.class_name
            done = await self._executor.reserve(self.terms, name, width, m, fragment_bytes_max)
        identifier = next(event.evidence for event in done.events if event.name == "reserved")
        self._open.add(identifier)
        return identifier

    async def release(self, reserved: Reserved) -> None:
        """Cancel a reservation that will not be used."""
        await self._shielded(self._cancel([reserved.id]))

    async def ticket(self, reserved: Reserved) -> bytes:
        """Return a ticket that is recent enough for the nodes, however long the upload took."""
        if _now_s() - reserved.proven_s < TICKET_RENEWED_S:
            return reserved.ticket
        return (await self._prove(reserved.id))[1]

    def _ticket_entries(self, identifier: bytes) -> list[Wanted]:
        return [(RESERVATIONS, identifier), (CONTRACTS, self.terms.contract)]

    async def _prove(self, identifier: bytes, ahead: Prefetch | None = None) -> tuple[Reservation | None, bytes]:
        wanted = self._ticket_entries(identifier)
        (reservation, _), ticket = (ahead and ahead.proven(wanted)) or await self.ledger.proven(wanted)
        return reservation, ticket

    async def register(self, reserved: Reserved, record: EncodingRecord, payload: bytes, receipts: Sequence[bytes]) -> bool:
        """Register the segment with its receipts, in index order. Its nodes are audited and paid from the next epoch.

        Returns:
            False if another put has just registered the same segment on other nodes; this put then sponsors that one.

        Raises:
            LedgerRefused
            UnavailableError: the segment already exists and cannot be paid for.
        """
        entry, rules = _entry(reserved, record, payload, receipts), self.ledger.upgrade
        if (hold := current_hold()) is not None:  # rules 9 may begin before the block
            pins = [first_pin(reserved.id)] * (max(rules.version, rules.next_version) >= Rules.V9)
            await hold.paying({record.segment_id: [*pins, UNRECORDED] if pins and rules.version < Rules.V9 else pins})
        try:
            rent_paid = await self._shielded(self._close(reserved, record, entry))
        except LedgerRefused as refusal:
            if refusal.refusal not in (SEGMENT_EXISTS, NO_RESERVATION):  # NO_RESERVATION: a twin of this put has used it
                raise
            await self._cancel([reserved.id])
            await self.reuse(record.segment_id, record, set(range(len(record.stripes))))
            return False
        await self._complete(reserved, record, rent_paid)
        return True

    async def reencode(self, reserved: Reserved, record: EncodingRecord, payload: bytes, receipts: Sequence[bytes]) -> None:
        """Replace a stored segment's encoding. Needs a receipt for every index.

        Raises:
            LedgerRefused: the old encoding remains in place.
            UnavailableError: the new encoding is in place, but paid only for the contract's term.
        """
        entry = _entry(reserved, record, payload, receipts)
        await self._complete(reserved, record, await self._shielded(self._close(reserved, record, entry, is_new=False)))

    async def _close(self, reserved: Reserved, record: EncodingRecord, entry: SegmentEntry, *, is_new: bool = True) -> int:
        """Pay for a reservation's segment, and return the rent."""
        sizes = sizes_by_index(list(record.stripes))
        cost = quote(self.terms.params, sizes, reserved.price, self.terms.epochs).total
        if self._is_escrowed:
            done = await self._escrow.close(entry, sizes, reserved.price, is_new=is_new)
        elif is_new:
            done = [await self._executor.register(self.terms, entry, cost)]
        else:
            done = [await self._executor.reencode(self.terms, entry, cost, keeps_end=self.keeps_end)]
        self._open.discard(reserved.id)
        self.spent.segments += 1
        for each in done:
            self._charge(each, reserved.price)
        return sum(_amount_of(each, "rent") for each in done)

    async def _complete(self, reserved: Reserved, record: EncodingRecord, rent_paid: int) -> None:
        """Pay for the rest of a new encoding's term, and for its seals."""
        everything = set(range(len(record.stripes)))
        agreed = quote(self.terms.params, sizes_of(record, everything), reserved.price, self.terms.epochs)
        if self._is_escrowed and rent_paid < agreed.rent:  # the contract's term is shorter, or another put shortened it
            await self._pay_shares([(record, everything)])
        else:
            self._ends.add(self.terms.end_epoch + 1)  # a term starts with the epoch after the registration
        await self._seal(record.segment_id, everything)

    def payment(self) -> Payment:
        spent = self.spent
        return Payment(
            contract=self.terms.contract,
            price=self._paid_price,
            term_epochs=self.terms.epochs,
            rent=spent.rent,
            fee=spent.fee,
            reserve=spent.reserve,
            segments=spent.segments,
            sponsored=spent.sponsored,
            until_ms=paid_until_ms(self.terms.params, min(self._ends)) if self._ends else self.terms.until_ms,
            deposited=spent.deposited if self._is_escrowed else None,
            shortens_others=self._shortens_others if spent.total else "",
        )

    def _charge(self, done: TxDone, price: int) -> None:
        """Add the amounts that the ledger reports to `spent`."""
        self._paid_price = price
        for event in done.events:
            if event.contract:
                self.spent.rent += event.amount * (event.name == "rent")
                self.spent.fee += event.amount * (event.name in FEES)
                self.spent.reserve += event.amount * (event.name == "repair-reserve")

    # -- existing segments ------------------------------------------------------------------------------------------------

    async def reuse(self, segment_id: SegmentID, record: EncodingRecord, stripes: set[int]) -> None:
        """Pay for the stripes that this put reuses from a stored segment, or extend an existing payment.

        Raises:
            UnavailableError: the payment failed, so that part of the content would not be kept.
        """
        assert segment_id == record.segment_id
        await self.reuse_all([(record, stripes)])

    async def reuse_all(self, reused: Sequence[Reused]) -> None:
        """Like `reuse`, for several segments. When it returns, no home of this key can release them unawares."""
        segments = [record.segment_id for record, _ in reused]
        if (hold := current_hold()) is not None:
            await hold.add(segments)
            await hold.paying(dict.fromkeys(segments, ()))
        async with self.claims.sponsoring:
            self.spent.sponsored += await self._pay_shares(reused)
        if hold is not None and self.ledger.upgrade.version >= Rules.V9:
            await self._shielded(self._executor.pin(hold, segments))
            async with self.claims.sponsoring:
                await self._pay_shares(reused)  # nothing, unless a release came before the pin
        for record, stripes in reused:
            await self._seal(record.segment_id, stripes)

    def reuse_cost(self, chain: Chain, segment: Segment, reused: Reused) -> int:
        """Return what `reuse` would pay; more than any copy costs if it cannot pay."""
        try:
            return (term_cost if self._is_escrowed else reuse_cost)(self.terms, chain, segment, reused, sealed=self.sealed)
        except UnavailableError:
            return AMOUNT_MAX

    async def _seal(self, segment_id: SegmentID, stripes: set[int]) -> None:
        try:
            if self.sealed and self._is_escrowed:
                if share := await seals_owed(self.ledger, self.terms, segment_id, stripes):
                    await self._pay_share(share)
            elif self.sealed and (due := await seal_due(self.ledger, self.terms, segment_id, stripes)):
                self._charge(await self._shielded(self._executor.seal(self.terms, due)), due.price)
        except LedgerRefused as refusal:
            if refusal.refusal != SEALED_ALREADY:  # a concurrent put sealed it
                raise

    async def _pay_shares(self, reused: Sequence[Reused]) -> int:
        """Return how many segments needed a payment."""
        if self._is_escrowed:
            return await self._escrow.pay_shares(reused, self._pay_share, self._ends)
        terms = self.terms
        ids = [record.segment_id for record, _ in reused]
        owing = set[SegmentID]()
        for _ in range(PLAN_ATTEMPTS_MAX):
            chain, rent, *found = await self.ledger.find_many([(CHAIN, b""), (RENT, b""), *((SEGMENTS, at) for at in ids)])
            plans = [plan_reuse(terms, chain, *each) for each in zip(found, reused, strict=True)]
            steps = [step for _, step in plans if step is not None]
            books = LedgerSnapshot(terms.params, chain, chain.epoch, {}, {}, clock=(rent or Rent()).clock)
            executor = Executor(self.ledger, self.key, opening=self._executor.opening)
            await self._shielded(executor.pay(books, {at: wish for at, (wish, _) in zip(ids, plans, strict=True)}, steps))
            self._add(executor.spent["rent"], executor.spent["fee"], executor.spent["repair-reserve"])
            self._paid_price = max((step.price for step in steps), default=self._paid_price)
            owing.update(step.segment_id for step in steps)
            refusal = next(iter(executor.problems.values()), None)
            if refusal is None:
                without_block = max(0, terms.epoch - chain.epoch)  # such epochs are not charged
                self._ends.update(wish.end_epoch + without_block for wish, _ in plans)
                return len(owing)
            if not isinstance(refusal, LedgerRefused) or refusal.refusal != TOO_DEAR:
                raise unpaid(refusal)
        raise _price_has_risen()

    async def _pay_share(self, share: Share) -> None:
        async def pay() -> None:
            self._charge(await self._escrow.pay(share.needed, share.body), share.price)

        await self._shielded(pay())

    # -- finishing --------------------------------------------------------------------------------------------------------

    async def fail(self, keep: Collection[bytes] = ()) -> None:
        """Refund what the put did not use. Call it after all of the put's work has stopped. `keep`: reservations to resume.

        If the ledger times out, the contract's next put cancels the reservations once they have expired.
        """
        try:
            async with asyncio.timeout(GIVE_BACK_S):
                await self._refund(keep)
        except (DDSError, TimeoutError) as error:
            told.warning(
                "the put's unused funds were not returned (%s): a later put or 'dds contract withdraw' gets them back",
                error or "the ledger does not answer",
            )
        finally:
            self.end()

    def end(self) -> None:
        """Release the claim on the escrow. Must be called however the put ends; `fail` calls it."""
        self.claims.leave(self.terms.contract, self._escrow.claim)

    async def _refund(self, keep: Collection[bytes]) -> None:
        await asyncio.gather(*self._in_flight, return_exceptions=True)
        await self._cancel(self._open.difference(keep))
        if keep and (contract := await self.ledger.find(CONTRACTS, self.terms.contract)):
            told.warning(
                "%s remain reserved for this put: run it again to resume. Otherwise the next put or 'dds contract "
                "withdraw' releases them after %d epochs",
                format_tokens(contract.reserved),
                self.terms.params.reservation_epochs,
            )
        if self._is_escrowed:
            await self._escrow.withdraw_unspent()


def _amount_of(done: TxDone, name: str) -> int:
    return sum(event.amount for event in done.events if event.name == name)


def _entry(reserved: Reserved, record: EncodingRecord, payload: bytes, receipts: Sequence[bytes]) -> SegmentEntry:
    return SegmentEntry(
        reservation=reserved.id,
        segment_id=record.segment_id,
        segment_root=record.root(),
        encoding_hash=sha256(payload),
        stripes=stripe_runs(record.stripes),
        receipts=list(receipts),
    )


def open_payment(
    ledger: LedgerClient,
    key: SigningKey,
    options: PutOptions,
    confirm: Confirm,
    claims: EscrowClaims,
    standing: StandingTerms | None = None,
) -> PutPayment:
    """Create the payment for one put. All puts of a session share `ledger` and `claims`."""
    geometry = class_geometry(options.class_name, options.k, options.m)
    class_name, k, m = options.usual or (options.class_name, *geometry)
    name = contract_class(class_name, k, m)
    payment = PutPayment(
        ledger, key, name, geometry, options.term, options.price_max, confirm, claims, standing, usual=Geometry(k, m)
    )
    payment.sealed, payment.until_ms_min = options.sealed, options.until_ms_min
    return payment


def _price_has_risen() -> UnavailableError:
    return UnavailableError("the price has risen above the quote", hint="run the same put again for a new quote")


def _now_s() -> float:
    return asyncio.get_running_loop().time()
