"""The databases of every stored home get today's schema when they are opened: completely, once, or not at all."""

import sqlite3
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from dds.primitives.cid import cid_of
from dds.primitives.errors import ConfigError, DDSError
from dds.protocol.catalog import promised_ms, references_of
from dds.protocol.listings import converted, references_in
from dds.protocol.references import Role, stated
from dds.storage.client_state import schema
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.sync_state import SyncState
from dds.storage.disk import database
from dds.storage.disk.database import Database
from dds.storage.node_state import head_store, log_store, provider_index, unassigned
from dds.wire.catalog import Entry, Root, decode_promises, decode_several
from tests.support.archives import extract
from tests.support.repository import ROOT
from tests.support.storage.version_1 import rewrite_as_version_1

HOMES = sorted((ROOT / "tests/homes").glob("*.tar.xz"))
LAYOUTS = {
    "catalog.sqlite": schema.LAYOUT,
    "heads.sqlite": head_store._LAYOUT,
    "logs.sqlite": log_store._LAYOUT,
    "providers.sqlite": provider_index._LAYOUT,
    "unassigned.sqlite": unassigned._LAYOUT,
}
REPLACED = {"sources", "looks", "touched_notes", "earlier_sources", "checked_sources", "preserved", "kept_salts", "versions"}
CONVERTED = {"refs", "ref_dates", "promises", "synced", "unused"}  # of a catalog


def rows(path, query):
    with closing(sqlite3.connect(path)) as db:
        return set(db.execute(query))


def tables(path):
    names = rows(path, "SELECT name FROM sqlite_master WHERE type = 'table'")
    return {name: rows(path, f"SELECT * FROM {name}") for (name,) in names}


def declared(path):
    columns = "SELECT m.name, c.name FROM sqlite_master m, pragma_table_info(m.name) c"
    return rows(path, "SELECT type, name FROM sqlite_master WHERE sql IS NOT NULL") | rows(path, columns)


@pytest.fixture
def old_catalog(tmp_path):
    extract(ROOT / "tests/homes/b24e41f2.tar.xz", tmp_path)
    return tmp_path / "home/catalog.sqlite"


@pytest.mark.parametrize("archive", HOMES, ids=lambda path: path.name)
def test_each_database_gets_the_schema_of_a_new_one_and_keeps_its_rows(archive: Path, tmp_path):
    extract(archive, tmp_path / "old")
    found = [path for name in LAYOUTS for path in (tmp_path / "old").rglob(name)]
    assert found
    for path in found:
        layout, before = LAYOUTS[path.name], tables(path)
        for each in (path, new := tmp_path / path.name):
            Database(each, layout).close()
        assert declared(path) >= declared(new) and rows(path, "PRAGMA user_version") == {(layout.version,)}
        after = tables(path)
        kept = before.keys() - REPLACED - (CONVERTED if path.name == "catalog.sqlite" else set())
        assert {name for name in kept if not after[name] >= before[name]} == set(), path


@pytest.mark.parametrize("archive", HOMES, ids=lambda path: path.name)
def test_each_object_keeps_its_references_and_no_date_gets_earlier(archive: Path, tmp_path):
    extract(archive, tmp_path)
    paths = list(tmp_path.rglob("catalog.sqlite"))
    assert paths
    for path in paths:
        before = tables(path)
        several, dates, promises, ends, synced = (
            {row[0]: row[column] for row in before.get(name, ())}
            for name, column in (("refs", 1), ("ref_dates", 1), ("promises", 1), ("ends", 2), ("synced", 1))
        )
        with Catalog(path) as catalog:
            state = SyncState(catalog.database)
            assert state.synchronized() == converted(synced)
            for cid, *columns, _ in before["contents"]:
                lists = {"references": decode_several(several.get(cid)), "promises": decode_promises(dates.get(cid))}
                old = Entry(*columns, ends_ms=ends.get(cid), promised_ms=promises.get(cid, 0), **lists)
                expected, found = references_of(old), references_in(catalog.wanted.of(cid))
                assert [each._replace(until_ms=0) for each in found] == [each._replace(until_ms=0) for each in expected]
                assert all(now.until_ms >= was.until_ms for now, was in zip(found, expected, strict=True))
                assert catalog.wanted.promised([cid]).get(cid, 0) >= promised_ms(old)


