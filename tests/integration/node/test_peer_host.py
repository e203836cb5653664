"""The peer host over real sockets: a TCP server per node that answers probes and peer exchanges, and real DHT nodes."""

from __future__ import annotations

import asyncio
import struct
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace

import msgspec
import psutil
import pytest

from dds.node.peers.cache import PeerCache
from dds.node.peers.host import (
    BootstrapPeer,
    PeerHost,
    PeerHostConfig,
    format_bootstrap,
    parse_bootstrap,
)
from dds.primitives.errors import InputError, PeerUnreachable, UnavailableError
from dds.primitives.ids import NodeID, id_text
from dds.protocol.peers import FROM_DHT, Health, PeerPolicy, PeerTable, Verdict
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.known_nodes import NODES_KEPT_MAX, load_known_nodes
from dds.transport import dht_contact
from dds.transport.dht import DHTNode, ValueType
from dds.wire.discovery import (
    NODE,
    NODE_LIFETIME_MS,
    NodeRecord,
    format_address,
    node_bucket,
    node_place,
    open_record,
    parse_record,
    seal,
)
from tests.support.network.dht_network import dht_network
from tests.support.network.discovery_samples import NETWORK, node_id, node_record, signed_node, signing_key
from tests.support.patience import HANG_S

QUICK = PeerHostConfig(publish_gap_s=0.05, exchange_every_s=0.3, bootstrap_retry_s=0.05, request_timeout_s=1.0)


class Site:
    """One node: its server, its peer host, and the number of questions that it was asked."""

    def __init__(self, number: int, *, dht: DHTNode | None = None, config: PeerHostConfig = QUICK) -> None:
        self.key = signing_key(number)
        self.node_id = node_id(number)
        self.table = PeerTable(NETWORK, self.node_id, number.to_bytes(32, "big"), PeerPolicy(retry_ms_min=100))
        self.dht = dht
        self.config = config
        self.asked = 0
        self.region = "eu-west"
        self.port = 0
        self.host: PeerHost

    async def start(self, bootstrap: list[BootstrapPeer], *, client: bool = False) -> None:
        self.server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self.server.sockets[0].getsockname()[1]
        self.host = PeerHost(
            self.key,
            self.table,
            probe=self._probe,
            fetch_peers=self._fetch,
            describe=None if client else self._describe,
            dht=self.dht,
            bootstrap=bootstrap,
            config=self.config,
        )
        await self.host.start()

    async def stop(self) -> None:
        await self.host.stop()
        await self.stop_serving()

    async def stop_serving(self) -> None:
        self.server.close()
        await self.server.wait_closed()

    @property
    def as_bootstrap(self) -> BootstrapPeer:
        return BootstrapPeer(self.node_id, "127.0.0.1", self.port)

    def _describe(self) -> NodeRecord:
        dht = "" if self.dht is None else format_address("127.0.0.1", self.dht.port)
        addresses = [format_address("127.0.0.1", self.port)]
        return msgspec.structs.replace(node_record(self.key, dht=dht), addresses=addresses, region=self.region)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.asked += 1
        question = await reader.read(1)
        for record in self.host.shared() if question == b"p" else []:
            writer.write(struct.pack(">I", len(record)) + record)
        writer.close()

    async def _ask(self, peer: NodeID, question: bytes) -> bytes:
        try:
            host, port = self.host.addresses_of(peer)[0]
            reader, writer = await asyncio.open_connection(host, port)
            writer.write(question)
            answer = await reader.read()
            writer.close()
        except OSError as error:
            raise PeerUnreachable(str(error), peer=id_text(peer)) from None
        return answer

    async def _probe(self, peer: NodeID) -> float:
        began = time.monotonic()
        await self._ask(peer, b"?")
        return time.monotonic() - began

    async def _fetch(self, peer: NodeID) -> list[bytes]:
        answer, records = await self._ask(peer, b"p"), []
        while answer:
            length = struct.unpack_from(">I", answer)[0]
            records.append(answer[4 : 4 + length])
            answer = answer[4 + length :]
        return records


@asynccontextmanager
async def running(*sites: Site, client: bool = False) -> AsyncIterator[None]:
    """Start the sites, all but the first with the first as bootstrap."""
    try:
        await sites[0].start([])
        for site in sites[1:]:
            await site.start([sites[0].as_bootstrap], client=client)
        yield
    finally:
        for site in sites:
            await site.stop()


async def until(condition: Callable[[], bool], timeout_s: float = HANG_S) -> None:
    async with asyncio.timeout(timeout_s):
        while not condition():
            await asyncio.sleep(0.01)


def test_bootstrap_address_survives_parsing_and_formatting() -> None:
    for host in ("127.0.0.1", "2001:db8::1", "node.example.org"):
        peer = BootstrapPeer(node_id(1), host, 4433)
        assert parse_bootstrap(f" {format_bootstrap(peer)}\n") == peer


