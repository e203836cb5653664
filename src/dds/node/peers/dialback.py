"""Dial-back: connects to a caller at its claimed address, and asks other nodes to do the same for this one.

Sets deadlines and reports failures. protocol/dialback.py decides who may ask, which addresses are tried and which peers are
asked. Each test uses a new connection, because a pooled one would show only that the caller can reach this node.

Source: docs/spec/wire.md, "Dial-back".
"""

from __future__ import annotations

import asyncio
import ipaddress
import secrets
import socket
import threading
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from dds.node.part import Part, always
from dds.primitives.errors import DDSError, InputError, LimitError, NotFoundError, PeerTimeout, RemoteError
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.protocol.dialback import NOT_TRIED, DialbackGate, callers_record, check_transfer, choose_observers, may_dial
from dds.protocol.peers import Peer, PeerTable
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.bandwidth import Bandwidth
from dds.transport.client import PeerClient
from dds.transport.dialling import Address, Distance
from dds.transport.limits import ClientLimits
from dds.transport.routes import Request, Response, Route, refusal, rpc_route
from dds.wire.dialback import (
    DIALBACK_REPLY_BYTES_MAX,
    DIALBACK_REQUEST_BYTES_MAX,
    NONCE_BYTES,
    PROBLEM_CHARS_MAX,
    SELF_TEST_REPLY_BYTES_MAX,
    SELF_TEST_REQUEST_BYTES_MAX,
    TRANSFER_BYTES_MAX,
    AddressSeen,
    DialbackReply,
    DialbackRequest,
    Observation,
    SelfTestReply,
    SelfTestRequest,
)
from dds.wire.discovery import NODE, SIGNED_RECORD_BYTES_MAX, NodeRecord, open_record, parse_address, relays_of

RESOLVE_TIMEOUT_S: Final = 2.0
LOOKUPS_MAX: Final = 2  # concurrent name lookups, including abandoned ones
CONNECT_TIMEOUT_S: Final = 4.0
EXCHANGE_TIMEOUT_S: Final = 6.0  # including the connection setup
TRANSFER_TIMEOUT_S: Final = 10.0
OBSERVER_TIMEOUT_S: Final = 50.0  # four addresses and one transfer; below the server's handler timeout
MICRO: Final = 1_000_000


@dataclass(frozen=True, slots=True)
class DialbackParts:
    """The node's resources that dial-back uses."""

    key: SigningKey
    network: str
    table: PeerTable
    client: PeerClient
    learn: Callable[[NodeID], None]  # lets `client` dial a peer of the table
    report: Callable[[NodeID, bool, float | None], object]  # reports outcomes to the peer table
    own_record: Callable[[], bytes]
    bandwidth: Bandwidth
    distance: Distance | None = None
    connect_timeout_s: float = CONNECT_TIMEOUT_S
    clock_ms: Callable[[], int] = wall_clock_ms


@dataclass(frozen=True, slots=True)
class _Offer:
    observer: NodeID
    byte_count: int


