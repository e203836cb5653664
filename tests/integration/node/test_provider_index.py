"""The provider index over real servers and files: content is found without the DHT, and a flood stays within the bounds."""

import asyncio
import random
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import pytest

from dds.client.discovery.holders import referred_holders, search_holders
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.results import PutOptions
from dds.node.node import open_node
from dds.node.peers import provider_lists
from dds.node.peers.co_holders import LedgerCoHolders
from dds.node.peers.host import PeerHost
from dds.node.peers.index_node import IndexNode
from dds.node.peers.provider_lists import ListSender, SendingPace, read_lists
from dds.node.peers.questions import PeerRequests
from dds.primitives.cid import DAG_CBOR, RAW, cid_from_digest
from dds.primitives.errors import PeerRefused
from dds.primitives.units import GIB, MIB
from dds.protocol.peers import FROM_DHT, PeerTable
from dds.protocol.providers import ABSENT_AFTER_MS, REPLICAS, is_member, lists_manifest_at_once, prompt_lists
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.commit import ManifestNote
from dds.storage.fragments.fragment_store import FragmentStore, StoreConfig
from dds.storage.homes.home import ClientConfig, NodeConfig, NodeHome, write_node_config
from dds.storage.node_state import provider_index
from dds.storage.node_state.provider_index import ProviderIndex
from dds.transport.client import PeerClient
from dds.transport.dht import DHTNode
from dds.wire.codec import encode
from dds.wire.discovery import NODE, open_record
from dds.wire.manifest import SegmentRow
from dds.wire.providers import (
    BUCKETS,
    INDEX_FEATURE,
    LIST_ENTRIES_MAX,
    LIST_LIFETIME_MS,
    MANIFEST,
    PROVIDERS_PATH,
    ProviderList,
    ProviderLists,
    bucket_of,
    content_key,
    entry,
    indices_in,
)
from tests.integration.client.test_mend import read
from tests.support.network.discovery_samples import NETWORK, node_id, signing_key
from tests.support.network.node_sites import PUBLISHER, holders_of, put, reader, sites
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S

STRANGER = signing_key(1000)
COPIES = PutOptions(class_name="custom", k=1, m=1)
UNPACED = SendingPace(request_s=0, entries_per_s=1e9)
KEY = bytes(range(8))


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    for name in ("providers.TIMEOUT_S", "providers.HEDGE_S", "holders.REFERRAL_TIMEOUT_S", "holders.LEDGER_TIMEOUT_S"):
        monkeypatch.setattr(f"dds.client.discovery.{name}", HANG_S)


async def add_index(site, nodes, stack, ledger=None):
    """Restart a site as an index node."""
    client = await stack.enter_async_context(PeerClient(site.key, network=NETWORK))
    table = PeerTable(NETWORK, site.node_id, b"s" * 32)
    questions = PeerRequests(client, table, lambda: site.peers)
    site.peers = PeerHost(
        site.key,
        table,
        probe=questions.probe,
        fetch_peers=questions.fetch_peers,
        describe=lambda: open_record(site.record(), NODE, NETWORK),
    )
    directory = site.store.home.packs.parent.with_name(f"index-{site.number}")
    directory.mkdir()
    site.index = IndexNode(directory, MIB, site.peers, ledger and LedgerCoHolders(site.store, ledger))
    site.sender = ListSender(site.store, site.index, site.peers, questions.send_lists, UNPACED)
    site.software, site.more_routes = site.software + INDEX_FEATURE, [*site.index.routes(), *site.peers.routes()]
    await site.index.start()
    stack.push_async_callback(site.index.stop)
    await site.stop()
    await site.start(nodes)


async def announce(indexed, nodes):
    for site in indexed:
        for other in nodes:
            site.peers.offer(other.record(), FROM_DHT)
        await site.sender.send_due()


@asynccontextmanager
async def stranger(*records, ledger=""):
    """A reader that knows only these nodes, and whose DHT has lost everything."""
    dht = DHTNode(NETWORK)
    dht.is_isolated = True
    async with PeerClient(STRANGER, network=NETWORK) as client:
        network = Network(STRANGER, ClientConfig(NETWORK, ledger=ledger), client, dht)
        network.learn(records)
        try:
            yield network
        finally:
            await network.stop()


def a_file(directory, number=0, size=2000):
    (path := directory / f"file-{number}").write_bytes(random.Random(number).randbytes(size))
    return path


