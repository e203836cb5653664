"""The payment terms of one put (contract, price, limit and term), fixed when it starts, and the resulting quote.

Pure: computed from ledger entries and the caller's options. executor.py sends the transactions.
Source: docs/spec/ledger.md, "Contracts".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from dds.client.payment.offers import Offer
from dds.ledger.params import Params
from dds.ledger.price_limit import purchase_limit
from dds.ledger.records import Chain, Contract
from dds.ledger.rules.market import ceiling
from dds.ledger.seals import first_term_price
from dds.placement.roles import TERM_OFFERED, storage_role
from dds.primitives.errors import InputError, InsufficientBalance
from dds.primitives.money import format_tokens, share_ppm
from dds.protocol.contract_choice import Funds, as_good, shortening
from dds.protocol.quote import PutQuote, month_price_text, parse_term, segments_quote
from dds.protocol.terms import paid_until_ms
from dds.wire.segment import StripeShape

TERM: Final = "30d"  # the default, in real time
PRICE_SLACK_PPM: Final = 50_000  # a quote allows for this price rise before the nodes are selected


@dataclass(frozen=True, slots=True)
class PutTerms:
    """The terms of one put. Prices are per MiB-epoch."""

    contract: bytes  # the contract's ID
    params: Params
    epoch: int  # when the put began
    epochs: int  # the term that is paid for
    usual_epochs: int  # the contract's default term
    price: int  # the quoted price: the maximum paid for new segments
    price_now: int
    reference: int
    limit: int  # the put's own price limit, or else the contract's
    funds: Funds | None = None  # the money that renews; None until the ledger has been read
    fixed_end: int = 0  # of a long put: the `end_epoch` that it had when it began

    @property
    def payers(self) -> set[bytes]:
        """The contracts whose sponsorships count as this put's own."""
        return {self.contract, *(() if self.funds is None else as_good(self.funds, self.contract))}

    def allowing_rise(self, rise_ppm: int, *, up_to_limit: bool) -> PutTerms:
        """Quote for a put that raises the price itself. `up_to_limit`: its user has named what it may rise to."""
        price = self.price + share_ppm(self.price_now, rise_ppm)
        if up_to_limit:
            price = max(price, ceiling(self.reference, self.params))
        return replace(self, price=min(self.limit, price))

    @property
    def drawn_epochs(self) -> int:
        """The term for node selection: few nodes offer more than their default, and a renewal does not ask them either."""
        return min(self.epochs, self.usual_epochs, parse_term(TERM_OFFERED, self.params.epoch_ms))

    @property
    def until_ms(self) -> int:
        """The Unix time until which everything is paid, at least."""
        return paid_until_ms(self.params, self.end_epoch)

    @property
    def end_epoch(self) -> int:
        """The first epoch that need not be paid."""
        return self.fixed_end or self.epoch + self.epochs

    def is_half_over(self, epoch: int) -> bool:
        return 2 * (self.end_epoch - epoch) < self.epochs

    def epochs_from(self, epoch: int) -> int:
        """The term of a reused segment that is paid for in `epoch`."""
        return min(self.epochs, self.fixed_end - epoch) if self.fixed_end > epoch else self.epochs

    def cost(self, segments: Sequence[list[StripeShape]], price: int, data_bytes: int = 0, *, sealed: bool) -> PutQuote:
        """Return the cost of these segments for the whole term at market price `price`."""
        price = first_term_price(price, self.epochs) if sealed else price
        return segments_quote(self.params, segments, data_bytes, price, self.epochs)

    def offer(self, segments: Sequence[list[StripeShape]], data_bytes: int, balance: int, *, sealed: bool = False) -> Offer:
        """Return the maximum cost of these segments.

        Raises:
            InputError: the price is above the limit, or the account has too little.
        """
        bound = self.cost(segments, self.price, data_bytes, sealed=sealed)
        return self.offer_of(bound, self.needed(segments, sealed=sealed), bound.stored_bytes, balance, sealed=sealed)

    def needed(self, segments: Sequence[list[StripeShape]], *, sealed: bool) -> int:
        """The money that a put of these segments must have. A rise beyond the usual allowance may not come."""
        is_rising = self.price > self.price_now + share_ppm(self.price_now, PRICE_SLACK_PPM)
        return self.cost(segments, self.price_now if is_rising else self.price, sealed=sealed).total

    def offer_of(self, bound: PutQuote, needed: int, renewed_bytes: int, balance: int, *, sealed: bool) -> Offer:
        """Like `offer`. `needed`: the part of `bound` that must be at hand. `renewed_bytes`: what renewals must cover too."""
        if self.price_now > self.limit:
            price = month_price_text(self.price_now, self.params.epoch_ms)
            raise InputError(
                f"the price is {price}, above your limit",
                hint="raise --max-price, or its default with 'dds contract set', or wait: dds market price",
            )
        if balance < needed:
            raise InsufficientBalance(
                f"insufficient balance: the account has {format_tokens(balance)} but needs {format_tokens(needed)}",
                hint="ask a member for tokens ('dds wallet send ACCOUNT AMOUNT'); 'dds wallet show' prints your account",
            )
        note = "" if self.funds is None else shortening(self.funds, self.contract, renewed_bytes, bound.total)
        return Offer(
            bound,
            self.price_now,
            self.limit,
            self.reference,
            balance,
            self.params.epoch_ms,
            sealed,
            shortens_others=note,
        )


NO_TERMS: Final = PutTerms(b"", Params(), 0, 0, 0, 0, 0, 0, 0)


def settle_terms(
    identifier: bytes,
    class_name: str,
    found: tuple[Params, Chain, Contract | None],
    *,
    now_ms: int,
    term: str,
    standing_epochs: int | None,
    price_max: int | None,
    until_ms_min: int = 0,
) -> PutTerms:
    """Determine a put's terms. An empty `term` and a `price_max` of None select the defaults. `standing_epochs`: the contract's
    usual term as recorded in the home. `until_ms_min`: the term is extended to reach this time.

    Raises:
        InputError: the term is invalid.
    """
    params, chain, contract = found
    lane = chain.lane(storage_role(class_name))
    if price_max is None:
        price_max = purchase_limit(contract, lane.price)
    usual, default = standing_epochs, parse_term(TERM, params.epoch_ms)
    if usual is None:
        usual = default if contract is None else contract.term_epochs
    epoch = max(chain.epoch, params.epoch_of(now_ms))  # an idle ledger reports an old epoch
    is_doubtful = standing_epochs is None and usual < default  # the contract's short term may be left from an old put
    epochs = parse_term(term, params.epoch_ms) if term else default if is_doubtful else usual
    # New data gets one epoch beyond its term. Ignore that epoch here, or every put would outlast the previous one.
    if until_ms_min and (needed := params.epoch_of(until_ms_min - 1) + 1 - epoch) > epochs + 1:
        epochs = needed
    return PutTerms(
        contract=identifier,
        params=params,
        epoch=epoch,
        epochs=epochs,
        usual_epochs=usual,
        price=min(price_max, lane.price + share_ppm(lane.price, PRICE_SLACK_PPM)),
        price_now=lane.price,
        reference=lane.reference,
        limit=price_max,
    )
