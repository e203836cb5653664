"""Decides what the heir of a key lists, from the trusted catalog and the later ones, which a thief may have written. No I/O.

Nothing that a later catalog says removes an object, a name or a renewal mark. Source: docs/spec/keys.md, "What is kept".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from msgspec.structs import replace

from dds.primitives.amounts import parse_duration_ms
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, FormatError
from dds.protocol import histories
from dds.protocol.catalog import merge_tombstones, references_of, with_references
from dds.protocol.claims import compared
from dds.protocol.histories import united_notes, unverified_note, with_safeguards
from dds.protocol.listings import ID_BYTES, entry_in, entry_of, ids_of, key_of, listing_in, merge
from dds.protocol.references import united
from dds.protocol.restoring import is_outdated
from dds.wire import catalog as wire
from dds.wire.catalog import Changes, Entry, Tombstone
from dds.wire.histories import Claim
from dds.wire.site_history import KEEP_MAX, History, Version

LATER_MAX: Final = 4_000_000  # entries, and tombstones; as many as a catalog can hold
LATER_IDS_MAX: Final = 100_000  # of references that only a later catalog has: they stay in the heir's for good
KEEP_TERM_MAX: Final = "1y"  # of a later renewal mark: a forged one would spend the heir's money at once
NOTES_MAX: Final = 1_000  # of one later entry
NUMBER_STEP_MAX: Final = 1_000_000  # between two versions of a site; a forged number must not use up the range


@dataclass(slots=True)
class Later:
    """What the catalogs after the trusted one say, where that differs."""

    trusted: Changes = field(default_factory=dict)
    newest: Changes = field(default_factory=dict)  # the last that could be read
    first: dict[CID, Entry] = field(default_factory=dict)  # each object's first entry; the owner's come before a thief's
    entries: dict[CID, Entry] = field(default_factory=dict)  # and its last
    tombstones: dict[bytes, Tombstone] = field(default_factory=dict)  # by key
    private_names: Changes = field(default_factory=dict)
    site_labels: dict[bytes, bytes] = field(default_factory=dict)  # as secrets; the first of each site

    def add(self, catalog: Changes, since_ms: int, now_ms: int) -> None:
        """Call it for the oldest first. A row that makes no sense is left out."""
        for key, raw in sorted(catalog.items(), reverse=True):  # tombstones first, so that a listed entry is the last
            if raw is None or raw in (self.trusted.get(key), self.newest.get(key)):
                continue
            with suppress(DDSError, ValueError):
                if key.startswith(wire.OBJECT_KEY):
                    self._note(CID(key[1:]), entry_in(raw), now_ms)
                elif key.startswith(wire.TOMBSTONE_KEY) and len(self.tombstones) < LATER_MAX:
                    self._note_removal(wire.decode_tombstone(raw), since_ms, now_ms)
                elif key.startswith(wire.PRIVATE_NAME_KEY):
                    self.private_names[key] = b""
                elif key.startswith(wire.SECRET_KEY + wire.SITE_LABEL):
                    self.site_labels.setdefault(key[1:], raw)

    def _note_removal(self, removal: Tombstone, since_ms: int, now_ms: int) -> None:
        content = CID(removal.content)
        entry = _checked(content, removal.entry, now_ms)
        self.tombstones[removal.key] = replace(removal, removed_ms=min(max(0, removal.removed_ms), now_ms), entry=entry)
        if removal.removed_ms > since_ms:
            self._note(content, entry, now_ms)

    def _note(self, content: CID, entry: Entry, now_ms: int) -> None:
        entry = _checked(content, entry, now_ms)
        if content in self.entries or len(self.entries) < LATER_MAX:
            self.first.setdefault(content, entry)
            self.entries[content] = entry

    def kept(self, trusted: Mapping[CID, Entry], erased: Iterable[Tombstone], since_ms: int, now_ms: int) -> dict[CID, Entry]:
        """The `trusted` entries and the later ones, each with the names that it had then, has now, or has lost in between.
        `erased`: the trusted erasures. A later restore point may only replay an older one, so that alone undoes none.
        """
        removals = [each for each in self.tombstones.values() if each.removed_ms > since_ms and each.content in self.entries]
        was_removed = {each.content for each in removals}
        for each in erased:
            content = CID(each.content)
            said = self.entries.get(content)
            if said and not (content in was_removed or is_outdated(each, said) or self.live(content, now_ms)):
                del self.first[content], self.entries[content]
        kept = {content: unverified_entry(each) for content, each in self.first.items()} | dict(trusted)
        live = [(content, entry) for content in self.entries if (entry := self.live(content, now_ms))]
        for content, entry in (*((CID(each.content), each.entry) for each in removals), *live):
            kept[content] = joined(kept[content], unverified_entry(entry))
        return kept | _with_open_claims(kept)

    def live(self, content: CID, now_ms: int) -> Entry | None:
        """The object's entry in the newest catalog."""
        with suppress(DDSError, ValueError):
            if raw := self.newest.get(wire.OBJECT_KEY + content):
                return _checked(content, entry_in(raw), now_ms)
        return None


