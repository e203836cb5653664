"""Decides whether a live object needs something that was released, from its manifests and the ledger alone. No I/O.

On purpose it shares no logic with the code that plans payments and releases. Source: docs/spec/daily-check.md.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from dds.ledger.records import Course, SponsorEntry
from dds.primitives.ids import SegmentID
from dds.protocol.terms import LedgerSnapshot
from dds.wire.manifest import Manifest

SLACK_EPOCHS: Final = 3  # equal terms may end this far apart
ALL_STRIPES: Final = -1  # as a bit mask


@dataclass(frozen=True, slots=True)
class Cover:
    """How a segment is paid for."""

    until_ms: int  # roughly, by sponsorships of this key that are not released; 0: there is none
    released: int  # bit s: this key has released stripe s under all its contracts, and can take that back
    has_other_payer: bool
    terms: tuple[tuple[int, int], ...] = ()  # the stripes and rough end of each such sponsorship; none once it is cancelled

    @property
    def is_paid(self) -> bool:
        return bool(self.until_ms and not self.released)


@dataclass(frozen=True, slots=True)
class Copy:
    """What one manifest names. An object that is still in a log has no segments."""

    stripes: Mapping[SegmentID, int]
    is_own: bool
    dag_bytes: int = 0
    created_ms: int = 0
    manifest: Manifest | None = None


def released_entries(books: LedgerSnapshot, segment_id: SegmentID) -> list[SponsorEntry]:
    """Cancelling a contract is no release."""
    segment = books.segments[segment_id]
    own = [each for each in (segment.sponsors if segment else ()) if each.contract in books.contracts]
    leaving = (each for each in own if each.course == Course.LEAVING and not each.is_cancelled)
    return [each for each in leaving if books.contracts[each.contract].cancelled_epoch < 0]


def cover_of(books: LedgerSnapshot, segment_id: SegmentID) -> Cover:
    segment = books.segments[segment_id]
    staying = [each for each in (segment.sponsors if segment else ()) if each.course != Course.LEAVING or each.is_cancelled]
    own = [each for each in staying if each.contract in books.contracts]
    released = 0
    for each in released_entries(books, segment_id):
        released |= each.stripes
    for each in own:
        released &= ~each.stripes
    ends_ms = [books.params.genesis_ms + (each.end_epoch + SLACK_EPOCHS) * books.params.epoch_ms for each in own]
    is_cancelled = all(each.is_cancelled or books.contracts[each.contract].cancelled_epoch >= 0 for each in own)
    terms = () if is_cancelled else tuple(zip((each.stripes for each in own), ends_ms, strict=True))
    return Cover(max(ends_ms, default=0), released, len(staying) > len(own), terms)


def ends_early(stripes: Mapping[SegmentID, int], covers: Mapping[SegmentID, Cover], promised_ms: int) -> bool:
    """Whether the key pays for some of these stripes for less time than was promised, and nobody else for their segment."""
    for at, needed in stripes.items():
        lasting = 0
        for paid, until_ms in covers[at].terms:
            lasting |= paid if until_ms >= promised_ms else 0
        if needed & ~lasting and covers[at].terms and not covers[at].has_other_payer:
            return True
    return False


def released_in(copy: Copy, covers: Mapping[SegmentID, Cover], *, has_other_payer: bool) -> set[SegmentID]:
    """`has_other_payer`: the object is meant to be paid for by another account too."""
    return {
        at
        for at, stripes in copy.stripes.items()
        if stripes & covers[at].released and not (has_other_payer and covers[at].has_other_payer)
    }


def is_whole(copy: Copy, covers: Mapping[SegmentID, Cover]) -> bool:
    """Whether anybody still pays for each of its segments."""
    return all(covers[at].until_ms or covers[at].released or covers[at].has_other_payer for at in copy.stripes)


def live_copy(copies: Sequence[Copy], covers: Mapping[SegmentID, Cover], promised_ms: int, *, has_other_payer: bool) -> Copy:
    """Choose the copy that must stay: the key's newest, unless another one keeps the promise.

    Nodes go on serving a replaced manifest during its notice, and anybody can publish one that names released segments.
    """

    def keeps_promise(copy: Copy) -> bool:
        return not released_in(copy, covers, has_other_payer=has_other_payer) and all(
            covers[at].until_ms > promised_ms or (has_other_payer and covers[at].has_other_payer) for at in copy.stripes
        )

    def rank(copy: Copy) -> tuple[bool, bool, bool, int, int]:
        is_ours = all(covers[at].until_ms or covers[at].released for at in copy.stripes)
        return is_whole(copy, covers), copy.is_own, is_ours, copy.dag_bytes, copy.created_ms

    ranked = sorted(copies, key=rank, reverse=True)
    best = ranked[0]
    if not released_in(best, covers, has_other_payer=has_other_payer):
        return best
    trusted = (each for each in ranked if each.is_own or (each.stripes and (has_other_payer or not best.is_own)))
    return next((each for each in trusted if each.dag_bytes >= best.dag_bytes and keeps_promise(each)), best)