class DialbackHost(Part):
    """A node's two sides of dial-back."""

    def __init__(self, parts: DialbackParts) -> None:
        self._parts = parts
        self._own_id = NodeID(parts.key.public)
        self._gate = DialbackGate()
        self._names = _Names()
        self._offers: dict[bytes, _Offer] = {}
        self._testing = False
        self.before_self_test: Callable[[], Awaitable[object]] = always
        self.on_self_test: Callable[[Sequence[Observation]], None] = lambda observations: None

    def routes(self) -> list[Route]:
        return [
            rpc_route(
                "/v1/dialback",
                DialbackRequest,
                self._dialback,
                max_body_bytes=DIALBACK_REQUEST_BYTES_MAX,
                max_reply_bytes=DIALBACK_REPLY_BYTES_MAX,
                peer_required=True,
            ),
            Route("GET", "/v1/dialback/{nonce}", self._send, max_reply_bytes=TRANSFER_BYTES_MAX, peer_required=True),
            self._for_its_own_key(
                rpc_route(
                    "/v1/selftest",
                    SelfTestRequest,
                    self._self_test,
                    max_body_bytes=SELF_TEST_REQUEST_BYTES_MAX,
                    max_reply_bytes=SELF_TEST_REPLY_BYTES_MAX,
                    peer_required=True,
                )
            ),
        ]

    # ---- for others

    async def _dialback(self, request: Request, message: DialbackRequest) -> DialbackReply:
        caller, parts = request.peer, self._parts
        assert caller is not None  # the route requires it
        self._gate.enter(caller, asyncio.get_running_loop().time())
        try:
            record = callers_record(message.record, caller, parts.network, parts.clock_ms())
            seen = await self._look(caller, record, request.address if request.is_direct else None, message)
        finally:
            self._gate.leave()
        return self._reply(caller, seen)

    async def _look(
        self, caller: NodeID, record: NodeRecord, source: str | None, message: DialbackRequest
    ) -> tuple[AddressSeen, ...]:
        """Try each address once, and fetch the agreed bytes over the first that answers. A relayed call has no `source`."""
        seen: list[AddressSeen] = []
        left = message.transfer_bytes
        relays = relays_of(record)
        familiar = self._addresses_of(relays or ([caller] if source is None else []))
        by_port: dict[int, AddressSeen] = {}  # on the source: a name and its address need one test
        for address in record.addresses:
            host, port = parse_address(address)
            if address in familiar:
                found = await self._try(caller, address, (host, port), message.nonce, left, through_relays=bool(relays))
                if found.problem:  # what went wrong stays untold, since a peer's record could name a stranger's port
                    found = AddressSeen(address, "the relay did not connect the call" if relays else "no connection", 0, 0)
            elif source is None:
                found = AddressSeen(address, f"{NOT_TRIED}: your connection came through a relay", 0, 0)
            elif obstacle := await self._obstacle(host, source):
                found = AddressSeen(address, f"{NOT_TRIED}: {obstacle}", 0, 0)
            else:
                if port not in by_port:
                    by_port[port] = await self._try(caller, address, (source, port), message.nonce, left, through_relays=False)
                found = msgspec.structs.replace(by_port[port], address=address)
            seen.append(found)
            if not found.problem:
                left = 0
        dialled = [each for each in seen if each.round_trip_us]
        if dialled:
            self._parts.report(caller, True, min(each.round_trip_us for each in dialled) / MICRO)
        return tuple(seen)

    def _addresses_of(self, members: Sequence[NodeID]) -> set[str]:
        """The published addresses of those that are this node or peers that answer, and so are dialled anyway."""
        parts, found = self._parts, set[str]()
        for member in members:
            if member == self._own_id:
                found.update(open_record(parts.own_record(), NODE, parts.network).addresses)
            elif (peer := parts.table.get(member)) is not None and peer.answers:
                found.update(peer.addresses)
        return found

    async def _obstacle(self, host: str, source: str) -> str:
        """Why this host may not be dialled; empty if it may."""
        resolved = await self._names.resolve(host)
        if resolved is None:
            return "too many names are being looked up here"
        return "" if may_dial(resolved, source) else f"your connection came from {source}"

    async def _try(
        self, caller: NodeID, address: str, target: Address, nonce: bytes, byte_count: int, *, through_relays: bool
    ) -> AddressSeen:
        parts = self._parts
        limits = ClientLimits(1, 1, parts.connect_timeout_s, through_relays=through_relays)
        try:
            async with PeerClient(
                parts.key, network=parts.network, limits=limits, bandwidth=parts.bandwidth, distance=parts.distance
            ) as client:
                client.learn(caller, [target])
                await _ask_record(client, caller)  # connects
                took_s = await _ask_record(client, caller)
                rate = await _fetch(client, caller, nonce, byte_count) if byte_count else 0
        except DDSError as error:
            return AddressSeen(address, error.message[:PROBLEM_CHARS_MAX], 0, 0)
        return AddressSeen(address, "", max(1, round(took_s * MICRO)), rate)

    def _reply(self, caller: NodeID, seen: tuple[AddressSeen, ...]) -> DialbackReply:
        peer, now_ms = self._parts.table.get(caller), self._parts.clock_ms()
        if peer is None:
            return DialbackReply(seen, now_ms, "", 0, 0, 0)
        latency_us = 0 if peer.latency_s is None else round(peer.latency_s * MICRO)
        return DialbackReply(seen, now_ms, str(peer.health), latency_us, peer.successes, peer.failures)

    # ---- for this node

    def _for_its_own_key(self, route: Route) -> Route:
        async def handle(request: Request) -> Response:
            if request.peer != self._own_id:
                return refusal(403, "not-yours", "only the holder of this node's key may start its self-test")
            return await route.handler(request)

        return replace(route, handler=handle)

    async def _self_test(self, _request: Request, message: SelfTestRequest) -> SelfTestReply:
        if self._testing:
            raise LimitError("a self-test is already running", hint="try again when it has ended")
        self._testing = True
        try:
            await self.before_self_test()
            self.on_self_test(said := await self.observe(message.observers, message.transfer_bytes))
            return SelfTestReply(len(self._parts.table), tuple(said))
        finally:
            self._testing = False

    async def observe(self, observers: int, transfer_bytes: int = 0) -> list[Observation]:
        """Have up to so many peers dial this node."""
        parts, raw = self._parts, self._parts.own_record()
        chosen = choose_observers(parts.table.candidates(parts.clock_ms()), open_record(raw, NODE, parts.network), observers)
        return await asyncio.gather(*(self._ask(peer, raw, transfer_bytes) for peer in chosen))

    async def _ask(self, peer: Peer, record: bytes, byte_count: int) -> Observation:
        parts, nonce = self._parts, secrets.token_bytes(NONCE_BYTES)
        assert peer.record is not None  # only peers with a record are chosen
        self._offers[nonce] = _Offer(peer.node_id, byte_count)
        reply, problem, skew_ms = None, "", 0
        try:
            parts.learn(peer.node_id)
            reply = await ask_dialback(parts.client, peer.node_id, record, nonce, byte_count)
            skew_ms = reply.time_ms - parts.clock_ms()
        except RemoteError as error:
            problem = error.message[:PROBLEM_CHARS_MAX]
        finally:
            self._offers.pop(nonce, None)
        return Observation(peer.node_id, peer.record.region, peer.record.operator, problem, skew_ms, reply)

    async def _send(self, request: Request) -> Response:
        """Send the bytes offered to this observer, once."""
        nonce = _nonce(request.params["nonce"])
        offer = self._offers.get(nonce)
        if offer is None or offer.observer != request.peer:
            raise NotFoundError("unknown nonce")
        del self._offers[nonce]
        return Response(200, bytes(offer.byte_count))


