"""Derives what must be paid from what was promised, and what may be released from what a catalog knows.

No I/O: client/payment/executor.py sends the transactions. Source: docs/spec/catalog.md, "Promises", "Releasing".
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from typing import Final

from dds.ledger.notice import default_notice_epochs, expired_epochs, kept_until, unpaid_epochs
from dds.ledger.pins import pins_of
from dds.ledger.records import Course, Segment, SponsorEntry
from dds.primitives.cid import CID
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.protocol.renewal_forecast import after_renewals
from dds.protocol.terms import LedgerSnapshot, Needs, Wish, content_end, is_cancelled, own_end, plan_segment, wishes

SLACK_EPOCHS: Final = 2  # equal terms may end this far apart


@dataclass(frozen=True, slots=True)
class Promise:
    content: CID
    needs: Needs
    contract: bytes  # joins where the publisher pays nothing yet
    end_epoch: int  # 0: it is kept only for its dependents
    dependents: Collection[CID] = ()


@dataclass(frozen=True, slots=True)
class Wanted:
    ends: dict[CID, int]
    refused: dict[CID, UnavailableError]
    segments: dict[SegmentID, Wish]


def wanted(books: LedgerSnapshot, promises: Collection[Promise]) -> Wanted:
    """For each segment, the strongest promise of anything that needs it. No end gets earlier, and no object is paid in part."""
    ends, refused = dict[CID, int](), dict[CID, UnavailableError]()
    for each in sorted(promises, key=lambda each: len(each.dependents)):  # a dependent has fewer than what it depends on
        inherited = max((ends.get(other, 0) for other in each.dependents), default=0)
        if not each.end_epoch and (not inherited or is_leaving(books, each.needs)):
            refused[each.content] = UnavailableError("nothing needs it any more")
            continue
        end = max(each.end_epoch, inherited, own_end(books, each.needs) or 0)
        try:
            for segment_id, stripes in each.needs.items():
                plan_segment(books, segment_id, Wish(stripes, end, each.contract))
        except UnavailableError as error:
            refused[each.content] = error
        else:
            ends[each.content] = end
    kept = ((each.needs, ends[each.content], each.contract) for each in promises if each.content in ends)
    return Wanted(ends, refused, wishes(kept))


def own_sponsors(books: LedgerSnapshot, segment_id: SegmentID) -> list[SponsorEntry]:
    segment = books.segments.get(segment_id)
    return [each for each in (segment.sponsors if segment else ()) if each.contract in books.contracts]


def running(books: LedgerSnapshot, segment_id: SegmentID) -> list[SponsorEntry]:
    """The publisher's sponsorships that a release would end. One that the ledger may still renew counts."""
    return [
        each
        for each in own_sponsors(books, segment_id)
        if each.course != Course.LEAVING and books.contracts[each.contract].cancelled_epoch < 0
    ]


def outlasting(books: LedgerSnapshot, segment_id: SegmentID) -> list[SponsorEntry]:
    """The publisher's released sponsorships that keep some stripe for longer than any other of its sponsorships does."""
    kept = running(books, segment_id)
    found = list[SponsorEntry]()
    for entry in sorted(own_sponsors(books, segment_id), key=lambda each: -each.end_epoch):
        uncovered = entry.stripes
        for other in (*kept, *found):
            if other.end_epoch >= entry.end_epoch:
                uncovered &= ~other.stripes
        if uncovered and entry.course == Course.LEAVING:
            found.append(entry)
    return found if kept else []


def is_leaving(books: LedgerSnapshot, segments: Iterable[SegmentID]) -> bool:
    """Whether the publisher has released one of these segments under all its contracts."""
    return any({each.course for each in own_sponsors(books, at)} == {Course.LEAVING} for at in segments)


def released_end(books: LedgerSnapshot, segment_id: SegmentID) -> int:
    """The latest epoch until which nodes keep a segment for this publisher, if it is released now or was before."""
    notice_end = books.epoch + SLACK_EPOCHS + books.notice_epochs
    ends = (
        notice_end
        if each.end_epoch > notice_end and each in running(books, segment_id)
        else each.end_epoch + unpaid_epochs(books.params, each)
        for each in own_sponsors(books, segment_id)
    )
    return max(ends, default=books.epoch + expired_epochs(books.params))


