"""How long a release takes, and when nodes may delete what nobody pays for.

Pure; rules, nodes and clients share it. The periods are multiples of `grace_ms`, so a network that runs faster shortens all of
them alike, and no genesis changes. Source: docs/spec/ledger.md, "The notice period".
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce
from operator import or_
from typing import Final

from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.params import GRACE_MS, HOUR_MS, Params
from dds.ledger.records import Course, Ended, Lapse, Notice, Segment, SponsorEntry

NOTICE_MS: Final = 14 * 24 * HOUR_MS  # with the default `grace_ms`
EXPIRED_MS: Final = 60 * 24 * HOUR_MS  # likewise
DRAFT_NOTICE_MS: Final = 6 * HOUR_MS  # likewise; a failed put that is repeated by then uploads nothing again
NOTICE_MS_MAX: Final = 366 * 24 * HOUR_MS  # a mistyped period binds the account for as long
LATE_EPOCHS: Final = 2  # an erasure waits this long for the rent clock, so that its holders' last epochs are paid
LAPSES_MAX: Final = 64  # per segment
ALL_STRIPES: Final = -1


def default_notice_epochs(params: Params) -> int:
    """The period of an account that has chosen none, and the longest for erased data."""
    return _scaled_epochs(params, NOTICE_MS)


def draft_notice_epochs(params: Params) -> int:
    """The longest period for what no finished put has needed."""
    return _scaled_epochs(params, DRAFT_NOTICE_MS)


def notice_epochs_max(params: Params) -> int:
    return max(NOTICE_MS_MAX // params.epoch_ms, default_notice_epochs(params))


def expired_epochs(params: Params) -> int:
    """How long nodes keep what has ended without a full notice."""
    return _scaled_epochs(params, EXPIRED_MS)


def _scaled_epochs(params: Params, span_ms: int) -> int:
    return -(-span_ms * params.grace_ms // (GRACE_MS * params.epoch_ms))


def notice_epochs(params: Params, chosen: Notice | None, epoch: int) -> int:
    """The period of a release in `epoch`. `chosen`: the account's entry in NOTICES."""
    if chosen is None:
        return default_notice_epochs(params)
    return chosen.epochs if epoch >= chosen.since_epoch else chosen.former_epochs


def with_notice(entry: SponsorEntry, clock: int, period: int) -> SponsorEntry:
    """A sponsorship that is released at this rent clock. It pays for the present epoch, or its first one, and then `period`.

    If its prepaid time ends before the notice does, it expires then, so that nodes keep the data all the same.
    """
    end = max(entry.start_epoch, clock) + 1 + period
    leaving = replace(entry, course=int(Course.LEAVING), has_notice=True)
    if entry.end_epoch < end:
        return leaving
    return replace(leaving, end_epoch=end, cut_epochs=entry.end_epoch - end, is_final=True)


def staying(entry: SponsorEntry, end: int) -> SponsorEntry:
    """The sponsorship until `end`, neither released, erased nor cancelled."""
    paid = replace(entry, end_epoch=end, course=int(Course.PAID), is_cancelled=False)
    return replace(paid, has_notice=False, cut_epochs=0, is_final=False, kept_epochs=0, erased_by=0)


def unpaid_epochs(params: Params, entry: SponsorEntry) -> int:
    """How long nodes keep a sponsorship's stripes after its end."""
    return entry.kept_epochs if entry.is_final else expired_epochs(params)


def kept_until(params: Params, entry: SponsorEntry, end_epoch: int) -> int:
    """Until which epoch nodes keep the stripes of a sponsorship that ends in `end_epoch`."""
    until = end_epoch + unpaid_epochs(params, entry)
    return min(until, entry.erased_by or until)


def with_lapse(lapses: Sequence[Lapse], new: Lapse, epoch: int, *, replaces_own: bool = True) -> tuple[Lapse, ...]:
    """For its stripes, `new` replaces the lapses that are over and its publisher's own. Nobody shortens another's."""
    trimmed = (
        replace(each, stripes=each.stripes & ~new.stripes)
        if (replaces_own and each.publisher == new.publisher) or each.until_epoch <= epoch
        else each
        for each in lapses
    )
    kept = [each for each in trimmed if each.stripes]
    if len(kept) >= LAPSES_MAX:  # merged, not dropped, so that strangers cannot push one out
        first, second, *kept = sorted(kept, key=lambda each: each.until_epoch)
        kept.append(Lapse(b"", first.stripes | second.stripes, second.until_epoch, is_final=False))
    return (*kept, new)


def discard_epoch(segment: Segment | None, ended: Ended | None, stripes: int = ALL_STRIPES) -> int | None:
    """The epoch from which nodes delete these stripes without further delay, because they were given up on purpose.

    None if they are sponsored or count as expired, or if the ledger does not say. `ended` counts only without `segment`.
    """
    last = segment or (ended.segment if ended else None)
    if last is None or any(entry.stripes & stripes for entry in last.sponsors):
        return None
    lapses = (each for each in last.lapses if each.stripes & stripes)
    latest = max(lapses, key=lambda each: (each.until_epoch, not each.is_final), default=None)
    return latest.until_epoch if latest is not None and latest.is_final else None


def stripes_at(segment: Segment, index: int) -> int:
    """The stripes (bits) that have a fragment at `index`."""
    return reduce(or_, (1 << number for number, run in rent.shapes(segment.stripes) if index < run.k + run.m), 0)
