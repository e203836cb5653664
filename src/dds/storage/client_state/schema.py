"""The schema of a home's catalog file. Most tables are declared beside the code that uses them."""

from __future__ import annotations

from dds.storage.client_state import (
    check_records,
    compaction_journal,
    daemon_records,
    drafts,
    histories,
    keeping_records,
    needs_index,
    post_index,
    put_jobs,
    reference_records,
    removed,
    secret_records,
    term_records,
    tombstones,
)
from dds.storage.client_state.object_records import IS_ANCHOR
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import SMALL_PAGE_BYTES, Durability

CATALOG_VERSION = 7
LOG_BYTES = 128 << 10  # size of the write-ahead log: a few puts
CACHE_KIB = 4096

_CONTENTS = """
CREATE TABLE IF NOT EXISTS segments(id INTEGER PRIMARY KEY, segment BLOB UNIQUE, holders BLOB, encoding BLOB, entries BLOB);
CREATE TABLE IF NOT EXISTS chunks(cid BLOB PRIMARY KEY, segment INT, entry INT) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS chunks_segment ON chunks(segment);
CREATE TABLE IF NOT EXISTS checked_parity(segment BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS uploads(upload BLOB PRIMARY KEY, source BLOB, number INT, nodes BLOB, UNIQUE(source, number))
  WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS acks(upload BLOB, root BLOB, node BLOB, PRIMARY KEY(upload, root, node)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS contents(cid BLOB PRIMARY KEY, name TEXT, size INT, class TEXT, kind TEXT, put_ms INT, holders BLOB);
"""  # rows of several hundred bytes need a rowid: WITHOUT ROWID would give each an overflow page
_INDEXES = (
    f"CREATE INDEX IF NOT EXISTS contents_anchors ON contents(put_ms DESC, cid) WHERE {IS_ANCHOR}",
    "CREATE INDEX IF NOT EXISTS contents_versions ON contents(name, put_ms DESC)",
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
)
_CHANNEL_TABLES = (  # payment_channels.py
    "CREATE TABLE IF NOT EXISTS reading_tabs(network TEXT, payer BLOB, node BLOB, promised INT, bytes INT, "
    "PRIMARY KEY(network, payer, node)) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS reading_ahead(network TEXT, payer BLOB, node BLOB, bytes INT, "
    "PRIMARY KEY(network, payer, node)) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS reading_cover(network TEXT, payer BLOB, cover INT, epoch INT, "
    "PRIMARY KEY(network, payer)) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS reading_names(network TEXT PRIMARY KEY, name TEXT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS reading_spent(network TEXT, payer BLOB, hour INT, amount INT, "
    "PRIMARY KEY(network, payer, hour)) WITHOUT ROWID",
)
_SPENDING_TABLES = (  # spending_records.py
    "CREATE TABLE IF NOT EXISTS unattended(operation BLOB PRIMARY KEY, at_ms INT, amount INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS quotes(work TEXT PRIMARY KEY, at_ms INT, amount INT) WITHOUT ROWID",
    "CREATE INDEX IF NOT EXISTS quotes_by_time ON quotes(at_ms)",
)
_STATEMENTS = (
    _CONTENTS,
    _MOVES,
    _TIERS,
    *histories.TABLES,
    *term_records.TABLES,
    *daemon_records.TABLES,
    *compaction_journal.TABLES,
    *post_index.TABLES,
    *_SYNC_TABLES,
    *_CHANNEL_TABLES,
    *_SPENDING_TABLES,
    *keeping_records.TABLES,
    *removed.TABLES,
    *check_records.TABLES,
    *put_jobs.TABLES,
    *drafts.TABLES,
    tombstones.TABLE,
    secret_records.TABLE,
    *needs_index.SCHEMA,
    *_INDEXES,
    *histories.INDEXES,
    tombstones.INDEX,
    *reference_records.SCHEMA,
    *removed.FORMER,
    *keeping_records.TRIGGERS,
)
_AFTER_SALVAGE = (
    "DELETE FROM synced",  # forces a full read of the network's catalog
    "DELETE FROM sync_state",
    "DELETE FROM chunks WHERE segment NOT IN (SELECT id FROM segments)",  # the next segment would inherit them with the id
    "DELETE FROM retiring",  # an object whose row was lost may need them
    "DELETE FROM reading_cover",  # the payment state is then reloaded from the ledger
    *keeping_records.AFTER_SALVAGE,
)
LOSS_ADVICE = (
    "Content that 'dds list' no longer shows is still stored, but this home does not renew or repair it: "
    "add it again with 'dds renew CONTENTID', or put it again, before you remove anything"
)


def _migrate(db: Database) -> None:
    from dds.storage.client_state.migration import migrate  # needed once in a home's life

    migrate(db)


LAYOUT = Layout(
    "the catalog",
    LOSS_ADVICE,
    Durability.LOSABLE,
    CATALOG_VERSION,
    ";".join(_STATEMENTS),
    _migrate,
    CACHE_KIB,
    is_shared=True,
    after_salvage=_AFTER_SALVAGE,
    page_bytes=SMALL_PAGE_BYTES,  # each of its fifty tables and indexes takes a page
    log_bytes=LOG_BYTES,
)
