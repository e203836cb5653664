"""What a file promises when it is opened, looked at through a connection of its own."""

from __future__ import annotations

import sqlite3
import stat
from contextlib import closing
from pathlib import Path

import pytest

from dds.primitives.errors import ConfigError
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import Durability, connect_read_only, connect_scratch, in_transaction

SCHEMA = "CREATE TABLE one(a); CREATE TABLE two(b);"
FULL, NORMAL = 2, 1  # as SQLite answers


def opened(path: Path, wanted: Durability) -> Database:
    return Database(path, Layout("a test's file", "", wanted, 1, SCHEMA, cache_kib=64))


@pytest.mark.parametrize(("wanted", "synchronous"), [(Durability.DURABLE, FULL), (Durability.LOSABLE, NORMAL)])
def test_a_new_file_is_private_has_its_tables_and_keeps_its_promise(
    tmp_path: Path, wanted: Durability, synchronous: int
) -> None:
    path = tmp_path / "file.sqlite"
    with closing(opened(path, wanted)) as db, closing(opened(path, wanted)) as again:
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        with db.transaction("testing"):
            assert db.execute("PRAGMA journal_mode").fetchone() == ("wal",)
            assert db.execute("PRAGMA synchronous").fetchone() == (synchronous,)
            assert db.execute("PRAGMA fullfsync").fetchone() == (1,)
            db.execute("INSERT INTO two VALUES (7)")
        assert again.run("testing", lambda: again.execute("SELECT b FROM two").fetchone()) == (7,)
        with closing(connect_read_only(path)) as reading, pytest.raises(sqlite3.OperationalError, match="readonly"):
            reading.execute("DELETE FROM two")


def test_an_sqlite_that_is_too_old_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 34, 1))
    with pytest.raises(ConfigError, match=r"SQLite 3\.35 or newer"):
        opened(tmp_path / "file.sqlite", Durability.DURABLE)


def test_what_fails_half_way_leaves_nothing_in_memory_too() -> None:
    with closing(connect_scratch(in_memory=True)) as db:
        db.execute("CREATE TABLE one(a)")

        def half() -> None:
            db.execute("INSERT INTO one VALUES (1)")
            raise KeyError

        with pytest.raises(KeyError):
            in_transaction(db, half)
        assert db.execute("SELECT count(*) FROM one").fetchone() == (0,)
