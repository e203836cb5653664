"""A well-connected node spares the ledger its sample of registered nodes."""

from __future__ import annotations

from types import SimpleNamespace

from dds.ledger_client.registered_nodes import SAMPLE_MAX, registered_nodes
from dds.node.peers import rendezvous
from dds.protocol import peers as peer_table
from dds.protocol.peers import FROM_DHT, PeerTable
from dds.transport.client import PeerClient
from tests.support.network.discovery_samples import NETWORK, NOW_MS, node_id, signed_node, signing_key
from tests.support.network.paid_network import paid_network


async def test_the_sample_is_kept_for_an_hour_among_many_peers_and_dropped_by_a_partial_table(tmp_path, monkeypatch):
    async with (
        paid_network(tmp_path, 2) as paid,
        PeerClient(signing_key(0), network=paid.desk.home.client_config().network) as client,
    ):
        peers = SimpleNamespace(table=PeerTable(NETWORK, node_id(0), bytes(32)))
        registered = set(await registered_nodes(paid.ledger))
        assert registered >= {node.node_id for node in paid.nodes}
        peers.offer, peers.own_record = lambda raw, source: None, lambda: signed_node(signing_key(0))
        part = rendezvous.Rendezvous(paid.desk.home.client_config(), peers, client, paid.ledger)

        def meet(*numbers):
            for number in numbers:
                peers.table.offer(signed_node(signing_key(number)), FROM_DHT, NOW_MS)
                peers.table.outcome(node_id(number), True, NOW_MS)

        async def after_visit(sample):
            peers.registered = sample
            await part._visit_hosts()
            return peers.registered

        known, unknown = {node_id(1)}, {node_id(999)}
        meet(*range(1, SAMPLE_MAX))
        assert await after_visit(known) == registered
        meet(SAMPLE_MAX)
        assert await after_visit(known) == known and await after_visit(unknown) == registered
        monkeypatch.setattr(rendezvous, "SAMPLE_KEPT_S", 0.0)
        assert await after_visit(known) == registered
        monkeypatch.setattr(peer_table, "PARTIAL_ABOVE_NODES", SAMPLE_MAX)
        meet(SAMPLE_MAX + 1)
        assert await after_visit(unknown) == set()
