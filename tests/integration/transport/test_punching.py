"""Large transfers leave a relay for a direct connection over the real iroh, and return to it when that fails."""

from __future__ import annotations

import asyncio
import gc
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import psutil
import pytest

from dds.node.peers import punching as host
from dds.node.peers.punching import PunchHost
from dds.primitives.errors import PeerRefused
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB, MIB
from dds.runtime.tasks import cancel_all
from dds.transport import direct, punching, unmapping
from dds.transport.client import PROBE_PATH, PeerClient
from dds.transport.flow import Flow
from dds.transport.iroh_link import STREAMS_PER_CONNECTION_MAX
from dds.transport.limits import ClientLimits
from dds.transport.routes import Request, Response, Route
from dds.transport.server import PeerServer
from dds.transport.splicing import splice
from dds.wire.punching import PUNCH_BYTES_MAX, PUNCH_PATH, PunchReply, PunchRequest
from tests.support.isolated import PUBLIC_IP, isolated
from tests.support.patience import HANG_S

NETWORK = "punching"
KEY = SigningKey(bytes(range(32)))
NODE = NodeID(KEY.public)
RELAY = NodeID(bytes(32))
DATA = os.urandom(MIB)
LAN_IP = "192.168.1.2"
CONTROL_BYTES_MAX = 48 * KIB  # handshakes and an introduction


class Scene:
    """A node whose server is reached only through a relay, and a client."""

    def __init__(self, *, is_released: bool) -> None:
        self.relayed_bytes = 0
        self.requests: list[Request] = []
        self.client = PeerClient(None, network=NETWORK)
        self.host = PunchHost(lambda: [PUBLIC_IP], lambda *caller: self.server.adopt(*caller))
        routes = [
            Route("GET", "/data/{size}", self._get, max_reply_bytes=MIB),
            Route("PUT", "/data", self._put, max_body_bytes=MIB),
            Route("GET", PROBE_PATH, self._probed),  # or a slow run's probe would count as an introduction
            *(() if is_released else self.host.routes()),
        ]
        self.server = PeerServer(KEY, network=NETWORK, routes=routes)

    async def _get(self, request: Request) -> Response:
        self.requests.append(request)
        return Response(body=DATA[: int(request.params["size"])])

    async def _probed(self, request: Request) -> Response:
        return Response()

    async def _put(self, request: Request) -> Response:
        self.requests.append(request)
        return Response(201 if request.body == DATA else 422)

    async def relay(self, listening: socket.socket) -> None:
        async def meter(count: int) -> None:
            self.relayed_bytes += count

        async def carry(caller: socket.socket, address: str) -> None:
            with caller, socket.create_server(("127.0.0.1", 0)) as inner, socket.create_connection(inner.getsockname()) as near:
                self.server.adopt(inner.accept()[0], address, RELAY)
                near.setblocking(False)
                with suppress(OSError):
                    await splice(caller, near, meter)

        async with asyncio.TaskGroup() as calls:
            while True:
                caller, address = await asyncio.get_running_loop().sock_accept(listening)
                calls.create_task(carry(caller, address[0]))

    async def download(self, size: int = MIB) -> None:
        def attempt(flow: Flow) -> asyncio.Future[bytes]:
            return asyncio.ensure_future(self.client.get(NODE, f"/data/{size}", max_bytes=size, timeout_s=HANG_S, flow=flow))

        assert await self.client.link.run(self.client.download(NODE, size), attempt) == DATA[:size]

    async def upload(self, flow: Flow | None = None) -> None:
        await self.client.put(NODE, "/data", DATA, timeout_s=HANG_S, flow=flow)

    async def introduce(self, port: int) -> PunchReply:
        request = PunchRequest(SigningKey(os.urandom(32)).public, port, port)
        return await self.client.call(NODE, PUNCH_PATH, request, PunchReply, max_bytes=PUNCH_BYTES_MAX, timeout_s=HANG_S)

    @property
    def introductions(self) -> int:
        return sum(count for (route, _), count in self.server.counters.requests.items() if route.startswith(("POST", "(")))

    @property
    def was_relayed(self) -> bool:
        return self.requests[-1].relay is not None