def outlasts_erasure(books: LedgerSnapshot, segment: Segment | None, publisher: bytes, *, is_own: bool) -> bool:
    """Whether nodes keep a segment for longer than an erasure allows, for this publisher or else for others."""
    if segment is None:
        return False
    sponsors = [each for each in segment.sponsors if (each.contract in books.contracts) == is_own]
    ends = [each.end_epoch + unpaid_epochs(books.params, each) for each in sponsors]
    ends += [each.until_epoch for each in segment.lapses if (each.publisher == publisher) == is_own]
    return max(ends, default=0) > books.epoch + SLACK_EPOCHS + default_notice_epochs(books.params)


def needs_date(books: LedgerSnapshot, segment: Segment | None, publisher: bytes) -> bool:
    """Whether nodes still keep a released segment for this publisher, and the ledger does not know of its erasure."""
    if segment is None:
        return False
    if any(each.contract in books.contracts and not each.erased_by for each in segment.sponsors):
        return True
    has_expired = any(each.publisher == publisher and not each.is_final for each in segment.lapses)
    return has_expired or outlasts_erasure(books, segment, publisher, is_own=True)


def erased_until(books: LedgerSnapshot, segment: Segment | None, publisher: bytes) -> int:
    """The epoch in which a segment ends that this publisher has erased; otherwise 0."""
    if segment is None:
        return 0
    if own := [each for each in segment.sponsors if each.contract in books.contracts]:
        return max(kept_until(books.params, each, each.end_epoch) if each.erased_by else 0 for each in own)
    ends = (each.until_epoch for each in segment.lapses if each.publisher == publisher and each.is_final)
    return max((end for end in ends if end > books.epoch), default=0)


def covered_end(books: LedgerSnapshot, needs: Needs, end_max: int) -> int:
    """The latest end, up to `end_max`, that takes no new money: a released sponsorship keeps its rent until it is refunded."""

    def costs(end: int) -> bool:
        try:
            steps = [plan_segment(books, at, Wish(stripes, end, b"")) for at, stripes in needs.items()]
        except UnavailableError:
            return True
        return any(step is not None and step.cost.total for step in steps)

    return books.epoch + bisect_left(range(books.epoch + 1, end_max + 1), True, key=costs)


def is_broken(books: LedgerSnapshot, needs: Needs, promised_ms: int) -> bool:
    """Whether the ledger keeps an object for less than was promised. Cancelling its contract withdraws the promise."""
    for at in needs:
        if (own := own_sponsors(books, at)) and all(is_cancelled(books, each) for each in own):
            return False
    end = max(content_end(books, needs) or 0, books.epoch)
    return is_leaving(books, needs) or end + SLACK_EPOCHS < books.params.epoch_of(promised_ms)


def renewed_apart(books: LedgerSnapshot, needs: Needs, contract: bytes) -> int:
    """Roughly until when an object is renewed with money that a copy under `contract` would not get; 0 if there is none."""
    others = {name: each for name, each in books.contracts.items() if name != contract}
    if books.budget is not None and books.budget.limit:  # it renews any contract
        others = {name: each for name, each in others.items() if name in books.endowments}
    end = own_end(after_renewals(replace(books, contracts=others, budget=None)), needs) or 0
    return end if end > (own_end(books, needs) or 0) else 0


def live_pins(books: LedgerSnapshot, publisher: bytes, segment_id: SegmentID) -> set[bytes]:
    segment = books.segments.get(segment_id)
    return set() if segment is None else set(pins_of(segment, publisher))


def may_be_claimed(books: LedgerSnapshot, segment_id: SegmentID) -> bool:
    """Whether another home may have begun to rely on the segment before there were pins."""
    segment = books.segments.get(segment_id)
    return segment is not None and (0 if segment.former else segment.registered_epoch) < books.rules_epoch
