"""The payment terms of one put (contract, price, limit and term), fixed when it starts, and the resulting quote.

Pure: computed from ledger entries and the caller's options. put_payment.py sends the transactions.
Source: docs/spec/ledger.md, "Contracts".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from dds.client.payment.offers import Offer
from dds.ledger.params import Params
from dds.ledger.records import Chain, Contract
from dds.ledger.seals import first_term_price
from dds.placement.roles import storage_role
from dds.primitives.errors import InputError, InsufficientBalance
from dds.primitives.money import format_tokens, share_ppm
from dds.protocol.quote import PutQuote, parse_term, price_per_tib_month, segments_quote
from dds.protocol.terms import paid_until_ms
from dds.wire.segment import StripeShape

TERM: Final = "30d"  # of real time, when nobody says otherwise
PRICE_SLACK_PPM: Final = 50_000  # a quote holds although the price rises by so much until the nodes are drawn
PRICE_HEADROOM: Final = 2  # a new contract's limit, in multiples of the price that was quoted


@dataclass(frozen=True, slots=True)
class PutTerms:
    """Prices per MiB-epoch."""

    contract: bytes  # its id
    params: Params
    epoch: int  # when the put began
    epochs: int  # that everything is paid for
    usual_epochs: int  # of this contract, where nobody names a term
    price: int  # that the quote is made with: the most that is paid for new segments
    price_now: int
    reference: int
    limit: int  # the contract's

    @property
    def drawn_epochs(self) -> int:
        """For how long nodes are drawn, which is the contract's term too. What is wanted beyond that is paid by extending: few
        nodes offer years, and the ledger renews all that is under a contract by its term."""
        return min(self.epochs, self.usual_epochs)

    @property
    def until_ms(self) -> int:
        """Unix time until which everything is paid at least."""
        return paid_until_ms(self.params, self.end_epoch)

    @property
    def end_epoch(self) -> int:
        """The first one that need not be paid."""
        return self.epoch + self.epochs

    def cost(self, segments: Sequence[list[StripeShape]], price: int, data_bytes: int = 0, *, sealed: bool) -> PutQuote:
        """Of these segments for the whole term, if the market's price is `price`."""
        price = first_term_price(price, self.epochs) if sealed else price
        return segments_quote(self.params, segments, data_bytes, price, self.epochs)

    def offer(
        self, segments: Sequence[list[StripeShape]], data_bytes: int, escrow: int, balance: int, *, sealed: bool = False
    ) -> Offer:
        """What these segments cost at most. `escrow`: of the contract's, what this put may count on.

        Raises:
            InputError: the price is above the limit, or the account has too little.
        """
        if self.price_now > self.limit:
            raise InputError(
                f"the price is {format_tokens(price_per_tib_month(self.price_now))} per TiB for 720 epochs, above your limit",
                hint="raise --max-price, or wait: dds market price",
            )
        bound = self.cost(segments, self.price, data_bytes, sealed=sealed)
        deposit = max(0, bound.total - escrow)
        if balance < deposit:
            raise InsufficientBalance(
                f"insufficient balance: the account has {format_tokens(balance)} but needs {format_tokens(deposit)}",
                hint="add tokens to the account; 'dds wallet show' prints its ID and balance",
            )
        return Offer(bound, self.price_now, self.limit, self.reference, escrow, balance, deposit, self.params.epoch_ms, sealed)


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
    """`term`, `price_max`: as asked for, or empty and None. `standing_epochs`: what the home notes as usual for the contract.
    `until_ms_min`: the term is lengthened to reach it.

    Raises:
        InputError: no such term.
    """
    params, chain, contract = found
    lane = chain.lane(storage_role(class_name))
    if price_max is None:
        price_max = lane.price * PRICE_HEADROOM if contract is None else contract.price_max
    usual = standing_epochs
    if usual is None:
        usual = parse_term(TERM, params.epoch_ms) if contract is None else contract.term_epochs
    epoch = max(chain.epoch, params.epoch_of(now_ms))  # a ledger that had nothing to do for long says an old one
    epochs = parse_term(term, params.epoch_ms) if term else usual
    # New data gets one epoch more than its term. That alone lengthens nothing, or every put would outlast the one before.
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
