"""Indexes the catalog's table `needs` by segment, so that a question about one segment does not read every object.

    segment_users   per segment in a row of `needs`, current or not: the stripes and shape needed, and the object
    unknown_needs   per listed object without a current row in `needs`

Triggers maintain both.
"""
# ruff: noqa: S608 - all statements are built from this module's own text

from __future__ import annotations

from typing import Final

from dds.primitives.ids import ID_BYTES
from dds.storage.disk.database import Database
from dds.wire.catalog import NEED

MOVED: Final = "coalesce((SELECT moved_ms FROM moves WHERE moves.cid = contents.cid), 0)"
IS_CURRENT: Final = f"needs.cid = contents.cid AND needs.put_ms = contents.put_ms AND needs.moved_ms = {MOVED}"

_ITEM: Final = f"substr({{0}}, at, {ID_BYTES}) AS segment, substr({{0}}, at + {ID_BYTES}, {NEED.size - ID_BYTES})"
_UNKNOWN: Final = f"SELECT cid FROM contents WHERE NOT EXISTS (SELECT 1 FROM needs WHERE {IS_CURRENT})"
_USERS: Final = f"""
WITH RECURSIVE item(cid, at, size) AS (
    SELECT cid, 1, length(segments) FROM needs WHERE length(segments)
    UNION ALL SELECT cid, at + {NEED.size}, size FROM item WHERE at + {NEED.size} < size
) SELECT {_ITEM.format("segments")}, cid FROM item CROSS JOIN needs USING(cid)
"""
_TABLES: Final = {"segment_users": ("segment, need, cid", _USERS), "unknown_needs": ("cid", _UNKNOWN)}


def reindex(db: Database) -> None:
    """Fill the tables of an older or rebuilt catalog. Call it inside a transaction."""
    for table, (columns, rows) in _TABLES.items():
        db.execute(f"DROP TABLE {table}")  # a DELETE would record every object as having left its segments
        db.execute(f"CREATE TABLE {table}({columns}, PRIMARY KEY({columns})) WITHOUT ROWID")
        db.execute(f"INSERT OR IGNORE INTO {table} {rows} ORDER BY 1")


def _triggers() -> dict[str, tuple[str, str]]:
    add = f"INSERT OR IGNORE INTO segment_users {items('new')};"
    drop = f"DELETE FROM segment_users WHERE (segment, need, cid) IN ({items('old')});"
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


def items(row: str) -> str:
    """Select the rows of `segment_users` for a trigger's row of `needs`."""
    size = f"length({row}.segments)"
    offsets = f"SELECT 1 WHERE {size} UNION ALL SELECT at + {NEED.size} FROM item WHERE at + {NEED.size} < {size}"
    item = _ITEM.format(f"{row}.segments")
    return f"SELECT {item}, {row}.cid AS cid FROM (WITH RECURSIVE item(at) AS ({offsets}) SELECT at FROM item)"


SCHEMA: Final = (
    *(f"CREATE TABLE IF NOT EXISTS {name}({key}, PRIMARY KEY({key})) WITHOUT ROWID" for name, (key, _) in _TABLES.items()),
    *(f"CREATE TRIGGER IF NOT EXISTS {name} {event} BEGIN {body} END" for name, (event, body) in _triggers().items()),
)
