"""On a large network a client has no address for most nodes that it needs."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from msgspec.structs import replace

from dds.client.discovery import address_finder, directory
from dds.client.discovery.holders import find_addresses
from dds.client.maintenance.repair.segment import repair_segment
from dds.client.objects.adoption import find_foreign, publish_manifest
from dds.node.audit.probing import Prober
from dds.node.peers import address_lookup
from dds.node.peers.address_lookup import AddressLookup
from dds.node.peers.questions import PeerRequests
from dds.node.peers.reach import NodeReach
from dds.primitives.errors import PaymentRequired, PeerUnreachable
from dds.protocol.peers import FROM_CALLER, PeerTable
from dds.runtime.metrics import Registry
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import NodeConfig
from dds.transport.bandwidth import Bandwidth
from dds.wire.discovery import NODE, NODE_LIFETIME_MS, NODE_PATH, open_record, parse_address, sign_record
from tests.integration.client.test_mend import read
from tests.integration.client.test_mend_paid import AWAY, EXPIRES, stored, without
from tests.integration.node.test_provider_hints import indexed, patient  # noqa: F401
from tests.integration.node.test_provider_index import add_index, announce, stranger
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.discovery_samples import NETWORK, node_id
from tests.support.network.node_sites import all_arrived, reader
from tests.support.network.paid_network import WITNESS, paid_network
from tests.support.patience import HANG_S


@pytest.fixture(autouse=True)
def large(monkeypatch):
    monkeypatch.setattr(address_finder, "LOOKUP_TIMEOUT_S", HANG_S)
    monkeypatch.setattr(address_finder, "AGAIN_AFTER_S", 10 * HANG_S)
    for module in (directory, address_lookup):
        monkeypatch.setattr(module, "LOOK_UP_FROM_PEERS", 1)


def expired(site, **changes):
    now_ms, record = wall_clock_ms(), open_record(site.record(), NODE, NETWORK)
    return sign_record(site.key, NODE, replace(record, seq=now_ms - NODE_LIFETIME_MS, expires_ms=now_ms, **changes))


async def ping(network, node):
    raw = await network.client.get(node, NODE_PATH, max_bytes=4096, timeout_s=HANG_S)
    return open_record(raw, NODE, NETWORK).node_id


async def index_all(paid, stack):
    for site in paid.nodes:
        await add_index(site, paid.nodes, stack)
    await announce(paid.nodes, paid.nodes)
    paid.network.learn([site.record() for site in paid.nodes])


async def test_requests_share_the_lookup_of_an_address_and_a_miss_is_remembered(tmp_path):
    async with indexed(tmp_path, 4) as (known, other, *_), reader([known]) as network:
        assert await asyncio.gather(*(ping(network, other.node_id) for _ in range(8))) == [other.node_id] * 8
        assert network.client.total().requests <= 8 + 2
        for lookups in (1, 0):
            before = network.client.total().requests
            with pytest.raises(PeerUnreachable, match="no address"):
                await ping(network, node_id(7777))
            await all_arrived(network)
            assert network.client.total().requests == before + 1 + lookups
        network.client._book._addresses.clear()  # as after 16,384 others
        assert await ping(network, known.node_id) == known.node_id and network.client.known(known.node_id)


async def test_an_expired_record_gives_the_region_and_a_moved_node_is_found_again(tmp_path):
    async with indexed(tmp_path, 3) as (known, moved, _), reader([known]) as network:
        network.learn([expired(moved, addresses=[known.address])])
        assert network.labels(moved.node_id) == ("region-1", "operator-1")
        with pytest.raises(PeerUnreachable):
            await ping(network, moved.node_id)
        await all_arrived(network)
        assert await ping(network, moved.node_id) == moved.node_id


async def test_an_outage_of_all_nodes_causes_a_bounded_number_of_lookups(tmp_path, monkeypatch):
    monkeypatch.setattr(address_finder, "RECHECKS_MAX", 2)
    async with indexed(tmp_path, 4) as nodes, reader(nodes) as network:
        for site in nodes:
            await site.stop()
        for site, requests in zip(nodes, (4, 8, 9, 10), strict=True):  # a lookup tries the three others
            with pytest.raises(PeerUnreachable):
                await ping(network, site.node_id)
            await all_arrived(network)
            assert network.client.total().requests == requests


async def test_nodes_that_the_ledger_names_are_found_without_fetching_samples_of_peers(tmp_path):
    async with indexed(tmp_path, 3) as (known, *others), reader([known]) as network:
        await find_addresses(network, [site.node_id for site in others])
        assert all(network.client.known(site.node_id) for site in others)
        assert {route for route, _ in known._server.counters.requests} == {"POST /v1/index"}


async def test_clients_that_know_one_node_read_repair_and_adopt(tmp_path, monkeypatch):
    async with paid_network(tmp_path, 12, down_epochs=AWAY, reservation_epochs=EXPIRES) as paid, AsyncExitStack() as stack:
        await index_all(paid, stack)
        monkeypatch.setattr("dds.node.peers.index_node.NEAREST_PER_REPLY_MAX", 1)  # else one reply names nearly all
        monkeypatch.setattr("dds.client.discovery.holders.NODES_ASKED_MAX", 0)
        content, segment = await stored(paid)
        gone = await without(paid, segment, 0, 1)
        first = next(site for site in paid.nodes if site not in gone)
        async with reader([first], CREATOR) as repairer:
            assert set((await repair_segment(repairer, paid.ledger, segment)).made) == {0, 1}
        holder = next(site for site in paid.nodes if site not in gone and site.store.holding([segment])[0] == [2])
        async with stranger(holder.record(), ledger=paid.desk.home.client_config().ledger) as network:
            assert await read(network, content, tmp_path / "out") == (tmp_path / "file").read_bytes()
            with Catalog(tmp_path / "catalog.sqlite") as catalog:
                adopted = await find_foreign(network, catalog, content)
            assert len(await publish_manifest(network, adopted, CREATOR, 2)) == 3


async def test_a_witness_probes_a_node_that_its_table_lacks_or_has_at_an_old_address(tmp_path, monkeypatch):
    async def refuses(request):
        raise PaymentRequired("no")

    monkeypatch.setattr(PeerTable, "is_partial", True)
    async with paid_network(tmp_path, 4) as paid, AsyncExitStack() as stack, reader([]) as network:
        await index_all(paid, stack)
        await stored(paid)
        (known, unknown, moved, _), client = paid.nodes, network.client
        table = PeerTable(NETWORK, WITNESS.public, bytes(32))
        table.offer(known.record(), FROM_CALLER, wall_clock_ms())
        table.offer(expired(moved, addresses=[known.address]), FROM_CALLER, wall_clock_ms() - NODE_LIFETIME_MS)
        assert len(table) == 2
        lookup = AddressLookup(WITNESS, client, table, PeerRequests(client, table, lambda: None), Bandwidth())
        reach = NodeReach(NodeConfig("witness", NETWORK), tmp_path / "none", table, lambda: (1, 1), list)
        reach.looked_up = lookup.found
        prober = Prober(WITNESS, NETWORK, paid.ledger, reach, 1, Registry(), lookup.learn)
        unknown.lies["GET", "/v1/fragments/{root}"] = refuses
        assert await prober.probe(unknown.number) and not await prober.probe(moved.number)
        assert client.known(moved.node_id) == (parse_address(moved.address),)
