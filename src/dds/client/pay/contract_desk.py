"""Paying for a put: quote, escrow, reservations, registration; and the money back when it fails half-way.

One desk a put. Decides what is asked of the ledger and when. Does not decide prices or who stores (the ledger's rules do),
whether a quote is accepted (whoever put says so in `confirm`), nor what a stored segment still lacks (stored_share.py). Nothing
is uploaded before the ledger has drawn its nodes, and a segment counts as stored only when the ledger has its receipts.

    quote -> confirm -> escrow covers it -> per segment: reserve -> [upload] -> register with receipts
                                            reused segments: sponsor
    on failure: reservations cancelled, this put's unspent deposit withdrawn, but not what others of this session count on
    on interruption: what nodes have got much for stays reserved until it expires; the same put goes on there
    what a killed put left reserved: the same, and cancelled by the next put under the contract once it has expired

Puts of one contract share its escrow. Those of one session know of each other (escrow_claims.py); where one of another program
was quicker, the ledger refuses, and the escrow is topped up again in the same breath as the reservation.

Source: docs/spec/ledger.md, "Contracts", "Segments, assignments, sponsors".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Coroutine, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from dds.client.pay.escrow_claims import Claim, EscrowClaims
from dds.client.pay.left_reservations import Holders, LeftReservations, left_reservations
from dds.client.pay.offers import Confirm, Offer, Reserved, Spent
from dds.client.pay.put_terms import NO_TERMS, PutTerms, settle_terms
from dds.client.pay.stored_share import Share, share_owed, sizes_of, unpaid
from dds.client.results import Payment, PutOptions
from dds.erasure.geometry import Geometry, class_geometry, contract_class
from dds.ledger.records import (
    ACCOUNTS,
    CHAIN,
    CONTRACTS,
    PARAMS,
    RESERVATIONS,
    Contract,
    Reservation,
    contract_id,
)
from dds.ledger.rent import quote
from dds.placement.draw import Draw
from dds.placement.roles import more_nodes, storage_role
from dds.primitives.errors import DDSError, InputError, LedgerRefused, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.money import format_tokens
from dds.protocol.quote import segments_of
from dds.protocol.terms import paid_until_ms
from dds.runtime.ledger_client import LedgerClient, TxDone
from dds.runtime.logs import TOLD
from dds.storage.clock import wall_clock_ms
from dds.storage.standing_terms import StandingTerms
from dds.wire.ledger import (
    AnyBody,
    CancelReservations,
    OpenContract,
    Reencode,
    RegisterSegments,
    Reserve,
    SegmentEntry,
    SetContract,
    TopUp,
    WithdrawEscrow,
    stripe_runs,
)
from dds.wire.segment import EncodingRecord, StripeShape

T = TypeVar("T")
told = logging.getLogger(TOLD)

TICKET_RENEWED_S: Final = 120.0  # nodes take one for ten minutes (node/keep/admission.py)
CONTRACT_EXISTS: Final = "contract-exists"
SEGMENT_EXISTS: Final = "segment-exists"
NO_RESERVATION: Final = "no-such-reservation"
FEES: Final = ("fee", "fee-burned")
NO_ESCROW: Final = "insufficient-escrow"
NO_NODES: Final = "not-enough-nodes"
COVER_ATTEMPTS_MAX: Final = 8  # for one reservation, while others use up what is put into the escrow
GIVE_BACK_ATTEMPTS_MAX: Final = 4
GIVE_BACK_S: Final = 15.0  # the longest that a put which failed waits for the ledger


@dataclass(slots=True)
class ContractDesk:
    """Use: `begin` once, then `reserve`, `register`, `reuse` as the put goes; `fail` if it ends otherwise than well."""

    ledger: LedgerClient
    key: SigningKey
    class_name: str
    geometry: Geometry
    term: str  # "30d", or a number of epochs; empty: what is usual for the contract
    price_max: int | None  # per MiB-epoch; None: the contract's, or a multiple of the price quoted
    confirm: Confirm
    claims: EscrowClaims = field(default_factory=EscrowClaims)  # of all puts of this session
    standing: StandingTerms | None = None  # of this home's contracts
    segments: list[list[StripeShape]] | None = None  # what will be stored, where that is known: then the quote is exact
    spent: Spent = field(default_factory=Spent)
    _terms: PutTerms = NO_TERMS  # known from `offer` or `begin` on
    _paid_price: int = 0  # of the last segment
    _ends: set[int] = field(default_factory=set)  # of all that was stored or relied on: the first epoch that is not paid
    _claim: Claim = field(default_factory=Claim)
    _agreed: list[AnyBody] = field(default_factory=list)  # not sent yet
    _open: set[bytes] = field(default_factory=set)  # reservations not registered yet
    _left: LeftReservations = field(default_factory=LeftReservations)  # by earlier puts
    _one: asyncio.Lock = field(default_factory=asyncio.Lock)  # escrow is looked at and topped up by one segment at a time
    _under_way: set[asyncio.Task[Any]] = field(default_factory=set)  # at the ledger, whoever waits for it

    @property
    def terms(self) -> PutTerms:
        """What this put pays by. Known from `offer` or `begin` on."""
        return self._terms

    async def offer(self, data_bytes: int | None) -> Offer:
        """What a put of `data_bytes` costs at most, and how it would be paid. Nothing is changed by asking.

        Raises:
            InputError: the price is above the limit, or the account has too little.
        """
        return (await self._look(data_bytes))[0]

    async def begin(self, data_bytes: int | None, uploads: Sequence[Holders] = ()) -> None:
        """Quote, ask, and see to the escrow. `data_bytes` None: a stream, which is paid for segment by segment. `uploads`: who
        got the segments that an interrupted run of the same put had begun to send.

        Raises:
            InputError: the quote was declined, or cannot be paid.
        """
        offer, contract = await self._look(data_bytes, uploads)
        if not self.confirm(offer):
            raise InputError("the quote was not accepted: nothing was stored", hint="accept it with --yes")
        if (
            self.standing is not None and self._terms.drawn_epochs != self._terms.usual_epochs
        ):  # else the next put would inherit it
            await asyncio.to_thread(self.standing.note, self._terms.contract, self._terms.usual_epochs)
        self._agree(contract, offer)
        try:
            await self._cancel(self._left.expired)
        except BaseException:
            self.end()
            raise

    async def _cancel(self, reservations: Iterable[bytes]) -> None:
        """One by one: one that is closed already must not keep the others open."""
        ids = sorted(reservations)
        await self.ledger.submit_many(self.key, [CancelReservations([each]) for each in ids])
        self._open.difference_update(ids)

    async def _look(self, data_bytes: int | None, uploads: Sequence[Holders] = ()) -> tuple[Offer, Contract | None]:
        identifier = contract_id(self.key.public, self.class_name)
        params, chain, contract, account = await self.ledger.find_many(
            [(PARAMS, b""), (CHAIN, b""), (CONTRACTS, identifier), (ACCOUNTS, self.key.public)]
        )
        if params is None or chain is None:
            raise UnavailableError("the ledger has no parameters yet", hint="is it set up? dds ledger status")
        if contract is not None and contract.cancelled_epoch >= 0:
            contract = None
        standing = None if self.standing is None else await asyncio.to_thread(self.standing.of, identifier)
        found = params, chain, contract
        self._terms = settle_terms(
            identifier,
            self.class_name,
            found,
            now_ms=wall_clock_ms(),
            term=self.term,
            standing_epochs=standing,
            price_max=self.price_max,
        )
        escrow = 0
        if contract is not None:
            if uploads or self.claims.swept.get(identifier) != chain.epoch:
                self._left = await left_reservations(self.ledger, identifier, contract, chain.epoch, uploads)
            if not self._left.expired:
                self.claims.swept[identifier] = chain.epoch
            escrow = self._free(contract) + self._left.earmarked
        segments = list(segments_of(self.geometry, data_bytes or 0)) if self.segments is None else self.segments
        balance = 0 if account is None else account.balance
        return self._terms.offer(segments, data_bytes or 0, escrow, balance), contract

    def _agree(self, contract: Contract | None, offer: Offer) -> None:
        """What the ledger is told with the first thing that is paid for: a put that stores nothing moves nothing."""
        k, m = self.geometry
        if contract is None:
            self._agreed = [OpenContract(self.class_name, k, m, self._terms.drawn_epochs, offer.price_max, offer.deposit)]
        else:
            if (contract.term_epochs, contract.price_max) != (self._terms.drawn_epochs, offer.price_max):
                self._agreed.append(SetContract(self._terms.contract, self._terms.drawn_epochs, offer.price_max))
            if offer.deposit:
                self._agreed.append(TopUp(self._terms.contract, offer.deposit))
        self._claim.amount, self._claim.unsent = max(0, offer.quote.total - self._left.earmarked), offer.deposit
        self.claims.enter(self._terms.contract, self._claim)

    def _free(self, contract: Contract) -> int:
        """Of the escrow, without what is reserved and what other puts of this session count on."""
        return max(0, contract.escrow - contract.reserved - self.claims.of_others(self._terms.contract, self._claim))

    async def _send(self, body: AnyBody, before: Sequence[AnyBody] = ()) -> TxDone:
        """`body`, behind what was agreed on and not sent yet, and behind `before`.

        Raises:
            LedgerRefused: of what stands before it only where `body` was refused too.
        """
        agreed, self._agreed = self._agreed, []
        for terms in [each for each in agreed if isinstance(each, SetContract)]:
            await self.ledger.submit(self.key, terms)  # alone: nothing may be reserved by the old ones
        first = [*(each for each in agreed if not isinstance(each, SetContract)), *before]
        *outcomes, done = await self.ledger.submit_many(self.key, [*first, body])
        moved = sum(_deposit_of(each) for each, outcome in zip(first, outcomes, strict=True) if isinstance(outcome, TxDone))
        self.spent.deposited += moved
        self._claim.unsent = 0
        refusals = [each for each in outcomes if isinstance(each, LedgerRefused)]
        if any(refusal.refusal == CONTRACT_EXISTS for refusal in refusals):  # another put has just opened it
            owed = _deposit_of(first[0])
            top_up: list[AnyBody] = [TopUp(self._terms.contract, owed)] if owed else []
            if isinstance(done, LedgerRefused):
                return await self._send(body, top_up)
            self._agreed, self._claim.unsent = top_up, owed
            return done
        if isinstance(done, LedgerRefused):
            raise refusals[0] if refusals else done
        return done

    async def _to_the_end(self, work: Coroutine[Any, Any, T]) -> T:
        """What is at the ledger goes on when the put is cancelled, so that `fail` knows what came of it."""
        task = asyncio.create_task(work)
        self._under_way.add(task)
        task.add_done_callback(self._under_way.discard)
        return await asyncio.shield(task)

    # -- new segments -----------------------------------------------------------------------------------------------------

    async def reserve(self, width: int, m: int, fragment_bytes_max: int, begun: Holders = ()) -> Reserved:
        """Nodes for one segment of which each keeps at most `fragment_bytes_max` bytes; the nodes `begun`, which have got some
        of it, where they are still reserved for it.

        Raises:
            LedgerRefused: not enough nodes, or above the price limit.
        """
        try:
            identifier = self._take_up(m, fragment_bytes_max, begun)
            if identifier is None:
                identifier = await self._to_the_end(self._reserve(width, m, fragment_bytes_max))
        except LedgerRefused as refusal:
            hint = more_nodes(storage_role(self.class_name), width) if refusal.refusal == NO_NODES else refusal.hint
            raise LedgerRefused(refusal.refusal, f"class {self.class_name}: {refusal.message}", hint=hint) from None
        reservation, ticket = await self._prove(identifier)
        if reservation is None:
            raise UnavailableError("the ledger has no such reservation any more", hint="run the same put again")
        if reservation.price > self._terms.price:
            raise UnavailableError("the price has risen above the quote", hint="run the same put again for a new one")
        ids = await self.ledger.node_ids([*reservation.chosen, *reservation.spares])
        draw = Draw(tuple(ids[:width]), tuple(ids[width:]), ())
        return Reserved(identifier, ticket, _now_s(), reservation.price, draw, tuple(reservation.bends))

    def _take_up(self, m: int, fragment_bytes_max: int, begun: Holders) -> bytes | None:
        """An interrupted put's reservation, if it will do for the same segment now."""
        identifier, made = self._left.begun.get(begun, (b"", None))
        if (
            made is None
            or made.loss_tolerance != m
            or made.fragment_bytes_max < fragment_bytes_max
            or made.price > self._terms.price
        ):
            return None
        self._open.add(identifier)
        return identifier

    async def _reserve(self, width: int, m: int, fragment_bytes_max: int) -> bytes:
        needed = quote(self._terms.params, [fragment_bytes_max] * width, self._terms.price, self._terms.drawn_epochs).total
        done = await self._paying(needed, Reserve(self._terms.contract, 1, width, m, fragment_bytes_max))
        identifier = next(event.evidence for event in done.events if event.name == "reserved")
        self._open.add(identifier)
        return identifier

    async def release(self, reserved: Reserved) -> None:
        """Give a reservation back that nothing will be stored under."""
        await self._to_the_end(self._cancel([reserved.id]))

    async def ticket(self, reserved: Reserved) -> bytes:
        """A ticket that is young enough for the nodes, however long the upload took."""
        if _now_s() - reserved.proven_s < TICKET_RENEWED_S:
            return reserved.ticket
        return (await self._prove(reserved.id))[1]

    async def _prove(self, identifier: bytes) -> tuple[Reservation | None, bytes]:
        (reservation, _), ticket = await self.ledger.proven([(RESERVATIONS, identifier), (CONTRACTS, self._terms.contract)])
        return reservation, ticket

    async def _paying(self, needed: int, body: AnyBody) -> TxDone:
        """Send what takes at most `needed` from the escrow, and as much into the escrow as that lacks.

        Where a put of another program has used up what was there, the escrow gets the whole of it with the same request.
        """
        async with self._one:
            for attempt in range(COVER_ATTEMPTS_MAX):
                try:
                    done = await self._send(body, await self._cover(needed, whole=attempt > 1))
                except LedgerRefused as refusal:
                    if refusal.refusal != NO_ESCROW or attempt + 1 == COVER_ATTEMPTS_MAX:
                        raise
                    self._claim.amount = 0
                else:
                    self._claim.amount = max(0, self._claim.amount - needed)
                    return done
        raise AssertionError("unreachable")

    async def _cover(self, needed: int, *, whole: bool) -> list[AnyBody]:
        """What puts into the escrow what a segment may take: for a stream, and what is reused, nothing was agreed."""
        if needed <= self._claim.amount:
            return []
        contract = None if whole else await self.ledger.find(CONTRACTS, self._terms.contract)
        missing = needed - self._claim.unsent - (self._free(contract) if contract is not None else 0)
        return [TopUp(self._terms.contract, missing)] if missing > 0 else []

    async def register(self, reserved: Reserved, record: EncodingRecord, payload: bytes, receipts: Sequence[bytes]) -> bool:
        """Close the reservation with the nodes' receipts, by ascending index: from the next epoch on they are audited and paid.

        Returns:
            whether they are; False: somebody has just registered the same segment with other nodes, and this put has joined
            in paying for that one.

        Raises:
            LedgerRefused
            UnavailableError: the segment is there already, and cannot be paid for.
        """
        entry, everything = _entry(reserved, record, payload, receipts), set(range(len(record.stripes)))
        try:
            done = await self._to_the_end(self._close(reserved, RegisterSegments([entry])))
        except LedgerRefused as refusal:
            if refusal.refusal not in (SEGMENT_EXISTS, NO_RESERVATION):  # the latter: the same put ran twice, and shared it
                raise
            await self._cancel([reserved.id])
            await self.reuse(record.segment_id, record, everything)
            return False
        self._ends.add(self._terms.end_epoch)
        agreed = quote(self._terms.params, sizes_of(record, everything), reserved.price, self._terms.epochs)
        if _amount_of(done, "rent") < agreed.rent:  # the contract's term is shorter: its own, or by a put at the same time
            await self._pay_share(record.segment_id, record, everything)
        return True

    async def reencode(self, reserved: Reserved, record: EncodingRecord, payload: bytes, receipts: Sequence[bytes]) -> None:
        """Put a stored segment's new encoding into the place of its old one; every index has its receipt.

        Raises:
            LedgerRefused: the old encoding stays what it is.
        """
        await self._to_the_end(self._close(reserved, Reencode(_entry(reserved, record, payload, receipts))))

    async def _close(self, reserved: Reserved, body: AnyBody) -> TxDone:
        done = await self.ledger.submit(self.key, body)
        self._open.discard(reserved.id)
        self.spent.segments += 1
        self._charge(done, reserved.price)
        return done

    def payment(self) -> Payment:
        spent = self.spent
        return Payment(
            contract=self._terms.contract,
            price=self._paid_price,
            term_epochs=self._terms.epochs,
            rent=spent.rent,
            fee=spent.fee,
            reserve=spent.reserve,
            segments=spent.segments,
            sponsored=spent.sponsored,
            until_ms=paid_until_ms(self._terms.params, min(self._ends)) if self._ends else self._terms.until_ms,
        )

    def _charge(self, done: TxDone, price: int) -> None:
        """What the ledger says that it took."""
        self._paid_price = price
        for event in done.events:
            if event.contract == self._terms.contract:
                self.spent.rent += event.amount * (event.name == "rent")
                self.spent.fee += event.amount * (event.name in FEES)
                self.spent.reserve += event.amount * (event.name == "repair-reserve")

    # -- segments that are there already ----------------------------------------------------------------------------------

    async def reuse(self, segment_id: SegmentID, record: EncodingRecord, stripes: set[int]) -> None:
        """Pay for the stripes of a stored segment that this put relies on, or extend what is paid for already.

        Raises:
            UnavailableError: it cannot be paid for, so that nobody would keep that part of the content.
        """
        self.spent.sponsored += await self._pay_share(segment_id, record, stripes)

    async def _pay_share(self, segment_id: SegmentID, record: EncodingRecord, stripes: set[int]) -> bool:
        """Whether anything was owed. Who joins for the contract's term may have to extend after that."""
        is_longer = self._terms.epochs > self._terms.drawn_epochs
        for step in range(1 + is_longer):
            share = await share_owed(self.ledger, self._terms, segment_id, record, stripes)
            if isinstance(share, int):
                self._ends.add(share)
                return step > 0
            try:
                await self._to_the_end(self._take_part(share))
            except LedgerRefused as refusal:
                raise unpaid(refusal) from None
        self._ends.add(self._terms.end_epoch)
        return True

    async def _take_part(self, share: Share) -> None:
        self._charge(await self._paying(share.needed, share.body), share.price)

    # -- the end ----------------------------------------------------------------------------------------------------------

    async def fail(self, keep: Collection[bytes] = ()) -> None:
        """Take back what the put did not use. To be called when nothing of the put is under way any more. `keep`: reservations
        under which the same put will go on.

        Where the ledger does not answer in time, the deposit stays in the contract's escrow, and a later put under the same
        contract uses it; reservations expire, and that put cancels them.
        """
        try:
            async with asyncio.timeout(GIVE_BACK_S):
                await self._give_back(keep)
        except (DDSError, TimeoutError) as error:
            told.warning(
                "what the put did not use is still in the contract's escrow (%s): the next put uses it, or take it out with "
                "'dds contract withdraw'",
                error or "the ledger does not answer",
            )
        finally:
            self.end()

    def end(self) -> None:
        """Count on nothing in the escrow any more. To be called however the put ends; `fail` does."""
        self.claims.leave(self._terms.contract, self._claim)

    async def _give_back(self, keep: Collection[bytes]) -> None:
        """What others of this session count on stays, whoever moved it there."""
        await asyncio.gather(*self._under_way, return_exceptions=True)
        await self._cancel(self._open.difference(keep))
        for _ in range(GIVE_BACK_ATTEMPTS_MAX):
            contract = await self.ledger.find(CONTRACTS, self._terms.contract)
            if contract is None:
                return
            if keep:
                told.warning(
                    "%s stay reserved for it: run the same put again, and it goes on where it stopped; else they come back "
                    "with the next put, or with 'dds contract withdraw', once %d epochs have passed",
                    format_tokens(contract.reserved),
                    self._terms.params.reservation_epochs,
                )
            free = contract.withdrawable - self.claims.of_others(self._terms.contract, self._claim)
            unspent = min(self.spent.deposited - self.spent.total, free)
            if unspent <= 0:
                return
            try:
                await self.ledger.submit(self.key, WithdrawEscrow(self._terms.contract, unspent))
            except LedgerRefused as refusal:
                if refusal.refusal != NO_ESCROW:  # another put has just reserved some of it
                    raise
            else:
                self.spent.deposited -= unspent
                return