def test_the_unused_segments_of_release_0_4_are_vacated(tmp_path):
    extract(ROOT / "tests/homes/68cee4a2.tar.xz", tmp_path)
    path = tmp_path / "home/catalog.sqlite"
    replaced = b"r" * 32
    unlisted = b"u" * 32
    content = cid_of(b"put again")
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("DELETE FROM unused")
        db.executemany("INSERT INTO unused VALUES (?, ?, ?, 1)", [(replaced, content, 0), (unlisted, None, 5000)])
    with Catalog(path) as catalog:
        assert catalog.keeping.vacated() == {replaced: {content}, unlisted: set()}
        assert catalog.keeping.due(4999) == {replaced}
        assert catalog.keeping.due(5000) == {replaced, unlisted}
    assert "unused" not in tables(path)


def test_a_migration_that_is_interrupted_at_any_statement_changes_nothing(old_catalog, monkeypatch):
    before, connect = (tables(old_catalog), declared(old_catalog)), database.connect

    def failing(path):
        db, statements = connect(path), count()
        db.set_trace_callback(lambda text: db.in_transaction and next(statements) == last and db.interrupt())
        return db

    monkeypatch.setattr(database, "connect", failing)
    last = 0
    while True:
        try:
            Catalog(old_catalog).close()
            break
        except DDSError:
            assert (tables(old_catalog), declared(old_catalog)) == before
            last += 7
    assert last > 100
    assert tables(old_catalog)["versions"] and tables(old_catalog)["contents"] == before[0]["contents"]


@pytest.mark.parametrize("cause", ["read-only", "full"])
def test_an_older_catalog_that_cannot_be_written_is_read_from_a_migrated_copy(old_catalog, monkeypatch, cause):
    before, connect = tables(old_catalog), database.connect

    def full(path):
        db = connect(path)
        db.execute("PRAGMA max_page_count = 1")
        return db

    def refuse(path):
        raise PermissionError(13, "Permission denied")

    with monkeypatch.context() as patch:
        patch.setattr(database, *(("connect", full) if cause == "full" else ("touch", refuse)))
        with Catalog(old_catalog) as catalog:
            seen = catalog.contents(), catalog.terms.needs(), catalog.terms.ends()
            with pytest.raises(ConfigError, match="not writable"):
                catalog.check_writable()
            with pytest.raises(DDSError):
                catalog.add_content(ContentNote(cid_of(b"new"), "new", 1, "standard", "file", 1))
    assert tables(old_catalog) == before
    with Catalog(old_catalog) as catalog:
        assert seen[0] and seen == (catalog.contents(), catalog.terms.needs(), catalog.terms.ends())


def test_references_that_a_release_did_not_merge_are_not_sent_as_removed(tmp_path):
    path, note = tmp_path / "catalog.sqlite", ContentNote(cid_of(b"twice"), "one", 1, "standard", "file", 1)
    with Catalog(path) as catalog:
        for name in ("one", "two"):
            catalog.add_content(note, references=[stated(Role.PUT, name, "")])
        state = SyncState(catalog.database)
        state.commit(Root(b"generation"), state.pending())
    rewrite_as_version_1(path, with_references=False)
    with Catalog(path) as catalog:
        assert {each.name for each in catalog.references(note.cid)} == {"one", "two"}
        assert not SyncState(catalog.database).pending(with_pins=True)


def test_damaged_values_do_not_stop_the_migration(old_catalog):
    listed = tables(old_catalog)["contents"]
    with closing(sqlite3.connect(old_catalog)) as db:
        db.executescript("UPDATE synced SET value = x'c1'; UPDATE tombstones SET value = x'c1'")
    with Catalog(old_catalog) as catalog:
        assert tables(old_catalog)["contents"] == listed and catalog.contents()
        assert not SyncState(catalog.database).synchronized()
