"""A home's catalog (SQLite): the file, its schema, and one handle for all its records.

object_records.py lists the objects, and upload_cache.py has block locations and unfinished uploads. sync_state.py merges the
catalog with its copy on the network.

Any number of processes may use it at once, through WAL, a long busy timeout and short transactions (disk/database.py).
"""

from __future__ import annotations

import sqlite3
from contextlib import suppress
from pathlib import Path

from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID
from dds.storage.client_state import (
    check_records,
    histories,
    keeping_records,
    needs_index,
    put_jobs,
    removed,
    secret_records,
    tombstones,
)
from dds.storage.client_state.compaction_journal import TABLES as COMPACTION_TABLES
from dds.storage.client_state.compaction_journal import CompactionJournal
from dds.storage.client_state.daemon_records import TABLES as CARE_TABLES
from dds.storage.client_state.daemon_records import DaemonRecords
from dds.storage.client_state.drafts import TABLES as DRAFT_TABLES
from dds.storage.client_state.drafts import DraftRecords
from dds.storage.client_state.object_records import IS_ANCHOR, ObjectRecords
from dds.storage.client_state.object_records import ContentNote as ContentNote
from dds.storage.client_state.object_records import MoveNote as MoveNote
from dds.storage.client_state.object_records import TierNote as TierNote
from dds.storage.client_state.post_index import TABLES as POST_TABLES
from dds.storage.client_state.post_index import PostIndex
from dds.storage.client_state.term_records import TABLES as TERM_TABLES
from dds.storage.client_state.term_records import TermRecords
from dds.storage.client_state.upload_cache import CachedSegment as CachedSegment
from dds.storage.client_state.upload_cache import Location as Location
from dds.storage.client_state.upload_cache import UploadCache
from dds.storage.client_state.upload_cache import UploadNote as UploadNote
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.read_only import add_table, not_writable, open_read_only, refusal
from dds.storage.disk.sqlite_file import SMALL_PAGE_BYTES, Durability

CATALOG_VERSION = 1
LOG_BYTES = 128 << 10  # size of the write-ahead log: a few puts
CACHE_KIB = 4096

_SCHEMA = """
CREATE TABLE segments(id INTEGER PRIMARY KEY, segment BLOB UNIQUE, holders BLOB, encoding BLOB, entries BLOB);
CREATE TABLE chunks(cid BLOB PRIMARY KEY, segment INT, entry INT) WITHOUT ROWID;
CREATE INDEX chunks_segment ON chunks(segment);
CREATE TABLE uploads(upload BLOB PRIMARY KEY, source BLOB, number INT, nodes BLOB, UNIQUE(source, number)) WITHOUT ROWID;
CREATE TABLE acks(upload BLOB, root BLOB, node BLOB, PRIMARY KEY(upload, root, node)) WITHOUT ROWID;
CREATE TABLE contents(cid BLOB PRIMARY KEY, name TEXT, size INT, class TEXT, kind TEXT, put_ms INT, holders BLOB);
"""  # rows of several hundred bytes need a rowid: WITHOUT ROWID would give each an overflow page
_INDEXES = (
    f"CREATE INDEX IF NOT EXISTS contents_anchors ON contents(put_ms DESC, cid) WHERE {IS_ANCHOR}",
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
    "CREATE INDEX IF NOT EXISTS put_jobs_active ON put_jobs(active_ms)",
    "CREATE INDEX IF NOT EXISTS used_salts_salt ON used_salts(salt)",
    "CREATE INDEX IF NOT EXISTS privates_salt ON privates(salt)",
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
        *histories.TABLES,
        *TERM_TABLES,
        *CARE_TABLES,
        *COMPACTION_TABLES,
        *POST_TABLES,
        *_SYNC_TABLES,
        *keeping_records.TABLES,
        *removed.TABLES,
        *check_records.TABLES,
        *put_jobs.TABLES,
        *DRAFT_TABLES,
        tombstones.TABLE,
        secret_records.TABLE,
    ):  # older releases ignore them
        add_table(db, statement)
    needs_index.add_index(db)
    with suppress(sqlite3.OperationalError):  # on a full or read-only disk, queries work without them
        for statement in (*_INDEXES, *histories.INDEXES, tombstones.INDEX, *keeping_records.TRIGGERS, *removed.FORMER):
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


class Catalog(ObjectRecords, UploadCache):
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
        self.posts = PostIndex(self._db)
        self.histories = histories.Histories(self._db)
        self.keeping = keeping_records.KeepingRecords(self._db)
        self.removed = removed.RemovedRecords(self._db)
        self.checks = check_records.CheckRecords(self._db)
        self.jobs = put_jobs.PutJobs(self._db)
        self.drafts = DraftRecords(self._db)
        self.deleted = tombstones.Tombstones(self._db)
        self.secrets = secret_records.SecretRecords(self._db)
        self.compaction = CompactionJournal(self._db, self._db.run)
        with suppress(DDSError):  # on a full disk the old records stay, for the next opening
            self._adopt_sources()

    def _adopt_sources(self) -> None:
        def has_sources() -> bool:
            has_table = self._db.execute("SELECT 1 FROM sqlite_master WHERE name = 'sources'").fetchone()
            return bool(has_table and self._db.execute("SELECT 1 FROM sources LIMIT 1").fetchone())

        if self._db.run("looking up sources", has_sources):
            from dds.storage.client_state.adopting import adopt_sources

            run = self._db.run if self.refusal else self._db.batch  # a read-only file has temporary tables
            run("adopting versions", lambda: adopt_sources(self._db, self))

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

    def segment_ids(self) -> set[SegmentID]:
        """List every segment that this home has written or that its objects need."""

        def look() -> set[SegmentID]:
            return {SegmentID(segment) for (segment,) in self._db.execute("SELECT segment FROM segments")}

        return self._db.run("looking up segments", look).union(self.terms.segments())
