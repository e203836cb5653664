"""What a put wants of the stored segments that it reuses, for the planner that renewals use too (protocol/terms.py). No I/O.

Source: docs/spec/deduplication.md.
"""

from __future__ import annotations

from typing import Final

from dds.client.payment.put_terms import PutTerms
from dds.ledger import rent
from dds.ledger.records import Chain, Contract, Segment
from dds.ledger.seals import first_term_price
from dds.primitives.errors import DDSError, UnavailableError
from dds.protocol.terms import LedgerSnapshot, Step, Wish, plan_segment
from dds.wire.segment import EncodingRecord

UNPAID_HINT: Final = "put it again with --dedup off, or try again in an hour"

Reused = tuple[EncodingRecord, set[int]]  # a stored segment, and the stripes that a put needs


def plan_reuse(terms: PutTerms, chain: Chain, segment: Segment | None, reused: Reused) -> tuple[Wish, Step | None]:
    """The stripes with the end that they will have, and the payment that is missing for it, at exactly today's price.

    Raises:
        UnavailableError: the segment is not on the ledger or has ended, or the price is above the put's limit.
    """
    if segment is None:
        raise unregistered()
    today = chain.lane(segment.role).price
    if today > terms.limit:
        raise UnavailableError("the price has risen above your limit", hint="raise --max-price, or wait: dds market price")
    at = reused[0].segment_id
    stripes = wanted_stripes(segment, *reused)
    payers = dict.fromkeys(terms.payers, Contract(b"", "", 0, 0, terms.epochs, today))
    books = LedgerSnapshot(terms.params, chain, chain.epoch, payers, {at: segment})
    own = [each for each in segment.sponsors if each.contract in payers and not stripes & ~each.stripes]
    ends = [each.end_epoch for each in own]
    end = max([chain.epoch + terms.epochs_from(chain.epoch) + (not own), *ends])  # a new sponsorship begins with the next epoch
    wish = Wish(stripes, end, terms.contract)
    return wish, plan_segment(books, at, wish)


def reuse_cost(terms: PutTerms, chain: Chain, segment: Segment, reused: Reused, *, sealed: bool) -> int:
    """The cost of keeping the reused stripes for the put's term. Raises as `plan_reuse`."""
    wish, step = plan_reuse(terms, chain, segment, reused)
    seals = sealing_cost(terms, segment, wish.stripes, chain.lane(segment.role).price) if sealed else 0
    return seals + (0 if step is None else step.cost.total)


def sealing_cost(terms: PutTerms, segment: Segment, stripes: int, today: int) -> int:
    """Estimated as the payment is bounded (sealing.py), since that bound must fit the quote: at the highest price that the
    put allows, and with the sponsorship's new price rounded up for all its stripes.
    """
    own = next((each for each in segment.sponsors if each.contract in terms.payers), None)
    if not (size := rent.sponsored_bytes(segment.stripes, stripes & ~(own.sealed if own else 0))):
        return 0
    price = max(terms.price, today)
    surcharge = rent.quote(terms.params, [size], first_term_price(price, terms.epochs) - price, terms.epochs)
    sponsored_bytes = rent.sponsored_bytes(segment.stripes, stripes | (own.stripes if own else 0))
    return surcharge.total + rent.quote(terms.params, [sponsored_bytes], 1, terms.epochs).total


def wanted_stripes(segment: Segment, record: EncodingRecord, stripes: set[int]) -> int:
    """Return the stripes as a bit mask, or all stripes if the segment has moved during the put."""
    if segment.former is not None and segment.segment_root != record.root():
        return (1 << rent.stripe_count(segment.stripes)) - 1 & ~segment.released
    return sum(1 << stripe for stripe in stripes)


def unpaid(refusal: DDSError) -> UnavailableError:
    return UnavailableError(f"cannot pay for the part that the network already has: {refusal.message}", hint=UNPAID_HINT)


def unregistered() -> UnavailableError:
    return UnavailableError(
        "the part that the network already has is not registered on the ledger, so its storage is unpaid", hint=UNPAID_HINT
    )
