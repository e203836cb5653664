"""Computes what a put's contract must pay to keep the stripes that it reuses from an existing segment.

Decides whether the contract must become a sponsor, extend its sponsorship or pay nothing, and the maximum cost. Only reads the
ledger; puts.py manages the escrow and sends the transactions.
Source: docs/spec/ledger.md, "Segments, assignments, sponsors"; docs/spec/deduplication.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from dds.client.payment.put_terms import PutTerms
from dds.client.payment.reusing import (
    UNPAID_HINT as UNPAID_HINT,
)
from dds.client.payment.reusing import (
    Reused as Reused,
)
from dds.client.payment.reusing import (
    sealing_cost,
    unregistered,
    wanted_stripes,
)
from dds.client.payment.reusing import (
    unpaid as unpaid,
)
from dds.client.payment.sealing import seal_due
from dds.ledger import rent
from dds.ledger.params import Params
from dds.ledger.records import CHAIN, SEGMENTS, Chain, Course, Segment, SponsorEntry
from dds.ledger.rent import quote, quote_rent
from dds.ledger.rules.rates import is_rated
from dds.ledger.rules.settlement import carried
from dds.ledger_client.client import LedgerClient
from dds.primitives.ids import SegmentID
from dds.protocol.terms import settled_before
from dds.wire.ledger import BATCH_MAX, AnyBody, ExtendSegments, SealStripes, Sponsor
from dds.wire.segment import EncodingRecord


@dataclass(frozen=True, slots=True)
class Share:
    """A transaction that pays for reused stripes."""

    body: AnyBody
    price: int  # per MiB-epoch
    needed: int  # the most that it takes from the escrow


async def shares_owed(ledger: LedgerClient, terms: PutTerms, reused: Sequence[Reused]) -> list[Share | int]:
    """For each segment, return the payment that keeps its stripes for the term or, if none is due, the first unpaid epoch.

    Raises:
        UnavailableError: a segment is not on the ledger, so nobody is paid to keep it.
    """
    chain, *segments = await ledger.find_many([(CHAIN, b""), *((SEGMENTS, record.segment_id) for record, _ in reused)])
    return [_share_owed(terms, chain, segment, *each) for segment, each in zip(segments, reused, strict=True)]


def merged(shares: Sequence[Share]) -> list[Share]:
    """Merge extensions of equal length into one transaction. The segments of a site end at nearly the same time."""
    found: list[Share] = []
    extensions: dict[tuple[bytes, int], list[tuple[bytes, Share]]] = {}
    for share in shares:
        if isinstance(share.body, ExtendSegments):
            extensions.setdefault((share.body.contract, share.body.epochs), []).append((share.body.segments[0], share))
        else:
            found.append(share)
    for (contract, epochs), group in extensions.items():
        for at in range(0, len(group), BATCH_MAX):
            part = dict(group[at : at + BATCH_MAX])
            price, needed = max(each.price for each in part.values()), sum(each.needed for each in part.values())
            found.append(Share(ExtendSegments(contract, sorted(part), epochs), price, needed))
    return found


def _share_owed(
    terms: PutTerms, chain: Chain, segment: Segment | None, record: EncodingRecord, stripes: set[int]
) -> Share | int:
    segment_id = record.segment_id
    if segment is None:
        raise unregistered()
    wanted, ours = wanted_stripes(segment, record, stripes), _ours(terms, segment)
    end, today = chain.epoch + terms.epochs, chain.lane(segment.role).price
    if ours is None or wanted & ~ours.stripes:
        body = Sponsor(terms.contract, segment_id, wanted.to_bytes(8, "little"))
        return Share(body, max(segment.price, today), _joining_cost(terms, chain, segment, wanted, terms.drawn_epochs))
    if ours.course == Course.LEAVING:  # only a payment takes a release back
        end = max(end, ours.end_epoch + 1)
    if ours.end_epoch >= end:
        without_block = max(0, terms.epoch - chain.epoch)  # epochs without a block are not charged
        return ours.end_epoch + (without_block if is_rated(segment) else 0)
    longer = ExtendSegments(terms.contract, [segment_id], end - ours.end_epoch)
    return Share(longer, max(ours.price, today), cost_until(terms.params, segment, ours, ours.stripes, end, today))


def term_cost(terms: PutTerms, chain: Chain, segment: Segment, reused: Reused, *, sealed: bool) -> int:
    """Return the cost of keeping the reused stripes for the put's whole term, including joining, extending and sealing."""
    wanted, ours = wanted_stripes(segment, *reused), _ours(terms, segment)
    end, today = chain.epoch + terms.epochs, chain.lane(segment.role).price
    if ours is None or wanted & ~ours.stripes:
        cost = _joining_cost(terms, chain, segment, wanted, terms.epochs)
    else:
        cost = 0 if ours.end_epoch >= end else cost_until(terms.params, segment, ours, ours.stripes, end, today)
    return cost + (sealing_cost(terms, segment, wanted, today) if sealed else 0)


async def seals_owed(ledger: LedgerClient, terms: PutTerms, segment_id: SegmentID, stripes: set[int]) -> Share | None:
    """Return the payment that seals these stripes, or None if they are already sealed. Raises as `seal_due`."""
    due = await seal_due(ledger, terms, segment_id, stripes)
    return due and Share(SealStripes(due.contract, segment_id, due.stripes.to_bytes(8, "little")), due.price, due.cost)


def _ours(terms: PutTerms, segment: Segment) -> SponsorEntry | None:
    return next((sponsor for sponsor in segment.sponsors if sponsor.contract == terms.contract), None)


def _joining_cost(terms: PutTerms, chain: Chain, segment: Segment, wanted: int, epochs: int) -> int:
    """A contract has one end date per segment, so added stripes are paid until then and the existing ones are extended."""
    ours, today = _ours(terms, segment), chain.lane(segment.role).price
    price = today if is_rated(segment) else max(segment.price, today)
    if ours is None:
        return quote(terms.params, [rent.sponsored_bytes(segment.stripes, wanted)], price, epochs).total
    end = max(ours.end_epoch, chain.epoch + 1 + epochs)
    return cost_until(terms.params, segment, ours, ours.stripes | wanted, end, price)


def cost_until(params: Params, segment: Segment, ours: SponsorEntry, stripes: int, end: int, today: int) -> int:
    """Return the ledger's charge for a sponsorship of `stripes` until `end`."""
    if is_rated(segment):
        return quote_rent(params, rent.more_time(segment, ours, stripes, end, today)[0]).total
    size, since = rent.sponsored_bytes(segment.stripes, stripes), settled_before(segment, ours)
    due = rent.rent(size, max(ours.price, today), end - since) + carried(ours) - ours.prepaid
    return quote_rent(params, max(0, due)).total


def sizes_of(record: EncodingRecord, stripes: set[int]) -> list[int]:
    """Return the bytes of these stripes at each fragment index."""
    return [sum(part.size for stripe, part in record.fragments_of(index) if stripe in stripes) for index in range(record.width)]