async def test_nodes_name_the_holders_without_the_dht_and_after_a_restart(tmp_path):
    homes, config = [NodeHome(tmp_path / f"node-{number}") for number in range(3)], NodeConfig("node", NETWORK)

    async def start(number, stack):
        homes[number].root.mkdir(exist_ok=True)
        own = replace(config, capacity_bytes=GIB, operator=f"operator-{number}", subnet=f"net-{number}")
        write_node_config(homes[number].config_file, own)
        return await stack.enter_async_context(open_node(own, homes[number]))

    async def is_named(node):
        """By that node alone: the others do not answer."""
        async with stranger(node.peers.own_record()) as network:
            return {holder for _, holder in await network.segment_holders(segment)} == holders

    async with AsyncExitStack() as last, asyncio.timeout(HANG_S):
        keeper = await start(0, last)
        async with AsyncExitStack() as stack:
            others = [await start(number, stack) for number in (1, 2)]
            holders = {node.node_id for node in others}
            async with stranger(*(node.peers.own_record() for node in others)) as network:
                await put(network, tmp_path / "home", a_file(tmp_path), COPIES)
            ((segment, _),) = others[0].store.segments_after(b"", 9)
            for node in others:
                node.peers.offer(keeper.peers.own_record(), FROM_DHT)
            while not await is_named(keeper):
                await asyncio.sleep(0.5)
    async with AsyncExitStack() as stack:
        assert await is_named(await start(0, stack))


@pytest.mark.parametrize(("k", "m", "prompt"), [(1, 2, 3), (10, 6, 16), (12, 8, 16), (30, 20, 21)])
def test_more_holders_list_a_manifest_at_once_than_may_be_lost(k, m, prompt):
    assert sum(lists_manifest_at_once(index, m) for index in range(k + m)) == prompt > m
    hinted = [prompt_lists(index, m, has_hints=True) for index in range(k + m)]
    assert [sum(each) for each in zip(*hinted, strict=True)] == [0, m + 1]  # one manifest's holder outlives m losses


async def test_the_later_holders_of_a_put_list_its_manifest_only_with_their_next_refresh(tmp_path, monkeypatch):
    monkeypatch.setattr(ListSender, "changed", lambda _, key, turn=None: news.append((key, turn)))
    async with AsyncExitStack() as stack:
        nodes, news = [], []
        for number in range(3):
            (home := NodeHome(tmp_path / f"node-{number}")).root.mkdir()
            config = NodeConfig("node", NETWORK, capacity_bytes=GIB, operator=f"operator-{number}", subnet=f"net-{number}")
            write_node_config(home.config_file, config)
            nodes.append(await stack.enter_async_context(open_node(config, home)))
        async with stranger(*(node.peers.own_record() for node in nodes)) as network:
            done = await put(network, tmp_path / "home", a_file(tmp_path, size=100_000), replace(COPIES, k=2))
        key = content_key(done.content)
        assert sorted((turn for each, turn in news if each == key), key=str) == [0, 1]
        for node in nodes:
            lists, _ = read_lists(node.store, [range(bucket_of(key), bucket_of(key) + 1)])
            assert entry(key, MANIFEST) in lists[0].entries


async def test_a_stranger_who_knows_one_node_reads_though_index_nodes_have_died(tmp_path):
    async with sites(tmp_path, 12) as nodes, AsyncExitStack() as stack:
        for site in (indexed := nodes[2:]):
            await add_index(site, nodes, stack)
        await announce(indexed, nodes)
        async with reader(indexed) as network:
            content = (await put(network, tmp_path / "home", a_file(tmp_path), COPIES)).content
        holders = holders_of(nodes, content)
        for site in holders:
            site.sender.changed(content_key(content))
            await site.sender.send_due()
        keepers = [site for site in indexed if site.index.size_bytes]
        assert len(keepers) == REPLICAS
        for site in [site for site in keepers if site not in holders][1:]:
            await site.stop()
        entrance = next(site for site in indexed if site not in keepers + holders)
        async with stranger(entrance.record()) as network:
            search = network.search_providers(content_key(content))
            await search.finish()
            assert set(search.manifest_holders()) == {site.node_id for site in holders}
        async with stranger(entrance.record()) as network:
            assert await read(network, content, tmp_path / "out") == a_file(tmp_path).read_bytes()


async def test_without_announcements_a_holder_names_its_co_holders_and_the_ledger_is_the_last_resort(tmp_path):
    async with paid_network(tmp_path, 4) as paid, AsyncExitStack() as stack:
        await paid.put(a_file(tmp_path, size=200_000), PutOptions(class_name="custom", k=2, m=2))
        first, *rest = paid.nodes
        ((segment_id, _),) = first.store.segments_after(b"", 9)
        present = {(site.store.holding([segment_id])[0][0], site.node_id) for site in paid.nodes}
        row, address = SegmentRow(segment_id, (first.node_id,)), paid.desk.home.client_config().ledger
        async with stranger(first.record(), ledger=address) as network:  # the holder names nobody
            segment = await Resolver(network).segment(row)
            assert await search_holders(network, segment)
            assert set(segment.nodes()) == {site.node_id for site in paid.nodes} and all(
                map(network.client.known, segment.nodes())
            )
        await add_index(first, paid.nodes, stack, paid.ledger)
        await announce([first], rest)
        async with stranger(first.record()) as network:
            assert await referred_holders(network, bytes(32), [first.node_id]) == []
            segment = await Resolver(network).segment(row)
            assert await search_holders(network, segment)
            assert {(index, node) for index in range(4) for node in segment.holders_of(index)} == present
            assert all(map(network.client.known, segment.nodes()))


