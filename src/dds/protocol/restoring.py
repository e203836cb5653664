"""Decides what a restore brings back, and until when that is possible. No I/O. Source: docs/spec/undo.md."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.notice import expired_epochs, kept_until
from dds.ledger.point_records import Pauses
from dds.ledger.records import Course, Ended, Segment
from dds.primitives.cid import CID, cid_text
from dds.primitives.ids import SegmentID
from dds.protocol.catalog import references_of, with_references
from dds.protocol.histories import united_notes
from dds.protocol.references import Reference, Role, needed_by, united
from dds.protocol.terms import LedgerSnapshot, epoch_begins_ms
from dds.wire.catalog import Entry, Tombstone
from dds.wire.site_history import History, Version


def tombstones_of(content: CID, entry: Entry, is_going: Callable[[Reference], bool], now_ms: int) -> list[Tombstone]:
    """An upload gets none: only its user or a moderator removes it, and no restore may overrule them."""
    going = [each for each in references_of(entry) if is_going(each) and each.role not in (Role.UPLOAD, Role.CATALOG)]
    return [Tombstone(content, now_ms, _alone(entry, each)) for each in going]


def lost_names(content: CID, before: Entry, after: Entry | None, now_ms: int) -> list[Tombstone]:
    """Tombstones for the users' names that a change takes away. An adopted object's ContentID is only a placeholder."""
    kept = {cid_text(content), *(each.name for each in (references_of(after) if after else ()))}
    return tombstones_of(content, before, lambda each: each.role == Role.PUT and each.name not in kept, now_ms)


def _alone(entry: Entry, reference: Reference) -> Entry:
    until_ms = reference.until_ms
    return replace(with_references(entry, [reference]), ends_ms=None, promised_ms=until_ms)


def as_erased(tombstone: Tombstone, segments: Iterable[SegmentID]) -> Tombstone:
    return replace(tombstone, is_erased=True, erased_from=tuple(sorted({*tombstone.erased_from, *segments})))


def as_renewed(tombstone: Tombstone, until_ms: int) -> Tombstone:
    reference = reference_of(tombstone)
    return replace(tombstone, entry=_alone(tombstone.entry, reference._replace(until_ms=max(reference.until_ms, until_ms))))


def is_outdated(tombstone: Tombstone, entry: Entry) -> bool:
    """Whether the object was put again after this removal. The second comparison guards against another home's clock."""
    return entry.put_ms > tombstone.removed_ms and entry.put_ms > tombstone.entry.put_ms


def reference_of(tombstone: Tombstone) -> Reference:
    return references_of(tombstone.entry)[0]


def site_of(tombstone: Tombstone) -> str:
    """The name of its site, or an empty string."""
    reference = reference_of(tombstone)
    return reference.owner if reference.role in (Role.VERSION, Role.ADDRESS) else ""


def restored_entry(listed: Entry | None, tombstones: Sequence[Tombstone]) -> Entry:
    """An object's entry with these references back. They keep the times of their puts, so a newer version stays the newest."""
    entry = listed or max(tombstones, key=lambda each: each.removed_ms).entry
    references = united([*map(reference_of, tombstones), *(references_of(listed) if listed else ())])
    notes = united_notes([*(note for each in tombstones for note in each.entry.versions), *entry.versions])
    return with_references(replace(entry, versions=notes), references)


def last_removal(tombstones: Sequence[Tombstone]) -> list[Tombstone]:
    """Those that the latest command removed."""
    latest_ms = max((each.removed_ms for each in tombstones), default=0)
    return [each for each in tombstones if each.removed_ms == latest_ms]


def with_dependencies(chosen: Iterable[Tombstone], available: Sequence[Tombstone]) -> list[Tombstone]:
    """Add the addresses, logs and indexes that the chosen ones need, and the versions that went with an address."""
    found = {each.key: each for each in chosen}
    needed = {owner for each in found.values() for owner in needed_by(reference_of(each))}
    found |= {each.key: each for each in available if reference_of(each).key in needed}
    sites = {(site_of(each), each.removed_ms) for each in found.values() if reference_of(each).role == Role.ADDRESS}
    found |= {each.key: each for each in available if (site_of(each), each.removed_ms) in sites}
    return list(found.values())


