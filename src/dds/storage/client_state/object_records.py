"""The part of a home's catalog that lists its objects, with their references and classes.

Content can be read without these records, but content that they do not list is not renewed or repaired. catalog.py owns the
file and its schema. Source: docs/spec/catalog.md, "References".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from dds.primitives.cid import CID
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol import listings
from dds.protocol.references import (
    Reference,
    Role,
    decode_references,
    encode_references,
    name_pattern,
    puts,
    united,
)
from dds.protocol.tiering import Tier
from dds.storage.client_state import keeping_records
from dds.storage.client_state.daemon_records import DaemonRecords, Private
from dds.storage.client_state.post_index import PostIndex, PostRow
from dds.storage.client_state.reference_records import ReferenceRecords, new_id
from dds.storage.client_state.term_records import OWN_PREFIX, Need, TermRecords
from dds.storage.client_state.tombstones import Tombstones
from dds.storage.client_state.upload_cache import CIDS_PER_QUERY, unpack_nodes
from dds.storage.disk.database import Database
from dds.wire.catalog import Promises, Several, decode_records

IS_ANCHOR = "(name GLOB '*.head' OR name GLOB '*.buckets.log')"  # a query must repeat this to use the partial index


@dataclass(frozen=True, slots=True)
class ContentNote:
    cid: CID
    name: str
    size_bytes: int
    class_name: str
    kind: str  # "file", "directory", "symlink"
    put_ms: int
    holders: tuple[NodeID, ...] = ()  # the manifest's holders at put time; asked first
    several: Several = ()  # see `references`
    promises: Promises = field(default=(), compare=False)

    @classmethod
    def of_post(cls, row: PostRow) -> ContentNote:
        return cls(row.cid, row.name, row.size_bytes, row.class_name, row.kind, row.put_ms).stating(row.references)

    def stating(self, references: Sequence[Reference]) -> ContentNote:
        """The same object with exactly these references."""
        name, several, promises = encode_references(references, self.size_bytes, self.put_ms, self.name)
        return replace(self, name=name, several=several, promises=promises)

    def by_name(self) -> list[ContentNote]:
        """The object once for each name that it was put under, with the time of that put."""
        named = puts(self.references) if self.several else []
        return [replace(self, name=each.name, put_ms=each.put_ms) for each in named] or [self]

    @property
    def references(self) -> tuple[Reference, ...]:
        return decode_references(self.name, self.size_bytes, self.several, self.promises, self.put_ms)

    @property
    def role(self) -> Role:
        """That of its first reference. An exclusive role is the only one."""
        return self.references[0].role

    @property
    def holds_catalog(self) -> bool:
        return self.name.startswith(OWN_PREFIX)


@dataclass(frozen=True, slots=True)
class MoveNote:
    """A move of an object to another class, made from this home."""

    class_name: str
    moved_ms: int


@dataclass(frozen=True, slots=True)
class TierNote:
    """What tiering needs to know about an object besides its class."""

    k: int | None = None  # set if the class does not fix it; in class standard, if the put named no class
    m: int | None = None
    archive_after_days: int | None = None  # from the policy rule that the put matched; None if unset
    before: Tier | None = None  # the tier before the move to its present class


class ObjectRecords:
    """A base of `Catalog`."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self.terms, self.care = TermRecords(db, db.run), DaemonRecords(db, db.run)
        self.posts, self.deleted = PostIndex(db), Tombstones(db)
        self.keeping = keeping_records.KeepingRecords(db)
        self.wanted = ReferenceRecords(db)

    def add_content(self, note: ContentNote, tier: TierNote | None = None, references: Sequence[Reference] = ()) -> None:
        """Record an object with these references, or else the note's. A second put keeps the earlier references."""
        row = (note.cid, note.name, note.size_bytes, note.class_name, note.kind, note.put_ms, b"".join(note.holders))

        def add() -> None:
            self._db.check_intact()
            before = self.wanted.of(note.cid)
            added = [each if before and each.put_ms else each._replace(put_ms=note.put_ms) for each in references]
            listed = {each.key for each in listings.references_in(before)}
            logged = [each for each in self.references(note.cid) if each.key not in listed]
            was = self.content(note.cid)
            is_put = was is None or was.put_ms != note.put_ms  # otherwise new ids would undo another home's removal
            added = added or [each for each in note.references if is_put or each.key not in listed]
            self._db.execute("INSERT OR REPLACE INTO contents VALUES (?, ?, ?, ?, ?, ?, ?)", row)
            self._add_references(note.cid, [*logged, *added], note.put_ms)
            self._put_tier(note.cid, tier or TierNote())

        self._db.batch("recording content", add)

    def references(self, cid: CID) -> tuple[Reference, ...]:
        """Return an object's references with their promises, including those of its post in the log."""
        post = self.posts.get(cid)
        return united([*(post.references if post else ()), *listings.references_in(self.wanted.of(cid))])

    def referred(self, role: Role, owner: str = "*") -> list[ContentNote]:
        """List the objects with such a reference, newest first. The posts in the log are left out."""
        pattern = name_pattern(role, owner)
        where = f"{IS_ANCHOR} AND " if pattern.startswith("*.") else ""
        notes = self._contents(f"WHERE {where}name GLOB ?", (pattern,))
        notes += [] if role.is_exclusive else self._mentioning(role)
        found = {note for note in notes if any(each.role == role and owner in ("*", each.owner) for each in note.references)}
        return sorted(found, key=lambda note: (-note.put_ms, note.cid))

    def add_reference(self, cid: CID, reference: Reference, *, instead_of: str | None = None) -> None:
        """Does nothing unless the object is listed. `instead_of`: a name that it loses."""

        def add() -> None:
            before = self.references(cid)
            is_new = all((each.key, each.name) != (reference.key, reference.name) for each in before)
            if is_new and (note := self.content(cid)) is not None:
                self._add_references(cid, [reference], note.put_ms)
                kept = [*(each for each in self.references(cid) if each.name != instead_of), reference]
                self.wanted.change(cid, partial(listings.only, references=kept))

        self._db.batch("recording a reference", add)

    def keep_post_times(self, cids: Iterable[CID]) -> None:
        """Date the names of posts that were just stored by their puts, so that a later version stays the newest."""

        def write() -> None:
            for cid in cids:
                if post := self.posts.get(cid):
                    times_ms = {each.key: each.put_ms for each in post.references}
                    self.wanted.change(cid, partial(listings.backdated, times_ms=times_ms))

        self._db.batch("recording the times of posts", write)

    def remove_references(self, cid: CID, which: Callable[[Reference], bool]) -> None:
        """With its last reference the object is forgotten, and its segments are vacated."""

        def remove() -> None:
            left = [each for each in self.references(cid) if not which(each)]
            if not left:
                self.keeping.vacate(self.terms.needs([cid]).get(cid, ()), cid)
                self.forget_content(cid)
            elif (note := self.content(cid)) is not None:
                listed = {each.key for each in listings.references_in(self.wanted.of(cid))}
                self._add_references(cid, [each for each in left if each.key not in listed], note.put_ms)  # of its post
                self.wanted.change(cid, partial(listings.only, references=left))

        self._db.batch("removing a reference", remove)

    def replace_copy(self, cid: CID, needs: Mapping[SegmentID, Need]) -> None:
        """List an object with other segments than its recorded manifest names."""
        self._db.run("deleting a manifest", lambda: self._db.execute("DELETE FROM manifests WHERE cid = ?", (cid,)))
        self.terms.set_needs(cid, needs)

    def _add_references(self, cid: CID, added: Sequence[Reference], put_ms: int) -> None:
        self.wanted.change(cid, lambda records: listings.with_added(records, added, put_ms, new_id))

    def _mentioning(self, text: str) -> list[ContentNote]:
        """At least the objects with this text in a reference that their name does not say."""
        query = "WHERE cid IN (SELECT cid FROM wanted WHERE NOT is_plain AND instr(records, CAST(? AS BLOB)))"
        return self._contents(query, (text,))

    def content(self, cid: CID) -> ContentNote | None:
        rows = self._contents("WHERE cid = ?", (cid,))
        return rows[0] if rows else None

    def private_of(self, cid: CID) -> Private | None:
        """Also for a removed object that can still be restored."""
        if (listed := self.care.private(cid)) is not None:
            return listed
        return next((Private(*each.entry.private) for each in self.deleted.of(cid) if each.entry.private), None)

    def contents(self, *, after: ContentNote | None = None, limit: int = 1000, with_own: bool = False) -> list[ContentNote]:
        """List up to `limit` objects, newest first. For the next page, pass the last one as `after`. `with_own` includes the
        objects that store the catalog on the network.
        """
        where, values = (
            ("1", ()) if after is None else ("put_ms <= ?1 AND (put_ms < ?1 OR cid > ?2)", (after.put_ms, after.cid))
        )
        where = f"WHERE {where} " + ("" if with_own else f"AND name NOT GLOB '{OWN_PREFIX}*' ")
        page = self._contents(where + "ORDER BY put_ms DESC, cid LIMIT ?", (*values, limit))
        self._db.check_intact()  # a damaged catalog must not look empty
        return page

    def contents_of(self, cids: Iterable[CID]) -> list[ContentNote]:
        """Return those of these objects that are listed, newest first."""
        wanted, found = sorted(set(cids)), list[ContentNote]()
        for at in range(0, len(wanted), CIDS_PER_QUERY):
            some = tuple(wanted[at : at + CIDS_PER_QUERY])
            found += self._contents(f"WHERE cid IN ({', '.join('?' * len(some))})", some)
        self._db.check_intact()
        return sorted(found, key=lambda note: (-note.put_ms, note.cid))

    def listed_bytes(self) -> int:
        """The size of all objects, counting only the largest version of each name."""
        query = "SELECT max(size) FROM contents GROUP BY name"
        return self._db.run("listing objects", lambda: sum(int(size) for (size,) in self._db.execute(query)))

    def named(self, pattern: str) -> list[ContentNote]:
        """List the objects whose name matches a GLOB pattern, newest first."""
        return self._contents("WHERE name GLOB ? ORDER BY put_ms DESC, cid", (pattern,))

    def other_names(self, containing: str = "") -> list[ContentNote]:
        """List, as `ContentNote.by_name`, at least the objects and posts that a search of the column `name` would get wrong."""
        notes = [*self._mentioning(containing), *map(ContentNote.of_post, self.posts.named_otherwise())]
        return [each for note in notes for each in note.by_name()]

    def called(self, name: str) -> list[ContentNote]:
        """List the objects and posts that have this name, as `ContentNote.by_name`; the latest to get it first."""
        notes = [*map(ContentNote.of_post, self.posts.mentioning(name)), *self._mentioning(name)]
        notes += self._contents("WHERE name = ? ORDER BY put_ms DESC, cid", (name,))
        found: dict[CID, ContentNote] = {}
        for each in sorted((each for note in notes for each in note.by_name()), key=lambda each: -each.put_ms):
            if each.name == name:
                found.setdefault(each.cid, each)
        return list(found.values())

    def newest_named(self, name: str) -> ContentNote | None:
        """Every put asks this, so it uses only the index of each object's latest name."""
        return next(iter(self._contents("WHERE name = ? ORDER BY put_ms DESC, cid LIMIT 1", (name,))), None)

    def namesakes(self, cid: CID) -> list[ContentNote]:
        """List the other objects with the same latest name, newest first."""
        where = "WHERE name = (SELECT name FROM contents WHERE cid = ?) AND cid != ? ORDER BY put_ms DESC, cid"
        return self._contents(where, (cid, cid))

    def note_move(self, cid: CID, to: Tier, moved_ms: int, holders: Sequence[NodeID]) -> None:
        """Record an object's new class and the new holders of its manifest."""

        def note() -> None:
            was = self._db.execute("SELECT class FROM contents WHERE cid = ?", (cid,)).fetchone()
            tier = self._tier(cid)
            before = tier.before
            if was is not None and was[0] != to.class_name:
                before = Tier(was[0]) if was[0] == "standard" else Tier(was[0], tier.k, tier.m)
            self._put_tier(cid, TierNote(to.k, to.m, tier.archive_after_days, before))
            self._db.execute("INSERT OR REPLACE INTO moves VALUES (?, ?, ?)", (cid, to.class_name, moved_ms))
            update = "UPDATE contents SET class = ?, holders = ? WHERE cid = ?"
            self._db.execute(update, (to.class_name, b"".join(holders), cid))

        self._db.write("recording a move", note)

    def note_keepers(self, cid: CID, holders: Sequence[NodeID]) -> None:
        """Record the current holders of an object's manifest."""
        update = "UPDATE contents SET holders = ? WHERE cid = ?"

        def note() -> None:
            self._db.execute(update, (b"".join(holders), cid))
            self._db.execute("DELETE FROM unfindable WHERE cid = ?", (cid,))

        self._db.run("recording a manifest's holders", note)

    def last_move(self, cid: CID) -> MoveNote | None:
        def look() -> MoveNote | None:
            row = self._db.execute("SELECT class, moved_ms FROM moves WHERE cid = ?", (cid,)).fetchone()
            return None if row is None else MoveNote(row[0], row[1])

        return self._db.run("looking up a move", look)

    def geometries(self) -> set[tuple[int, int]]:
        """Return k and m for objects whose current or previous class does not fix them."""

        def distinct(k: str, m: str) -> Iterator[tuple[int, int]]:
            """Seeks from each value to the next in the index; DISTINCT would read a row for every object."""
            query, row = f"SELECT {k}, {m} FROM tiers WHERE %s ORDER BY 1, 2 LIMIT 1", (0, 0)  # noqa: S608 - our own names
            while row := (
                self._db.execute(query % f"{k} = ? AND {m} > ?", row).fetchone()
                or self._db.execute(query % f"{k} > ?", row[:1]).fetchone()
            ):
                yield row

        return self._db.run("looking up classes", lambda: {*distinct("k", "m"), *distinct("before_k", "before_m")})

    def tier(self, cid: CID) -> TierNote:
        """The result is empty if an older release put the object."""
        return self._db.run("looking up a storage class", lambda: self._tier(cid))

    def _tier(self, cid: CID) -> TierNote:
        query = "SELECT k, m, archive_after_days, before_class, before_k, before_m FROM tiers WHERE cid = ?"
        row = self._db.execute(query, (cid,)).fetchone()
        if row is None:
            return TierNote()
        k, m, archive_after_days, *before = row
        return TierNote(k, m, archive_after_days, None if before[0] is None else Tier(*before))

    def _put_tier(self, cid: CID, tier: TierNote) -> None:
        before = (None, None, None) if tier.before is None else (tier.before.class_name, tier.before.k, tier.before.m)
        row = (cid, tier.k, tier.m, tier.archive_after_days, *before)
        self._db.execute("INSERT OR REPLACE INTO tiers VALUES (?, ?, ?, ?, ?, ?, ?)", row)

    def forget_content(self, cid: CID) -> None:
        def forget() -> None:
            self.wanted.change(cid, lambda records: ())
            self._db.execute("DELETE FROM contents WHERE cid = ?", (cid,))
            self._db.execute("DELETE FROM tiers WHERE cid = ?", (cid,))
            self._db.execute("DELETE FROM packed_elsewhere WHERE cid = ?", (cid,))
            self.terms.forget(cid)
            self.care.forget(cid)
            self.deleted.forget_sources(cid)

        self._db.batch("deleting an object record", forget)

    def _contents(self, where: str, values: tuple[object, ...]) -> list[ContentNote]:
        records = "(SELECT records FROM wanted WHERE cid = contents.cid AND NOT is_plain)"
        query = f"SELECT cid, name, size, class, kind, put_ms, holders, {records} FROM contents {where}"  # noqa: S608 - values are bound

        def note_of(row: Any) -> ContentNote:
            note = ContentNote(CID(row[0]), row[1], row[2], row[3], row[4], row[5], unpack_nodes(row[6]))
            return note if row[7] is None else note.stating(listings.references_in(decode_records(row[7])))

        def look() -> list[ContentNote]:
            return [*map(note_of, self._db.execute(query, values))]

        return self._db.run("listing content", look)
