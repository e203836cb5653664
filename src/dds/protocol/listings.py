"""An object's records in the catalog: how its references change and merge, and how version 1 is converted. No I/O.

A reference has a random id, and a removal records that id for good. So references merge by union, and nothing that a home
merely lacks is removed. Source: docs/spec/catalog.md, "References", "Merging".
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from dds.primitives.errors import FormatError
from dds.primitives.hashing import tagged_hash
from dds.protocol.catalog import references_of, with_references
from dds.protocol.histories import merge_notes
from dds.protocol.references import ROUNDING_MS, Owner, Reference, Role, united
from dds.wire.catalog import (
    OBJECT_KEY,
    VERSION_1_KEY,
    Changes,
    Entry,
    Layout,
    Listing,
    ReferenceRecord,
    decode_entry,
    decode_listing,
    encode,
)

Records = tuple[ReferenceRecord, ...]  # in the order of their ids
ID_BYTES: Final = 10
CONVERTED_ID_BYTES: Final = 9  # the length tells the two kinds apart
POST_ID_BYTES: Final = 8  # of a post that was removed while its log had expired
_DAMAGED: Final = b"\xc1"  # decodes as nothing


# -- references ---------------------------------------------------------------------------------------------------------------


def key_of(record: ReferenceRecord) -> Owner:
    return _reference(record).key


def _reference(record: ReferenceRecord) -> Reference:
    role = Role(record.role)
    return Reference(role, record.owner, record.name, record.put_ms if role == Role.PUT else 0, record.until_ms)


def _record(id_: bytes, reference: Reference, put_ms: int) -> ReferenceRecord:
    role, owner, name, own_ms, until_ms = reference
    return ReferenceRecord(id_, role.value, owner, name, own_ms or put_ms, until_ms)


def _ordered(records: Iterable[ReferenceRecord]) -> Records:
    return tuple(sorted(records, key=lambda each: each.id))


def _oldest_first(records: Iterable[ReferenceRecord]) -> list[ReferenceRecord]:
    return sorted(records, key=lambda each: (each.put_ms, each.id))


def references_in(records: Records) -> tuple[Reference, ...]:
    """As users see them: a name that was put several times is one reference, with the latest date."""
    return united(map(_reference, _oldest_first(records)))


def until_of(records: Records) -> int:
    return max((each.until_ms for each in records), default=0)


def with_added(records: Records, added: Iterable[Reference], put_ms: int, new_id: Callable[[], bytes]) -> Records:
    """Each gets a new id, also if it is listed: a put outlasts a removal that did not know of it. `put_ms` dates those that
    have no time, and those without a promise get the object's.

    Of the earlier records of the same reference, the oldest stays, and those with a longer promise.
    """
    for each in added:
        new = _record(new_id(), each._replace(until_ms=each.until_ms or until_of(records)), put_ms)
        if each.role != Role.PUT:  # of several with one owner, or with exclusive roles, the last counts
            new = replace(new, put_ms=max([put_ms, *(one.put_ms + 1 for one in records)]))
        same = _oldest_first(one for one in records if key_of(one) == each.key)
        covered = [one for one in same[1:] if one.until_ms <= new.until_ms and one.put_ms <= new.put_ms]
        records = _ordered([*(one for one in records if one not in covered), new])
    return only(records, references_in(records))


def only(records: Records, references: Iterable[Reference]) -> Records:
    keys = {each.key for each in references}
    return tuple(each for each in records if key_of(each) in keys)


def restated(records: Records, entry: Entry, new_id: Callable[[], bytes]) -> Records:
    """The records for exactly the entry's references. Those that are listed keep their ids, and no date gets earlier."""
    wanted = references_of(replace(entry, ends_ms=None) if entry.promised_ms else entry)
    dates = {each.key: each.until_ms for each in wanted}
    kept = tuple(replace(each, until_ms=max(each.until_ms, dates[key_of(each)])) for each in only(records, wanted))
    listed = {(each.key, each.name) for each in references_in(kept)}
    return with_added(kept, [each for each in wanted if (each.key, each.name) not in listed], entry.put_ms, new_id)


def promised(records: Records, until_ms: int) -> Records:
    """A later date is a renewal, for all references. One that is only rounded up leaves the shorter ones as they are."""
    longest_ms = until_of(records)
    if until_ms <= longest_ms:
        return records
    is_renewal = longest_ms + ROUNDING_MS < until_ms
    return tuple(replace(each, until_ms=until_ms) if is_renewal or each.until_ms == longest_ms else each for each in records)