@asynccontextmanager
async def scene_at(relay_ip: str = PUBLIC_IP, *, is_released: bool = False, is_patient: bool = True) -> AsyncIterator[Scene]:
    """`is_patient`: no deadline passes on an overloaded machine. Each test has a process, so it may set constants."""
    if is_patient:
        vars(punching).update(WAIT_S=HANG_S, WAIT_AFTER_REPLY_S=HANG_S)
        vars(direct).update(MEETING_S=HANG_S)
    scene = Scene(is_released=is_released)
    async with AsyncExitStack() as stack:
        await scene.server.start()
        stack.push_async_callback(scene.host.stop)
        stack.push_async_callback(scene.server.stop, 0)
        listening = stack.enter_context(socket.create_server((relay_ip, 0)))
        listening.setblocking(False)
        stack.push_async_callback(cancel_all, [asyncio.create_task(scene.relay(listening))])
        await stack.enter_async_context(scene.client)
        scene.client.learn(NODE, [listening.getsockname()])
        yield scene


def filter_udp(rule: str) -> None:
    table = f"table inet f {{ chain c {{ type filter hook input priority 0; meta l4proto udp {rule}; }}; }}"
    subprocess.run(["nft", f"table inet f; delete table inet f; {table}"], check=True)


def udp_sockets() -> int:
    gc.collect()
    return len(psutil.Process().net_connections("udp"))


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.1)


@isolated
async def test_the_very_first_download_and_upload_bypass_the_relay() -> None:
    for transfer in (Scene.download, Scene.upload):
        async with scene_at() as scene:
            await transfer(scene)
            assert scene.relayed_bytes < CONTROL_BYTES_MAX
            assert [(each.address, each.is_direct, each.relay) for each in scene.requests] == [(PUBLIC_IP, False, None)]


@isolated
async def test_more_transfers_than_connections_share_one_introduction() -> None:
    async with scene_at() as scene:
        await asyncio.gather(*(scene.upload() for _ in range(12)), *(scene.download() for _ in range(12)))
        assert [each.relay for each in scene.requests] == [None] * 24
        assert scene.introductions == 1


@isolated
async def test_small_requests_use_the_relay_and_never_load_iroh() -> None:
    async with scene_at() as scene:
        for _ in range(40):
            await scene.client.get(NODE, f"/data/{32 * KIB}", max_bytes=MIB, timeout_s=HANG_S)
        await scene.download(32 * KIB)
        assert scene.was_relayed and not scene.introductions
        assert "iroh" not in sys.modules


@isolated
async def test_a_client_that_may_not_punch_never_loads_iroh() -> None:
    async with scene_at() as scene, PeerClient(None, network=NETWORK, limits=ClientLimits(punches=False)) as client:
        client.learn(NODE, scene.client.known(NODE))
        scene.client = client
        await scene.download()
        await scene.download()
        assert scene.was_relayed and "iroh" not in sys.modules


