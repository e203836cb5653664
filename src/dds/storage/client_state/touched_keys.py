"""Tracks the catalog keys that may differ from the network's, so that a synchronization does not read every object.

Triggers fill the table `touched`. They exist only in a catalog that has been synchronized, and a rebuilt file has none
until then. Source: docs/spec/catalog.md.
"""

from __future__ import annotations

from typing import Final

from dds.storage.disk.database import Database
from dds.wire.catalog import OBJECT_KEY, PINS_KEY, PRIVATE_NAME_KEY, REMOVED_KEY, SECRET_KEY

_CONTENT, _NAME = f"x'{OBJECT_KEY.hex()}', {{row}}.cid", f"x'{PRIVATE_NAME_KEY.hex()}', {{row}}.name"
_KEYS: Final = {  # for each table that a value depends on, the kind and the rest of a row's key
    **dict.fromkeys(("contents", "tiers", "moves", "needs", "keeps", "privates", "partials"), _CONTENT),
    **dict.fromkeys(("wanted", "versions"), _CONTENT),
    "removed_ids": f"x'{REMOVED_KEY.hex()}', {{row}}.id",
    "pins": f"x'{PINS_KEY.hex()}', {{row}}.segment",
    "guarded": _NAME,
    "secrets": f"x'{SECRET_KEY.hex()}', {{row}}.name",
    **dict.fromkeys(("synced", "tombstones"), "substr({row}.key, 1, 1), substr({row}.key, 2)"),
}
_ALL: Final = " UNION ".join(
    f"SELECT {_KEYS[table].format(row=table)} FROM {table}"  # noqa: S608 - our own names
    for table in ("contents", "guarded", "synced", "pins", "tombstones", "secrets", "removed_ids")
)


def touched_keys(db: Database) -> list[bytes]:
    """Return all keys if changes are not tracked yet. Call it inside an operation."""
    return [kind + rest for kind, rest in db.execute("SELECT * FROM touched" if is_tracked(db) else _ALL)]


def is_tracked(db: Database) -> bool:
    return db.execute("SELECT 1 FROM sqlite_master WHERE type = 'trigger' AND name = 'versions_delete'").fetchone() is not None


def set_touched(db: Database, keys: list[bytes]) -> None:
    """Record that only these keys differ, and track changes from now on. Call it in the transaction that compared them."""
    if not is_tracked(db):
        db.execute("DROP TABLE IF EXISTS touched")  # a rebuild copies tables, but not triggers
        db.execute("CREATE TABLE touched(kind BLOB, rest BLOB, PRIMARY KEY(kind, rest)) WITHOUT ROWID")
        for table, key in _KEYS.items():
            for event, row in (("INSERT", "new"), ("UPDATE", "new"), ("DELETE", "old")):
                db.execute(
                    f"CREATE TRIGGER IF NOT EXISTS {table}_{event.lower()} AFTER {event} ON {table} "  # noqa: S608 - our names
                    f"BEGIN INSERT INTO touched VALUES ({key.format(row=row)}) ON CONFLICT DO NOTHING; END"
                )
    db.execute("DELETE FROM touched")
    db.executemany("INSERT INTO touched VALUES (?, ?)", [(key[:1], key[1:]) for key in keys])
