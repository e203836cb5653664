"""The history in a bucket index against a plain model, what a restore leaves private, and what undo adds to the rent."""

from __future__ import annotations

import random
from functools import partial

import pytest

from dds.primitives.errors import UnsupportedVersion
from dds.primitives.units import MIB
from dds.protocol.buckets import compaction
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.compaction import packs_to_compact
from dds.protocol.buckets.history import History
from dds.protocol.buckets.restoring import Planner, Selection
from dds.protocol.buckets.salvage import reconcile, without_regressions
from dds.protocol.buckets.short_commits import expand, shorten
from dds.wire import buckets as wire
from dds.wire.buckets import Commit, Pack, ShortCommit
from tests.unit.protocol.test_buckets import ENTRY, ETAG, commit, data
from tests.unit.protocol.test_buckets import index as index


def restore(change, selection):
    plan = Planner(change, (), selection, 0, lambda piece: False).plan()
    for each in plan.packs.items():
        change.restore_pack(*each)
    for each in plan.buckets.items():
        change.restore_bucket(*each)
    for each in plan.versions:
        change.restore(each.bucket, each.key, each.found, each.pieces)
    return plan


def prepared(index, work, now_ms):
    work(change := Transaction(index, now_ms))
    return Commit(change.changes)


def test_every_moment_comes_back_exactly_and_newer_keys_stay(index):
    log = []
    rng = random.Random(1)
    view = History(index)
    moments = {1: {}}

    def step(change: Transaction):
        key = rng.choice(["k", "k1", "k/1", "é"])
        held = dict(change.list("a").items)
        match rng.randrange(7):
            case 0:
                change.put("a", key, data(rng.randbytes(8)), ETAG, {}, None)
            case 1 if held:
                change.copy(rng.choice([*held.values()]), "a", key, {}, None)
            case 2 if key in held:
                change.set_meta("a", key, {"tag": str(rng.random())})
            case 3:
                change.forget_packs([content for content, pack in change.packs().items() if not pack.live])
            case 4:
                selection = Selection("a", at_ms=rng.choice([*moments]))
                restore(change, selection)
                assert dict(change.list("a").items) == held | moments[selection.at_ms]
                assert not restore(change, selection).versions
            case _:
                change.delete("a", [key], None)

    for now_ms in range(2, 150):
        for _ in range(3):
            full = prepared(index, step, now_ms)
            log.append(wire.commit_of(b"secret", wire.seal(b"secret", bytes(16), shorten(index, full, now_ms, 0))))
            assert expand(index, log[-1]) == (full.changes, [])
            index.apply(full.changes, {})
        moments[now_ms] = dict(view.list("a").items)
        assert not reconcile(index, lambda *_: True).changes

    assert sum(isinstance(each, ShortCommit) for each in log) > 20
    rows = index.scan(b"", b"\xff", 10_000)
    for start in range(0, len(log), 37):  # a snapshot replays the log over what it has
        for each in log[start:]:
            changes, missing = expand(index, each)
            assert not missing
            index.apply(changes, {})
        assert index.scan(b"", b"\xff", 10_000) == rows


def put(name):
    return lambda change: change.put("a", "k", data(name), ETAG, {}, None)


def delete(change):
    change.delete("a", ["k"], None)


def test_a_short_commit_names_only_recent_history_and_is_never_skipped_silently(index):
    commit(index, put(b"first"), 1)
    commit(index, delete, 2)
    full = prepared(index, partial(restore, selection=Selection("a")), 3)
    assert shorten(index, full, 3, since_ms=2) == full
    short = shorten(index, full, 3, since_ms=1)
    with pytest.raises(UnsupportedVersion):  # as an older release reads it
        wire.unseal(b"secret", Commit, wire.seal(b"secret", bytes(16), short))
    pruned = dict.fromkeys(short.versions)
    assert not without_regressions(index, pruned, {})
    index.apply(pruned, {})
    assert expand(index, short) == (short.changes, ["1 of the rows that a restore has brought back"])


@pytest.mark.parametrize("is_commit", [False, True])
def test_a_repair_does_not_take_a_restored_version_for_an_outdated_one(index, is_commit):
    first = prepared(index, put(b"first"), 1).changes
    index.apply(first, {})
    commit(index, put(b"ruined"), 2)
    restored = prepared(index, partial(restore, selection=Selection("a", at_ms=1)), 3).changes
    assert wire.object_key("a", "k") not in without_regressions(index, first, {}, is_commit=is_commit)
    assert wire.object_key("a", "k") in without_regressions(index, restored, {}, is_commit=is_commit)


def test_a_restore_by_a_fast_clock_does_not_hide_the_next_deletion(index):
    undo = partial(restore, selection=Selection("a"))
    for now_ms, work in (1, put(b"first")), (2, delete), (100, undo), (4, delete):
        commit(index, work, now_ms)
    assert History(index).removed("a", "k", 0).removed_ms == 4
    assert len(commit(index, undo, 5).versions) == 1


@pytest.mark.parametrize("public", [False, True])
def test_a_purged_bucket_comes_back_private_unless_asked(index, public):
    grants = {"acl": b"public-read", "policy": b"{}"}
    commit(index, lambda change: change.configure_bucket("a", {"cors": b"*", **grants}))
    for key in "in/1", "out":
        commit(index, lambda change, key=key: change.put("a", key, data(key.encode()), ETAG, {"acl": "public-read"}, None))
    commit(index, lambda change: (change.delete("a", ["in/1", "out"], None), change.delete_bucket("a")), 2)
    commit(index, partial(restore, selection=Selection("a", "in/", public=public)), 3)
    view = History(index)
    assert view.bucket("a").settings == {"cors": b"*", **(grants if public else {})}
    assert [(key, "acl" in found.meta) for key, found in view.list("a").items] == [("in/1", public)]


def rent_per_live_byte(notice_days):
    """Of a pack that loses 1 % of its live bytes a day, until it is compacted."""
    size = 16 * MIB
    days = [size]
    while not packs_to_compact({b"": Pack(size, live := days[-1] * 99 // 100, ENTRY)}, 10):
        days.append(live)
    return round(size * (len(days) + notice_days) / sum(days), 2)


def test_with_a_notice_period_later_compaction_costs_less(monkeypatch):
    assert rent_per_live_byte(14) == 1.62
    monkeypatch.setattr(compaction, "DEAD_PERCENT_MAX", 25)
    assert rent_per_live_byte(14) == 1.70