def _amount_of(done: TxDone, name: str) -> int:
    return sum(event.amount for event in done.events if event.name == name)


def _deposit_of(body: AnyBody) -> int:
    """What goes into the escrow with it."""
    match body:
        case OpenContract():
            return body.deposit
        case TopUp():
            return body.amount
        case _:
            return 0


def _entry(reserved: Reserved, record: EncodingRecord, payload: bytes, receipts: Sequence[bytes]) -> SegmentEntry:
    return SegmentEntry(
        reservation=reserved.id,
        segment_id=record.segment_id,
        segment_root=record.root(),
        encoding_hash=sha256(payload),
        stripes=stripe_runs(record.stripes),
        receipts=list(receipts),
    )


def open_desk(
    ledger: LedgerClient,
    key: SigningKey,
    options: PutOptions,
    confirm: Confirm,
    claims: EscrowClaims,
    standing: StandingTerms | None = None,
) -> ContractDesk:
    """The desk of one put. `ledger` and `claims` are those of all puts of the session."""
    geometry = class_geometry(options.class_name, options.k, options.m)
    name = contract_class(options.class_name, *geometry)
    return ContractDesk(ledger, key, name, geometry, options.term, options.price_max, confirm, claims, standing)


def _now_s() -> float:
    return asyncio.get_running_loop().time()