@isolated
async def test_a_closing_endpoint_removes_the_mapping_that_iroh_has_made() -> None:
    service, requests = "urn:schemas-upnp-org:service:WANIPConnection:1", []

    async def route(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        if requests[-1].startswith(b"POST"):
            requests[-1] += await reader.readuntil(b"</s:Envelope>")
        writer.write(f"HTTP/1.0 200 OK\r\n\r\n<service>{service}<controlURL>/control</controlURL>".encode())
        writer.close()

    async with await asyncio.start_server(route, "127.0.0.1") as router:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as ssdp:
            ssdp.bind(("127.0.0.1", 0))
            ssdp.settimeout(HANG_S)
            vars(unmapping).update(SSDP_ADDRESS=ssdp.getsockname(), TIMEOUT_S=HANG_S)
            direct.Endpoint.addresses = [f"{PUBLIC_IP}:4000", "198.51.100.7:5000"]
            closing = asyncio.create_task((await direct.Endpoint.open()).close())
            _, searcher = await asyncio.to_thread(ssdp.recvfrom, KIB)
            ssdp.sendto(
                b"HTTP/1.1 200 OK\r\nLocation: http://router:%d/\r\n\r\n" % router.sockets[0].getsockname()[1], searcher
            )
            await closing
    _, deletion = requests
    assert deletion.startswith(b"POST /control") and b"<NewExternalPort>5000<" in deletion


@isolated
async def test_many_small_transfers_move_to_a_direct_connection() -> None:
    async with scene_at() as scene:
        await scene.download(32 * KIB)
        while scene.was_relayed:
            await scene.download(32 * KIB)
        assert scene.relayed_bytes >= punching.RELAYED_BYTES_MAX - 32 * KIB


@isolated
async def test_an_open_port_and_a_relay_on_the_own_network_never_load_iroh() -> None:
    async with scene_at("127.0.0.1") as scene:
        await scene.download()
        assert scene.was_relayed and not scene.introductions
    scene = Scene(is_released=False)
    scene.client.learn(NODE, [(PUBLIC_IP, await scene.server.start(PUBLIC_IP))])
    async with scene.client:
        await scene.download()
    await scene.server.stop(0)
    assert "iroh" not in sys.modules and not scene.introductions


@isolated
async def test_without_udp_the_relay_carries_the_transfer_and_the_failure_is_remembered() -> None:
    filter_udp("drop")
    vars(direct).update(MEETING_S=0.2)
    async with scene_at(is_patient=False) as scene:
        await scene.download()
        await until(lambda: scene.introductions and not udp_sockets())
        await scene.upload()
        assert scene.relayed_bytes > 2 * MIB
        assert scene.introductions == 1 and not udp_sockets()


@isolated
async def test_a_node_without_the_route_is_asked_once() -> None:
    async with scene_at(is_released=True) as scene:
        await scene.download()
        await scene.upload()
        assert scene.was_relayed and scene.introductions == 1


@isolated
async def test_without_iroh_both_sides_keep_to_the_relay() -> None:
    sys.modules["iroh"] = None  # type: ignore[assignment]
    async with scene_at() as scene:
        await scene.download()
        assert scene.was_relayed and not scene.introductions
        with pytest.raises(PeerRefused, match="cannot use iroh"):
            await scene.introduce(9)


@isolated
async def test_a_broken_path_falls_back_to_the_relay_and_is_opened_again() -> None:
    vars(punching).update(AFTER_BREAK_S=HANG_S)
    async with scene_at() as scene:
        await scene.download()
        filter_udp("drop")
        await scene.download()
        assert scene.was_relayed
        filter_udp("accept")
        await until(lambda: scene.client._puncher._nodes[NODE].task is None)
        scene.client._puncher._nodes[NODE].retry_s = 0.0
        await scene.download()
        assert not scene.was_relayed


@isolated
async def test_the_nodes_call_is_used_when_the_caller_has_no_address_that_works() -> None:
    vars(host).update(CANDIDATES_MAX=0)
    async with scene_at() as scene:
        await scene.download()
        assert not scene.was_relayed


@isolated
async def test_an_uploads_progress_is_what_the_node_has_received() -> None:
    vars(direct).update(SILENCE_S=HANG_S)
    async with scene_at() as scene:
        await scene.download()
        filter_udp(f"udp length > {KIB} quota over {300 * KIB} bytes drop")  # the node's receipts are short, and still pass
        flow = Flow()
        upload = asyncio.create_task(scene.upload(flow))
        await until(lambda: flow.update() > 16 * KIB)
        assert flow.sent_bytes < 300 * KIB
        filter_udp("accept")
        await upload
        assert flow.sent_bytes == MIB and not scene.was_relayed


@isolated
async def test_irohs_unanswered_probes_of_other_addresses_do_not_end_a_quiet_path() -> None:
    subprocess.run(["ip", "link", "add", "name", "lan", "up", "type", "veth", "peer", "name", "far"], check=True)
    subprocess.run(["ip", "link", "set", "far", "up"], check=True)
    subprocess.run(f"ip addr add {LAN_IP}/24 dev lan".split(), check=True)
    filter_udp(f"ip daddr {LAN_IP} drop")
    async with scene_at() as scene:
        await scene.download()
        path = scene.client._puncher._nodes[NODE].path
        connection = path._connection
        for _ in range(2):  # the second is a keep-alive, which takes longer than SILENCE_S
            await asyncio.sleep(direct.SILENCE_S / 2)
            heard = connection.stats().udp_rx_datagrams
            await until(lambda heard=heard: connection.stats().udp_rx_datagrams > heard or not path.is_open)
        assert path.is_open


@isolated
async def test_an_idle_path_leaves_no_socket_on_either_side() -> None:
    vars(direct).update(MEETING_S=10.0)
    vars(punching).update(WAIT_S=HANG_S, WAIT_AFTER_REPLY_S=HANG_S)
    async with scene_at(is_patient=False) as scene:
        await scene.download()
        assert udp_sockets()
        vars(direct).update(IDLE_S=0.01)
        scene.client._lines.close_idle()
        await until(lambda: not udp_sockets() and not scene.server.counters.connections_now)


@isolated
async def test_a_call_that_is_cancelled_just_after_it_has_succeeded_keeps_no_socket() -> None:
    async with scene_at() as scene:
        await scene.download()
        opening = asyncio.create_task(scene.client._puncher.path(NODE)._connection.open_bi())
        await asyncio.sleep(0)  # iroh has opened the stream, and the task has not received it yet
        await cancel_all([opening])
        assert opening.cancelled()
        del opening
    await until(lambda: not udp_sockets())


@isolated
async def test_the_node_dials_the_callers_own_address_a_limited_number_of_times() -> None:
    async with scene_at() as scene:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as own:
            own.bind((PUBLIC_IP, 0))
            own.setblocking(False)
            for _ in range(host.CALLERS_PER_ADDRESS_MAX):
                await scene.introduce(own.getsockname()[1])
            assert await asyncio.get_running_loop().sock_recv(own, 2 * KIB)
            with pytest.raises(PeerRefused, match="too many"):
                await scene.introduce(own.getsockname()[1])


@isolated
async def test_the_node_dials_nobody_for_a_private_address_or_without_a_relay() -> None:
    async with scene_at("127.0.0.1") as scene:
        with pytest.raises(PeerRefused, match="public address"):
            await scene.introduce(9)
    scene = Scene(is_released=False)
    scene.client.learn(NODE, [(PUBLIC_IP, await scene.server.start(PUBLIC_IP))])
    async with scene.client:
        with pytest.raises(PeerRefused, match="relayed caller"):
            await scene.introduce(9)
    await scene.server.stop(0)
    assert "iroh" not in sys.modules


@isolated
async def test_the_node_closes_a_connection_whose_streams_it_would_have_to_buffer() -> None:
    for opener, count in (("open_uni", 1), ("open_bi", STREAMS_PER_CONNECTION_MAX + 1)):
        async with scene_at() as scene:
            await scene.download()
            connection = scene.client._puncher._nodes[NODE].path._connection
            streams = [await getattr(connection, opener)() for _ in range(count)]
            await (streams[-1] if opener == "open_uni" else streams[-1].send()).write_all(b"x")
            assert "closed by peer" in await connection.closed()


def test_a_caller_dials_no_candidate_that_is_a_name_or_its_own_machine() -> None:
    refused = ["127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "0.0.0.0:1", "224.0.0.1:1", "[fe80::1]:1", "a.example:1", "x"]
    kept = ["5.5.1.2:4000", "192.168.1.2:4000", "[2a05:5::2]:4000"]
    assert punching.dialable([*refused, *kept]) == kept
