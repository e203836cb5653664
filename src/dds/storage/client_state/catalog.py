"""A home's catalog (SQLite): the locations of its chunks, its unfinished uploads, and its published content.

The *chunk catalog* maps a CID to its segment and entry, for deduplication. The *put journal* records every fragment that a node
has acknowledged, so a repeated `dds put` sends nothing twice. The *contents* table backs `dds list`, together with the terms
(term_records.py) and the daemon's records (daemon_records.py). Content can be read without the catalog, but content that it
does not list is not renewed or repaired. sync_state.py merges it with its copy on the network.

Any number of processes may use it at once, through WAL, a long busy timeout and short transactions (disk/database.py).
Acknowledgements are not synced, so after a power loss a fragment may be sent twice; the node stores it once.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

from dds.primitives.cid import CID
from dds.primitives.ids import ID_BYTES, FragmentRoot, NodeID, SegmentID, UploadID
from dds.protocol._references import (
    Reference,
    Role,
    decode_references,
    encode_references,
    name_pattern,
    puts,
    united,
    with_promises,
)
from dds.protocol.tiering import Tier
from dds.storage.client_state import _keeping_records as keeping_records
from dds.storage.client_state import _needs_index as needs_index
from dds.storage.client_state import _removed
from dds.storage.client_state._sources import TABLE as SOURCES_TABLE
from dds.storage.client_state._sources import Sources
from dds.storage.client_state.compaction_journal import TABLES as COMPACTION_TABLES
from dds.storage.client_state.compaction_journal import CompactionJournal
from dds.storage.client_state.daemon_records import TABLES as CARE_TABLES
from dds.storage.client_state.daemon_records import DaemonRecords
from dds.storage.client_state.post_index import TABLES as POST_TABLES
from dds.storage.client_state.post_index import PostIndex, PostRow
from dds.storage.client_state.term_records import OWN_PREFIX, Need, TermRecords
from dds.storage.client_state.term_records import TABLES as TERM_TABLES
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.read_only import add_table, not_writable, open_read_only, refusal
from dds.storage.disk.sqlite_file import SMALL_PAGE_BYTES, Durability
from dds.wire.catalog import Promises, Several, decode_promises, decode_several
from dds.wire.segment import decode_index

CATALOG_VERSION = 1
LOG_BYTES = 128 << 10  # size of the write-ahead log: a few puts
CACHE_KIB = 4096
_CIDS_PER_QUERY = 500

_SCHEMA = """
CREATE TABLE segments(id INTEGER PRIMARY KEY, segment BLOB UNIQUE, holders BLOB, encoding BLOB, entries BLOB);
CREATE TABLE chunks(cid BLOB PRIMARY KEY, segment INT, entry INT) WITHOUT ROWID;
CREATE INDEX chunks_segment ON chunks(segment);
CREATE TABLE uploads(upload BLOB PRIMARY KEY, source BLOB, number INT, nodes BLOB, UNIQUE(source, number)) WITHOUT ROWID;
CREATE TABLE acks(upload BLOB, root BLOB, node BLOB, PRIMARY KEY(upload, root, node)) WITHOUT ROWID;
CREATE TABLE contents(cid BLOB PRIMARY KEY, name TEXT, size INT, class TEXT, kind TEXT, put_ms INT, holders BLOB);
"""  # rows of several hundred bytes need a rowid: WITHOUT ROWID would give each an overflow page
_IS_ANCHOR = "(name GLOB '*.head' OR name GLOB '*.buckets.log')"
_INDEXES = (
    f"CREATE INDEX IF NOT EXISTS contents_anchors ON contents(put_ms DESC, cid) WHERE {_IS_ANCHOR}",
    "CREATE INDEX IF NOT EXISTS contents_versions ON contents(name, put_ms DESC)",
    "DROP INDEX IF EXISTS contents_name",
    "CREATE INDEX IF NOT EXISTS unused_due ON unused(after_ms)",
    "CREATE INDEX IF NOT EXISTS tiers_now ON tiers(k, m) WHERE k IS NOT NULL",
    "CREATE INDEX IF NOT EXISTS tiers_before ON tiers(before_k, before_m) WHERE before_k IS NOT NULL",
    "CREATE INDEX IF NOT EXISTS contents_newest ON contents(put_ms DESC, cid)",
    "CREATE INDEX IF NOT EXISTS posts_position ON posts(position)",
    "CREATE INDEX IF NOT EXISTS ends_ms ON ends(ends_ms)",
    "CREATE INDEX IF NOT EXISTS aheads_state ON aheads(state)",
    "CREATE INDEX IF NOT EXISTS contents_class ON contents(class)",
    "CREATE INDEX IF NOT EXISTS keeps_problem ON keeps(problem)",
)
_MOVES = "CREATE TABLE IF NOT EXISTS moves(cid BLOB PRIMARY KEY, class TEXT, moved_ms INT) WITHOUT ROWID"
_TIERS = """
CREATE TABLE IF NOT EXISTS tiers(
    cid BLOB PRIMARY KEY, k INT, m INT, archive_after_days INT, before_class TEXT, before_k INT, before_m INT
) WITHOUT ROWID
"""
_SYNC_TABLES = (  # used by sync_state.py, which most sessions never load
    "CREATE TABLE IF NOT EXISTS synced(key BLOB PRIMARY KEY, value BLOB, is_removed INT)",
    "CREATE TABLE IF NOT EXISTS sync_state(name TEXT PRIMARY KEY, value BLOB)",
    "CREATE TABLE IF NOT EXISTS unchecked(cid BLOB PRIMARY KEY) WITHOUT ROWID",
)
AFTER_SALVAGE = (
    "DELETE FROM synced",  # forces a full read of the network's catalog
    "DELETE FROM sync_state",
    "DELETE FROM chunks WHERE segment NOT IN (SELECT id FROM segments)",  # the next segment would inherit them with the id
    "DELETE FROM retiring",  # an object whose row was lost may need them
    "DELETE FROM reading_cover",  # the payment state is then reloaded from the ledger
    needs_index.AFTER_SALVAGE,
    *keeping_records.AFTER_SALVAGE,
)
LOSS_ADVICE = (
    "Content that 'dds list' no longer shows is still stored, but this home does not renew or repair it: "
    "add it again with 'dds renew CONTENTID', or put it again, before you remove anything"
)


def _extend(db: sqlite3.Connection) -> None:
    for statement in (
        _MOVES,
        _TIERS,
        SOURCES_TABLE,
        *TERM_TABLES,
        *CARE_TABLES,
        *COMPACTION_TABLES,
        *POST_TABLES,
        *_SYNC_TABLES,
        *keeping_records.TABLES,
        *_removed.TABLES,
    ):  # older releases ignore them
        add_table(db, statement)
    needs_index.add_index(db)
    with suppress(sqlite3.OperationalError):  # on a full or read-only disk, queries work without them
        for statement in (*_INDEXES, *keeping_records.TRIGGERS):
            db.execute(statement)


_LAYOUT = Layout(
    "the catalog",
    LOSS_ADVICE,
    Durability.LOSABLE,
    CATALOG_VERSION,
    _SCHEMA,
    _extend,
    CACHE_KIB,
    is_shared=True,
    after_salvage=AFTER_SALVAGE,
    page_bytes=SMALL_PAGE_BYTES,  # each of its fifty tables and indexes takes a page
    log_bytes=LOG_BYTES,
)


class Location(NamedTuple):
    segment_id: SegmentID
    entry: int  # row of the segment's index


@dataclass(frozen=True, slots=True)
class CachedSegment:
    """What is needed to reuse a segment without a lookup. It was verified when cached, and may be stale since."""

    segment_id: SegmentID
    holders: tuple[NodeID, ...]  # by fragment index
    encoding_raw: bytes  # the signed encoding record
    index_raw: bytes  # the segment index


@dataclass(frozen=True, slots=True)
class UploadNote:
    """One segment of an unfinished put."""

    upload_id: UploadID
    nodes: tuple[NodeID, ...]  # by fragment index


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


class Catalog:
    """Safe to use from several threads, and from several processes at once."""

    def __init__(self, path: Path) -> None:
        """Open the catalog file, creating it (mode 0600) and its directory if needed. A read-only file is opened as it is;
        `refusal` then gives the reason, and nothing can be recorded.

        Raises:
            ConfigError: it is of a newer release.
            StorageError
        """
        self.path = path
        with disk_errors(f"making {path.parent}"):
            try:
                path.parent.mkdir(parents=True, exist_ok=True)
            except OSError as error:
                if not refusal(error):
                    raise
        self._db = Database(path, _LAYOUT, read_only=open_read_only)
        self.terms, self.care = TermRecords(self._db, self._db.run), DaemonRecords(self._db, self._db.run)
        self.posts, self.sources = PostIndex(self._db), Sources(self._db)
        self.keeping = keeping_records.KeepingRecords(self._db)
        self.removed = _removed.RemovedRecords(self._db)
        self.compaction = CompactionJournal(self._db, self._db.run)

    @property
    def refusal(self) -> str:
        return self._db.refusal

    @property
    def database(self) -> Database:
        """For sync_state.py, and for `Database.batch`."""
        return self._db

    def check_writable(self) -> None:
        """
        Raises:
            ConfigError: the catalog is read-only. CorruptError: the catalog is damaged and cannot be rebuilt.
        """
        self._db.check_intact()
        if self.refusal:
            raise not_writable(self.path.parent, self.refusal)

    def close(self) -> None:
        self._db.close()

    def __enter__(self) -> Catalog:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # Chunks

    def lookup(self, cids: Sequence[CID]) -> dict[CID, Location]:
        """Return the locations of the known blocks among `cids`."""

        def look() -> dict[CID, Location]:
            found: dict[CID, Location] = {}
            for at in range(0, len(cids), _CIDS_PER_QUERY):
                some = cids[at : at + _CIDS_PER_QUERY]
                marks = ", ".join("?" * len(some))
                query = f"SELECT cid, s.segment, entry FROM chunks c JOIN segments s ON s.id = c.segment WHERE cid IN ({marks})"  # noqa: S608
                for cid, segment, entry in self._db.execute(query, some):
                    found[CID(cid)] = Location(SegmentID(segment), entry)
            return found

        return self._db.run("looking up chunks", look)

    def add_segment(
        self,
        segment_id: SegmentID,
        holders: Sequence[NodeID],
        encoding_raw: bytes,
        index_raw: bytes,
        only: Collection[CID] | None = None,
    ) -> None:
        """Remember a segment and the chunks of its index; a known segment gets the new holders and record.

        A chunk that is already mapped to another segment stays there. `only` limits which chunks are recorded.

        Raises:
            FormatError: `index_raw` is not a segment index.
        """
        entries = decode_index(index_raw)

        def add() -> None:
            row = (segment_id, b"".join(holders), encoding_raw, index_raw)
            self._db.execute(
                "INSERT INTO segments(segment, holders, encoding, entries) VALUES (?, ?, ?, ?) ON CONFLICT(segment) "
                "DO UPDATE SET holders = excluded.holders, encoding = excluded.encoding, entries = excluded.entries",
                row,
            )
            (at,) = self._db.execute("SELECT id FROM segments WHERE segment = ?", (segment_id,)).fetchone()
            rows = ((entry.cid, at, number) for number, entry in enumerate(entries) if only is None or entry.cid in only)
            self._db.executemany("INSERT OR IGNORE INTO chunks VALUES (?, ?, ?)", rows)

        self._db.write("recording a segment", add)

    def segment(self, segment_id: SegmentID) -> CachedSegment | None:
        def look() -> CachedSegment | None:
            query = "SELECT holders, encoding, entries FROM segments WHERE segment = ?"
            row = self._db.execute(query, (segment_id,)).fetchone()
            return None if row is None else CachedSegment(segment_id, _nodes(row[0]), row[1], row[2])

        return self._db.run("looking up a segment", look)

    def holders(self, segments: Sequence[SegmentID]) -> dict[SegmentID, tuple[NodeID, ...]]:
        """Return the holders of each known segment."""

        def look() -> dict[SegmentID, tuple[NodeID, ...]]:
            query = "SELECT holders FROM segments WHERE segment = ?"
            rows = ((segment, self._db.execute(query, (segment,)).fetchone()) for segment in segments)
            return {segment: _nodes(row[0]) for segment, row in rows if row is not None}

        return self._db.run("looking up holders", look)

    def segment_ids(self) -> set[SegmentID]:
        """List every segment that this home has written or that its objects need."""

        def look() -> set[SegmentID]:
            return {SegmentID(segment) for (segment,) in self._db.execute("SELECT segment FROM segments")}

        return self._db.run("looking up segments", look).union(self.terms.segments())

    def forget_segment(self, segment_id: SegmentID) -> None:
        """Forget a lost or unreadable segment, and its chunks."""

        def forget() -> None:
            for (at,) in self._db.execute("DELETE FROM segments WHERE segment = ? RETURNING id", (segment_id,)).fetchall():
                self._db.execute("DELETE FROM chunks WHERE segment = ?", (at,))
            self._db.execute("DELETE FROM hooked WHERE segment = ?", (segment_id,))
            self._db.execute("DELETE FROM indexed_rows WHERE segment = ?", (segment_id,))
            self._db.execute("REPLACE INTO forgotten VALUES (?)", (segment_id,))

        self._db.write("deleting a segment record", forget)

    # Unfinished uploads

    def open_upload(self, source_key: bytes, segment_number: int) -> UploadNote | None:
        """Return the upload of a source's segment that an earlier run left unfinished.

        `source_key` identifies what is being put, how it is cut and its class: the same key must mean the same segments.
        """

        def look() -> UploadNote | None:
            query = "SELECT upload, nodes FROM uploads WHERE source = ? AND number = ?"
            row = self._db.execute(query, (source_key, segment_number)).fetchone()
            return None if row is None else UploadNote(UploadID(row[0]), _nodes(row[1]))

        return self._db.run("looking up an upload", look)

    def open_uploads(self, source_key: bytes) -> list[UploadNote]:
        """Return all uploads of a source that an earlier run left unfinished."""

        def look() -> list[UploadNote]:
            rows = self._db.execute("SELECT upload, nodes FROM uploads WHERE source = ? ORDER BY number", (source_key,))
            return [UploadNote(UploadID(upload), _nodes(nodes)) for upload, nodes in rows]

        return self._db.run("looking up uploads", look)

    def note_upload(self, source_key: bytes, segment_number: int, upload_id: UploadID, nodes: Sequence[NodeID]) -> UploadNote:
        """Record an upload's nodes by fragment index, and return the stored record.

        If another process began the same segment first, its upload id wins. Only the winning upload can replace the nodes.
        """

        def note() -> UploadNote:
            row = (upload_id, source_key, segment_number, b"".join(nodes))
            self._db.execute("INSERT OR IGNORE INTO uploads VALUES (?, ?, ?, ?)", row)
            self._db.execute("UPDATE uploads SET nodes = ? WHERE upload = ?", (row[3], upload_id))
            query = "SELECT upload, nodes FROM uploads WHERE source = ? AND number = ?"
            kept = self._db.execute(query, (source_key, segment_number)).fetchone()
            return UploadNote(UploadID(kept[0]), _nodes(kept[1]))

        return self._db.write("recording an upload", note)

    def note_staged(self, upload_id: UploadID, root: FragmentRoot, node: NodeID) -> None:
        """Record that a node has staged a fragment."""
        self.note_staged_many(upload_id, [(root, node)])

    def note_staged_many(self, upload_id: UploadID, pairs: Iterable[tuple[FragmentRoot, NodeID]]) -> None:
        """Record several staged (root, node) pairs in one transaction."""
        rows = [(upload_id, root, node) for root, node in pairs]

        def note() -> None:
            self._db.executemany("INSERT OR IGNORE INTO acks VALUES (?, ?, ?)", rows)

        self._db.write("recording staged fragments", note)

    def staged(self, upload_id: UploadID) -> dict[FragmentRoot, frozenset[NodeID]]:
        """Which nodes acknowledged which fragments of an upload."""

        def look() -> dict[FragmentRoot, frozenset[NodeID]]:
            found: dict[FragmentRoot, set[NodeID]] = {}
            for root, node in self._db.execute("SELECT root, node FROM acks WHERE upload = ?", (upload_id,)):
                found.setdefault(FragmentRoot(root), set()).add(NodeID(node))
            return {root: frozenset(nodes) for root, nodes in found.items()}

        return self._db.run("looking up an upload", look)

    def close_upload(self, upload_id: UploadID) -> None:
        """Forget an upload that has its receipts or was abandoned."""

        def close() -> None:
            self._db.execute("DELETE FROM acks WHERE upload = ?", (upload_id,))
            self._db.execute("DELETE FROM uploads WHERE upload = ?", (upload_id,))

        self._db.write("closing an upload", close)

    # Objects

    def add_content(self, note: ContentNote, tier: TierNote | None = None, references: Sequence[Reference] = ()) -> None:
        """Record an object with these references, or else the note's. A second put keeps the earlier references."""
        row = (note.cid, note.name, note.size_bytes, note.class_name, note.kind, note.put_ms, b"".join(note.holders))

        def add() -> None:
            self._db.check_intact()
            before = self.references(note.cid)
            is_listed = bool(before) and self.content(note.cid) is not None
            added = [each if is_listed and each.put_ms else each._replace(put_ms=note.put_ms) for each in references]
            self._db.execute("INSERT OR REPLACE INTO contents VALUES (?, ?, ?, ?, ?, ?, ?)", row)
            after = note.stating(united([*before, *(added or note.references)]))
            if before or after.several or after.name != note.name:
                self._set_references(after)
            self._put_tier(note.cid, tier or TierNote())

        self._db.batch("recording content", add)

    def references(self, cid: CID) -> tuple[Reference, ...]:
        """Return an object's references with their promises, including those of its post in the log."""
        note, post = self.content(cid), self.posts.get(cid)
        found = post.references if post else ()
        if note is not None:
            listed = replace(note, several=self.keeping.several(cid)).references
            found += with_promises(listed, self.keeping.promised([cid]).get(cid, 0))
        return united(found)

    def referred(self, role: Role, owner: str = "*") -> list[ContentNote]:
        """List the objects with such a reference, newest first. The posts in the log are left out."""
        pattern = name_pattern(role, owner)
        where = f"{_IS_ANCHOR} AND " if pattern.startswith("*.") else ""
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
                self._set_references(note.stating(united([*(each for each in before if each.name != instead_of), reference])))

        self._db.batch("recording a reference", add)

    def remove_references(self, cid: CID, which: Callable[[Reference], bool]) -> None:
        """With its last reference the object is forgotten, and its segments are queued for release."""

        def remove() -> None:
            left = [each for each in self.references(cid) if not which(each)]
            if not left:
                self.keeping.queue(self.terms.needs([cid]).get(cid, ()))
                self.forget_content(cid)
            elif (note := self.content(cid)) is not None:
                self._set_references(note.stating(left))
                self.keeping.limit_promise(cid, max(each.until_ms for each in left))

        self._db.batch("removing a reference", remove)

    def replace_copy(self, cid: CID, needs: Mapping[SegmentID, Need]) -> None:
        """List an object with other segments than its recorded manifest names."""
        self._db.run("deleting a manifest", lambda: self._db.execute("DELETE FROM manifests WHERE cid = ?", (cid,)))
        self.terms.set_needs(cid, needs)

    def _set_references(self, note: ContentNote) -> None:
        self.rename(note.cid, note.name)
        self.keeping.set_several(note.cid, note.several, note.promises)

    def _mentioning(self, text: str) -> list[ContentNote]:
        """The objects whose list of references contains this text."""
        return self._contents("WHERE cid IN (SELECT cid FROM refs WHERE instr(several, CAST(? AS BLOB)))", (text,))

    def content(self, cid: CID) -> ContentNote | None:
        rows = self._contents("WHERE cid = ?", (cid,))
        return rows[0] if rows else None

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
        for at in range(0, len(wanted), _CIDS_PER_QUERY):
            some = tuple(wanted[at : at + _CIDS_PER_QUERY])
            found += self._contents(f"WHERE cid IN ({', '.join('?' * len(some))})", some)
        self._db.check_intact()
        return sorted(found, key=lambda note: (-note.put_ms, note.cid))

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

    def rename(self, cid: CID, name: str) -> None:
        self._db.run("renaming an object", lambda: self._db.execute("UPDATE contents SET name = ? WHERE cid = ?", (name, cid)))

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
            self._db.execute("DELETE FROM contents WHERE cid = ?", (cid,))
            self._db.execute("DELETE FROM tiers WHERE cid = ?", (cid,))
            self._db.execute("DELETE FROM packed_elsewhere WHERE cid = ?", (cid,))
            self._db.execute("UPDATE synced SET is_removed = 1 WHERE key = ?", (b"c" + cid,))
            self.terms.forget(cid)
            self.care.forget(cid)

        self._db.write("deleting an object record", forget)

    def _contents(self, where: str, values: tuple[object, ...]) -> list[ContentNote]:
        lists = "(SELECT several FROM refs WHERE cid = contents.cid), (SELECT promises FROM ref_dates WHERE cid = contents.cid)"
        query = f"SELECT cid, name, size, class, kind, put_ms, holders, {lists} FROM contents {where}"  # noqa: S608 - values are bound

        def look() -> list[ContentNote]:
            rows = self._db.execute(query, values)
            return [
                ContentNote(
                    CID(row[0]),
                    row[1],
                    row[2],
                    row[3],
                    row[4],
                    row[5],
                    _nodes(row[6]),
                    decode_several(row[7]),
                    decode_promises(row[8]),
                )
                for row in rows
            ]

        return self._db.run("listing content", look)


def _nodes(packed: bytes) -> tuple[NodeID, ...]:
    return tuple(NodeID(packed[at : at + ID_BYTES]) for at in range(0, len(packed), ID_BYTES))
