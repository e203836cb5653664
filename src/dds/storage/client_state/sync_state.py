"""What a home knows of its catalog on the network, and how it merges that with its own.

    synced     per key: its value on the network at the last synchronization, and whether it is a tombstone dropped since
    sync_state the last root, this home's id as a writer, and whether an update of its own is unconfirmed

Pending changes are the difference between `synced` and the other tables (see touched_keys.py). A row that is merely
missing is not a removal, and is restored. Part of the catalog (catalog.py). Source: docs/spec/catalog.md.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from dds.ledger.notice import EXPIRED_MS, NOTICE_MS_MAX
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.protocol.catalog import descends, merge_pins, merge_tombstones
from dds.protocol.erasure import PURGE_AFTER_MS, REPACKS_MS_MAX
from dds.protocol.listings import (
    POST_ID_BYTES,
    converted_references,
    entry_in,
    entry_of,
    ids_of,
    is_changed,
    is_stored_again,
    listing_in,
    merge,
    misread_ids,
    overruled_renewals,
    references_in,
    union,
)
from dds.protocol.references import Owner, Role, puts
from dds.protocol.restoring import as_erased, as_renewed, is_outdated, lost_names, reference_of
from dds.storage.client_state.keeping_records import KeepingRecords
from dds.storage.client_state.listing_rows import ListingRows
from dds.storage.client_state.reference_records import ReferenceRecords
from dds.storage.client_state.removed import RemovedRecords
from dds.storage.client_state.term_records import OWN_PREFIX, unpack_needs
from dds.storage.client_state.tombstones import Tombstones
from dds.storage.client_state.touched_keys import set_touched, touched_keys
from dds.storage.disk.database import Database
from dds.wire.catalog import (
    OBJECT_KEY,
    PINS_KEY,
    PRIVATE_NAME_KEY,
    REMOVED_KEY,
    SECRET_KEY,
    TOMBSTONE_KEY,
    Changes,
    Entry,
    Listing,
    Root,
    Tombstone,
    decode_listing,
    decode_records,
    decode_root,
    decode_tombstone,
    encode,
)
from dds.wire.pins import join_pins, split_pins

WRITER_BYTES: Final = 8
_LAST_END: Final = """
SELECT ends_ms FROM ends CROSS JOIN contents USING(cid) WHERE name NOT GLOB :own ORDER BY ends_ms DESC LIMIT 1
"""
_LAST_FORECAST: Final = """
WITH own AS MATERIALIZED (SELECT DISTINCT class, k, m FROM contents LEFT JOIN tiers USING(cid) WHERE name GLOB :own)
SELECT max(kept_ms)
FROM {} CROSS JOIN ends USING(cid, ends_ms) CROSS JOIN contents c USING(cid) LEFT JOIN tiers t USING(cid)
WHERE kept_ms > :end AND name NOT GLOB :own
AND EXISTS (SELECT 1 FROM own WHERE (own.class, own.k, own.m) IS NOT (c.class, t.k, t.m))
"""
_SAMPLE: Final = "(SELECT * FROM aheads LIMIT 500)"
_OTHER_CLASSES: Final = """(SELECT * FROM aheads WHERE cid IN (
    SELECT cid FROM own CROSS JOIN contents c WHERE c.class < own.class OR c.class > own.class
    UNION ALL SELECT cid FROM own CROSS JOIN tiers t WHERE t.k IS NOT own.k OR t.m IS NOT own.m
))"""
_RELEASED: Final = "SELECT segment FROM forgotten UNION SELECT segment FROM retiring"
_OF_ANY_IDENTITY: Final = frozenset(  # the tables that a home keeps when it gets the heir of its key
    {"segments", "chunks", "hooked", "indexed_rows", "this_home", "guarded", "kept_salts", "retired_salts", "unattended"}
    | {"removed", "erasures", "withdrawals", "withdrawn", "erased", "folded", "preserved", "versions"}
    | {"own_runs", "forks", "checked_parity"}
)


@dataclass(frozen=True, slots=True)
class _Merging:
    now_ms: int
    released: set[SegmentID]  # by this home
    overruled: dict[CID, Entry] = field(default_factory=dict)  # the repacks of objects that turn out to be removed
    renewed: dict[CID, dict[Owner, int]] = field(default_factory=dict)  # and the later dates of such references


class SyncState:
    """Callers hold the home's synchronization lock for `apply`, `begin` and `commit`."""

    def __init__(self, db: Database) -> None:
        self._db, self._keeping = db, KeepingRecords(db)
        self._tombstones = Tombstones(db)
        self._removed = RemovedRecords(db)
        self._rows = ListingRows(db)
        self._wanted = ReferenceRecords(db)

    def root(self) -> Root | None:
        """Return None if this home has never read or written a root."""
        return self._db.run("looking up the network's catalog", self._root)

    def writer(self) -> bytes:
        def make() -> bytes:
            self._db.execute("INSERT OR IGNORE INTO sync_state VALUES ('writer', ?)", (os.urandom(WRITER_BYTES),))
            return self._state("writer")

        return self._db.write("recording this home's id", make)

    def is_unconfirmed(self) -> bool:
        """Whether an update failed. It may be readable and yet be lost, until another one succeeds."""
        return bool(self._db.run("looking up the network's catalog", lambda: self._state("unconfirmed")))

    def own(self) -> dict[CID, Entry]:
        """List the objects that store the catalog itself."""
        return self._db.run("listing the catalog's packs", lambda: self._rows.layouts("c.name GLOB ?", OWN_PREFIX + "*"))

    def pending(self, *, with_pins: bool = False) -> Changes:
        """Return the changes that the network does not have yet. Removed ids, and deletions of pins and tombstones, wait
        for another change.
        """

        def look() -> Changes:
            self._db.check_intact()
            with self._db.snapshot():  # a pin must not be seen without the object that it was set for
                changes = self._differences()[0]
            others = {
                key: value for key, value in changes.items() if not key.startswith((PINS_KEY, TOMBSTONE_KEY, REMOVED_KEY))
            }
            # No other change comes with these.
            others |= {key: b"" for key in changes if key.startswith(REMOVED_KEY) and len(key) == 1 + POST_ID_BYTES}
            return changes if with_pins and (others or any(changes.values())) else others

        return self._db.run("comparing the catalog with the network's", look)

    def bury_lost_names(self, changes: Changes, now_ms: int) -> Changes:
        """Add the tombstones that `changes` lack, so that no bug takes a name from the network without one."""

        def is_missing(wanted: Tombstone) -> bool:
            raw = self._tombstones.value(wanted.key)
            return raw is None or is_outdated(decode_tombstone(raw), wanted.entry)

        def look() -> list[Tombstone]:
            found = []
            for key, value in changes.items():
                if key.startswith(OBJECT_KEY) and (base := self._synced(key)[0]):
                    found += lost_names(CID(key[1:]), entry_in(base), entry_in(value) if value else None, now_ms)
            return [*filter(is_missing, found)]

        if missing := self._db.run("looking for removed names", look):
            self._tombstones.add(missing)
        return changes | {each.key: encode(each) for each in missing}

    def count_missing(self) -> int:
        """Count the pending changes that other homes cannot learn from the ledger. A later date alone is not one. Nor is a
        private name: a post's log has it, and no read needs it. An unconfirmed update counts as at least one.
        """

        def is_missing(key: bytes, raw: bytes | None) -> bool:
            base_raw = self._synced(key)[0]
            if not (raw and base_raw and key.startswith(OBJECT_KEY)):
                return True
            return is_changed(decode_listing(base_raw), decode_listing(raw), with_dates=False)

        changes = [(key, raw) for key, raw in self.pending().items() if not key.startswith(PRIVATE_NAME_KEY)]
        count = self._db.run("counting pending changes", lambda: sum(is_missing(*each) for each in changes))
        return max(count, int(self.is_unconfirmed()))

    def apply(self, root: Root, changes: Changes, own: Mapping[CID, Entry], *, is_complete: bool, now_ms: int = 0) -> int:
        """Merge changes from the network, and return how many objects changed. `is_complete` marks a full catalog."""

        def write() -> int:
            # Only these are news. A home that knew of a removal, and lists the object, has restored it.
            removals = [raw for key, raw in changes.items() if key.startswith(TOMBSTONE_KEY) and raw != self._synced(key)[0]]
            if not descends(root, self._root()):
                self._db.execute("DELETE FROM synced")
            self._wanted.note_removed(key[1:] for key, raw in changes.items() if key.startswith(REMOVED_KEY) and raw == b"")
            theirs = Changes.fromkeys(key for (key,) in self._db.execute("SELECT key FROM synced")) if is_complete else {}
            merging = _Merging(now_ms, {segment for (segment,) in self._db.execute(_RELEASED)})
            pins_first = sorted((theirs | changes).items(), key=lambda each: not each[0].startswith(PINS_KEY))
            pins_first.sort(key=lambda each: each[0].startswith(TOMBSTONE_KEY))  # last, so a restored object keeps its notes
            count = sum(self._receive(key, value, merging) for key, value in pins_first)
            for raw in filter(None, removals):
                self._drop_if_converted(decode_tombstone(raw))
            pending, stale = self._differences()
            set_touched(self._db, [*(pending | stale)])
            for key, value in stale.items():
                if key.startswith(TOMBSTONE_KEY):
                    self._tombstones.set_value(key, value)
                else:
                    count += self._merge_object(CID(key[1:]), value, value, merging)
            for cid, entry in merging.overruled.items():
                self._extend_removal(cid, entry, now_ms)
            for cid, dates_ms in merging.renewed.items():  # a restore gives the date that the renewal has printed
                for each in self._tombstones.of(cid):
                    if until_ms := dates_ms.get(reference_of(each).key):
                        self._tombstones.add([as_renewed(each, until_ms)])
            self.adopt(own)
            self._set("root", encode(root))
            return count

        return self._db.batch("merging the network's catalog", write)

    def adopt(self, entries: Mapping[CID, Entry]) -> None:
        """Add the entries that are not listed yet. They need not come from the network's catalog."""

        def write() -> None:
            for cid, entry in entries.items():
                if self._rows.entry(cid) is None:
                    self._rows.restate(cid, entry)

        self._db.batch("recording another home's objects", write)

    def adopt_rows(self, rows: Changes) -> None:
        """Add the pins and private names of another key's catalog."""

        def write() -> None:
            for key, value in rows.items():
                if value is not None and key.startswith(PRIVATE_NAME_KEY):
                    self._db.execute("REPLACE INTO guarded VALUES (?)", (key[1:],))
                elif value and key.startswith(PINS_KEY):
                    self._db.execute("INSERT OR IGNORE INTO pins VALUES (?, ?)", (key[1:], value))

        self._db.batch("recording inherited pins", write)

    def supersede(self, ids: set[bytes]) -> None:
        """Record a former key's ids as removed, except those that are in use: converted ones are the same under any key."""

        def write() -> None:
            rows = self._db.execute("SELECT records FROM wanted").fetchall()
            self._wanted.note_removed(sorted(ids - {each.id for (raw,) in rows for each in decode_records(raw)}))

        self._db.batch("recording a former key's references", write)

    def synchronized(self) -> Changes:
        """The catalog as the network last had it."""
        return self._db.run("reading the network's catalog", lambda: dict(self._db.execute("SELECT key, value FROM synced")))

    def forget_identity(self, *, keeps_unsent: bool) -> None:
        """Empty the catalog, except for what spares an upload or finishes an erasure."""

        def write() -> None:
            changes = self._differences()[0] if keeps_unsent else {}
            unsent = [
                (CID(key[1:]), decode_listing(raw))
                for key, raw in changes.items()
                if raw and key.startswith(OBJECT_KEY) and not self._synced(key)[0]
            ]
            names = {name for (name,) in self._db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
            for table in 2 * sorted(names - _OF_ANY_IDENTITY):  # twice, because triggers record deletions
                self._db.execute(f"DELETE FROM {table}")  # noqa: S608 - our own names
            for cid, listing in unsent:  # with their ids, by which the heir's catalog may know them as removed
                if puts(references_in(listing.references)):
                    self._rows.write(cid, listing)
                    self._keeping.doubt(cid)

        self._db.batch("emptying the catalog", write)

    def entries(self, contents: Iterable[CID]) -> dict[CID, Entry]:
        """Omits the objects that are not listed."""
        return self._db.run(
            "looking up objects",
            lambda: {cid: self._with_former(cid, entry) for cid in contents if (entry := self._rows.entry(cid))},
        )

    def relist(self, entries: Mapping[CID, Entry]) -> None:
        """Record restored objects. They are in doubt, so that their promises are kept even if the restore is killed."""

        def write() -> None:
            for cid, entry in entries.items():
                self._rows.restate(cid, entry)
                self._keeping.doubt(cid)

        self._db.batch("recording restored objects", write)

    def reset(self) -> None:
        """Mark everything as pending, because the network has no catalog."""

        def write() -> None:
            self._db.execute("DELETE FROM synced")
            self._set("root", b"")

        self._db.write("resetting the network's catalog", write)

    def begin(self, changes: Changes) -> None:
        """Call before sending the update that carries these changes."""

        def write() -> None:
            self._set("unconfirmed", b"1")
            if not self._state("root"):  # no other home takes part yet
                return
            for key, value in changes.items():
                if value is not None and key.startswith(OBJECT_KEY):
                    base = self._synced(key)[0]
                    if base is None or is_stored_again(decode_listing(base).layout, decode_listing(value).layout):
                        self._keeping.doubt(CID(key[1:]))  # another home may release its segments before it learns of it

        self._db.batch("recording a catalog update", write)

    def rehearse(self, change: Callable[[], object]) -> Changes:
        """Return what `change` would add to the pending changes, and leave the catalog as it is."""

        def try_out() -> Changes:
            before = self._differences()[0]
            self._db.execute("SAVEPOINT rehearsal")
            change()  # an error ends the whole transaction
            after = self._differences()[0]
            self._db.execute("ROLLBACK TO rehearsal")
            return {key: value for key, value in after.items() if key not in before or before[key] != value}

        return self._db.batch("preparing a catalog update", try_out)

    def commit(self, root: Root, changes: Changes, rehearsed: Changes | None = None) -> None:
        """Record that the update was acknowledged. `rehearsed` are merged as if another home had sent them."""

        def write() -> None:
            for key, value in changes.items():
                self._note(key, value)
            self._set("root", encode(root))
            self._set("unconfirmed", b"")
            pending, stale = self._differences()
            set_touched(self._db, [*(pending | stale)])
            if rehearsed:
                self.apply(root, rehearsed, {}, is_complete=False)

        self._db.batch("recording a catalog update", write)

    def has_unchecked(self) -> bool:
        """Whether an object in the network's catalog is in doubt."""

        def look() -> bool:
            cids = self._db.execute("SELECT cid FROM unchecked CROSS JOIN contents USING(cid)").fetchall()
            return any(self._synced(OBJECT_KEY + cid)[0] for (cid,) in cids)

        return self._db.run("looking up new objects", look)

    def last_end_ms(self, kept_ms_max: int) -> int:
        """Return when the longest-lasting object ends. Renewals from escrow count up to `kept_ms_max`, unless the whole catalog
        is under the same contract and so is renewed with the object.
        """

        def last_forecast(rows: str, after_ms: int) -> int:
            values = {"own": OWN_PREFIX + "*", "end": after_ms}
            return int(self._db.execute(_LAST_FORECAST.format(rows), values).fetchone()[0] or 0)

        def look() -> int:
            (end_ms,) = self._db.execute(_LAST_END, {"own": OWN_PREFIX + "*"}).fetchone() or (0,)
            sampled_ms = last_forecast(_SAMPLE, 0)  # either few objects last longer than this, or few are in another class
            kept_ms = max(sampled_ms, last_forecast("aheads" if sampled_ms else _OTHER_CLASSES, max(sampled_ms, end_ms)))
            return int(max(end_ms, min(kept_ms, kept_ms_max)))

        return self._db.run("looking up terms", look)

    # -- inside an operation ----------------------------------------------------------------------------------------------

    def _differences(self) -> tuple[Changes, Changes]:
        """Return the pending changes, and the network's values of the keys that are stale here: an object has lost a
        reference without a removal or still has a removed one, or a tombstone is missing.
        """
        changes, stale = Changes(), Changes()
        for key in touched_keys(self._db):
            base, is_removed = self._synced(key)
            if key.startswith(OBJECT_KEY):
                self._compare_object(key, base, changes, stale)
            elif key.startswith(PINS_KEY):
                rows = self._db.execute("SELECT pins FROM pins WHERE segment = ?", (key[1:],)).fetchall()
                changes.update((key, pins or None) for (pins,) in rows if (pins or None) != base)
            elif key.startswith(TOMBSTONE_KEY) and (tombstone := self._tombstones.value(key)):
                changes.update({key: tombstone} if tombstone != base else {})
            elif key.startswith(SECRET_KEY):
                rows = self._db.execute("SELECT value FROM secrets WHERE name = ?", (key[1:],)).fetchall()
                changes.update((key, value) for (value,) in rows if value != base)
            elif is_removed:
                changes[key] = None
            elif key.startswith(TOMBSTONE_KEY) and base is not None:
                stale[key] = base
            elif key.startswith(REMOVED_KEY) and base is None:
                changes.update((key, b"") for _ in self._wanted.removed([key[1:]]))
            elif key.startswith(PRIVATE_NAME_KEY) and base is None:
                changes.update((key, b"") for _ in self._db.execute("SELECT 1 FROM guarded WHERE name = ?", (key[1:],)))
        return changes, stale

    def _compare_object(self, key: bytes, base_raw: bytes | None, changes: Changes, stale: Changes) -> None:
        cid, base = CID(key[1:]), listing_in(base_raw)
        ours = self._rows.listing(cid)
        sides = [each for each in (None if _is_own(ours) else ours, base) if each is not None]
        references = union((one for each in sides for one in each.references), self._wanted.removed(ids_of(sides)))
        if not _is_own(ours) and references != (ours.references if ours else ()):
            stale[key] = base_raw
        if not references:
            changes.update({key: None} if base else {})
            return
        listing = replace(sides[0], references=references)
        if base is None or is_changed(base, listing):
            changes[key] = encode(replace(listing, layout=replace(listing.layout, former=self._removed.former(cid))))

    def _receive(self, key: bytes, value: bytes | None, merging: _Merging) -> bool:
        """Return whether an object has changed."""
        base_raw = self._synced(key)[0]
        if value == base_raw:
            return False
        if key.startswith(PINS_KEY):
            segment = SegmentID(key[1:])
            pins = merge_pins(base_raw, join_pins(self._keeping.relied_pins([segment]).get(segment, ())), value)
            self._note(key, value)
            self._keeping.set_pins({segment: split_pins(pins)})
            return False
        if key.startswith(TOMBSTONE_KEY):
            self._tombstones.set_value(key, merge_tombstones(base_raw, self._tombstones.value(key), value))
        if value is not None and key.startswith(PRIVATE_NAME_KEY):
            self._db.execute("REPLACE INTO guarded VALUES (?)", (key[1:],))
        if value is not None and key.startswith(SECRET_KEY):
            self._db.execute("REPLACE INTO secrets VALUES (?, ?)", (key[1:], value))
        self._note(key, value)
        return key.startswith(OBJECT_KEY) and self._merge_object(CID(key[1:]), base_raw, value, merging)

    def _merge_object(self, cid: CID, base_raw: bytes | None, raw: bytes | None, merging: _Merging) -> bool:
        base, ours, theirs = listing_in(base_raw), self._rows.listing(cid), listing_in(raw)
        if _is_own(ours):
            return False
        if theirs is not None:
            self._removed.learn_former(cid, theirs.layout.former, merging.now_ms + NOTICE_MS_MAX + EXPIRED_MS)
            theirs = replace(theirs, layout=replace(theirs.layout, former=()))
        self._wanted.note_removed(misread_ids(ours, theirs))
        merged = merge(base, ours, theirs, self._wanted.removed(ids_of([ours, theirs])))
        self._vacate_replaced(cid, ours, theirs, merged)
        if merged is None and base and (left := ours or theirs) and left.layout.needs not in (None, base.layout.needs):
            merging.overruled[cid] = entry_of(left)
        if base and (dates_ms := overruled_renewals(base, ours, theirs, merged)):
            merging.renewed[cid] = dates_ms
        if merged == ours:
            return False
        self._rows.write(cid, merged)
        if merged is None and ours is not None and any(each.role in (Role.PUT, Role.UPLOAD) for each in ours.references):
            self._removed.add(cid, _segments(ours), merging.now_ms + PURGE_AFTER_MS)
            if theirs is not None:  # each home has removed what the other one had left, so neither has taken it offline
                self._removed.begin_withdrawal(cid, max(merging.now_ms, ours.layout.put_ms + REPACKS_MS_MAX))
        if not merging.released.isdisjoint(_segments(merged)):
            self._keeping.doubt(cid)
        return True

    def _drop_if_converted(self, removal: Tombstone) -> None:
        """A disk image of version 1 may have a put as unsent that was sent and removed in that version, which left no id."""
        cid = CID(removal.content)
        gone = {each.id for each in converted_references(cid, removal.entry)}
        gone -= ids_of([listing_in(self._synced(OBJECT_KEY + cid)[0])])
        if (ours := self._rows.listing(cid)) is not None and gone & ids_of([ours]):
            self._rows.write(cid, merge(None, ours, None, gone))

    def _extend_removal(self, cid: CID, repacked: Entry, now_ms: int) -> None:
        """Nodes now serve the repack's manifest. So that is withdrawn too, and a restore or an erasure needs its segments."""
        segments = unpack_needs(repacked.needs or b"")
        tombstones = [each for each in self._tombstones.of(cid) if not is_outdated(each, repacked)]
        is_erased = any(each.is_erased for each in tombstones)
        for each in tombstones:
            moved = replace(each, entry=replace(each.entry, needs=repacked.needs, holders=repacked.holders))
            self._tombstones.add([as_erased(moved, segments) if each.is_erased else moved])
        if tombstones:
            self._removed.add(cid, segments, now_ms + (0 if is_erased else PURGE_AFTER_MS), is_erased=is_erased)
        if is_erased:
            self._removed.begin_erasure(cid, repacked.put_ms + REPACKS_MS_MAX)
        elif tombstones:
            self._removed.begin_withdrawal(cid, repacked.put_ms + REPACKS_MS_MAX)

    def _vacate_replaced(self, cid: CID, ours: Listing | None, theirs: Listing | None, merged: Listing | None) -> None:
        """Record the segments that a merge leaves behind. If it is unclear which copy counts, they stay until a check."""
        if merged is not None and ours is not None and theirs is not None:
            if (ours.layout.needs or b"") != (theirs.layout.needs or b""):
                self._keeping.doubt(cid)
            # A large object's segments are unknown until its manifest has been read, which a release does first.
            is_own_put = ours.layout.needs is None and ours.layout.put_ms > theirs.layout.put_ms
            if merged.layout.needs is None and not is_own_put:
                return
        self._keeping.vacate(sorted((_segments(ours) | _segments(theirs)) - _segments(merged)), cid)

    def _with_former(self, cid: CID, entry: Entry) -> Entry:
        return replace(entry, former=self._removed.former(cid))

    def _synced(self, key: bytes) -> tuple[bytes | None, bool]:
        row = self._db.execute("SELECT value, is_removed FROM synced WHERE key = ?", (key,)).fetchone()
        return (None, False) if row is None else (row[0], bool(row[1]))

    def _note(self, key: bytes, value: bytes | None) -> None:
        if value is None:
            self._db.execute("DELETE FROM synced WHERE key = ?", (key,))
            self._db.execute("DELETE FROM pins WHERE segment = ? AND NOT length(pins)", (key[1:],))
        else:
            self._db.execute("REPLACE INTO synced VALUES (?, ?, 0)", (key, value))

    def _root(self) -> Root | None:
        return decode_root(raw) if (raw := self._state("root")) else None

    def _state(self, name: str) -> bytes:
        row = self._db.execute("SELECT value FROM sync_state WHERE name = ?", (name,)).fetchone()
        return b"" if row is None else bytes(row[0])

    def _set(self, name: str, value: bytes) -> None:
        self._db.execute("REPLACE INTO sync_state VALUES (?, ?)", (name, value))


def _is_own(listing: Listing | None) -> bool:
    """Whether it stores the catalog itself. The root lists those."""
    return listing is not None and any(each.role == Role.CATALOG for each in listing.references)


def _segments(listing: Listing | None) -> set[SegmentID]:
    return set() if listing is None else set(unpack_needs(listing.layout.needs or b""))