@pytest.mark.parametrize("text", ["", "host:1", "@host:1", "abc@host:1", f"{id_text(node_id(1))}@host", "a@b@c:1"])
def test_malformed_bootstrap_address_is_an_input_error(text: str) -> None:
    with pytest.raises(InputError):
        parse_bootstrap(text)


async def test_nodes_find_each_other_through_one_bootstrap_node_without_a_dht() -> None:
    sites = [Site(number) for number in range(1, 6)]
    async with running(*sites):
        for site in sites[1:]:
            assert await site.host.wait_for_peers(1, HANG_S) >= 1
            sites[0].host.offer(site.host.own_record(), site.node_id)
        for site in sites:
            assert await site.host.wait_for_peers(4, HANG_S) == 4
            assert len(site.table) == 4


async def test_a_bootstrap_node_that_is_being_asked_is_not_also_probed() -> None:
    quick, slow, named = map(node_id, (1, 2, 3))
    probed: list[NodeID] = []

    async def probe(peer: NodeID) -> float:
        probed.append(peer)
        return 0.001

    async def fetch(peer: NodeID) -> list[bytes]:
        if peer == slow:
            await asyncio.Event().wait()
        return [signed_node(signing_key(3), seq=now_ms)]

    now_ms = wall_clock_ms()
    host = PeerHost(
        signing_key(4),
        PeerTable(NETWORK, node_id(4), bytes(32)),
        probe=probe,
        fetch_peers=fetch,
        bootstrap=[BootstrapPeer(each, "127.0.0.1", 1) for each in (quick, slow)],
        config=PeerHostConfig(request_timeout_s=HANG_S),
        clock_ms=lambda: now_ms,
    )
    await host.start()
    try:
        await until(lambda: named in probed)
        assert probed == [named]
    finally:
        await host.stop()


async def test_nodes_join_the_dht_through_signed_records_and_hear_of_all_others() -> None:
    dhts = [DHTNode(NETWORK) for _ in range(6)]
    sites = [Site(number, dht=dht) for number, dht in enumerate(dhts, 1)]
    for dht in dhts:
        await dht.start("127.0.0.1")
    try:
        async with running(*sites):
            for site in sites:
                assert await site.host.wait_for_peers(5, HANG_S) == 5
    finally:
        for dht in dhts:
            assert await dht.stop()


async def test_changed_description_reaches_the_others_and_replaces_the_old_one() -> None:
    async with dht_network(2, NETWORK) as dhts:
        one, two = Site(1, dht=dhts[0]), Site(2, dht=dhts[1])
        async with running(one, two):
            assert await two.host.wait_for_peers(1, HANG_S) == 1
            # The table takes no second change of a node's within two seconds.
            await asyncio.sleep(2.1)
            one.region = "us-east"
            one.host.changed()

            def region() -> str | None:
                peer = two.table.get(one.node_id)
                return None if peer is None or peer.record is None else peer.record.region

            await until(lambda: region() == "us-east")


async def test_only_a_large_change_of_free_space_is_published_at_once() -> None:
    for factor, is_published in [(1, False), (0.8, False), (1.3, False), (0.7, True), (1.4, True), (0, True)]:
        async with running(site := Site(1)):
            published = parse_record(site.host.own_record(), NODE, NETWORK).record.free_bytes
            site.host.free_space_is(int(published * factor))
            assert site.host._changed.is_set() == is_published, factor


async def test_client_learns_peers_and_publishes_nothing() -> None:
    async with dht_network(2, NETWORK) as dhts:
        node, client = Site(1, dht=dhts[0]), Site(2, dht=dhts[1])
        async with running(node, client, client=True):
            assert await client.host.wait_for_peers(1, HANG_S) == 1
            with pytest.raises(InputError):
                client.host.own_record()
            assert [open_record(raw, NODE, NETWORK).node_id for raw in client.host.shared()] == [node.node_id]
            await asyncio.sleep(0.2)
            assert node.table.get(client.node_id) is None


async def test_dead_peer_is_found_out_by_probes_and_recovers() -> None:
    one, two = Site(1), Site(2)
    async with running(one, two):
        await until(lambda: two.table.counts()[Health.HEALTHY] == 1)
        await one.stop_serving()
        for _ in range(2):
            two.host.report(one.node_id, False)
        assert two.table.counts()[Health.SUSPECT] == 1
        asked = one.asked
        one.server = await asyncio.start_server(one._serve, "127.0.0.1", one.port)
        await until(lambda: two.table.counts()[Health.HEALTHY] == 1)
        assert one.asked > asked


async def test_strangers_records_on_the_bucket_keys_are_ignored_and_cost_little() -> None:
    now_ms = wall_clock_ms()
    honest, stranger = signing_key(50), signing_key(51)
    place = node_place(NETWORK, node_bucket(NodeID(honest.public)))
    async with dht_network(3, NETWORK) as dhts:
        site = Site(1, dht=dhts[0])
        async with running(site):
            put = dhts[2].put
            for at in range(300):
                await put(place.key, b"\x01" + at.to_bytes(300, "big"), ValueType.NODE)
            expired = signed_node(stranger, seq=now_ms - NODE_LIFETIME_MS)
            foreign = signed_node(stranger, seq=now_ms, network="another")
            forged = bytearray(signed_node(stranger, seq=now_ms))
            forged[-1] ^= 1
            for raw in (expired, foreign, bytes(forged), signed_node(honest, seq=now_ms)):
                await put(place.key, seal(place, NODE, raw), ValueType.NODE)
            await until(lambda: site.table.get(NodeID(honest.public)) is not None)
            assert len(site.table) == 1


