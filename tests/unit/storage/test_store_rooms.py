"""A room takes quota and no disk, and stays a room through compaction, a lost index and the trash."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from dds.primitives.errors import DiskFullError, LimitError, NotFoundError
from dds.primitives.units import KIB, MIB
from dds.protocol.erasure import REWRITE_MS
from dds.storage.fragments import packs
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.fsck import fsck
from dds.storage.fragments.reader import HoldKey
from dds.wire.rooms import Room
from tests.support.storage.store_kit import (
    OWNER,
    SMALL,
    UPLOAD,
    Clock,
    compact_all,
    content_of,
    let_pass,
    open_store,
    raw_of,
    segment_of,
    sweep_all,
)

ROOM = Room(b"k" * 32, 256 * KIB)
FILLER = [content_of(1, MIB), content_of(2)]  # a file of its own, and one in a pack
ANCHOR, SIZE = segment_of(FILLER), sum(map(len, FILLER))
HOLD = HoldKey(ANCHOR.segment_id, ANCHOR.root(), 0)


def commit(store: FragmentStore, room: Room | None) -> None:
    if room is None:
        store.stage_many(UPLOAD, OWNER, FILLER)
    assert store.commit(UPLOAD, OWNER, ANCHOR, raw_of(ANCHOR), 0, room=room).fragment_bytes == SIZE


def held(store: FragmentStore) -> tuple[Room | None, int, int]:
    return store.room(HOLD), store.stats().committed_bytes, store.stats().room_bytes


@pytest.mark.parametrize("is_converted", [False, True])
def test_a_room_survives_compaction_and_a_lost_index_and_ends_with_the_trash(tmp_path: Path, is_converted: bool) -> None:
    clock = Clock()
    with open_store(tmp_path, clock=clock) as store:
        commit(store, None if is_converted else ROOM)
        for number in range(40):  # garbage, behind which the conversion lies in a later pack
            store.stage(bytes(16), OWNER, content_of(f"garbage {number}", 7 * KIB))
        store.abort(bytes(16), OWNER)
        assert store.drop_filler(HOLD, ROOM, SIZE) == is_converted
        sweep_all(store)
        assert compact_all(store) and held(store) == (ROOM, 0, SIZE)
        assert not [path for path in store.home.frags.rglob("*") if path.is_file()]
    assert fsck(tmp_path).clean
    for index in tmp_path.glob("index.db*"):
        index.unlink()
    with open_store(tmp_path, clock=clock) as store:
        assert held(store) == (ROOM, 0, SIZE) and store.holding([ANCHOR.segment_id]) == [[0]]
        store.release(ANCHOR.segment_id, 0)
        assert store.restore(HOLD) and held(store) == (ROOM, 0, SIZE)
        store.release(ANCHOR.segment_id, 0)
        let_pass(store, clock, SMALL.trash_window_ms + 1)
        sweep_all(store)
        assert held(store) == (None, 0, 0)


def rewrite(store: FragmentStore, clock: Clock) -> None:
    let_pass(store, clock, REWRITE_MS + 1)
    compact_all(store)


def test_a_year_of_rewrites_does_not_grow_the_record_of_a_room(tmp_path: Path) -> None:
    clock = Clock()
    with open_store(tmp_path, clock=clock) as store:
        commit(store, ROOM)
        first = store.log.current
        size_bytes = store.log.bytes_total
        for _ in range(26):
            rewrite(store, clock)
            assert store.log.bytes_total <= 2 * size_bytes
        assert store.log.numbers[0] > first + 10 and held(store) == (ROOM, 0, SIZE)


def test_a_pack_stays_until_its_rewritten_record_is_accepted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock()
    with open_store(tmp_path, clock=clock) as store:
        commit(store, ROOM)
        first = store.log.current
        compact_all(store)
        with monkeypatch.context() as patched:
            patched.setattr(packs, "BODY_BYTES_MAX", 1)
            with pytest.raises(LimitError):
                rewrite(store, clock)
        rewrite(store, clock)
        assert store.log.numbers[0] > first
        assert [raw for raw, _ in store.segment(ANCHOR.segment_id)] == [raw_of(ANCHOR)]
    assert fsck(tmp_path).clean


def test_rooms_fill_the_quota(tmp_path: Path) -> None:
    with open_store(tmp_path, config=replace(SMALL, capacity_bytes=2 * MIB)) as store:
        for _ in range(2):
            commit(store, ROOM)
        assert store.stats().free_bytes < MIB
        other = segment_of(FILLER, "other")
        with pytest.raises(DiskFullError):
            store.commit(UPLOAD, OWNER, other, raw_of(other), 0, room=ROOM)
        with pytest.raises(DiskFullError):
            store.stage(UPLOAD, OWNER, FILLER[0])


def test_no_commit_takes_fragments_away_or_signs_for_those_that_are_not_there(tmp_path: Path) -> None:
    with open_store(tmp_path) as store:
        commit(store, ROOM)
        with pytest.raises(NotFoundError):
            store.commit(UPLOAD, OWNER, ANCHOR, raw_of(ANCHOR), 0)
        commit(store, None)
        commit(store, ROOM)
        assert held(store) == (None, SIZE, 0)
    assert fsck(tmp_path).clean
