"""A peer exchange with a real server repeats no record that the asking node has."""

import pytest

from dds.node.peers.host import PeerHost
from dds.node.peers.questions import PeerRequests
from dds.protocol.peers import FROM_DHT, PeerTable
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.client import PeerClient
from dds.wire.api import KNOWN_PEERS_MAX
from dds.wire.discovery import NODE, open_record
from tests.support.network.discovery_samples import NETWORK, signed_node, signing_key
from tests.support.network.node_sites import sites


@pytest.mark.parametrize(("peers", "is_repeated"), [(KNOWN_PEERS_MAX, False), (KNOWN_PEERS_MAX + 1, True)])
async def test_an_exchange_brings_new_and_renewed_records_only(tmp_path, monkeypatch, peers, is_repeated):
    async with sites(tmp_path, 4) as (asked, own, same, renewed), PeerClient(own.key, network=NETWORK) as client:
        table, now_ms = PeerTable(NETWORK, own.node_id, b"s" * 32), wall_clock_ms()
        requests, record = PeerRequests(client, table, lambda: host), open_record(own.record(), NODE, NETWORK)
        host = PeerHost(own.key, table, probe=requests.probe, fetch_peers=requests.fetch_peers, describe=lambda: record)
        others = [signed_node(signing_key(1000 + number), seq=now_ms) for number in range(peers - 3)]
        for raw in (asked.record(), unchanged := same.record(), signed_node(renewed.key, seq=now_ms - 60_000), *others):
            host.offer(raw, FROM_DHT)
        monkeypatch.setattr(same, "record", lambda: unchanged)
        named = {open_record(raw, NODE, NETWORK).node_id for raw in await requests.fetch_peers(asked.node_id)}
        assert len(table) == peers and {own.node_id, renewed.node_id} <= named and (same.node_id in named) == is_repeated