def backups_in(entries: Mapping[CID, Entry]) -> list[histories.History]:
    names = {note.name for entry in entries.values() for note in entry.versions if note.is_backup}
    notes = (histories.Version(content, note) for content, entry in entries.items() for note in entry.versions)
    return histories.histories_of(each for each in notes if each.note.name in names)


def _with_open_claims(entries: Mapping[CID, Entry]) -> dict[CID, Entry]:
    """Return those that change. A new claim stays only on a source's last backup, and only if it would change an option."""
    left = dict[histories.Version, Claim | None]()
    for own in (own for history in backups_in(entries) for own in history.by_source.values()):
        retention, settings = own.trusted_options
        for version in own.versions:
            if (said := version.note.claim) is not None and said.changed is None:
                claim = compared(said, settings)
                is_open = version == own.last_backup and bool(claim.changed or claim.retention != retention)
                left[version] = claim if is_open else left.get(version)
    changed = dict[CID, Entry]()
    for (content, note), rest in left.items():
        entry = changed.get(content, entries[content])
        changed[content] = replace(entry, versions=united_notes([*entry.versions, replace(note, claim=rest)]))
    return changed


def _checked(content: CID, entry: Entry, now_ms: int) -> Entry:
    """Raises DDSError or ValueError if it cannot be listed."""
    cid_text(content)
    references = [each._replace(put_ms=min(max(0, each.put_ms), now_ms)) for each in references_of(entry)]
    needs = None if len(entry.needs or b"") % wire.NEED.size else entry.needs
    return with_references(replace(entry, put_ms=min(max(0, entry.put_ms), now_ms), needs=needs), references)


def unverified_entry(said: Entry) -> Entry:
    """Without promises: its date is what the ledger has been paid for, since a forged one would spend the heir's money."""
    bare = Entry(said.name, said.size_bytes, said.class_name, said.kind, said.put_ms, private=said.private)
    notes = united_notes(unverified_note(each, said.put_ms) for each in said.versions[-NOTES_MAX:])
    bare = replace(bare, keep_term=_bounded(said.keep_term), is_partial=said.is_partial, versions=notes)
    return with_references(bare, [each._replace(until_ms=0) for each in references_of(said)])


def _bounded(keep_term: str | None) -> str | None:
    if not keep_term:
        return keep_term
    with suppress(DDSError):
        if parse_duration_ms(keep_term) <= parse_duration_ms(KEEP_TERM_MAX):
            return keep_term
    return KEEP_TERM_MAX


def joined(entry: Entry, other: Entry) -> Entry:
    """`entry` with the names and the renewal mark of `other` too. An anchor or a pack keeps its one role."""
    own = references_of(entry)
    keep_term = other.keep_term if entry.keep_term is None else entry.keep_term
    if any(each.role.is_exclusive for each in own):
        return replace(entry, keep_term=keep_term)
    added = [each for each in references_of(other) if not each.role.is_exclusive]
    both = replace(entry, put_ms=max(entry.put_ms, other.put_ms), keep_term=keep_term, private=entry.private or other.private)
    said = {each.key: each for each in other.versions}
    notes = (with_safeguards(each, said.get(each.key, each)) for each in entry.versions)
    both = replace(both, versions=united_notes([*other.versions, *notes]))
    return with_references(both, united([*added, *own]))


def stored_as(entry: Entry, said: Entry) -> Entry:
    """For an entry whose copy has turned out to be the one that `said` names: also take its class and its tiering."""
    shapes = {(k, n - k) for _, _, k, n in wire.NEED.iter_unpack(entry.needs or b"")}
    numbers = [each for each in (*said.tier, said.move and said.move[1]) if isinstance(each, int)]
    if not all(0 <= each < 1 << 47 for each in numbers) or said.tier[:2] not in (*shapes, (None, None)):
        return entry
    return replace(entry, class_name=said.class_name, tier=said.tier, move=said.move)