async def test_lists_in_another_nodes_name_and_malformed_requests_are_refused(tmp_path):
    async with sites(tmp_path, 2) as (site, other), AsyncExitStack() as stack:
        await add_index(site, [site], stack)
        network, good = await stack.enter_async_context(reader([site], other.key)), entry(KEY, MANIFEST)
        for record, bucket, entries in [
            (site.record(), 0, good),
            (other.record()[:-1], 0, good),
            (other.record(), BUCKETS, good),
            (other.record(), 0, good + b"x"),
            (other.record(), 0, good * (LIST_ENTRIES_MAX + 1)),
        ]:
            body = encode(ProviderLists(record, [ProviderList(bucket, entries)]))
            with pytest.raises(PeerRefused) as refusal:
                await network.client.post(site.node_id, PROVIDERS_PATH, body, max_bytes=0, timeout_s=HANG_S)
            assert refusal.value.status == 400
        assert site.index.size_bytes == 0


async def test_a_restart_keeps_a_node_on_the_ring_and_a_long_outage_does_not(tmp_path):
    async with sites(tmp_path, 1) as (site,):
        table, now_ms = PeerTable(NETWORK, node_id(1), b"s" * 32), wall_clock_ms()
        site.software += INDEX_FEATURE
        table.offer(site.record(), FROM_DHT, now_ms)
    peer, seen = table.get(site.node_id), []
    for ok in (False, True, False):  # an invented address leaves at once
        table.outcome(site.node_id, ok, now_ms)
        seen.append(is_member(peer, now_ms))
    assert seen == [False, True, True] and not is_member(peer, now_ms + ABSENT_AFTER_MS)


def test_a_store_is_listed_completely_in_requests_of_bounded_size(tmp_path, monkeypatch):
    monkeypatch.setattr(provider_lists, "LIST_ENTRIES_MAX", 8)
    monkeypatch.setattr(provider_lists, "ENTRIES_PER_REQUEST", 12)
    draw = random.Random(2)
    digests = [bucket.to_bytes(2, "big") + draw.randbytes(30) for bucket in (*range(12), BUCKETS - 1) for _ in range(5)]
    contents = [cid_from_digest(digest, draw.choice((RAW, RAW, DAG_CBOR))) for digest in digests]
    with FragmentStore(tmp_path, StoreConfig(GIB)) as store:
        for content in contents:
            store.put_manifest(ManifestNote(content, PUBLISHER.public, 1, b"manifest"))
        listed, last = {}, -1
        while last < BUCKETS - 1:
            lists, last = read_lists(store, [range(last + 1, BUCKETS)])
            assert sum(len(each.entries) for each in lists) < (12 + 8) * 7
            listed |= {each.bucket: each.entries for each in lists}
    assert all(indices_in(listed[bucket_of(key)], key) == bytes((MANIFEST,)) for key in map(content_key, contents))


def one_list(index=MANIFEST):
    return [ProviderList(bucket_of(KEY), entry(KEY, index))]


def test_a_list_replaces_the_earlier_one_and_expires(tmp_path):
    index = ProviderIndex(tmp_path / "index", MIB)
    index.put(node_id(1), b"record", one_list(3), 0, is_proven=True)
    index.put(node_id(1), b"newer", one_list(4), 10, is_proven=False)
    index.expire(range(BUCKETS), LIST_LIFETIME_MS)
    assert index.find(KEY, LIST_LIFETIME_MS) == [(node_id(1), b"\x04", True, b"newer")]
    assert index.find(KEY, LIST_LIFETIME_MS + 10) == []
    index.expire(range(BUCKETS), LIST_LIFETIME_MS + 10)
    assert index.size_bytes == 0
    index.close()


@pytest.mark.parametrize(("keys", "is_proven", "entries"), [(1, True, 300), (1, True, 1), (60, False, 300), (60, True, 1)])
def test_a_flood_stays_within_the_bound_and_displaces_only_itself(tmp_path, monkeypatch, keys, is_proven, entries):
    monkeypatch.setattr(provider_index, "HOLDERS_MAX", 20)
    bytes_max = MIB // 4
    index = ProviderIndex(tmp_path / "index", bytes_max)
    index.put(node_id(1), b"", one_list(), 0, is_proven=True)
    for turn in range(60):
        lists = [ProviderList(bucket, entry(KEY, 0) * entries) for bucket in range(turn * 200, turn * 200 + 200)]
        index.put(node_id(100 + turn % keys), bytes(1000), lists[: 20 if entries > 1 else 200], 0, is_proven=is_proven)
        assert index.size_bytes <= bytes_max
    index.put(node_id(2), b"", one_list(), 0, is_proven=not is_proven or keys == 1)
    assert index.find(KEY, 0)[0].node == node_id(1)
    assert (node_id(2) in [each.node for each in index.find(KEY, 0)]) == (not is_proven or keys == 1)
    index.close()
    assert (tmp_path / "index").stat().st_size <= 3 * bytes_max
