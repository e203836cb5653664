"""Networks larger than the peer table: landmarks, routed lists, and a client's full directory."""

import random

import pytest
from msgspec.structs import replace

from benchmarks.findable_simulated import World, measure
from dds.client.discovery import directory
from dds.node.peers import address_lookup, provider_lists
from dds.node.peers.address_lookup import AddressLookup, dialable, locate
from dds.node.peers.questions import PeerRequests
from dds.node.peers.ring_walk import RingWalk
from dds.primitives.cid import cid_of
from dds.primitives.errors import UnavailableError
from dds.protocol import peers
from dds.protocol.landmarks import NEIGHBOURS, estimated_nodes, is_landmark, landmark_buckets
from dds.protocol.peers import FROM_CALLER, PeerTable
from dds.protocol.providers import REPLICAS, Ring
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.commit import ManifestNote
from dds.transport.bandwidth import Bandwidth
from dds.wire.discovery import NODE, NODE_LIFETIME_MS, parse_address, sign_record
from dds.wire.providers import INDEX_FEATURE, content_key
from tests.integration.node.test_provider_hints import indexed, keepers, patient  # noqa: F401
from tests.integration.node.test_provider_index import one_list
from tests.support.network.discovery_samples import NETWORK, NOW_MS, node_id, node_record, signing_key
from tests.support.network.node_sites import PUBLISHER, reader


def index_record(number, now_ms=NOW_MS):
    key = signing_key(number)
    return sign_record(key, NODE, replace(node_record(key, seq=now_ms), software=INDEX_FEATURE))


def landmarks_among(own, ring):
    at = sum(node < own for node in ring.members)
    near = {ring.members[(at + step) % len(ring.members)] for step in range(-NEIGHBOURS, NEIGHBOURS)}
    return near.union(*(ring.nearest(bucket, NEIGHBOURS) for bucket in landmark_buckets(own)))


@pytest.mark.parametrize("own", [bytes(32), b"\x77" * 32, b"\xff" * 32], ids=["first", "middle", "last"])
def test_landmarks_are_the_neighbours_and_the_nearest_nodes_at_doubling_distances(own):
    draw = random.Random(1)
    ring = Ring(draw.randbytes(32) for _ in range(3000))
    found = [node for node in ring.members if is_landmark(own, node, ring.members)]
    assert set(found) == landmarks_among(own, ring) and 1500 < estimated_nodes(own, found) < 6000


def test_a_full_table_takes_in_its_landmarks_but_only_proven_ones_displace_peers(monkeypatch):
    for name, count in (("PEERS_MAX", 100), ("PARTIAL_ABOVE_NODES", 200), ("COMPLETE_BELOW_NODES", 100)):
        monkeypatch.setattr(peers, name, count)
    table = PeerTable(NETWORK, node_id(9999), bytes(32))
    for number in range(1, 601):
        assert number > 50 or not table.is_partial
        table.offer(index_record(number), FROM_CALLER, NOW_MS)
        table.outcome(node_id(number), True, NOW_MS)
    kept = {peer.node_id for peer in table}
    assert len(kept) == 100 and kept >= landmarks_among(table.own_id, Ring(map(node_id, range(1, 601))))
    assert table.is_partial and table.stalest(NOW_MS + NODE_LIFETIME_MS) is None
    table.probe_landmarks(NOW_MS)
    assert set(table.due_probes(NOW_MS, 100)) == landmarks_among(table.own_id, Ring(kept))
    monkeypatch.setattr(peers, "UNPROVEN_PER_SOURCE_MAX", 5)
    for number in range(601, 800):
        table.offer(index_record(number), FROM_CALLER, NOW_MS)
        table.outcome(node_id(number), False, NOW_MS)
    assert len(table) == 105 and all(map(table.get, kept))


async def test_a_full_directory_learns_new_nodes_keeps_its_first_and_drops_dead_referrals(monkeypatch):
    monkeypatch.setattr(directory, "NODES_MAX", 16)
    async with reader([]) as network:
        known = network._directory
        network.learn([index_record(number, wall_clock_ms()) for number in range(1, 61)])
        assert len(known.records) <= 16 and known.ring.members == sorted(known.records)
        assert {node_id(1), node_id(8), node_id(60)} <= known.records.keys()
        for _ in range(2):
            known.learn([index_record(99, wall_clock_ms() - NODE_LIFETIME_MS)], are_referrals=True)
            assert node_id(99) in known.ring.members
            known.failed(node_id(99))
            assert node_id(99) not in known.ring.members


async def test_a_node_that_knows_one_peer_routes_its_lists_and_meets_its_landmarks(tmp_path, monkeypatch):
    monkeypatch.setattr(provider_lists, "ROUTED_LISTS_MAX", 2)
    monkeypatch.setattr(PeerTable, "is_partial", True)
    contents = [cid_of(bytes([number])) for number in range(5)]
    async with indexed(tmp_path, 8) as (dead, holder, *others), reader(others[:1], holder.key) as network:

        async def own_client():
            return network

        await dead.stop()
        holder.peers.table = PeerTable(NETWORK, holder.node_id, bytes(32))
        walk = holder.sender.walk = RingWalk(holder.peers, holder.index, own_client)
        for content in contents:
            holder.store.put_manifest(ManifestNote(content, PUBLISHER.public, 1, b"manifest"))
        await holder.sender.send_due()
        for content in contents:
            listed = [bool(site.index._index.find(content_key(content), 0)) for site in keepers([holder, *others], content)]
            assert listed == [True] * REPLICAS + [False] * 2
        await walk.meet_landmarks()
        assert {peer.node_id for peer in holder.peers.table if peer.answers} == {site.node_id for site in others}
        for site in others:
            await site.stop()
        with pytest.raises(UnavailableError):
            await walk.send_lists(one_list())


async def test_a_node_outside_the_peer_table_is_looked_up_and_again_after_it_has_moved(tmp_path, monkeypatch):
    async with indexed(tmp_path, 4) as (known, *others), reader([]) as network:
        table, now_ms, ids = PeerTable(NETWORK, node_id(9999), bytes(32)), wall_clock_ms(), [site.node_id for site in others]
        table.offer(known.peers.own_record(), FROM_CALLER, now_ms)
        requests = PeerRequests(network.client, table, lambda: None)
        learn = AddressLookup(network.key, network.client, table, requests, Bandwidth(), lambda: now_ms).learn
        assert await dialable(learn, [known.node_id, *ids]) == [known.node_id]  # a small table has all nodes
        monkeypatch.setattr(address_lookup, "LOOK_UP_FROM_PEERS", 1)
        assert await dialable(learn, [node_id(7777), *ids]) == ids
        assert [network.client.known(node) for node in ids] == [(parse_address(site.address),) for site in others]

        moved = replace(node_record(others[0].key, seq=now_ms + 60_000), software=INDEX_FEATURE, addresses=["127.0.0.1:1"])
        known.peers.offer(sign_record(others[0].key, NODE, moved), FROM_CALLER)
        for later_ms, address in ((0, parse_address(others[0].address)), (address_lookup.FOUND_KEPT_MS, ("127.0.0.1", 1))):
            now_ms += later_ms
            table.outcome(known.node_id, True, now_ms)
            await locate(learn, ids[0])
            assert network.client.known(ids[0]) == (address,)


def test_posts_are_found_after_churn_on_a_network_25_times_as_large_as_the_tables():
    rows = list(measure(World(600, table_size=24, exchanged=12), 50))
    assert all(row.ratio == row.target for row in rows if row.target)
