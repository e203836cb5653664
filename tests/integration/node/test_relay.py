"""A relay on real sockets: what it carries, and that it reaches nothing but the nodes that asked it."""

import asyncio
import ssl
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from dds.node.peers import attachment as attachment_module
from dds.node.peers import relay as relay_module
from dds.node.peers.attachment import Attachment
from dds.node.peers.relay import Relay, RelayParts
from dds.primitives.errors import PeerRefused, PeerUnreachable
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.primitives.units import MIB
from dds.transport.answering import AddressFinder
from dds.transport.bandwidth import Bandwidth
from dds.transport.certificate import host_name
from dds.transport.client import PeerClient
from dds.transport.limits import ClientLimits
from dds.transport.routes import Request, Response, Route
from dds.transport.server import PeerServer
from dds.transport.tls import client_context
from dds.wire.relay import TICKET_BYTES, TICKET_MARK, UNREGISTERED
from tests.support.network.edge_kit import until
from tests.support.patience import HANG_S

NETWORK, HOST = "test", "127.0.0.1"
DATA = bytes(range(256)) * (3 * MIB // 256)
READER = SigningKey(b"r" * 32)


class Member:
    """A server, with a relay that serves the `registered` ones."""

    def __init__(self, number):
        self.key = SigningKey(bytes([number]) * 32)
        self.id = NodeID(self.key.public)
        self.requests, self.callers, self.registered = [], [], set()
        self.bandwidth, self.cap_bytes = Bandwidth(), 1 << 40
        self.relay = Relay(RelayParts(lambda: self.server, self.bandwidth, self._is_registered, self._can_spare, str))
        routes = [Route("GET", "/data", self._data, max_reply_bytes=len(DATA)), Route("PUT", "/data", self._data, len(DATA))]
        self.server = PeerServer(self.key, network=NETWORK, routes=[*routes, *self.relay.routes()], bandwidth=self.bandwidth)
        self.server.on_caller = self.callers.append

    async def start(self, stack):
        self._stack = stack
        self.address = HOST, await self.server.start()
        stack.push_async_callback(self.server.stop, HANG_S)
        stack.push_async_callback(self.relay.stop)
        return self

    async def _is_registered(self, node):
        return node in self.registered

    def _can_spare(self, size_bytes):
        return self.bandwidth.up.counted_bytes + self.bandwidth.down.counted_bytes + size_bytes <= self.cap_bytes

    async def _data(self, request: Request):
        self.requests.append(request)
        return Response(body=b"" if request.body else DATA)

    async def attach(self, relay, at=None):
        limits = ClientLimits(through_relays=at is not None)
        client = await self._stack.enter_async_context(PeerClient(self.key, network=NETWORK, limits=limits))
        attachment = Attachment(client, relay.id, at or relay.address, self.server.adopt)
        await attachment.open()
        task = asyncio.create_task(attachment.run())
        self._stack.callback(task.cancel)
        return task

    @property
    def counts(self):
        return self.relay.health()["relay"]


@asynccontextmanager
async def relayed():
    """A relay, a node that is attached to it, and a registered one that is not."""
    async with AsyncExitStack() as stack:
        relay, node, other = [await Member(number).start(stack) for number in (1, 2, 3)]
        relay.registered = {node.id, other.id}
        node.attached = await node.attach(relay)
        yield relay, node, other


async def read(node, address, **limits):
    async with PeerClient(READER, network=NETWORK, limits=ClientLimits(**limits)) as client:
        client.learn(node.id, [address])
        return await client.get(node.id, "/data", max_bytes=len(DATA), timeout_s=HANG_S)


def client_hello(name):
    outgoing = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        client_context(None).wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=name).do_handshake()
    return outgoing.read()


async def test_an_ordinary_client_reads_and_writes_through_a_relay_under_both_keys():
    async with relayed() as (relay, node, _), PeerClient(READER, network=NETWORK) as client:
        client.learn(node.id, [relay.address])
        reads = [client.get(node.id, "/data", max_bytes=len(DATA), timeout_s=HANG_S) for _ in range(4)]
        assert await asyncio.gather(*reads) == [DATA] * 4
        await client.put(node.id, "/data", DATA, timeout_s=HANG_S)
        stored = node.requests[-1]
        assert (stored.body, stored.peer, stored.is_direct, stored.relay) == (DATA, READER.public, False, relay.id)
        assert relay.counts["carried_bytes"] > 5 * len(DATA)
        assert min(relay.bandwidth.up.counted_bytes, relay.bandwidth.down.counted_bytes) > 5 * len(DATA)
        assert not relay.requests and READER.public not in [each.peer for each in relay.callers]


async def test_a_relay_still_serves_its_own_callers():
    async with relayed() as (relay, node, _):
        assert await read(relay, relay.address) == DATA
        assert relay.requests[0].is_direct and not node.requests


async def test_the_node_tells_its_callers_apart():
    async with relayed() as (relay, node, _):
        for source in ("127.0.1.1", "127.0.2.1"):
            tls = {"ssl": client_context(None), "server_hostname": host_name(node.id)}
            reader, writer = await asyncio.open_connection(*relay.address, local_addr=(source, 0), **tls)
            writer.write(b"GET /data HTTP/1.1\r\nHost: x\r\n\r\n")
            assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
            writer.transport.abort()
        assert [each.address for each in node.requests] == ["127.0.1.1", "127.0.2.1"]


