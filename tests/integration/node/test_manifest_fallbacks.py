"""A publisher's later manifest is served first, and never hides an earlier one whose segments are still held."""

from __future__ import annotations

from dataclasses import replace
from itertools import permutations
from pathlib import Path

import pytest

from dds.node.keep.manifest_keeper import ManifestKeeper
from dds.node.keep.service import NodeService
from dds.node.repair.manifests import hand_on
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.manifest_fallbacks import FALLBACKS_MAX
from dds.storage.fragments.upkeep import Upkeep
from dds.wire.manifest import Body, open_manifest
from dds.wire.pack_manifest import pack_manifest
from tests.e2e.sample_share import CREATOR, Share, make_share
from tests.integration.node.test_manifest_keeper import OURS, STRANGER, Books, commit, from_stranger
from tests.integration.node.test_manifest_sync import sync_of
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import reader, sites
from tests.support.storage.store_kit import SMALL, Clock, let_pass, open_store


def copy(date: int, *also: Share) -> Share:
    """The same object in a segment of its own, and in those of `also`."""
    share = make_share(1000, k=1, m=2, network=NETWORK, seed=100 + date)
    manifest = open_manifest(share.manifest, NETWORK)
    rows = tuple(open_manifest(each.manifest, NETWORK).body.segments[0] for each in (share, *also))
    manifest = replace(manifest, content=OURS.content, created_ms=date, body=Body(rows, manifest.body.runs))
    return replace(share, manifest=manifest.sign(CREATOR, NETWORK))


def served(store: FragmentStore) -> list[int]:
    reply = NodeService(store, STRANGER, NETWORK).content(OURS.content)
    return [open_manifest(raw, NETWORK).created_ms for raw in reply.manifests]


def bare(store: FragmentStore, share: Share) -> NodeService:
    return commit(store, replace(share, manifest=None))


async def two_rounds(keeper: ManifestKeeper) -> list[int]:
    return [await keeper.look_through(), await keeper.look_through()]


def test_an_earlier_manifest_survives_a_rebuilt_index(tmp_path: Path) -> None:
    with open_store(tmp_path / "store") as store:
        for date in (1, 2, 3):
            commit(store, copy(date))
        assert served(store) == [3, 2, 1]
    assert [file.unlink() for file in (tmp_path / "store").glob("index*")]
    with open_store(tmp_path / "store") as store:
        assert served(store) == [3, 2, 1]


@pytest.mark.parametrize("dates", list(permutations((1, 2, 3))))
def test_manifests_may_arrive_in_any_order_and_a_repeat_writes_nothing(tmp_path: Path, dates: tuple[int, ...]) -> None:
    with open_store(tmp_path / "store") as store:
        for share in map(copy, dates):
            (service := bare(store, share)).keep_manifest(share.manifest)
        written = store.log.bytes_total
        assert [service.keep_manifest(copy(date).manifest)[1] for date in (1, 2, 3)] == [False, False, True]
        assert (served(store), store.log.bytes_total) == ([3, 2, 1], written)


def test_a_manifest_is_replaced_only_by_one_that_needs_no_other_segment(tmp_path: Path) -> None:
    with open_store(tmp_path / "store") as store:
        commit(store, copy(1, copy(2)))
        commit(store, copy(2))
        assert served(store) == [2]
        commit(store, copy(3, copy(2)))
        assert served(store) == [3, 2]


def test_many_copies_displace_neither_the_first_one_nor_another_publisher(tmp_path: Path) -> None:
    with open_store(tmp_path / "store") as store:
        for date in range(1, 21):
            service = commit(store, copy(date))
        assert served(store) == [20, *range(FALLBACKS_MAX, 0, -1)]
        store.release(copy(5).record.segment_id, 0)
        commit(store, copy(21))
        assert {1, 20, 21} <= set(served(store)) and 5 not in served(store)
        assert store.query("SELECT count(*) FROM manifests") == [(FALLBACKS_MAX + 1,)]
        service.keep_manifest(raw := from_stranger(copy(2), OURS))
        assert {raw, copy(1).manifest} <= set(service.content(OURS.content).manifests)


def test_a_member_of_several_packs_is_served_from_each(tmp_path: Path) -> None:
    with open_store(tmp_path / "store") as store:
        for share in map(copy, (1, 2, 3)):
            pack = pack_manifest([(open_manifest(share.manifest, NETWORK), share.manifest)])
            bare(store, share).keep_manifest(pack.sign(CREATOR, NETWORK))
        assert served(store) == [3, 2, 1]


async def test_new_holders_get_a_fallback_by_comparing_and_by_handover(tmp_path: Path) -> None:
    async with sites(tmp_path, 3) as nodes, reader(nodes) as network:
        (old, asking, given), segment = nodes, copy(1).record.segment_id
        commit(old.store, copy(1))
        for site in nodes:
            commit(site.store, copy(2))
            bare(site.store, copy(1))
        await sync_of(asking, [old], network).reconcile([segment])
        await hand_on(network, old.store, {segment: [given.node_id]})
        assert served(asking.store) == served(given.store) == [2, 1]


async def test_both_manifests_stay_until_the_last_share_is_gone(tmp_path: Path) -> None:
    with open_store(tmp_path / "store", clock=(clock := Clock())) as store:
        commit(store, copy(1)).keep_manifest(copy(2).manifest)  # as after a compaction
        keeper = ManifestKeeper(store, None)
        store.release(copy(1).record.segment_id, 0)
        assert (await two_rounds(keeper), served(store)) == ([0, 0], [2, 1])
        let_pass(store, clock, SMALL.trash_window_ms)
        Upkeep(store).sweep_step()
        assert await two_rounds(keeper) + await two_rounds(keeper) == [0, 1, 1, 0]
        assert store.query("SELECT cid FROM manifests") == []


@pytest.mark.parametrize(("ended", "left"), [(1, 2), (2, 1)])
async def test_the_manifest_that_the_ledger_shows_to_be_outlived_goes(tmp_path: Path, ended: int, left: int) -> None:
    with open_store(tmp_path / "store") as store:
        service, books = bare(store, shared := copy(0)), Books()
        for date in (1, 2):
            service.keep_manifest(copy(date, shared).manifest)
        keeper = ManifestKeeper(store, books)
        assert await two_rounds(keeper) == [0, 0]  # neither is registered
        books.payers = {copy(date).record.segment_id: [CREATOR.public] for date in (0, 1, 2)}
        assert await two_rounds(keeper) == [0, 0]
        del books.payers[copy(ended).record.segment_id]
        assert await two_rounds(ManifestKeeper(store, books, lambda: True)) == [0, 0]
        books.away = True
        assert await two_rounds(keeper) == [0, 0]
        books.away = False
        assert (await two_rounds(keeper), served(store)) == ([0, 1], [left])
        assert store.manifests(OURS.content) == [copy(left, shared).manifest]


async def test_a_put_that_is_not_registered_yet_keeps_its_manifest(tmp_path: Path) -> None:
    with open_store(tmp_path / "store") as store:
        commit(store, copy(1))
        commit(store, copy(2))
        books = Books()
        books.payers[copy(1).record.segment_id] = [CREATOR.public]
        assert (await two_rounds(ManifestKeeper(store, books)), served(store)) == ([0, 0], [2, 1])
