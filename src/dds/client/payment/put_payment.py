"""Manages the payment for one put: reservations, registration, and cancelling what a failure leaves.

Decides when to pay. put_quoting.py makes the quote, the caller's `confirm` accepts it, and put_payer.py pays. Nothing is
uploaded before the ledger has selected its nodes, and a segment counts as stored only when the ledger has its receipts.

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
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.payment.headroom import Purpose, purpose
from dds.client.payment.holds import current_hold
from dds.client.payment.offers import Confirm, Declined, Reserved
from dds.client.payment.put_payer import price_has_risen
from dds.client.payment.put_plan import extension_offer
from dds.client.payment.put_quoting import PutQuoting, SharedByPuts
from dds.client.payment.put_terms import PutTerms
from dds.client.payment.reusing import Reused, reuse_cost
from dds.client.payment.sealing import seal_due
from dds.client.payment.unused_reservations import Holders
from dds.client.results import Payment, PutOptions
from dds.erasure.geometry import (
    Geometry,
    class_geometry,
    contract_class,
)
from dds.ledger.pins import first_pin
from dds.ledger.records import (
    CONTRACTS,
    RESERVATIONS,
    Chain,
    Reservation,
    Segment,
    reservation_id,
)
from dds.ledger.rent import quote
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.prefetch import Prefetch, Wanted
from dds.ledger_client.spending import amount_left, quote_left, require_within
from dds.placement.roles import more_nodes, storage_role
from dds.placement.selection import Draw
from dds.primitives.amounts import duration_text
from dds.primitives.errors import DDSError, InputError, LedgerRefused, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.money import AMOUNT_MAX, format_tokens
from dds.protocol.quote import sizes_by_index
from dds.protocol.terms import paid_until_ms
from dds.runtime.logs import TOLD
from dds.storage.client_state.standing_terms import StandingTerms
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.ledger import (
    AllowWidening,
    SegmentEntry,
    stripe_runs,
)
from dds.wire.segment import EncodingRecord

told = logging.getLogger(TOLD)

TICKET_RENEWED_S: Final = 120.0  # nodes accept a ticket for at least ten minutes (node/keep/admission.py)
RESTORABLE: Final = "may-be-restored"
SEGMENT_EXISTS: Final = "segment-exists"
NO_RESERVATION: Final = "no-such-reservation"
NO_NODES: Final = "not-enough-nodes"
GIVE_BACK_S: Final = 15.0  # how long a failed put waits for its refund


@dataclass(slots=True)
class PutPayment(PutQuoting):
    """Pays for one put. Call `begin` once, then `reserve`, `register` and `reuse` as needed, and `fail` if the put fails."""

    paid: dict[SegmentID, int] = field(default_factory=dict, init=False)  # the stripes so far, as bit masks
    is_repeated: bool = field(default=False, init=False)  # an earlier run had begun to upload
    job: bytes | None = field(default=None, init=False)  # set by a put that calls `finish_drafts`: whose its drafts are
    is_drafting: bool = field(default=False, init=False)  # with `job`: new segments become drafts
    _drafts: set[SegmentID] = field(default_factory=set, init=False)  # stored or reused
    _shortens_others: str = field(default="", init=False)
    _open: set[bytes] = field(default_factory=set)  # reservations not registered yet
    _resumed: set[bytes] = field(default_factory=set, init=False)

    def attempt(self, confirm: Confirm) -> PutPayment:
        """Return a payment for one attempt at this put. All attempts add to `spent`."""
        return replace(self, confirm=confirm, _open=set())

    async def begin(self, data_bytes: int | None, uploads: Sequence[Holders] = (), segment: SegmentID | None = None) -> None:
        """Compute the quote, and have it confirmed.

        `data_bytes` is None for a stream, which is paid segment by segment. `uploads` lists the holders of the segments that an
        interrupted run had started to send. `segment` is the one that the put expects to store; it is looked up with the quote
        (`was_absent`).

        Raises:
            InputError: the quote was declined, or cannot be paid.
        """
        self.is_repeated = bool(uploads)
        offer = await self._quote(data_bytes, uploads, segment)
        if not self.confirm(offer):
            raise Declined(offer)
        self.cost_max = amount_left(offer.total)
        if self.cost_max < offer.total:  # an earlier quote was accepted, so its slack must absorb any price rise since
            price = max(self.terms.price_now, self.terms.price * self.cost_max // offer.total - 1)
            self._payer.terms = replace(self.terms, price=price)
        self._shortens_others = offer.shortens_others
        await self._cancel(self._left.expired)

    def fix_end(self) -> int:
        """Return the epoch in which the term ends. However long the put takes, reused segments are not paid beyond it."""
        self._payer.terms = replace(self.terms, fixed_end=self.terms.end_epoch)
        return self.terms.end_epoch

    def add_extension(self, rent: int, fee: int, reserve: int, until_ms: int) -> None:
        """Count what the executor has paid to keep the whole object until that time."""
        self.spent.add(rent, fee, reserve)
        self._payer.ends = {self.terms.params.epoch_of(until_ms)}

    async def _cancel(self, reservations: Iterable[bytes]) -> None:
        ids = sorted(reservations)
        await self._payer.executor.cancel(ids)
        self._open.difference_update(ids)

    # -- new segments -----------------------------------------------------------------------------------------------------

    async def reserve(self, width: int, m: int, fragment_bytes_max: int, begun: Holders = ()) -> Reserved:
        """Reserve nodes for one segment, each to hold at most `fragment_bytes_max` bytes. `begun` names the nodes of an
        interrupted upload, which are reused if they are still reserved.

        Raises:
            LedgerRefused: there are too few nodes, or the price is above the limit.
        """
        asked_s = _now_s()  # the machine may sleep before it reads the answer
        ahead = Prefetch(
            [*self._ticket_entries(reservation_id(self.terms.contract, self._reservations)), *self.ledger.numbers.ahead()]
        )
        try:
            identifier = self._resume_reservation(m, fragment_bytes_max, begun)
            if identifier is None:
                self._reservations += 1
                with ahead.riding(self.ledger.prefetches):
                    identifier = await self._payer.shielded(self._reserve(width, m, fragment_bytes_max))
        except LedgerRefused as refusal:
            hint = refusal.hint
            if refusal.refusal == NO_NODES:
                more = more_nodes(storage_role(self.class_name), width)
                hint = f"see which nodes are down or full with 'dds status', and try again when they are back; or {more}"
            raise LedgerRefused(
                refusal.refusal, f"this cannot be stored now: {refusal.message}", hint=hint, share_bytes=fragment_bytes_max
            ) from None
        reservation, ticket = await self._prove(identifier, ahead)
        if reservation is None:
            raise UnavailableError("the reservation no longer exists on the ledger", hint="run the same put again")
        if reservation.price > self.terms.price:
            raise price_has_risen()
        ids = await self.ledger.node_ids([*reservation.chosen, *reservation.spares])
        draw = Draw(tuple(ids[:width]), tuple(ids[width:]), reservation.relaxed_rules())
        return Reserved(identifier, ticket, asked_s, reservation.price, draw, tuple(each.describe(m) for each in draw.bends))

    def _resume_reservation(self, m: int, fragment_bytes_max: int, begun: Holders) -> bytes | None:
        """Return an interrupted put's reservation, if it still suits the segment."""
        identifier, made = self._left.begun.get(begun, (b"", None))
        if (
            made is None
            or identifier in self._resumed  # on a small network, two segments may have the same nodes
            or made.loss_tolerance != m
            or made.fragment_bytes_max < fragment_bytes_max
            or made.price > self.terms.price
        ):
            return None
        self._resumed.add(identifier)
        self._open.add(identifier)
        return identifier

    async def _reserve(self, width: int, m: int, fragment_bytes_max: int) -> bytes:
        needed = quote(self.terms.params, [fragment_bytes_max] * width, self.terms.price, self.terms.drawn_epochs).total
        require_within(needed)  # the signer would refuse only the registration, after the upload
        self._payer.purpose = Purpose.UPKEEP if self.is_dependency else purpose.get()
        done = await self._payer.reserve(self.geometry, width, m, fragment_bytes_max)
        identifier = next(event.evidence for event in done.events if event.name == "reserved")
        self._open.add(identifier)
        return identifier

    async def release(self, reserved: Reserved) -> None:
        """Cancel a reservation that will not be used."""
        await self._payer.shielded(self._cancel([reserved.id]))

    async def ticket(self, reserved: Reserved) -> bytes:
        """Return a ticket that is recent enough for the nodes, however long the upload took."""
        if abs(_now_s() - reserved.proven_s) < TICKET_RENEWED_S:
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
        entry = _entry(reserved, record, payload, receipts)
        if (hold := current_hold()) is not None:
            await hold.paying({record.segment_id: [first_pin(reserved.id)]})
            if self.is_drafting and self.job is not None:
                await hold.drafting([record.segment_id], self.job)
                if self.job is not None:  # or `finish_drafts` has begun, and would miss it
                    self._drafts.add(record.segment_id)
                    self._payer.drafts = self._drafts
        try:
            await self._payer.shielded(self._close(reserved, record, entry))
        except LedgerRefused as refusal:
            if refusal.refusal == RESTORABLE:
                raise UnavailableError(
                    "another publisher may still restore a segment with the same ID",
                    hint="run the same put again: it then uses another",
                ) from None
            if refusal.refusal not in (SEGMENT_EXISTS, NO_RESERVATION):  # NO_RESERVATION: a twin of this put has used it
                raise
            await self._cancel([reserved.id])
            await self.reuse(record.segment_id, record, set(range(len(record.stripes))))
            return False
        await self._complete(record)
        return True

    def add_consent(self, consent: AllowWidening) -> None:
        """It is sent with its segment's registration, and so costs no further exchange."""
        self._payer.executor.consents[consent.segment_id] = consent

    def refused_consent(self, segment_id: SegmentID) -> DDSError | None:
        return self._payer.executor.problems.get(segment_id)

    async def reencode(self, reserved: Reserved, record: EncodingRecord, payload: bytes, receipts: Sequence[bytes]) -> None:
        """Replace a stored segment's encoding. Needs a receipt for every index.

        Raises:
            LedgerRefused: the old encoding remains in place.
        """
        entry = _entry(reserved, record, payload, receipts)
        await self._payer.shielded(self._close(reserved, record, entry, is_new=False))
        await self._complete(record)

    async def _close(self, reserved: Reserved, record: EncodingRecord, entry: SegmentEntry, *, is_new: bool = True) -> None:
        """Pay for a reservation's segment."""
        sizes = sizes_by_index(list(record.stripes))
        done = await self._payer.close(entry, sizes, reserved.price, is_new=is_new, keeps_end=self.keeps_end)
        self._open.discard(reserved.id)
        self.spent.segments += 1
        self._payer.charge(done, reserved.price)

    async def _complete(self, record: EncodingRecord) -> None:
        """Record a new encoding's end, and pay for its seals."""
        self._payer.ends.add(self.terms.end_epoch + 1)  # a term starts with the epoch after the registration
        self.paid[record.segment_id] = (1 << len(record.stripes)) - 1
        await self._seal([(record, set(range(len(record.stripes))))])

    def payment(self) -> Payment:
        spent = self.spent
        return Payment(
            contract=self.terms.contract,
            price=self._payer.paid_price,
            term_epochs=self.terms.epochs,
            rent=spent.rent,
            fee=spent.fee,
            reserve=spent.reserve,
            segments=spent.segments,
            sponsored=spent.sponsored,
            until_ms=paid_until_ms(self.terms.params, self.paid_end_epoch),
            shortens_others=self._shortens_others if spent.total or spent.sponsored else "",  # undoing a release is free
        )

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
        async with self.shared.sponsoring:
            self.spent.sponsored += await self._payer.pay_shares(reused)
        if hold is not None:
            unpinned = set(segments) - self._drafts
            self._drafts |= await self._payer.shielded(self._payer.executor.pin(hold, unpinned, job=self.job))
            async with self.shared.sponsoring:
                await self._payer.pay_shares(reused)  # nothing, unless a release came before the pin
        for record, stripes in reused:
            self.paid[record.segment_id] = self.paid.get(record.segment_id, 0) | sum(1 << each for each in stripes)
        await self._seal(reused)

    def reuse_cost(self, chain: Chain, segment: Segment, reused: Reused, more_epochs: int = 0) -> int:
        """Return what `reuse` would pay; more than any copy costs if it cannot pay."""
        return self._cost(replace(self.terms, epochs=self.terms.epochs + more_epochs), chain, segment, reused)

    def _cost(self, terms: PutTerms, chain: Chain, segment: Segment, reused: Reused) -> int:
        try:
            return reuse_cost(terms, chain, segment, reused, sealed=self.sealed)
        except UnavailableError:
            return AMOUNT_MAX

    async def _seal(self, paid: Sequence[Reused]) -> None:
        """Seals last as long as the stripes are prepaid, so those of an earlier put may need another quote."""
        if not self.sealed:
            return
        found = [await seal_due(self.ledger, self.terms, record.segment_id, stripes) for record, stripes in paid]
        dues = [*filter(None, found)]
        if cost := sum(due.payment.cost for due in dues if due.unquoted_epochs):
            await self.agree_to_extend(cost, cost, sealed_epochs=max(due.unquoted_epochs for due in dues))
        for due in dues:
            await self._payer.seal(due.payment)

    # -- a new term during the put (write/term_keeper.py) -------------------------------------------------------------------

    @property
    def paid_end_epoch(self) -> int:
        """The first epoch in which one of the put's segments may be unpaid."""
        return min(self._payer.ends, default=self.terms.end_epoch)

    def extension_cost(self, chain: Chain, segment: Segment | None, paid: Reused, more_epochs: int) -> int:
        """Like `reuse_cost`, for a whole term from now."""
        terms = replace(self.terms, epochs=self.terms.epochs + more_epochs, fixed_end=0)
        return AMOUNT_MAX if segment is None else self._cost(terms, chain, segment, paid)

    async def agree_to_extend(self, cost: int, cost_max: int, *, sealed_epochs: int = 0) -> None:
        """Ask for another quote: for a new term, or else for seals that last `sealed_epochs`. Raises as `agree_until`."""
        unspent = quote_left()
        terms = replace(self.terms, epochs=sealed_epochs or self.terms.epochs)
        offer = extension_offer(terms, cost, cost_max, unspent, await self._balance())
        if not self.confirm(replace(offer, sealed=bool(sealed_epochs))):
            raise InputError("the quote was not accepted")
        require_within(unspent + cost)  # the rest of the upload must still fit

    def restart_term(self, epoch: int) -> None:
        """The caller must then `extend` all that is `paid`, or fail the put."""
        self._payer.terms = replace(self.terms, epoch=epoch, fixed_end=epoch + self.terms.epochs)
        self._payer.ends = set()

    async def extend(self, paid: Sequence[Reused]) -> None:
        """Raises as `reuse`."""
        async with self.shared.sponsoring:
            await self._payer.pay_shares(paid)

    # -- finishing --------------------------------------------------------------------------------------------------------

    async def finish_drafts(self) -> None:
        """Call before the put is acknowledged. Later segments are no drafts. Raises as `Executor.finish_drafts`."""
        self.job = None
        if self._drafts and (hold := current_hold()) is not None:
            await asyncio.gather(*self._payer.in_flight, return_exceptions=True)  # registrations
            await self._payer.executor.finish_drafts(self._drafts, hold)
            await self.keep_drafts()

    async def keep_drafts(self) -> None:
        """The drafts are no longer this put's: it has ended them, or its caller will."""
        if self._drafts and (hold := current_hold()) is not None:
            await asyncio.to_thread(hold.catalog.drafts.forget, self._drafts)
        self._drafts.clear()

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

    async def _refund(self, keep: Collection[bytes]) -> None:
        await asyncio.gather(*self._payer.in_flight, return_exceptions=True)
        await self._cancel(self._open.difference(keep))
        if keep and (contract := await self.ledger.find(CONTRACTS, self.terms.contract)):
            told.warning(
                "%s remain reserved for this put: run it again to resume. Otherwise the next put or 'dds contract "
                "withdraw' frees them after %s",
                format_tokens(contract.reserved),
                duration_text(self.terms.params.reservation_epochs * self.terms.params.epoch_ms),
            )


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
    shared: SharedByPuts,
    standing: StandingTerms | None = None,
    first_budget: int | None = None,
) -> PutPayment:
    """Create the payment for one put. All puts of a session share `ledger` and `shared`."""
    geometry = class_geometry(options.class_name, options.k, options.m)
    class_name, k, m = options.usual or (options.class_name, *geometry)
    name = contract_class(class_name, k, m)
    payment = PutPayment(
        ledger, key, name, geometry, options.term, options.price_max, confirm, shared, standing, usual=Geometry(k, m)
    )
    payment.sealed, payment.until_ms_min = options.sealed, options.until_ms_min
    payment.first_budget = first_budget
    return payment


def _now_s() -> float:
    return wall_clock_ms() / 1000  # the event loop's clock stops while the machine sleeps
