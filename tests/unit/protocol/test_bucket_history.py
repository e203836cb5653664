"""The history in a bucket index against a plain model, what a restore leaves private, and what undo adds to the rent."""

from __future__ import annotations

import random
from functools import partial

import pytest

from dds.primitives.units import MIB
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.compaction import packs_to_compact
from dds.protocol.buckets.history import History
from dds.protocol.buckets.restoring import Planner, Selection
from dds.protocol.buckets.salvage import reconcile
from dds.wire.buckets import Pack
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


def test_every_moment_comes_back_exactly_and_newer_keys_stay(index):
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
            commit(index, step, now_ms)
        moments[now_ms] = dict(view.list("a").items)
        assert not reconcile(index, lambda *_: True).changes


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


def rent_per_live_byte(notice_days, *, has_notice):
    """Of a pack that loses 1 % of its live bytes a day, until it is compacted."""
    size = 16 * MIB
    days = [size]
    while not packs_to_compact({b"": Pack(size, live := days[-1] * 99 // 100, ENTRY)}, 10, has_notice=has_notice):
        days.append(live)
    return round(size * (len(days) + notice_days) / sum(days), 2)


def test_with_a_notice_period_later_compaction_costs_less():
    assert rent_per_live_byte(0, has_notice=False) == 1.15
    assert rent_per_live_byte(14, has_notice=False) == 1.70
    assert rent_per_live_byte(14, has_notice=True) == 1.62
