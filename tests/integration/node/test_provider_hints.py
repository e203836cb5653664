"""Publishers' hints over real servers: what a put and a read cost, counted in requests, and what a flood can displace."""

import asyncio
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, closing
from types import SimpleNamespace

import msgspec
import pytest

from dds.client.discovery import hints, manifest_search, providers
from dds.client.discovery.resolver import Resolver
from dds.client.read import sources
from dds.node.peers.index_node import source_of
from dds.node.peers.provider_lists import LIST_LOGGED_AFTER_MS
from dds.primitives.cid import cid_of
from dds.primitives.errors import PeerRefused
from dds.primitives.units import MIB
from dds.protocol.providers import PROMPT_REPLICAS, REPLICAS, Ring
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.node_state.provider_hints import ReceivedHint
from dds.storage.node_state.provider_index import ProviderIndex
from dds.wire.discovery import NODE, sign_record
from dds.wire.providers import (
    HINTED_KEYS_MAX,
    HINTS_PER_KEY_MAX,
    INDEX_PATH,
    SOUGHT_KEYS_MAX,
    bucket_of,
    content_key,
)
from tests.integration.client.test_mend import read
from tests.integration.node.test_provider_index import COPIES, KEY, STRANGER, a_file, add_index, announce, one_list, stranger
from tests.support.network.discovery_samples import node_id, node_record, signing_key
from tests.support.network.node_sites import holders_of, put, reader, sites
from tests.support.patience import HANG_S

POST = cid_of(b"post")


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """No wait expires, and no node is asked blindly."""
    waits = {providers: "TIMEOUT_S HEDGE_S", manifest_search: "HEAD_START_S ASK_PATIENCE_S", sources: "HEAD_START_S"}
    for module, names in waits.items():
        for name in names.split():
            monkeypatch.setattr(module, name, HANG_S)
    monkeypatch.setattr(manifest_search, "SMALL_NETWORK_NODES_MAX", 0)


@asynccontextmanager
async def indexed(directory, count):
    async with sites(directory, count) as nodes, AsyncExitStack() as stack:
        for site in nodes:
            await add_index(site, nodes, stack)
        await announce(nodes, nodes)
        yield nodes


def keepers(nodes, content):
    by_id = {site.node_id: site for site in nodes}
    return [by_id[node] for node in Ring(by_id).nearest(bucket_of(content_key(content)), len(nodes))]


async def first_named(network, content):
    search = network.search_providers(content_key(content))
    await search.advance()
    return search.manifest_holders()


async def test_a_stranger_reads_a_fresh_put_in_two_requests_and_false_hints_only_add_some(tmp_path):
    async with indexed(tmp_path, 6) as nodes, reader(nodes) as network, reader(nodes, STRANGER) as other:
        content = (await put(network, tmp_path / "home", a_file(tmp_path), COPIES)).content
        assert await read(other, content, tmp_path / "out") == a_file(tmp_path).read_bytes()
        assert other.client.total().requests == 2 and other._guest._task is network._guest._task is None
        wrong = [site.node_id for site in nodes if site not in holders_of(nodes, content)]
        for number in range(HINTS_PER_KEY_MAX + 1):
            async with reader(nodes, signing_key(number + 2000)) as liar:
                await liar.announce(content, [*wrong, node_id(number + 3000)])
        assert await read(other, content, tmp_path / "out") == a_file(tmp_path).read_bytes()
        await network.announce_all({content: [site.node_id for site in holders_of(nodes, content)]})
        await network.announce(content, wrong)  # now only the farther keepers know better
        assert await read(other, content, tmp_path / "out") == a_file(tmp_path).read_bytes()
        assert other._guest._task is None


async def test_concurrent_reads_share_an_index_request_and_ask_different_holders(tmp_path):
    async with indexed(tmp_path, 4) as nodes, reader(nodes) as network, reader(nodes, STRANGER) as other:
        content = (await put(network, tmp_path / "home", a_file(tmp_path), COPIES)).content
        ring = sorted(site.node_id for site in nodes)
        await asyncio.gather(*(other.client.get(node, "/v1/node", max_bytes=MIB, timeout_s=HANG_S) for node in ring))
        searches, before = [other.search_providers(node[:8]) for node in ring[1:3]], other.client.total().requests
        await asyncio.gather(*(search.keepers(None) for search in searches))  # the first is the second's other choice
        assert other.client.total().requests == before + 1

        async def source():
            async with aclosing(Resolver(other).manifests(content)) as found:
                return (await anext(found)).source

        holders = {site.node_id for site in holders_of(nodes, content)}
        for _ in range(8):
            assert set(await asyncio.gather(*(source() for _ in holders))) == holders


