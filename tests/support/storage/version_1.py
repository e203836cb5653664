"""Catalog files as releases up to 0.4 left them."""

import sqlite3
from contextlib import closing
from pathlib import Path

from dds.protocol.listings import entry_in
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.wire.catalog import OBJECT_KEY, REMOVED_KEY, VERSION_1_KEY, encode

_TABLES = """
DROP TRIGGER object_unlisted;
DROP TABLE wanted;
DROP TABLE removed_ids;
CREATE TABLE refs(cid BLOB PRIMARY KEY, several BLOB) WITHOUT ROWID;
CREATE TABLE ref_dates(cid BLOB PRIMARY KEY, promises BLOB) WITHOUT ROWID;
CREATE TABLE promises(cid BLOB PRIMARY KEY, until_ms INT) WITHOUT ROWID;
"""


def rewrite_as_version_1(path: Path, *, with_references: bool = True) -> None:
    """Without references, it is the file of a release that merged only an object's name."""
    with Catalog(path) as catalog:
        state = SyncState(catalog.database)
        listed, synced = state.entries(each.cid for each in catalog.contents(with_own=True)), state.synchronized()
    with closing(sqlite3.connect(path)) as db, db:
        db.executescript(_TABLES + f"PRAGMA user_version = {4 if with_references else 1}")
        for cid, entry in listed.items():
            db.execute("INSERT INTO promises VALUES (?, ?)", (cid, entry.promised_ms))
            if entry.references and with_references:
                db.execute("INSERT INTO refs VALUES (?, ?)", (cid, encode(entry.references)))
                db.execute("INSERT INTO ref_dates VALUES (?, ?)", (cid, encode(entry.promises)))
        db.execute("DELETE FROM synced WHERE substr(key, 1, 1) IN (?, ?)", (OBJECT_KEY, REMOVED_KEY))
        for key, raw in synced.items():
            if key.startswith(OBJECT_KEY):
                row = VERSION_1_KEY + key[1:], encode(entry_in(raw)), key[1:] not in listed
                db.execute("INSERT INTO synced VALUES (?, ?, ?)", row)
