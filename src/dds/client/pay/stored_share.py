"""A put's share in a segment that is stored already: what its contract must pay, so that the stripes it relies on stay.

Decides whether the contract has to become a sponsor, has to extend what it pays, or owes nothing; and what that costs at most.
Reads the ledger and sends nothing: that is contract_desk.py's, which has the escrow. Source: docs/spec/ledger.md, "Segments,
assignments, sponsors"; docs/spec/deduplication.md.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dds.client.pay.put_terms import PutTerms
from dds.ledger import rent
from dds.ledger.params import Params
from dds.ledger.records import CHAIN, SEGMENTS, Segment, SponsorEntry
from dds.ledger.rent import quote, quote_rent
from dds.ledger.rules.rates import is_rated
from dds.ledger.rules.settlement import carried
from dds.primitives.errors import LedgerRefused, UnavailableError
from dds.primitives.ids import SegmentID
from dds.protocol.terms import settled_before
from dds.runtime.ledger_client import LedgerClient
from dds.wire.ledger import AnyBody, ExtendSegments, Sponsor
from dds.wire.segment import EncodingRecord

UNPAID_HINT: Final = "store it anew with --dedup off, or wait for the next epoch"


@dataclass(frozen=True, slots=True)
class Share:
    """What is to be sent for it."""

    body: AnyBody
    price: int  # per MiB-epoch
    needed: int  # the most that it takes from the escrow


async def share_owed(
    ledger: LedgerClient, terms: PutTerms, segment_id: SegmentID, record: EncodingRecord, stripes: set[int]
) -> Share | int:
    """What the contract must do to keep `stripes` for its term; where it does so already, the first epoch that it does not pay.

    Raises:
        UnavailableError: the ledger does not know the segment, so nobody is paid for it.
    """
    segment = await ledger.find(SEGMENTS, segment_id)
    if segment is None:
        raise UnavailableError("a segment stored earlier is not on the ledger: nobody is paid for it", hint=UNPAID_HINT)
    chain = await ledger.find(CHAIN)
    assert chain is not None
    wanted = sum(1 << stripe for stripe in stripes)
    ours = next((sponsor for sponsor in segment.sponsors if sponsor.contract == terms.contract), None)
    end, today = chain.epoch + terms.epochs, chain.lane(segment.role).price
    if ours is None or wanted & ~ours.stripes:
        price = max(segment.price, today)
        body = Sponsor(terms.contract, segment_id, wanted.to_bytes(8, "little"))
        return Share(body, price, quote(terms.params, sizes_of(record, stripes), price, terms.drawn_epochs).total)
    if ours.end_epoch >= end:
        without_block = max(0, terms.epoch - chain.epoch)  # such epochs count for nobody
        return ours.end_epoch + (without_block if is_rated(segment) else 0)
    longer = ExtendSegments(terms.contract, [segment_id], end - ours.end_epoch)
    return Share(longer, max(ours.price, today), _cost_until(terms.params, segment, ours, end, today))


def _cost_until(params: Params, segment: Segment, ours: SponsorEntry, end: int, today: int) -> int:
    """What the ledger takes to have a sponsorship paid until `end`."""
    if is_rated(segment):
        return quote_rent(params, rent.more_time(segment, ours, ours.stripes, end, today)[0]).total
    size, since = rent.sponsored_bytes(segment.stripes, ours.stripes), settled_before(segment, ours)
    due = rent.rent(size, max(ours.price, today), end - since) + carried(ours) - ours.prepaid
    return quote_rent(params, max(0, due)).total


def unpaid(refusal: LedgerRefused) -> UnavailableError:
    return UnavailableError(f"a segment stored earlier cannot be paid for: {refusal.message}", hint=UNPAID_HINT)


def sizes_of(record: EncodingRecord, stripes: set[int]) -> list[int]:
    """What each fragment holds of these stripes."""
    return [sum(part.size for stripe, part in record.fragments_of(index) if stripe in stripes) for index in range(record.width)]
