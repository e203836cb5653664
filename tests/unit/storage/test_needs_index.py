"""The index from segments to objects agrees with a scan, whoever wrote the catalog, and a lookup reads only its own rows."""

import random
import sqlite3
from contextlib import closing

import pytest

from dds.protocol.listings import converted
from dds.protocol.tiering import Tier
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import Kept, Need, pack_needs
from dds.wire.catalog import VERSION_1_KEY, Entry, Root, encode

SEGMENTS = [bytes([number]) * 32 for number in range(5)]
NEED = Need(1, 2, 3)


def put(catalog, cid, segments, put_ms=1):
    catalog.add_content(ContentNote(cid, "name", 1, "standard", "file", put_ms))
    if segments is not None:
        catalog.terms.set_needs(cid, dict.fromkeys(segments, NEED))


def assert_agrees_with_a_scan(catalog):
    needs = catalog.terms.needs()
    users, unknown = catalog.terms.users(SEGMENTS)
    assert {at: sorted(each) for at, each in users.items()} == {
        at: sorted(cid for cid in needs if at in needs[cid]) for at in SEGMENTS
    }
    assert set(unknown) == {note.cid for note in catalog.contents()} - needs.keys()
    assert catalog.terms.needed(SEGMENTS) == {at for each in needs.values() for at in each}


def drop_triggers(path):
    """Leave the file as a rebuild by an older release does, with a row lost."""
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'trigger'").fetchall():
            db.execute(f"DROP TRIGGER {name}")
        db.execute("DELETE FROM segment_users WHERE segment = ?", (SEGMENTS[0],))
        db.execute("PRAGMA user_version = 1")


@pytest.fixture
def path(tmp_path):
    with Catalog(tmp_path / "catalog") as catalog:
        put(catalog, b"a", SEGMENTS[:3])
        put(catalog, b"b", None)
        put(catalog, b"c", [])
    return catalog.path


def test_the_index_follows_every_write(path):
    rng = random.Random(1)

    def change(cid, at_ms, segments):
        packed = pack_needs({each: Need(rng.randrange(1, 4), 2, 3) for each in segments})
        rng.choice(
            [
                lambda: put(catalog, cid, segments, at_ms),
                lambda: put(catalog, cid, None, at_ms),
                lambda: catalog.note_move(cid, Tier("archive"), at_ms, ()),
                lambda: catalog.forget_content(cid),
                lambda: older.execute("REPLACE INTO needs VALUES (?, ?, 0, ?)", (cid, at_ms, packed)),
                lambda: older.execute("UPDATE needs SET segments = ?, put_ms = ? WHERE cid = ?", (packed, at_ms, cid)),
                lambda: older.execute("UPDATE contents SET put_ms = ? WHERE cid = ?", (at_ms, cid)),
                lambda: older.execute("DELETE FROM moves WHERE cid = ?", (cid,)),
                lambda: older.execute("DELETE FROM needs WHERE cid = ?", (cid,)),
            ]
        )()

    with Catalog(path) as catalog, closing(sqlite3.connect(path, isolation_level=None)) as older:
        older.execute("PRAGMA synchronous = OFF")
        for _ in range(500):
            change(rng.choice([b"a", b"b", b"c"]), rng.randrange(1, 3), rng.sample(SEGMENTS, rng.randrange(4)))
            assert_agrees_with_a_scan(catalog)


def test_a_file_without_the_triggers_is_indexed_again(path):
    drop_triggers(path)
    with Catalog(path) as catalog:
        assert_agrees_with_a_scan(catalog)


def test_lookups_and_removals_do_not_read_the_other_objects_of_a_pack(path):
    def steps_with(count):
        catalog.database.batch("filling", lambda: [put(catalog, b"%d" % each, SEGMENTS[4:]) for each in range(count)])
        steps = []
        catalog.database.execute("SELECT 1").connection.set_progress_handler(lambda: steps.append(1), 1)
        assert catalog.terms.needed(SEGMENTS[3:]) == {SEGMENTS[4]}
        assert catalog.terms.users(SEGMENTS[:1]) == ({SEGMENTS[0]: [b"a"]}, [b"b"])
        catalog.forget_content(b"5")
        return len(steps)

    with Catalog(path) as catalog:
        assert steps_with(10) >= steps_with(500)


@pytest.mark.parametrize("usual", ["standard", "archive"])
def test_the_last_forecast_of_another_class_than_the_catalogs_is_found_among_many(tmp_path, usual):
    def fill():
        catalog.add_content(ContentNote(b"own", "catalog/head", 1, "standard", "file", 1))
        for number, class_name in enumerate([*[usual] * 600, "archive", "standard"]):
            catalog.add_content(ContentNote(cid := number.to_bytes(2), "post", 1, class_name, "file", 1))
            catalog.terms.note_end(cid, 5, 1)
            catalog.terms.note_kept({cid: Kept(number)})

    with Catalog(tmp_path / "catalog") as catalog:
        catalog.database.batch("filling", fill)
        assert SyncState(catalog.database).last_end_ms(1000) == 600


@pytest.mark.parametrize(("put_ms", "vacated"), [(3, SEGMENTS[3:]), (2, [])])
def test_a_later_put_with_unknown_needs_vacates_the_other_homes_copy(path, put_ms, vacated):
    theirs = Entry("name", 1, "standard", "file", 2, needs=pack_needs(dict.fromkeys(SEGMENTS[3:], NEED)))
    with Catalog(path) as catalog:
        put(catalog, b"b", None, put_ms)
        SyncState(catalog.database).apply(
            Root(bytes(8)), converted({VERSION_1_KEY + b"b": encode(theirs)}), {}, is_complete=True
        )
        assert catalog.keeping.vacated() == {each: {b"b"} for each in vacated}  # they wait until that object is paid for