class _Names:
    """Resolves strangers' host names in separate threads, so that a deliberately slow name delays nothing else."""

    def __init__(self) -> None:
        self._pool = ThreadPoolExecutor(LOOKUPS_MAX, thread_name_prefix="dialback-names")
        self._free = threading.Semaphore(LOOKUPS_MAX)

    async def resolve(self, host: str) -> Sequence[str] | None:
        """Return the IP addresses: empty if the name does not resolve in time, None if too many lookups are running."""
        try:
            return [str(ipaddress.ip_address(host))]
        except ValueError:
            if not self._free.acquire(blocking=False):
                return None
        looking = asyncio.get_running_loop().run_in_executor(self._pool, self._look_up, host)
        await asyncio.wait((looking,), timeout=RESOLVE_TIMEOUT_S)
        return looking.result() if looking.done() else ()

    def _look_up(self, host: str) -> list[str]:
        try:
            return [str(address[0]) for *_, address in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
        except OSError:  # unknown name
            return []
        finally:
            self._free.release()


async def _ask_record(client: PeerClient, node: NodeID) -> float:
    """Return the seconds of one exchange with a node. The connection proves its key."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    await client.get(node, "/v1/node", max_bytes=SIGNED_RECORD_BYTES_MAX, timeout_s=EXCHANGE_TIMEOUT_S)
    return loop.time() - began


async def _fetch(client: PeerClient, node: NodeID, nonce: bytes, byte_count: int) -> int:
    """Return the caller's upload speed in bytes per second, or 0 on timeout."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    try:
        path = f"/v1/dialback/{nonce.hex()}"
        got = await client.get(node, path, max_bytes=byte_count, timeout_s=TRANSFER_TIMEOUT_S)
    except PeerTimeout:
        return 0
    check_transfer(byte_count, len(got))
    return round(byte_count / max(loop.time() - began, 1 / MICRO))


def _nonce(text: str) -> bytes:
    try:
        raw = bytes.fromhex(text) if len(text) == 2 * NONCE_BYTES and text.isascii() else b""
    except ValueError:
        raw = b""
    if len(raw) != NONCE_BYTES:
        raise InputError("invalid nonce", hint=f"{2 * NONCE_BYTES} hexadecimal digits")
    return raw


async def ask_dialback(
    client: PeerClient, observer: NodeID, record: bytes, nonce: bytes = bytes(NONCE_BYTES), byte_count: int = 0
) -> DialbackReply:
    """Ask a peer to dial the addresses in our signed `record`.

    Raises:
        RemoteError
    """
    message, limit = DialbackRequest(record, nonce, byte_count), DIALBACK_REPLY_BYTES_MAX
    return await client.call(observer, "/v1/dialback", message, DialbackReply, max_bytes=limit, timeout_s=OBSERVER_TIMEOUT_S)


async def ask_self_test(client: PeerClient, node: NodeID, message: SelfTestRequest) -> SelfTestReply:
    """Ask a running node to have others dial it back. `client` must hold the node's own key.

    Raises:
        RemoteError
    """
    return await client.call(
        node, "/v1/selftest", message, SelfTestReply, max_bytes=SELF_TEST_REPLY_BYTES_MAX, timeout_s=OBSERVER_TIMEOUT_S + 5
    )