async def test_a_session_follows_a_change_of_roles(tmp_path):
    async with reader([]) as network:
        key, now_ms = signing_key(7), wall_clock_ms()
        for at, (role, storing, edges) in enumerate([("ssn", [node_id(7)], []), ("ecn", [], [node_id(7)])]):
            network.learn([sign_record(key, NODE, msgspec.structs.replace(node_record(key, seq=now_ms + at), roles=[role]))])
            assert (network.storing_nodes(), [node for node, _ in network.edges()]) == (storing, edges)


async def test_a_pack_takes_one_request_for_each_node_replaces_earlier_hints_and_survives_restarts(tmp_path):
    pack = [POST, *(cid_of(bytes([number])) for number in range(SOUGHT_KEYS_MAX - 1))]
    async with indexed(tmp_path, 6) as nodes, reader(nodes) as network, reader(nodes, STRANGER) as other:
        await network.announce(POST, [nodes[0].node_id])
        assert network.client.total().requests == PROMPT_REPLICAS
        assert await network.announce_all({content: [nodes[1].node_id] for content in pack})
        assert network.client.total().requests <= PROMPT_REPLICAS + len(nodes)
        for _ in ("in memory", "on disk"):
            before = other.client.total()
            assert await asyncio.gather(*(first_named(other, each) for each in pack)) == [[nodes[1].node_id]] * len(pack)
            assert other.client.total().requests - before.requests <= len(nodes)
            assert other.received_bytes() - before.received_bytes < 50 * len(pack)  # no node record
            for site in nodes:
                await site.index.stop()
                await site.index.start()
        dead = keepers(nodes, POST)[: REPLICAS - 1]
        for site in dead:
            await site.stop()
        assert await first_named(other, POST) == [nodes[1].node_id]


async def test_a_busy_session_sends_second_copies_later_but_not_after_a_pack(tmp_path, monkeypatch):
    monkeypatch.setattr(hints, "BUSY_GAP_S", HANG_S)
    monkeypatch.setattr(hints, "DEFERRED_S", HANG_S)
    monkeypatch.setattr("dds.client.discovery.network.ANNOUNCING_ENDS_S", HANG_S)
    async with indexed(tmp_path, 2) as nodes:
        async with reader(nodes) as network:
            for content in (cid_of(b"first"), POST, packed := cid_of(b"packed")):
                await network.announce(content, [node_id(1)])
            assert network.client.total().requests == PROMPT_REPLICAS + 2
            await network.announce_all({packed: [node_id(2)]})
        for site in nodes:
            assert [site.index._fresh_hint(content_key(each)) for each in (POST, packed)] == [node_id(1), node_id(2)]


async def test_second_copies_wait_their_whole_time_when_a_pack_has_replaced_the_older_ones(tmp_path, monkeypatch):
    monkeypatch.setattr(hints, "BUSY_GAP_S", HANG_S)
    waits = asyncio.Queue()

    async def wait(closing, seconds):
        await waits.put((seconds, is_over := asyncio.Event()))
        await is_over.wait()

    monkeypatch.setattr(hints, "wait_for_event", wait)
    async with indexed(tmp_path, 2) as nodes, reader(nodes) as network:
        for content, deferred_s in ((cid_of(b"first"), 0), (packed := cid_of(b"packed"), HANG_S), (POST, 3 * HANG_S)):
            monkeypatch.setattr(hints, "DEFERRED_S", deferred_s)
            await network.announce(content, [node_id(1)])
        await network.announce_all({packed: [node_id(2)]})
        (await waits.get())[1].set()
        seconds, is_over = await asyncio.wait_for(waits.get(), HANG_S)
        assert seconds > 2 * HANG_S and sum(bool(site.index._fresh_hint(content_key(POST))) for site in nodes) == 1
        network._hints.closing.set()
        is_over.set()


