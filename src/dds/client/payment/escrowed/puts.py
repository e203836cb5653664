"""One put's deposits into its contract's escrow, sent together with the transactions that spend them.

Puts of one contract share its escrow. Puts of one session coordinate through claims.py. If another program spends the
funds first, the ledger refuses, and the reservation is sent again together with another top-up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.payment.escrowed.claims import Claim, EscrowClaims
from dds.client.payment.escrowed.shares import Share, merged, seals_owed, shares_owed, sizes_of, term_cost
from dds.client.payment.executor import CONTRACT_EXISTS as CONTRACT_EXISTS
from dds.client.payment.offers import Offer, Spent
from dds.client.payment.put_payer import Payer
from dds.client.payment.put_plan import Means
from dds.client.payment.put_terms import NO_TERMS, PutTerms
from dds.client.payment.reusing import Reused, unpaid
from dds.client.payment.unused_reservations import UnusedReservations
from dds.erasure.geometry import Geometry
from dds.ledger.records import (
    CONTRACTS,
    Contract,
)
from dds.ledger.rent import quote
from dds.ledger.versions import Rules
from dds.ledger_client.client import LedgerClient, TxDone
from dds.ledger_client.spending import depositable, discount_deposit, open_limits
from dds.primitives.errors import LedgerRefused
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.storage.client_state.standing_terms import StandingTerms
from dds.wire.ledger import (
    AnyBody,
    ExtendSegments,
    OpenContract,
    Reencode,
    RegisterSegments,
    Reserve,
    SegmentEntry,
    SetContract,
    Sponsor,
    TopUp,
    WithdrawEscrow,
)
from dds.wire.segment import EncodingRecord

GIVE_BACK_ATTEMPTS_MAX: Final = 4
NO_ESCROW: Final = "insufficient-escrow"
COVER_ATTEMPTS_MAX: Final = 8  # per reservation, while other programs keep spending the escrow


def for_rules(payer: Payer, rules: int, claims: EscrowClaims) -> Payer:
    """Return `payer`, or its counterpart if these rules need that."""
    is_escrowed = rules < Rules.V10
    if is_escrowed == isinstance(payer, PutEscrow):
        return payer
    put = payer.ledger, payer.key, payer.class_name, payer.geometry
    return PutEscrow(*put, claims, payer.spent) if is_escrowed else Payer(*put, payer.spent)


@dataclass
class PutEscrow(Payer):
    ledger: LedgerClient
    key: SigningKey
    class_name: str
    geometry: Geometry
    claims: EscrowClaims
    spent: Spent
    terms: PutTerms = NO_TERMS
    claim: Claim = field(default_factory=Claim)
    _queued: list[AnyBody] = field(default_factory=list)  # not sent yet
    _price_max: int = field(default=0, init=False)  # of the contract
    _taken: int = 0  # the part of this put's deposits that other programs spent
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)  # one segment at a time checks and tops up the escrow
    chooses_contract = False
    reuse_cost = staticmethod(term_cost)

    def __post_init__(self) -> None:
        super().__init__(self.ledger, self.key, self.class_name, self.geometry, self.spent)

    @property
    def deposited(self) -> int:
        return self.spent.deposited

    def means(self, contract: Contract | None, balance: int, left: UnusedReservations) -> Means:
        return Means(0 if contract is None else self.free(contract) + left.earmarked, balance)

    def end(self) -> None:
        self.claims.leave(self.terms.contract, self.claim)

    async def begin(
        self, contract: Contract | None, offer: Offer, cost_max: int, earmarked: int, standing: StandingTerms | None
    ) -> None:
        """`agree` to deposit what the escrow lacks for `cost_max`. `earmarked`: by reservations that the put resumes."""
        earlier = sum(limit.in_escrow for limit in open_limits())  # replaced only if the ledger finds it spent
        deposit = min(offer.deposit, offer.balance, max(0, cost_max - max(offer.escrow, earlier)))
        if standing is not None and self.terms.drawn_epochs != self.terms.usual_epochs:  # or the next put would inherit it
            await asyncio.to_thread(standing.note, self.terms.contract, self.terms.usual_epochs)
        self.agree(contract, replace(offer, deposit=deposit), cost_max - earmarked)

    def agree(self, contract: Contract | None, offer: Offer, claimed: int) -> None:
        """Queue the contract changes and the deposit. They go with the first payment, so a put that stores nothing moves no
        money.
        """
        k, m = self.geometry
        # A lower limit would stop the renewal of other objects. The put checks its reservations' prices itself.
        self._price_max = max(offer.price_max, 0 if contract is None else contract.price_max)
        if contract is None:
            self._queued = [OpenContract(self.class_name, k, m, self.terms.drawn_epochs, self._price_max, offer.deposit)]
        else:
            if (contract.term_epochs, contract.price_max) != (self.terms.drawn_epochs, self._price_max):
                self._queued.append(SetContract(self.terms.contract, self.terms.drawn_epochs, self._price_max))
            if offer.deposit:
                self._queued.append(TopUp(self.terms.contract, offer.deposit))
        self.claim.amount, self.claim.unsent = max(0, claimed), offer.deposit
        self.claims.enter(self.terms.contract, self.claim)

    def free(self, contract: Contract) -> int:
        """Return the escrow minus reservations and the claims of the session's other puts."""
        return max(0, contract.escrow - contract.reserved - self.claims.of_others(self.terms.contract, self.claim))

    async def reserve(self, needed: int, geometry: Geometry, width: int, m: int, fragment_bytes_max: int) -> TxDone:
        return await self.pay(needed, Reserve(self.terms.contract, 1, width, m, fragment_bytes_max))

    async def close(self, entry: SegmentEntry, sizes: list[int], price: int, *, is_new: bool, keeps_end: bool) -> list[TxDone]:
        """Register or re-encode a segment. A re-encoding refunds the former term, so its extension goes in the same request: a
        kill between the two must not shorten that term.
        """
        terms = self.terms
        bodies: list[AnyBody] = [RegisterSegments([entry]) if is_new else Reencode(entry)]
        costs = [quote(terms.params, sizes, price, terms.drawn_epochs).total]
        if not is_new and terms.epochs > terms.drawn_epochs:
            bodies.append(ExtendSegments(terms.contract, [entry.segment_id], terms.epochs - terms.drawn_epochs))
            costs.append(quote(terms.params, sizes, terms.price, terms.epochs).total - costs[0])
        outcomes = await self.submit(bodies, costs)
        if isinstance(refusal := outcomes[0], LedgerRefused):
            raise refusal
        return [each for each in outcomes if isinstance(each, TxDone)]

    async def complete(self, record: EncodingRecord, price: int, rent_paid: int) -> None:
        """Pay for the rest of the term, if the contract's is shorter or another put has shortened it."""
        everything = set(range(len(record.stripes)))
        if rent_paid < quote(self.terms.params, sizes_of(record, everything), price, self.terms.epochs).rent:
            await self.pay_shares([(record, everything)])
        else:
            await super().complete(record, price, rent_paid)

    async def seal(self, segment_id: SegmentID, stripes: set[int]) -> None:
        if share := await seals_owed(self.ledger, self.terms, segment_id, stripes):
            await self.shielded(self._pay_share(share))

    async def _pay_share(self, share: Share) -> None:
        self.charge(await self.pay(share.needed, share.body), share.price)

    async def pay_shares(self, reused: Sequence[Reused]) -> int:
        """Joining covers only the contract's term, so a longer one takes a second round."""
        owing = 0
        for _ in range(1 + (self.terms.epochs > self.terms.drawn_epochs)):
            owed = await shares_owed(self.ledger, self.terms, reused)
            self.ends.update(each for each in owed if isinstance(each, int))
            reused = [segment for segment, each in zip(reused, owed, strict=True) if isinstance(each, Share)]
            if not reused:
                return owing
            owing = owing or len(reused)
            try:
                for share in merged([each for each in owed if isinstance(each, Share)]):
                    await self.shielded(self._pay_share(share))
            except LedgerRefused as refusal:
                raise unpaid(refusal) from None
        self.ends.add(self.terms.end_epoch)
        return owing

    async def withdraw_unspent(self) -> None:
        """Funds that the session's other puts rely on stay in the escrow, whoever deposited them."""
        for _ in range(GIVE_BACK_ATTEMPTS_MAX):
            contract = await self.ledger.find(CONTRACTS, self.terms.contract)
            if contract is None:
                return
            free = contract.withdrawable - self.claims.of_others(self.terms.contract, self.claim)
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

    async def submit(
        self, bodies: Sequence[AnyBody], costs: Sequence[int], first: Sequence[AnyBody] = ()
    ) -> list[TxDone | LedgerRefused]:
        """Send `first` and `bodies`, and return their outcomes. `costs`: the most that each of `bodies` takes from the escrow.

        The ledger charges for the contract's term, and another put may have reset that term since it was shortened. So a
        short term is set again directly before the first of `bodies`.
        """
        terms, body, restated = self.terms, bodies[0], list[AnyBody]()
        if terms.may_be_reset and isinstance(body, Reserve | RegisterSegments | Reencode | Sponsor):
            restated = [SetContract(terms.contract, terms.drawn_epochs, max(terms.limit, self._price_max))]
        guard = len(first) if restated and not isinstance(body, Reserve) else None  # a reservation spends nothing
        before = [*first, *restated]
        outcomes = await self.ledger.submit_many(
            self.key, [*before, *bodies], escrow_max=[0] * len(before) + [*costs], guard=guard
        )
        return outcomes[: len(first)] + outcomes[len(before) :]

    async def _send(self, body: AnyBody, before: Sequence[AnyBody], needed: int) -> TxDone:
        """Send the queued transactions, then `before`, then `body`.

        Raises:
            LedgerRefused: `body` was refused. If an earlier transaction was refused too, that refusal is raised.
        """
        agreed, self._queued = self._queued, []
        for terms in [each for each in agreed if isinstance(each, SetContract)]:
            await self.ledger.submit(self.key, terms)  # sent first, so nothing is reserved on the old terms
        first = [*(each for each in agreed if not isinstance(each, SetContract)), *before]
        *outcomes, done = await self.submit([body], [needed], first)
        moved = sum(_deposit_of(each) for each, outcome in zip(first, outcomes, strict=False) if isinstance(outcome, TxDone))
        self.spent.deposited += moved
        self.claim.unsent = 0
        refusals = [each for each in outcomes if isinstance(each, LedgerRefused)]
        if any(refusal.refusal == CONTRACT_EXISTS for refusal in refusals):  # another put has just opened it
            owed = _deposit_of(first[0])
            top_up: list[AnyBody] = [TopUp(self.terms.contract, owed)] if owed else []
            if isinstance(done, LedgerRefused):
                return await self._send(body, top_up, needed)
            self._queued, self.claim.unsent = top_up, owed
            return done
        if isinstance(done, LedgerRefused):
            raise refusals[0] if refusals else done
        return done

    async def pay(self, needed: int, body: AnyBody) -> TxDone:
        """Send `body`, which takes at most `needed` from the escrow, with a top-up for any shortfall.

        If another program's put keeps spending the escrow first, the top-up covers the full amount.
        """
        async with self._lock:
            for attempt in range(COVER_ATTEMPTS_MAX):
                try:
                    done = await self._send(body, await self._cover(needed, whole=attempt > 1), needed)
                except LedgerRefused as refusal:
                    if refusal.refusal != NO_ESCROW or attempt + 1 == COVER_ATTEMPTS_MAX:
                        raise
                    self.claim.amount = 0
                    discount_deposit(self._unspent)
                    self._taken += self._unspent
                else:
                    self.claim.amount = max(0, self.claim.amount - needed)
                    return done
        raise AssertionError("unreachable")

    @property
    def _unspent(self) -> int:
        """The part of this put's deposits that should still be in the escrow."""
        return max(0, self.spent.deposited - self.spent.total - self._taken)

    async def _cover(self, needed: int, *, whole: bool) -> list[AnyBody]:
        """Return the top-up for a payment that the claim does not cover, as for streams and reused segments."""
        if needed <= self.claim.amount:
            return []
        contract = None if whole else await self.ledger.find(CONTRACTS, self.terms.contract)
        missing = needed - self.claim.unsent - (self.free(contract) if contract is not None else 0)
        if self._unspent and missing > depositable():
            return []  # the ledger's refusal shows that others have spent the deposit, and `pay` may then replace it
        return [TopUp(self.terms.contract, missing)] if missing > 0 else []


def _deposit_of(body: AnyBody) -> int:
    """Return the amount that `body` moves into the escrow."""
    match body:
        case OpenContract():
            return body.deposit
        case TopUp():
            return body.amount
        case _:
            return 0
