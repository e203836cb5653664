"""A synchronization compares only what has changed, and misses no change."""

import sqlite3
from contextlib import closing

import pytest

from dds.primitives.cid import cid_of
from dds.protocol.references import Role, stated
from dds.protocol.tiering import Tier
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.daemon_records import Private
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import Need
from dds.wire.catalog import REMOVED_KEY, Root
from dds.wire.histories import HISTORY_ID_BYTES, Run, VersionNote

ROOT, POST = Root(b"generation"), cid_of(b"0")


def add(catalog, numbers):
    for number in numbers:
        catalog.add_content(ContentNote(cid := cid_of(b"%d" % number), "post", 1, "standard", "file", 1))
        catalog.terms.set_needs(cid, {bytes(32): Need(1, 10, 16)})
        catalog.terms.note_end(cid, 100, 1)


def synchronize(catalog):
    state = SyncState(catalog.database)
    state.apply(ROOT, {}, {}, is_complete=False)
    state.begin(changes := state.pending())
    state.commit(ROOT, changes)
    state.has_unchecked()
    catalog.keeping.note_checked(key[1:] for key in changes)
    state.own(), state.last_end_ms(1000)
    return changes


def drop_triggers(catalog):
    with closing(sqlite3.connect(catalog.path, isolation_level=None)) as db:
        for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'trigger'").fetchall():
            db.execute(f"DROP TRIGGER {name}")


def test_every_kind_of_change_is_sent_once_even_after_a_rebuild_has_lost_the_triggers(tmp_path):
    def rename(name):
        catalog.add_reference(POST, stated(Role.PUT, name), instead_of=catalog.content(POST).name)

    def rebuild_and_rename():
        drop_triggers(catalog)
        rename("after a rebuild")

    with Catalog(tmp_path / "catalog.sqlite") as catalog:
        for change in (
            lambda: add(catalog, [0]),
            lambda: rename("renamed"),
            rebuild_and_rename,
            lambda: catalog.wanted.promise({POST: 10**12}),
            lambda: catalog.terms.set_needs(POST, {b"\x01" * 32: Need(1, 10, 16)}),
            lambda: catalog.care.note_private(POST, Private(b"salt", "file", 1)),
            lambda: catalog.care.note_partial(POST, 1),
            lambda: catalog.note_move(POST, Tier("hot"), 5, ()),
            lambda: catalog.histories.write(POST, VersionNote(bytes(HISTORY_ID_BYTES), "after a rebuild", 1, (Run(1),))),
            lambda: catalog.forget_content(POST),
            lambda: catalog.care.guard("diary"),
            SyncState(catalog.database).reset,
        ):
            change()
            assert [len(synchronize(catalog)) for _ in range(2)] == [1, 0]


def test_an_observed_end_is_not_sent(tmp_path):
    with Catalog(tmp_path / "catalog.sqlite") as catalog:
        add(catalog, [0])
        synchronize(catalog)
        for end_ms in (10**12, 10**11):
            catalog.terms.note_end(POST, end_ms, 1)
            assert not synchronize(catalog)


def test_the_id_of_a_removed_reference_is_sent_once_even_after_a_rebuild(tmp_path):
    with Catalog(tmp_path / "catalog.sqlite") as catalog:
        add(catalog, [0])
        synchronize(catalog)
        (record,), state = catalog.wanted.of(POST), SyncState(catalog.database)
        catalog.forget_content(POST)
        tracked = state.pending(with_pins=True)
        drop_triggers(catalog)
        assert tracked[REMOVED_KEY + record.id] == b"" and state.pending(with_pins=True) == tracked
        state.commit(ROOT, tracked)
        add(catalog, [1])
        assert len(state.pending(with_pins=True)) == 1


def test_synchronizing_a_post_takes_as_many_steps_in_a_large_catalog_as_in_a_small_one(tmp_path):
    def steps_among(others):
        with Catalog(tmp_path / f"{others}.sqlite") as catalog:
            catalog.database.batch("filling", lambda: add(catalog, range(others)))
            synchronize(catalog)
            steps = []
            catalog.database._connection.set_progress_handler(lambda: steps.append(1), 1)
            add(catalog, [-1])
            assert len(synchronize(catalog)) == 1
            return len(steps)

    assert steps_among(1000) < 1.1 * steps_among(10)


def test_a_batch_that_fails_records_nothing(tmp_path):
    with Catalog(tmp_path / "catalog.sqlite") as catalog:
        with pytest.raises(TypeError):
            catalog.database.batch("filling", lambda: add(catalog, [0, "not a number"]))
        add(catalog, [1])
        assert len(catalog.contents()) == len(catalog.terms.ends()) == 1
