"""Computes what a put's contract must still request and pay to have its sponsored stripes sealed.

Only reads the ledger; put_payment.py sends the transactions.
Source: docs/spec/ledger.md, "Sealed stripes".
"""

from __future__ import annotations

from typing import Final

from dds.client.payment.put_terms import PutTerms
from dds.client.payment.stored_share import Share
from dds.ledger import rent
from dds.ledger.records import CHAIN, SEGMENTS, UPGRADE, Upgrade
from dds.ledger.seals import first_term_price, seal_cost
from dds.ledger.versions import Rules
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import ASN
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.wire.ledger import SealStripes

SEALED_ALREADY: Final = "sealed-already"
ROUNDED_UNITS: Final = 2  # base units: both the rent and a sponsor's fractional debt are rounded up


async def require_seals(ledger: LedgerClient) -> None:
    """Raise InputError if the ledger's rules do not support sealing on request."""
    rules = (await ledger.find(UPGRADE) or Upgrade()).version
    if rules < Rules.V6:
        message = f"sealing on request requires rules {Rules.V6} or later, but this ledger uses rules {rules}"
        raise InputError(message, hint="omit --sealed; 'dds ledger status' shows when new rules take effect")


async def seals_owed(ledger: LedgerClient, terms: PutTerms, segment_id: SegmentID, stripes: set[int]) -> Share | None:
    """Return the payment that seals these stripes, or None if they are already sealed.

    Raises:
        InputError: it would cost more than was quoted. UnavailableError: the contract does not sponsor the segment.
    """
    segment, chain = await ledger.find_many([(SEGMENTS, segment_id), (CHAIN, b"")])
    ours = None if segment is None else next((each for each in segment.sponsors if each.contract == terms.contract), None)
    if ours is None:
        raise UnavailableError("a segment to be sealed is no longer paid for", hint="run the same put again")
    wanted = sum(1 << stripe for stripe in stripes) & ~ours.sealed
    if not wanted or segment.role == ASN:
        return None
    cost = seal_cost(segment, ours, wanted, max(terms.price, chain.lane(segment.role).price))
    left = max(0, ours.end_epoch - max(ours.start_epoch, chain.epoch))
    most = sum(cost.work) + rent.rent(rent.sponsored_bytes(segment.stripes, ours.stripes), cost.price - ours.price, left)
    quoted = rent.rent(rent.sponsored_bytes(segment.stripes, wanted), first_term_price(terms.price, terms.epochs), terms.epochs)
    if left > terms.epochs and most > quoted:
        raise InputError(
            f"part of it is paid for {left:,} more epochs; sealing it for that long costs more than the quote",
            hint=f"get a quote that covers it with --term {left}",
        )
    body = SealStripes(terms.contract, segment_id, wanted.to_bytes(8, "little"))
    return Share(body, cost.price, rent.quote_rent(terms.params, most + ROUNDED_UNITS).total)