async def test_own_record_is_renewed_before_it_gets_old() -> None:
    now = [wall_clock_ms()]
    site = Site(1)
    host = PeerHost(
        site.key, site.table, probe=site._probe, fetch_peers=site._fetch, describe=site._describe, clock_ms=lambda: now[0]
    )
    site.port = 1
    first = host.own_record()
    now[0] += NODE_LIFETIME_MS // 3 - 1
    assert host.own_record() == first
    now[0] += 1
    second = open_record(host.own_record(), NODE, NETWORK)
    assert (second.seq, second.expires_ms) == (now[0], now[0] + NODE_LIFETIME_MS)
    assert host.shared(5) == [host.own_record()]
    assert host.offer(host.own_record(), FROM_DHT) is Verdict.STALE
    for step_ms in (86_400_000, -86_400_000):  # a wrong clock, and its correction
        now[0] += step_ms
        assert open_record(host.own_record(), NODE, NETWORK).seq == now[0]


@pytest.mark.parametrize(("peers", "may", "minutes"), [(20, True, 15), (60, True, 30), (200, True, 90), (200, False, 15)])
async def test_among_many_peers_a_record_lives_longer_if_its_node_stays(peers, may, minutes) -> None:
    now, site = [wall_clock_ms()], Site(1)
    host = PeerHost(
        site.key, site.table, probe=site._probe, fetch_peers=site._fetch, describe=site._describe, clock_ms=lambda: now[0]
    )
    site.port, host.may_live_long = 1, may
    for number in range(peers):
        host.offer(signed_node(signing_key(1000 + number), seq=now[0]), FROM_DHT)
    first = open_record(raw := host.own_record(), NODE, NETWORK)
    assert first.expires_ms - first.seq == minutes * 60_000
    now[0] += minutes * 20_000 - 1
    assert host.own_record() == raw
    now[0] += 1
    assert host.own_record() != raw


@pytest.mark.parametrize(("peers", "follows_news"), [(NODES_KEPT_MAX, True), (NODES_KEPT_MAX + 1, False)])
async def test_a_full_cache_of_peers_is_saved_only_at_intervals(tmp_path, peers, follows_news):
    site = Site(1)
    async with running(site):
        for number in range(peers):
            site.table.offer(signed_node(signing_key(100 + number), seq=wall_clock_ms()), FROM_DHT, wall_clock_ms())
        wait = await PeerCache(site.host, tmp_path / "known-nodes").jobs()["peer-cache"]._step()
        assert len(load_known_nodes(tmp_path / "known-nodes")) == NODES_KEPT_MAX
        assert (wait is None) == follows_news


async def test_twenty_idle_nodes_cost_next_to_nothing() -> None:
    """Lesson: every node polling every other once a second burned half a machine at 20 nodes."""
    idle = PeerHostConfig(publish_gap_s=0.05)
    began_s = cpu_s()
    async with dht_network(20, NETWORK) as dhts:
        sites = [Site(number, dht=dht, config=idle) for number, dht in enumerate(dhts, 1)]
        async with running(*sites):
            for site in sites:
                assert await site.host.wait_for_peers(19, HANG_S) == 19
            await asyncio.sleep(1.0)
            for site in sites:
                for peer in site.table:
                    site.host.report(peer.node_id, True, 0.001)
            meeting_s = cpu_s() - began_s  # what getting to know each other took
            async with asyncio.timeout(HANG_S):
                while True:  # the end of that may come late
                    asked, before_s = sum(site.asked for site in sites), cpu_s()
                    await asyncio.sleep(3.0)
                    if sum(site.asked for site in sites) - asked <= 5 and cpu_s() - before_s < meeting_s / 4:
                        break


def cpu_s() -> float:
    times = psutil.Process().cpu_times()
    return times.user + times.system


async def test_a_node_in_contact_pings_further_dht_nodes_only_if_the_first_are_silent(monkeypatch):
    monkeypatch.setattr(dht_contact, "ANSWER_S", HANG_S)
    pinged, dead = [], set()

    async def ping(_ip, port):
        pinged.append(port)
        await asyncio.sleep(0)
        if port in dead:
            raise UnavailableError("no answer")

    contact = dht_contact.DhtContact(SimpleNamespace(host="127.0.0.1", ping=ping), list)
    addresses = [("127.0.0.1", port) for port in range(1, dht_contact.PINGED_MAX + 1)]
    contact.connected.set()
    assert await contact._any_answers(addresses) and len(pinged) == dht_contact.ROUTINE_PINGS
    dead.update(range(1, dht_contact.PINGED_MAX))
    assert await contact._any_answers(addresses)