def shortened(records: Records, until_ms: int) -> Records:
    """They keep their ids, so this brings back nothing that another home has removed."""
    return tuple(
        replace(each, until_ms=until_ms, revision=each.revision + 1) if each.until_ms > until_ms + ROUNDING_MS else each
        for each in records
    )


def backdated(records: Records, times_ms: Mapping[Owner, int]) -> Records:
    """Correct the times of these puts."""
    return tuple(
        replace(each, put_ms=put_ms, revision=each.revision + 1)
        if 0 < (put_ms := times_ms.get(key_of(each), 0)) < each.put_ms
        else each
        for each in records
    )


def union(records: Iterable[ReferenceRecord], removed: Container[bytes]) -> Records:
    """Of the records with one id, the last revision counts, with the latest date that any home has promised in it."""
    found = dict[bytes, ReferenceRecord]()
    for each in sorted(records, key=lambda each: (each.revision, each.until_ms, each.put_ms, each.role, each.owner, each.name)):
        if each.id not in removed:
            found[each.id] = each
    return _ordered(found.values())


# -- objects ------------------------------------------------------------------------------------------------------------------


def merge(base: Listing | None, ours: Listing | None, theirs: Listing | None, removed: Container[bytes]) -> Listing | None:
    """None means unlisted. `base`, as the home last read it, tells which side has changed the layout, the renewal mark and
    the notes. None of those keeps an object.
    """
    sides = [each for each in (ours, theirs) if each is not None]
    lost = _removed_in_version_1(base, theirs) | misread_ids(ours, theirs)
    if not (references := union((one for each in sides for one in each.references if one.id not in lost), removed)):
        return None
    if ours is None or theirs is None:
        merged = sides[0]
    else:
        references = _with_dates(references, base.references, ours.references, theirs.references) if base else references
        was = base.keep_term if base else None
        marks = [each.keep_term for each in sides if each.keep_term != was] or [was]
        merged = Listing(
            references,
            _layout(base.layout if base else None, ours.layout, theirs.layout),
            next(filter(None, marks), marks[0]),
            merge_notes(base.versions if base else (), ours.versions, theirs.versions),
        )
    names = {each.name for each in references if each.role == Role.PUT}
    notes = tuple(each for each in merged.versions if each.name in names)
    return replace(merged, references=references, versions=notes, lacks_references=False)


def overruled_renewals(base: Listing, ours: Listing | None, theirs: Listing | None, merged: Listing | None) -> dict[Owner, int]:
    """The dates to which one side has renewed references that the other has removed."""
    renewed = _renewed(base.references, (one for each in (ours, theirs) if each for one in each.references))
    listed = {key_of(each) for each in (merged.references if merged else ())}
    return {
        key_of(each): each.until_ms for each in sorted(renewed, key=lambda each: each.until_ms) if key_of(each) not in listed
    }


def _renewed(base: Records, records: Iterable[ReferenceRecord]) -> list[ReferenceRecord]:
    before = {each.id: each.until_ms for each in base}
    return [each for each in records if each.id in before and each.until_ms > before[each.id] + ROUNDING_MS]


def _with_dates(merged: Records, base: Records, ours: Records, theirs: Records) -> Records:
    """A renewal outlasts a shortening or a repeated put that did not know of it. In version 1, a shortening has no revision."""
    before, there = ({each.id: each.until_ms for each in side} for side in (base, theirs))
    renewed = _renewed(base, (*ours, *theirs))
    listed = {each.id for each in merged}

    def stands_for(record: ReferenceRecord, other: ReferenceRecord) -> bool:
        """A repeated put leaves the oldest record, and in version 1 only its own. A removal leaves none that it knew."""
        if other.id in listed or key_of(record) != key_of(other):
            return record.id == other.id
        return record.put_ms <= other.put_ms or len(record.id) == len(other.id) == CONVERTED_ID_BYTES

    def dated(record: ReferenceRecord) -> ReferenceRecord:
        if dates_ms := [each.until_ms for each in renewed if stands_for(record, each)]:
            return replace(record, until_ms=max(record.until_ms, *dates_ms))
        if len(record.id) == CONVERTED_ID_BYTES and 0 < there.get(record.id, 0) < before.get(record.id, 0) - ROUNDING_MS:
            return replace(record, until_ms=min(record.until_ms, there[record.id]))
        return record

    return tuple(map(dated, merged))