def live_at(history: History, others: Iterable[Version], at_ms: int) -> Version | None:
    """The version that a site showed at a time. `others`: those that the catalog knows, for a history that ends too soon."""
    kept = next((each for each in history.versions if each.published_ms <= at_ms), None)
    if kept is not None:
        return kept
    return max((each for each in others if each.published_ms <= at_ms), key=lambda each: each.published_ms, default=None)


def restorable_until(books: LedgerSnapshot, ended: Mapping[SegmentID, Ended], needs: Mapping[SegmentID, int]) -> int:
    """The first epoch in which some of these stripes may be gone; 0 if the ledger no longer knows one."""
    ends = []
    for at, stripes in needs.items():
        record = ended.get(at)
        segment = books.segments.get(at) or (record.segment if record else None)
        if segment is None:
            return 0
        bits = (1 << number for number in range(rent.stripe_count(segment.stripes)))
        ends += [_stripe_until(books, segment, record, bit) for bit in bits if bit & stripes]
    return min(ends, default=0)


def _stripe_until(books: LedgerSnapshot, segment: Segment, ended: Ended | None, stripe: int) -> int:
    grace = books.params.grace_ms // books.params.epoch_ms
    ends = [each.until_epoch for each in segment.lapses if each.stripes & stripe]
    for entry in (each for each in segment.sponsors if each.stripes & stripe):
        if entry.course == Course.LEAVING:
            ends.append(kept_until(books.params, entry, entry.end_epoch))
        else:  # other objects keep it paid, and a repack may release it at any time
            ends.append(books.epoch + max(1, books.notice_epochs))
    if ends or ended is None:
        return max(ends, default=books.epoch + 1)
    # A record without lapses dates from before the ledger's conversion. It lasts four periods, and nodes keep the data for one.
    return books.epoch + ended.until_clock - books.clock - 3 * grace


def tombstone_life_ms(books: LedgerSnapshot) -> int:
    """The longest that nodes keep what was removed."""
    return (books.notice_epochs + expired_epochs(books.params)) * books.params.epoch_ms + paused_ms_max(books)


def paused_ms_max(books: LedgerSnapshot) -> int:
    """Any pause of the rent clock may have fallen into a notice, and made it longer."""
    paused = max(0, books.epoch - max(books.clock, books.rules_epoch))
    return paused * books.params.epoch_ms


@dataclass(frozen=True, slots=True)
class UndoPeriod:
    """How long a removal can be undone, not counting the times in which the rent clock stood."""

    length_ms: int
    pauses_ms: Sequence[range] = ()  # oldest first

    def start_ms(self, now_ms: int) -> int:
        """The time of the oldest removal that can still be undone."""
        start_ms = now_ms - self.length_ms
        for pause in reversed(self.pauses_ms):
            if pause.stop > start_ms:
                start_ms -= max(0, min(pause.stop, now_ms) - pause.start)
        return start_ms

    def end_ms(self, removed_ms: int) -> int:
        end_ms = removed_ms + self.length_ms
        for pause in self.pauses_ms:
            if pause.start < end_ms:
                end_ms += max(0, pause.stop - max(pause.start, removed_ms))
        return end_ms


def notice_period(books: LedgerSnapshot, pauses: Pauses) -> UndoPeriod:
    """Includes a pause that still lasts; the epoch before the present one is never judged yet."""
    params = books.params
    spans = pauses.until(books.epoch - 1, books.clock).spans
    pauses_ms = [
        range(epoch_begins_ms(params, max(first, books.rules_epoch)), epoch_begins_ms(params, end)) for first, end in spans
    ]
    return UndoPeriod(books.notice_epochs * params.epoch_ms, pauses_ms)
