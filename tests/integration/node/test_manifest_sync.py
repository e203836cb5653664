"""Holders of a segment give one another the manifests that they lack, and an owner learns when none has one."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from dds.client.discovery.network import Network
from dds.client.objects.health import troubles
from dds.node.keep import manifest_exchange
from dds.node.keep.manifest_exchange import ManifestExchange, file_all
from dds.node.keep.manifest_sync import SLICES, STEP_S, ManifestSync, SyncParts, ledger_holders
from dds.node.node import open_node
from dds.primitives.cid import cid_of
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.fragments.manifest_anchors import anchored, unsettled_after
from dds.storage.fragments.manifest_order import anchors_of
from dds.storage.fragments.served_manifests import own_manifest
from dds.storage.homes.home import Home, NodeConfig, NodeHome, private_directory
from dds.storage.homes.keyfile import create_key
from dds.storage.node_state.loss_decision import LossDecision, write_loss_decision
from dds.transport.routes import Request, Response, message_response
from dds.wire.api import CommitReply, CommitRequest
from dds.wire.discovery import parse_address
from dds.wire.manifest import Body, Run, SegmentRow
from dds.wire.manifest_sync import COMPARE_PATH, HELD_PATH, CompareReply, CompareRequest
from tests.e2e.sample_share import CREATOR
from tests.integration.client.test_mend import holders
from tests.integration.client.test_mend_paid import stored
from tests.integration.client.test_partial_manifests import OPTIONS, World, health, world
from tests.integration.client.test_possession import gone
from tests.integration.node.test_manifest_keeper import OTHER, OURS, commit, from_stranger
from tests.support.network.discovery_samples import NETWORK, stopped_ledger
from tests.support.network.node_sites import Site, reader, sites
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S
from tests.support.storage.store_kit import open_store

__all__ = ["world"]
SEGMENT = OURS.record.segment_id


def sync_of(site: Site, nodes: Sequence[Site], network: Network, now_ms: Callable[[], int] = int) -> ManifestSync:
    async def everyone(segments: Sequence[SegmentID]) -> list[list[NodeID]]:
        return [[node.node_id for node in nodes]] * len(segments)

    parts = SyncParts(site.store, site.service, site.exchange, network.client, lambda node: None, everyone, lambda found: None)
    return ManifestSync(parts, now_ms)


def post(number: int) -> bytes:
    """Another content in the same segment."""
    return replace(own_manifest(OURS.manifest), content=cid_of(b"%d" % number)).sign(CREATOR, NETWORK)


async def test_a_rebuilt_share_gets_its_manifests_back_from_the_holders_that_the_ledger_names(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 5) as paid:
        content, segment = await stored(paid)
        site, *_ = (found[0] for found in holders(paid.nodes, segment).values())
        manifests, announced = site.store.manifests(content), []
        site.store.drop_manifests(content)
        async with reader(paid.nodes, site.key) as network:
            named = partial(ledger_holders, paid.ledger)
            parts = SyncParts(
                site.store, site.service, site.exchange, network.client, lambda node: None, named, announced.append
            )
            sync = ManifestSync(parts)
            sync.arrived(segment)
            others = [each for each in paid.nodes if each is not site]
            for each in others:
                each.lies["POST", COMPARE_PATH] = gone
            await sync.reconcile_fresh()
            assert not site.store.manifests(content)
            for each in others:
                each.lies.clear()
            await sync.step()  # not only in the segment's turn, days later
        assert site.store.manifests(content) == manifests != [] and [each.content for each in announced] == [content]


async def test_a_node_that_rebuilds_its_disk_fetches_the_manifests_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dds.node.keep.manifest_sync.FRESH_AFTER_S", 0.0)
    async with paid_network(tmp_path, 5) as paid:
        content, segment = await stored(paid)
        await paid.pass_epochs(2)
        lost, *_ = (found[0] for found in holders(paid.nodes, segment).values())
        await lost.stop()
        monkeypatch.setattr(
            "dds.node.audit.audits.wall_clock_ms", lambda: paid.desk.now_ms[0]
        )  # tickets have the ledger's time
        files = NodeHome(private_directory(tmp_path / "new-disk"))
        create_key(files.key_file, lost.key.seed)
        write_loss_decision(files.root, LossDecision.REBUILD)
        others = tuple(f"{id_text(site.node_id)}@{site.address}" for site in paid.nodes if site is not lost)
        config = NodeConfig("one", NETWORK, bootstrap=others, ledger=paid.desk.home.client_config().ledger)
        async with open_node(config, files) as node, asyncio.timeout(HANG_S):
            while not node.store.manifests(content):
                await asyncio.sleep(0.02)


async def test_a_running_node_that_gets_a_bare_share_fetches_the_manifest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dds.node.keep.manifest_sync.FRESH_AFTER_S", 0.0)
    files = NodeHome(private_directory(tmp_path / "daemon"))
    config = NodeConfig("one", NETWORK, ledger=stopped_ledger())
    monkeypatch.setattr("dds.node.audit.audits.NodeAudits.admission", lambda self: None)  # so that the commit needs no ticket
    monkeypatch.setattr("dds.node.keep.manifest_sync.ledger_holders", lambda *_: asyncio.sleep(0, [[full.node_id]]))
    async with sites(tmp_path, 1) as (full,), reader([]) as network, open_node(config, files) as node:
        commit(full.store, OURS)
        node.peers.offer(full.record(), full.node_id)
        network.client.learn(node.node_id, [parse_address(node.addresses[0])])
        bare = CommitRequest(OURS.upload, 1, OURS.encoding, list(OURS.held_by(1).values()), None)
        await network.client.call(node.node_id, "/v1/commit", bare, CommitReply, max_bytes=4096, timeout_s=HANG_S)
        async with asyncio.timeout(HANG_S):
            while not node.store.manifests(OURS.content):
                await asyncio.sleep(0.02)


async def test_a_round_repairs_what_is_missing_or_damaged_and_then_moves_no_manifest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manifest_exchange, "PAGE_BYTES", 3 * len(OURS.manifest))
    async with sites(tmp_path, 2) as (site, full), reader([site, full]) as network:
        for node in (site, full):
            commit(node.store, OURS)
        for number in range(10):
            full.service.keep_manifest(post(number))
        await file_all(site.store)
        (pack,) = site.store.home.packs.iterdir()
        raw = bytearray(pack.read_bytes())
        raw[raw.index(OURS.manifest) + 50] ^= 1
        pack.write_bytes(raw)
        clock_ms = 0
        sync = sync_of(site, [site, full], network, lambda: clock_ms)
        clock_ms += round((SLICES - 1) * STEP_S * 1000)
        await sync.step()
        assert site.store.manifests(OURS.content) == [OURS.manifest]
        assert [site.store.manifests(cid_of(b"%d" % number)) for number in range(10)] == [[post(n)] for n in range(10)]
        await file_all(site.store)
        asked = CompareRequest([(SEGMENT, site.exchange.sound_digest(SEGMENT))], b"")
        assert full.exchange._compare(asked) == CompareReply([True], [], b"")


async def test_holders_that_are_old_down_or_lying_are_passed_over(tmp_path: Path) -> None:
    async def forged(_request: Request) -> Response:
        return message_response(CompareReply([True], [post(2)[:-1] + bytes([post(2)[-1] ^ 1])], b""))

    async with sites(tmp_path, 6) as nodes, reader(nodes) as network:
        site, old, down, liar, _stranger, full = nodes
        for node in (site, full):
            commit(node.store, OURS)
        full.service.keep_manifest(post(1))
        old.lies["POST", COMPARE_PATH], liar.lies["POST", COMPARE_PATH] = gone, forged
        await down.stop()
        await sync_of(site, nodes, network).reconcile([SEGMENT])
        assert [bool(site.store.manifests(cid_of(name))) for name in (b"1", b"2")] == [True, False]


async def test_a_paid_node_passes_on_no_strangers_manifest_and_settled_ones_are_not_read_again(tmp_path: Path) -> None:
    async with sites(tmp_path, 1) as (site,):
        commit(site.store, OURS).keep_manifest(from_stranger(OURS, OTHER))
        asked = CompareRequest([(SEGMENT, bytes(16))], b"")
        assert len(site.exchange._compare(asked).manifests) == 2
        assert ManifestExchange(site.store, site.service, site._pool, is_paid=True)._compare(asked).manifests == [OURS.manifest]
        assert unsettled_after(site.store, b"", 10) == ([OTHER.content], max(OURS.content, OTHER.content))


async def test_the_manifests_of_an_older_store_are_filed_when_it_is_opened(tmp_path: Path) -> None:
    with open_store(tmp_path / "store") as store:
        commit(store, OURS)
    with closing(sqlite3.connect(tmp_path / "store" / "index.db")) as index:
        index.executescript(
            "DROP TRIGGER manifest_came; DROP TRIGGER manifest_went; DROP TABLE manifest_anchors; DROP TABLE manifests_unfiled;"
            "DROP TABLE pointers; PRAGMA user_version = 0"
        )
    with open_store(tmp_path / "store") as store:
        await file_all(store)
        assert [each.cid for each in anchored(store, SEGMENT)] == [OURS.content]
        store.drop_manifests(OURS.content)
        await file_all(store)
        assert store.query("SELECT * FROM manifest_anchors") == []


def test_a_large_content_has_few_anchors() -> None:
    ids = [SegmentID(bytes([number]) * 32) for number in range(100)]
    body = Body(tuple(SegmentRow(each, ()) for each in ids), (Run(3, 0, 1, 0), Run(40, 0, 1, 9)))
    manifest = replace(own_manifest(OURS.manifest), body=body)
    assert anchors_of(manifest, ids[40:].__contains__) == {ids[0], ids[40], ids[99]}
    assert anchors_of(manifest, ids[50:60].__contains__) == {ids[0], ids[40], ids[50], ids[99]}


async def test_a_content_without_a_manifest_is_not_healthy_until_it_is_repaired(world: World) -> None:
    async with world.home("home") as client:
        content = (await client.put(world.source, OPTIONS)).content
        for node in world.nodes:
            assert await health(client) == ["healthy"]
            node.store.drop_manifests(content)
        world.nodes[0].lies["POST", HELD_PATH] = gone  # an older release, which may have it
        assert await health(client) == ["healthy"]
        world.nodes[0].lies.clear()
        assert await health(client) == ["no-manifest"]
        with Catalog(Home(world.directory / "home").catalog_file) as catalog:
            assert [each.todo for each in troubles(catalog, 0, is_paid=False)] == ["dds repair m"]
            await client.repair([content])
            assert not troubles(catalog, 0, is_paid=False)
        assert await health(client) == ["healthy"]