def with_unsent(catalog: Changes, base: Changes, unsent: Changes) -> Changes:
    """Add a home's changes since `base` to a catalog. The home may be an old copy, so they undo no later removal."""
    merged = dict(catalog)
    for key, raw in unsent.items():
        if key.startswith(wire.OBJECT_KEY):
            try:
                merged[key] = unsent_object(key, catalog, base.get(key), raw)
            except FormatError:  # a forged row must not stop a revocation
                merged[key] = raw
        elif key.startswith(wire.TOMBSTONE_KEY):
            merged[key] = merge_tombstones(base.get(key), raw, catalog.get(key))
        else:
            merged[key] = raw
    return {key: raw for key, raw in merged.items() if raw is not None}


def unsent_object(key: bytes, catalog: Changes, base_raw: bytes | None, raw: bytes | None) -> bytes | None:
    """One object of `with_unsent`. The catalog may be the heir's, whose references have other ids. So only those count
    that the home has added or removed since `base_raw`. Raises FormatError.
    """
    base, ours, theirs = map(listing_in, (base_raw, raw, catalog.get(key)))
    before, here, there = (each.references if each else () for each in (base, ours, theirs))
    listed = {key_of(each) for each in there}

    def is_removed(record: wire.ReferenceRecord) -> bool:
        if wire.REMOVED_KEY + record.id in catalog:
            return True
        if key_of(record) in listed:
            return False
        removal = catalog.get(wire.TOMBSTONE_KEY + key[1:] + record.name.encode())
        is_later = removal is None or (ours is not None and is_outdated(wire.decode_tombstone(removal), entry_of(ours)))
        return record.id in ids_of([base]) or not is_later

    dropped = {key_of(each): each.put_ms for each in sorted(before, key=lambda each: each.put_ms)}
    dropped = {owner: put_ms for owner, put_ms in dropped.items() if all(key_of(each) != owner for each in here)}
    removed = {each.id for each in here if is_removed(each)}
    removed |= {each.id for each in there if each.put_ms <= dropped.get(key_of(each), -1)}
    merged = merge(base, ours, theirs, removed)
    return wire.encode(merged) if merged else None


def former_ids(trusted: Changes, later: Changes) -> set[bytes]:
    """The ids of a former key's references, listed or removed. The heir's get new ones, which a thief cannot have removed.
    It records these as removed, or an old disk image would bring back as unsent what the heir has removed since.
    """

    def ids_in(catalog: Changes) -> Iterator[bytes]:
        for key, raw in catalog.items():
            if key.startswith(wire.REMOVED_KEY):
                yield key[1:]
            elif key.startswith(wire.OBJECT_KEY):
                with suppress(DDSError):
                    yield from ids_of([listing_in(raw)])

    found = set(ids_in(trusted))
    found.update(islice((each for each in ids_in(later) if each not in found and len(each) <= ID_BYTES), LATER_IDS_MAX))
    return found


def kept_history(trusted: History, later: Iterable[History], stored: set[bytes], now_ms: int) -> History:
    """A site's history with every version that is still `stored`. It shows that of the trusted history, or if that is gone
    the earliest later one, because a thief's come last. The site's latest version is then one rollback away.
    """
    versions = [each for each in trusted.versions if each.content in stored]
    shown = next(iter(trusted.versions), None)
    number = 0 if shown is None else shown.number
    shown = shown if shown in versions else None
    seen = {(each.number, each.content) for each in trusted.versions}
    keep = trusted.keep
    for history in later:
        keep = max(keep, history.keep)
        for each in reversed(history.versions):
            if (each.number, each.content) in seen or each.content not in stored:
                continue
            seen.add((each.number, each.content))
            if trusted.versions and each.number < trusted.versions[-1].number:  # a restore point has only the newest
                versions.append(replace(each, published_ms=min(each.published_ms, now_ms)))
                continue
            number = each.number if 0 < each.number - number <= NUMBER_STEP_MAX else number + 1
            versions.append(replace(each, number=number, published_ms=min(each.published_ms, now_ms)))
            shown = shown or versions[-1]
    versions.sort(key=lambda each: -each.number)
    if shown is not None and shown.content != versions[0].content:
        versions.insert(0, Version(number + 1, shown.content, shown.size_bytes, now_ms, shown.number))
    while len(versions) > KEEP_MAX:  # those in the middle stay listed
        del versions[KEEP_MAX // 2]
    return replace(trusted, keep=keep, versions=tuple(versions))