async def test_a_fresh_hint_does_not_hide_the_lists_of_the_only_index_node(tmp_path):
    async with indexed(tmp_path, 1) as (site,), reader([site]) as network:
        site.index._index.put(node_id(1), b"", one_list(), wall_clock_ms(), is_proven=True)
        await network._hints.send(KEY, [node_id(2)])
        search = network.search_providers(KEY)
        for named in ([node_id(2)], [node_id(2), node_id(1)]):
            await search.advance()
            assert search.manifest_holders() == named
        assert search.is_over


async def test_a_publisher_follows_referrals_and_passes_over_dead_and_hung_nodes(tmp_path, monkeypatch):
    async with indexed(tmp_path, 12) as nodes:
        dead, hung, *_, farthest = keepers(nodes, POST)
        await dead.stop()
        hung.lies["POST", INDEX_PATH] = lambda _: asyncio.Event().wait()
        monkeypatch.setattr(providers, "HEDGE_S", 0.02)
        async with stranger(farthest.record()) as network, stranger(farthest.record()) as other:
            await network.announce(POST, [nodes[0].node_id])
            assert network.connections.is_avoided(hung.node_id) and not farthest.index._unwritten
            assert await first_named(other, POST) == [nodes[0].node_id] and other.client.known(nodes[0].node_id)


async def test_a_publisher_uses_the_dht_only_if_the_index_fails(tmp_path, monkeypatch):
    monkeypatch.setattr("dds.client.discovery.network.SMALL_NETWORK_NODES_MAX", 0)
    async with indexed(tmp_path, 1) as (site,), reader([site]) as network:

        async def outcome():
            background = []
            network.in_background = lambda work: background.append(work.close())
            return await network.announce_all({POST: [site.node_id]}), len(background)

        assert await outcome() == (True, 0)
        await site.stop()
        assert await outcome() == (False, 1)


async def test_a_holder_lists_a_post_only_if_it_stays_in_the_log(tmp_path):
    async with indexed(tmp_path, 1) as (site,), reader([site]) as network:
        site.sender.logs = SimpleNamespace(contents_between=lambda low, high, _: [POST] * (low <= POST <= high))
        site.sender.logged(POST)
        site.sender.logged(cid_of(b"packed meanwhile"))
        await site.sender.send_due()
        assert await first_named(network, POST) == []
        site.sender._clock_ms = lambda: wall_clock_ms() + LIST_LOGGED_AFTER_MS
        await site.sender.send_due()
        assert await first_named(network, POST) == [site.node_id] and not site.sender._logged_ms


async def test_malformed_and_oversized_requests_are_refused(tmp_path):
    async with indexed(tmp_path, 1) as (site,), reader([site]) as network:
        for sought, hinted in [
            ([(KEY[1:], True)], []),
            ([(KEY, True)] * (SOUGHT_KEYS_MAX + 1), []),
            ([], [(bytes(33), KEY)]),
            ([], [(bytes(32), KEY + b"x")]),
            ([], [(bytes(32), KEY * HINTED_KEYS_MAX), (bytes(32), KEY)]),
        ]:
            body = msgspec.msgpack.encode((sought, hinted, b""))
            with pytest.raises(PeerRefused) as refusal:
                await network.client.post(site.node_id, INDEX_PATH, body, max_bytes=MIB, timeout_s=HANG_S)
            assert refusal.value.status == 400


def test_a_flood_of_hints_displaces_neither_lists_nor_the_hints_of_other_addresses_and_all_expire(tmp_path):
    with closing(ProviderIndex(tmp_path / "index", MIB // 4)) as index:
        index.put(node_id(1), b"", one_list(), 0, is_proven=False)
        index.hints.put([ReceivedHint(node_id(1), source_of("192.0.2.1"), 10, node_id(2), [KEY])])
        for turn in range(100):
            keys = [KEY, *(bytes((turn, each)) * 4 for each in range(60))]
            index.hints.put([ReceivedHint(bytes([turn]) * 32, source_of(f"2001:db8:0:{turn}::1"), 20, bytes(512), keys)])
            assert len(index.hints.find(KEY, 0)) <= HINTS_PER_KEY_MAX
        assert index.hints.find(KEY, 0)[node_id(1)] == node_id(2) and index.find(KEY, 0)
        assert node_id(1) not in index.hints.find(KEY, 10)
        index.hints.expire(20)
        assert not index.hints.find(KEY, 0)
    assert (tmp_path / "index").stat().st_size <= MIB // 4
