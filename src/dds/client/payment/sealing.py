"""Computes what a put's contract must still request and pay to have its sponsored stripes sealed.

Only reads the ledger; executor.py sends the transactions.
Source: docs/spec/ledger.md, "Sealed stripes".
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dds.client.payment.executor import Sealing
from dds.client.payment.put_terms import PutTerms
from dds.ledger import rent
from dds.ledger.records import CHAIN, SEGMENTS
from dds.ledger.seals import first_term_price, seal_cost
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import ASN
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID

SEALED_ALREADY: Final = "sealed-already"
ROUNDED_UNITS: Final = 2  # base units: both the rent and a sponsor's fractional debt are rounded up


class SealDue(NamedTuple):
    payment: Sealing
    unquoted_epochs: int  # for which the stripes are prepaid, if sealing them for so long exceeds the put's quote; else 0


async def seal_due(ledger: LedgerClient, terms: PutTerms, segment_id: SegmentID, stripes: set[int]) -> SealDue | None:
    """Return the payment that seals these stripes, or None if they are already sealed.

    Raises:
        UnavailableError: the contract does not sponsor the segment.
    """
    segment, chain = await ledger.find_many([(SEGMENTS, segment_id), (CHAIN, b"")])
    bits = sum(1 << stripe for stripe in stripes)
    own = [each for each in (segment.sponsors if segment else ()) if each.contract in terms.payers]
    ours = max(own, key=lambda each: (not bits & ~each.stripes, each.end_epoch), default=None)
    if ours is None:
        raise UnavailableError("a segment to be sealed is no longer paid for", hint="run the same put again")
    wanted = bits & ~ours.sealed
    if not wanted or segment.role == ASN:
        return None
    cost = seal_cost(segment, ours, wanted, max(terms.price, chain.lane(segment.role).price))
    left = max(0, ours.end_epoch - max(ours.start_epoch, chain.epoch))
    most = sum(cost.work) + rent.rent(rent.sponsored_bytes(segment.stripes, ours.stripes), cost.price - ours.price, left)
    quoted = rent.rent(rent.sponsored_bytes(segment.stripes, wanted), first_term_price(terms.price, terms.epochs), terms.epochs)
    payment = Sealing(ours.contract, segment_id, wanted, cost.price, rent.quote_rent(terms.params, most + ROUNDED_UNITS).total)
    return SealDue(payment, left if left > terms.epochs and most > quoted else 0)