def _layout(base: Layout | None, ours: Layout, theirs: Layout) -> Layout:
    """The later put wins. If two homes have both repacked it, its segments are unknown until the manifest has been read."""

    def place(layout: Layout) -> tuple[object, ...]:
        return layout.put_ms, layout.move, layout.needs

    later = max(theirs, ours, key=lambda each: (each.put_ms, each.move[1] if each.move else 0, each.needs is not None))
    if base is not None and _essentials(base) in (_essentials(ours), _essentials(theirs)):
        later = theirs if _essentials(base) == _essentials(ours) else ours
    elif base is not None and place(ours) != place(theirs) and place(base) in (place(ours), place(theirs)):
        later = theirs if place(base) == place(ours) else ours
    elif ours.put_ms == theirs.put_ms and None not in (ours.needs, theirs.needs) and ours.needs != theirs.needs:
        later = replace(later, needs=None)
    return replace(later, private=later.private or ours.private or theirs.private)


def _essentials(layout: Layout) -> Layout:
    return replace(layout, holders=b"", former=())


def is_changed(base: Listing, ours: Listing, *, with_dates: bool = True) -> bool:
    """Whether the difference is worth an upload."""

    def essentials(each: Listing) -> object:
        references = each.references if with_dates else [replace(one, until_ms=0) for one in each.references]
        return references, _essentials(each.layout), each.keep_term, each.versions

    return essentials(base) != essentials(ours)


def is_stored_again(base: Layout, layout: Layout) -> bool:
    """Whether it was put again, repacked or encoded again since `base`."""
    return layout.put_ms != base.put_ms or (None not in (base.needs, layout.needs) and layout.needs != base.needs)


def entry_of(listing: Listing) -> Entry:
    """Until the ledger is asked, the promise stands for the end."""
    until_ms = until_of(listing.references)
    fields = {name: getattr(listing.layout, name) for name in Layout.__struct_fields__}
    ends_ms = until_ms if until_ms and listing.layout.needs is not None else None
    entry = Entry("", **fields, ends_ms=ends_ms, keep_term=listing.keep_term, promised_ms=until_ms, versions=listing.versions)
    return with_references(entry, references_in(listing.references))


def listing_of(entry: Entry, records: Records) -> Listing:
    layout = Layout(**{name: getattr(entry, name) for name in Layout.__struct_fields__})
    return Listing(records, layout, entry.keep_term, entry.versions)


def listing_in(raw: bytes | None) -> Listing | None:
    """Raises FormatError."""
    return _checked(raw) if raw else None


def entry_in(raw: bytes) -> Entry:
    """Raises FormatError."""
    return entry_of(_checked(raw))


def _checked(raw: bytes) -> Listing:
    listing = decode_listing(raw)
    if any(each.role not in Role for each in listing.references):
        raise FormatError("invalid catalog record: a reference has an unknown role")
    return listing


# -- version 1 ----------------------------------------------------------------------------------------------------------------


def converted(changes: Changes) -> Changes:
    """A pack or a tail of any version, as version 2. A row that makes no sense fails when it is used, not here."""

    def convert(content: bytes, raw: bytes) -> bytes:
        try:
            entry = decode_entry(raw)
            listing = listing_of(entry, converted_references(content, entry))
        except FormatError, ValueError:
            return _DAMAGED
        return encode(replace(listing, lacks_references=entry.promises is None))

    old = {key[1:]: raw for key, raw in changes.items() if key.startswith(VERSION_1_KEY)}
    new = {key: raw for key, raw in changes.items() if not key.startswith(VERSION_1_KEY)}
    return {OBJECT_KEY + content: raw and convert(content, raw) for content, raw in old.items()} | new


def converted_references(content: bytes, entry: Entry) -> Records:
    """Every home derives the same ids, and another one once the reference is put again."""

    def derive(each: Reference) -> bytes:
        fields = encode((each.role.value, each.key[1], each.put_ms or entry.put_ms))
        return tagged_hash(b"dds/converted-reference/v1", content, fields)[:CONVERTED_ID_BYTES]

    return _ordered(_record(derive(each), each, entry.put_ms) for each in references_of(entry))


def _removed_in_version_1(base: Listing | None, theirs: Listing | None) -> set[bytes]:
    """There, a removal is an absence. The ids are not recorded, because a restore in version 1 brings the same ones back."""
    if base is None or (theirs is not None and theirs.lacks_references):
        return set()
    left = {each.id for each in (theirs.references if theirs else ())}
    return {each.id for each in base.references if len(each.id) == CONVERTED_ID_BYTES} - left


def misread_ids(ours: Listing | None, theirs: Listing | None) -> set[bytes]:
    """Without lists, a role was guessed from the name. A home that has the name knows better."""
    if ours is None or theirs is None or not theirs.lacks_references:
        return set()
    known = {each.name: each.role for each in ours.references}
    return {each.id for each in theirs.references if known.get(each.name, each.role) != each.role}


def ids_of(listings: Sequence[Listing | None]) -> set[bytes]:
    return {one.id for each in listings if each is not None for one in each.references}