async def test_a_client_hello_may_arrive_in_pieces():
    async with relayed() as (relay, node, _):
        reader, writer = await asyncio.open_connection(*relay.address)
        for byte in client_hello(host_name(node.id)):
            writer.write(bytes([byte]))
            await asyncio.sleep(0)
        assert await reader.readexactly(1) == b"\x16"
        assert relay.counts["connections"] == 1
        writer.close()


async def test_a_relay_reaches_nothing_but_its_nodes():
    """No caller can make it open a connection: not to a registered member that has not asked, nor to any named address."""
    dialled = []
    async with relayed() as (relay, node, other), await asyncio.start_server(lambda *_: dialled.append(1), HOST) as service:
        target = f"{HOST}:{service.sockets[0].getsockname()[1]}"
        with pytest.raises(PeerUnreachable, match="does not have this node's key"):
            await read(other, relay.address)
        for opening in (
            client_hello("localhost"),
            client_hello(host_name(other.id)),
            f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n\r\n".encode(),
            f"GET http://{target}/ HTTP/1.1\r\nHost: {host_name(node.id)}\r\n\r\n".encode(),
            TICKET_MARK + bytes(TICKET_BYTES),
            TICKET_MARK,
            b"\x16\x03\x01\xff\xff",
            b"",
        ):
            reader, writer = await asyncio.open_connection(*relay.address)
            writer.write(opening)
            writer.write_eof()
            await asyncio.gather(reader.read(), return_exceptions=True)
            writer.close()
        assert not dialled and not other.server.counters.connections_accepted and not node.server.counters.connections_accepted
        assert relay.counts == {"nodes": 1, "connections": 0, "carried_bytes": 0}
        assert await read(node, relay.address) == DATA


async def test_a_ticket_takes_one_call_once(monkeypatch):
    monkeypatch.setattr(relay_module.secrets, "token_bytes", lambda size: b"t" * size)
    async with relayed() as (relay, node, _):
        assert await read(node, relay.address) == DATA
        reader, writer = await asyncio.open_connection(*relay.address)
        writer.write(TICKET_MARK + b"t" * TICKET_BYTES)
        assert await reader.read() == b""
        writer.close()


async def test_only_a_registered_node_is_relayed():
    async with relayed() as (relay, _, other):
        relay.registered.remove(other.id)
        with pytest.raises(PeerRefused) as refused:
            await other.attach(relay)
        assert refused.value.remote_code == UNREGISTERED
        with pytest.raises(PeerUnreachable):
            await read(other, relay.address)


async def test_a_relayed_node_relays_for_nobody():
    async with relayed() as (relay, node, other):
        node.registered = {other.id}
        with pytest.raises(PeerRefused, match="relayed itself"):
            await other.attach(node, relay.address)


async def test_a_relay_is_not_taken_for_the_address_of_its_node():
    async with relayed() as (relay, node, _):
        assert await AddressFinder().answering(node.id, [relay.address]) is None
        assert await AddressFinder().answering(node.id, [node.address]) == HOST


async def test_a_relay_stops_at_its_traffic_cap():
    async with relayed() as (relay, node, _):
        relay.cap_bytes = len(DATA)
        with pytest.raises(PeerUnreachable):
            await read(node, relay.address)
        assert relay.counts["carried_bytes"] <= len(DATA) // 2
        with pytest.raises(PeerRefused, match="no traffic left"):
            await node.attach(relay)


async def test_one_subnet_cannot_take_all_calls(monkeypatch):
    monkeypatch.setattr(relay_module, "CALLS_PER_SUBNET_MAX", 2)
    async with relayed() as (relay, node, _):
        answers, writers = [], []
        for _ in range(3):
            reader, writer = await asyncio.open_connection(*relay.address, local_addr=("127.0.9.1", 0))
            writer.write(client_hello(host_name(node.id)))
            answers += await asyncio.gather(reader.read(1), return_exceptions=True)
            writers.append(writer)
        assert [each == b"\x16" for each in answers] == [True, True, False]
        assert await read(node, relay.address) == DATA
        for writer in writers:
            writer.close()
        await until(lambda: not relay.counts["connections"])


async def test_a_waiting_node_is_no_work_for_its_relay_and_is_dropped_when_it_hangs_up():
    async with relayed() as (relay, node, _):
        await until(lambda: relay.server._parked)
        assert relay.server.counters.requests_now == 0
        node.attached.cancel()
        await until(lambda: not relay.counts["nodes"])


async def test_a_node_leaves_a_relay_at_which_it_cannot_take_calls(monkeypatch):
    async def refuse(family, address):
        raise ConnectionRefusedError

    async with relayed() as (relay, node, _):
        monkeypatch.setattr(attachment_module, "connect", refuse)
        while not node.attached.done():
            with pytest.raises(PeerUnreachable):
                await read(node, relay.address, connect_timeout_s=0.1)
        await node.attached


async def test_a_relay_that_stops_ends_its_attachments():
    async with relayed() as (relay, node, _):
        await until(lambda: relay.server._parked)
        await relay.server.stop(HANG_S)
        await node.attached
