"""Manages the payment for one put: quote, escrow, reservations, registration, and the refund after a failure.

Decides which ledger requests to send and when. The ledger's rules set prices and select nodes, the caller's `confirm` accepts
the quote, and stored_share.py works out what an existing segment still needs. Nothing is uploaded before the ledger has
selected its nodes, and a segment counts as stored only when the ledger has its receipts.

    quote -> confirm -> escrow covers it -> per segment: reserve -> [upload] -> register with receipts
                                            reused segments: sponsor
    on failure: cancel the reservations and withdraw the unspent deposit, except what the session's other puts rely on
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
from dds.client.payment._executor import Executor
from dds.client.payment._holds import current_hold
from dds.client.payment.escrow_claims import EscrowClaims
from dds.client.payment.offers import Confirm, Offer, Reserved, Spent
from dds.client.payment.put_escrow import NO_ESCROW, PutEscrow
from dds.client.payment.put_terms import PRICE_SLACK_PPM, PutTerms, settle_terms
from dds.client.payment.sealed_share import SEALED_ALREADY, require_seals, seals_owed
from dds.client.payment.stored_share import Reused, Share, merged, shares_owed, sizes_of, unpaid
from dds.client.payment.unused_reservations import Holders, UnusedReservations, left_reservations
from dds.client.results import Payment, PutOptions
from dds.erasure.geometry import ARCHIVE_CLASS, Geometry, class_geometry, contract_class
from dds.ledger._pins import first_pin
from dds.ledger.records import (
    ACCOUNTS,
    CONTRACTS,
    PARAMS,
    RENEWAL_BUDGETS,
    RESERVATIONS,
    SEGMENTS,
    Contract,
    Reservation,
    contract_id,
    reservation_id,
)
from dds.ledger.rent import quote
from dds.ledger.versions import Rules
from dds.ledger_client.client import LedgerClient, TxDone
from dds.ledger_client.prefetch import Prefetch, Wanted
from dds.ledger_client.spending import amount_left, open_limits, require_within
from dds.placement.roles import more_nodes, storage_role
from dds.placement.selection import Draw
from dds.primitives.errors import DDSError, InputError, LedgerRefused, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.money import format_tokens, share_ppm
from dds.primitives.units import GIB
from dds.protocol.quote import reserved_shapes, segments_of, sizes_by_index
from dds.protocol.terms import paid_until_ms
from dds.runtime.logs import TOLD
from dds.storage.client_state.standing_terms import StandingTerms
from dds.storage.disk.clock import wall_clock_ms
from dds.wire._pins import UNRECORDED
from dds.wire.ledger import (
    AnyBody,
    CancelReservations,
    ExtendSegments,
    Reencode,
    RegisterSegments,
    Reserve,
    SegmentEntry,
    WithdrawEscrow,
    stripe_runs,
)
from dds.wire.segment import EncodingRecord, StripeShape

T = TypeVar("T")
told = logging.getLogger(TOLD)

TICKET_RENEWED_S: Final = 120.0  # nodes accept a ticket for ten minutes (node/keep/admission.py)
SEGMENT_EXISTS: Final = "segment-exists"
NO_RESERVATION: Final = "no-such-reservation"
NO_NODES: Final = "not-enough-nodes"
GIVE_BACK_ATTEMPTS_MAX: Final = 4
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

    @property
    def terms(self) -> PutTerms:
        """The payment terms, set by `offer` and `begin`."""
        return self._escrow.terms

    async def offer(self, data_bytes: int | None) -> Offer:
        """Return the maximum cost of a put of `data_bytes` and how it would be paid. Changes nothing.

        Raises:
            InputError: the price is above the limit, or the account has too little.
        """
        return (await self._quote(data_bytes))[0]

    async def begin(self, data_bytes: int | None, uploads: Sequence[Holders] = (), segment: SegmentID | None = None) -> None:
        """Compute the quote, have it confirmed, and claim the escrow.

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
            offer = replace(offer, deposit=max(0, self.cost_max - offer.escrow))
        if earlier := sum(limit.in_escrow for limit in open_limits()):  # replaced only if the ledger finds it spent
            offer = replace(offer, deposit=min(offer.deposit, max(0, self.cost_max - earlier)))
        if (
            self.standing is not None and self.terms.drawn_epochs != self.terms.usual_epochs
        ):  # otherwise the next put would inherit this put's term
            await asyncio.to_thread(self.standing.note, self.terms.contract, self.terms.usual_epochs)
        self._escrow.agree(contract, offer, self.cost_max - self._left.earmarked)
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
        funds = 0 if contract is None else self._escrow.free(contract), 0 if account is None else account.balance
        offer = terms.offer([*segments_of(self.geometry, packed_bytes), *reused], packed_bytes, *funds, sealed=self.sealed)
        if not self.confirm(replace(offer, keeps_ms=terms.until_ms)):
            raise InputError("the quote was not accepted: the earlier copy stays as it is", hint="accept it with --yes")
        require_within(offer.total)

    def add_extension(self, rent: int, fee: int, reserve: int, until_ms: int) -> None:
        """Count what the executor has paid to keep the whole object until that time."""
        self.spent.rent += rent
        self.spent.fee += fee
        self.spent.reserve += reserve
        self._ends = {self.terms.params.epoch_of(until_ms)}

    def storing_cost(self, packed_bytes: int) -> int:
        """Return the maximum cost of storing `packed_bytes` in new segments at the current price."""
        return self.terms.cost(list(segments_of(self.geometry, packed_bytes)), self.terms.price_now, sealed=self.sealed).total

    def was_absent(self, segment: SegmentID) -> bool:
        """Whether the quote came with a proof that the ledger lacks this segment. Valid once; `register` handles races."""
        absent, self._absent = self._absent, None
        return absent == segment

    async def _cancel(self, reservations: Iterable[bytes]) -> None:
        """Cancel each in its own transaction, so that one that is already closed does not block the others."""
        ids = sorted(reservations)
        await self.ledger.submit_many(self.key, [CancelReservations([each]) for each in ids])
        self._open.difference_update(ids)

    async def _quote(
        self, data_bytes: int | None, uploads: Sequence[Holders] = (), segment: SegmentID | None = None
    ) -> tuple[Offer, Contract | None]:
        identifier = contract_id(self.key.public, self.class_name)
        wanted: list[Wanted] = [(PARAMS, b""), (CONTRACTS, identifier), (RENEWAL_BUDGETS, self.key.public)]
        if segment is not None:
            wanted += [(SEGMENTS, segment), *self.ledger.numbers.ahead()]
        chain, account, params, contract, budget, *rest = await self.ledger.find_before_signing(self.key, wanted)
        self.has_budget = budget is not None and budget.limit > 0
        self._absent = segment if rest and rest[0] is None else None
        self._reservations = 0 if contract is None else contract.reservations
        if params is None or chain is None:
            raise UnavailableError("the ledger has no parameters yet", hint="check that it is initialized: dds ledger status")
        self.sealed &= self.class_name != ARCHIVE_CLASS  # archive data is always sealed
        if self.sealed:
            await require_seals(self.ledger)
        if contract is not None and contract.cancelled_epoch >= 0:
            contract = None
        standing = None if self.standing is None else await asyncio.to_thread(self.standing.of, identifier)
        found = params, chain, contract
        self._escrow.terms = settle_terms(
            identifier,
            self.class_name,
            found,
            now_ms=wall_clock_ms(),
            term=self.term,
            standing_epochs=standing,
            price_max=self.price_max,
            until_ms_min=self.until_ms_min,
        )
        escrow = 0
        if contract is not None:
            if uploads or self.claims.swept.get(identifier) != chain.epoch:
                self._left = await left_reservations(self.ledger, identifier, contract, chain.epoch, uploads)
            if not self._left.expired:
                self.claims.swept[identifier] = chain.epoch
            escrow = self._escrow.free(contract) + self._left.earmarked
        segments = segments_of(self.geometry, data_bytes or 0) if self.segments is None else map(reserved_shapes, self.segments)
        balance = 0 if account is None else account.balance
        offer = self.terms.offer(list(segments), data_bytes or 0, escrow, balance, sealed=self.sealed)
        if data_bytes is None:
            rate = self.terms.cost(list(segments_of(self.geometry, GIB)), self.terms.price, sealed=self.sealed)
            offer = replace(offer, per_gib=rate.total)
        return offer, contract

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
            hint = more_nodes(storage_role(self.class_name), width) if refusal.refusal == NO_NODES else refusal.hint
            raise LedgerRefused(refusal.refusal, f"class {self.class_name}: {refusal.message}", hint=hint) from None
        reservation, ticket = await self._prove(identifier, ahead)
        if reservation is None:
            raise UnavailableError("the reservation no longer exists on the ledger", hint="run the same put again")
        if reservation.price > self.terms.price:
            raise UnavailableError("the price has risen above the quote", hint="run the same put again for a new quote")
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
        done = await self._escrow.pay(needed, Reserve(self.terms.contract, 1, width, m, fragment_bytes_max))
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
            rent_paid = await self._shielded(self._close(reserved, record, RegisterSegments([entry])))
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
        body = Reencode(_entry(reserved, record, payload, receipts))
        await self._complete(reserved, record, await self._shielded(self._close(reserved, record, body)))

    async def _close(self, reserved: Reserved, record: EncodingRecord, body: AnyBody) -> int:
        """Send `body`, and return the rent that was paid. A re-encoding refunds the former term, so its extension goes in the
        same request: a kill between the two must not shorten that term.
        """
        terms, sizes = self.terms, sizes_by_index(list(record.stripes))
        bodies, costs = [body], [quote(terms.params, sizes, reserved.price, terms.drawn_epochs).total]
        if isinstance(body, Reencode) and terms.epochs > terms.drawn_epochs:
            bodies.append(ExtendSegments(terms.contract, [record.segment_id], terms.epochs - terms.drawn_epochs))
            costs.append(quote(terms.params, sizes, terms.price, terms.epochs).total - costs[0])
        outcomes = await self._escrow.submit(bodies, costs)
        if isinstance(refusal := outcomes[0], LedgerRefused):
            raise refusal
        self._open.discard(reserved.id)
        self.spent.segments += 1
        done = [each for each in outcomes if isinstance(each, TxDone)]
        for each in done:
            self._charge(each, reserved.price)
        return sum(_amount_of(each, "rent") for each in done)

    async def _complete(self, reserved: Reserved, record: EncodingRecord, rent_paid: int) -> None:
        """Pay for the rest of a new encoding's term, and for its seals."""
        everything = set(range(len(record.stripes)))
        agreed = quote(self.terms.params, sizes_of(record, everything), reserved.price, self.terms.epochs)
        if rent_paid < agreed.rent:  # the contract's term is shorter, or a concurrent put shortened it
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
        )

    def _charge(self, done: TxDone, price: int) -> None:
        """Add the amounts that the ledger reports to `spent`."""
        self._paid_price = price
        for event in done.events:
            if event.contract == self.terms.contract:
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
            await self._shielded(Executor(self.ledger, self.key).pin(hold, segments))
            async with self.claims.sponsoring:
                await self._pay_shares(reused)  # nothing, unless a release came before the pin
        for record, stripes in reused:
            await self._seal(record.segment_id, stripes)

    async def _seal(self, segment_id: SegmentID, stripes: set[int]) -> None:
        if self.sealed and (share := await seals_owed(self.ledger, self.terms, segment_id, stripes)):
            try:
                await self._shielded(self._pay_share(share))
            except LedgerRefused as refusal:
                if refusal.refusal != SEALED_ALREADY:  # a concurrent put sealed it
                    raise

    async def _pay_shares(self, reused: Sequence[Reused]) -> int:
        """Return how many segments needed a payment. Joining covers the contract's term, so an extension may follow."""
        is_longer, owing = self.terms.epochs > self.terms.drawn_epochs, 0
        for _ in range(1 + is_longer):
            owed = await shares_owed(self.ledger, self.terms, reused)
            self._ends.update(each for each in owed if isinstance(each, int))
            reused = [segment for segment, each in zip(reused, owed, strict=True) if isinstance(each, Share)]
            if not reused:
                return owing
            owing = owing or len(reused)
            try:
                for share in merged([each for each in owed if isinstance(each, Share)]):
                    await self._shielded(self._pay_share(share))
            except LedgerRefused as refusal:
                raise unpaid(refusal) from None
        self._ends.add(self.terms.end_epoch)
        return owing

    async def _pay_share(self, share: Share) -> None:
        self._charge(await self._escrow.pay(share.needed, share.body), share.price)

    # -- finishing --------------------------------------------------------------------------------------------------------

    async def fail(self, keep: Collection[bytes] = ()) -> None:
        """Refund what the put did not use. Call it after all of the put's work has stopped. `keep`: reservations to resume.

        If the ledger times out, the deposit stays in the escrow for the contract's next put, which also cancels the
        reservations once they have expired.
        """
        try:
            async with asyncio.timeout(GIVE_BACK_S):
                await self._refund(keep)
        except (DDSError, TimeoutError) as error:
            told.warning(
                "the put's unused funds remain in the contract's escrow (%s): the next put will use them, or withdraw them "
                "with 'dds contract withdraw'",
                error or "the ledger does not answer",
            )
        finally:
            self.end()

    def end(self) -> None:
        """Release the claim on the escrow. Must be called however the put ends; `fail` calls it."""
        self.claims.leave(self.terms.contract, self._escrow.claim)

    async def _refund(self, keep: Collection[bytes]) -> None:
        """Funds that the session's other puts rely on stay in the escrow, whoever deposited them."""
        await asyncio.gather(*self._in_flight, return_exceptions=True)
        await self._cancel(self._open.difference(keep))
        for _ in range(GIVE_BACK_ATTEMPTS_MAX):
            contract = await self.ledger.find(CONTRACTS, self.terms.contract)
            if contract is None:
                return
            if keep:
                told.warning(
                    "%s remain reserved for this put: run it again to resume. Otherwise the next put or 'dds contract "
                    "withdraw' releases them after %d epochs",
                    format_tokens(contract.reserved),
                    self.terms.params.reservation_epochs,
                )
            free = contract.withdrawable - self.claims.of_others(self.terms.contract, self._escrow.claim)
            unspent = min(self.spent.deposited - self.spent.total, free)
            if unspent <= 0:
                return
            try:
                await self.ledger.submit(self.key, WithdrawEscrow(self.terms.contract, unspent))
            except LedgerRefused as refusal:
                if refusal.refusal != NO_ESCROW:  # another put has just reserved some of it
                    raise
            else:
                self.spent.deposited -= unspent
                return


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


def _now_s() -> float:
    return asyncio.get_running_loop().time()
