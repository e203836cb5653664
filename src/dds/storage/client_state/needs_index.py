"""Indexes the catalog's table `needs` by segment, so that a question about one segment does not read every object.

    segment_users   per segment in a row of `needs`, current or not: the stripes and shape needed, and the object
    unknown_needs   per listed object without a current row in `needs`

Triggers maintain both, so they also follow what an older release writes. A file without the triggers is indexed when it is
opened: it is from an older release, or was rebuilt. If it cannot be written, views give the same answers by scanning.
"""
# ruff: noqa: S608 - all statements are built from this module's own text

from __future__ import annotations

import sqlite3
from typing import Final

from dds.primitives.ids import ID_BYTES
from dds.storage.disk.sqlite_file import in_transaction
from dds.wire.catalog import NEED

MOVED: Final = "coalesce((SELECT moved_ms FROM moves WHERE moves.cid = contents.cid), 0)"
IS_CURRENT: Final = f"needs.cid = contents.cid AND needs.put_ms = contents.put_ms AND needs.moved_ms = {MOVED}"
AFTER_SALVAGE: Final = "DROP TRIGGER IF EXISTS users_insert"  # the next opening indexes the salvaged rows

_ITEM: Final = f"substr({{0}}, at, {ID_BYTES}), substr({{0}}, at + {ID_BYTES}, {NEED.size - ID_BYTES})"
_UNKNOWN: Final = f"SELECT cid FROM contents WHERE NOT EXISTS (SELECT 1 FROM needs WHERE {IS_CURRENT})"
_USERS: Final = f"""
WITH RECURSIVE item(cid, at, size) AS (
    SELECT cid, 1, length(segments) FROM needs WHERE length(segments)
    UNION ALL SELECT cid, at + {NEED.size}, size FROM item WHERE at + {NEED.size} < size
) SELECT {_ITEM.format("segments")}, cid FROM item CROSS JOIN needs USING(cid)
"""
_TABLES: Final = {"segment_users": ("segment, need, cid", _USERS), "unknown_needs": ("cid", _UNKNOWN)}


def add_index(db: sqlite3.Connection) -> None:
    """Call at each opening, when the catalog's tables exist."""
    if _is_indexed(db):
        return
    try:
        in_transaction(db, lambda: _build(db))
    except sqlite3.OperationalError:  # a full or read-only disk
        for table, (columns, rows) in _TABLES.items():
            db.execute(f"CREATE TEMP VIEW {table}({columns}) AS {rows}")


def _is_indexed(db: sqlite3.Connection) -> bool:
    return db.execute("SELECT 1 FROM sqlite_master WHERE type = 'trigger' AND name = 'users_insert'").fetchone() is not None


def _build(db: sqlite3.Connection) -> None:
    if _is_indexed(db):  # another process was first
        return
    for table, (columns, rows) in _TABLES.items():
        db.execute(f"DROP TABLE IF EXISTS {table}")  # a rebuild copies tables, but not triggers
        db.execute(f"CREATE TABLE {table}({columns}, PRIMARY KEY({columns})) WITHOUT ROWID")
        db.execute(f"INSERT OR IGNORE INTO {table} {rows} ORDER BY 1")
    for name, (event, body) in _triggers().items():
        db.execute(f"CREATE TRIGGER IF NOT EXISTS {name} {event} BEGIN {body} END")


def _triggers() -> dict[str, tuple[str, str]]:
    add = f"INSERT OR IGNORE INTO segment_users {_items('new')};"
    drop = f"DELETE FROM segment_users WHERE (segment, need, cid) IN ({_items('old')});"
    triggers = {
        "users_replace": ("BEFORE INSERT ON needs", "DELETE FROM needs WHERE cid = new.cid;"),  # REPLACE fires no trigger
        "users_insert": ("AFTER INSERT ON needs", add),
        "users_update": ("AFTER UPDATE OF segments ON needs", drop + add),
        "users_delete": ("AFTER DELETE ON needs", drop),
    }
    for table, columns in (("contents", "put_ms"), ("needs", "put_ms, moved_ms"), ("moves", "moved_ms")):
        for event, row in (("INSERT", "new"), (f"UPDATE OF {columns}", "new"), ("DELETE", "old")):
            body = f"DELETE FROM unknown_needs WHERE cid = {row}.cid; INSERT INTO unknown_needs {_UNKNOWN} AND cid = {row}.cid;"
            triggers[f"unknown_{table}_{event.split()[0].lower()}"] = f"AFTER {event} ON {table}", body
    return triggers


def _items(row: str) -> str:
    """Select the rows of `segment_users` for a trigger's row of `needs`."""
    size = f"length({row}.segments)"
    offsets = f"SELECT 1 WHERE {size} UNION ALL SELECT at + {NEED.size} FROM item WHERE at + {NEED.size} < {size}"
    item = _ITEM.format(f"{row}.segments")
    return f"SELECT {item}, {row}.cid FROM (WITH RECURSIVE item(at) AS ({offsets}) SELECT at FROM item)"
