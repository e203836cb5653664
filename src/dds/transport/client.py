"""The HTTP client for nodes: dials peers by NodeID, and limits what they may send and how long they may take.

It validates responses and translates failures into errors. Callers choose the peer and verify content hashes; dialling.py
chooses the address.

Every connection is to a NodeID, proven by key (tls.py), whatever address it goes through; the pool is keyed by NodeID. A peer
that is slow, floods, lies about lengths, compresses or sends garbage costs at most the bytes that the caller allowed.
`timeout_s` is time without progress (flow.py). Stored data moves through `link`, which also schedules and retries.

Source: docs/spec/identity.md; RFC 9110, RFC 9112.
"""

from __future__ import annotations

import asyncio
import errno
import re
import socket
import ssl
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field
from itertools import accumulate
from types import TracebackType
from typing import Final, NamedTuple, Protocol, Self, TypeVar

from dds.primitives.errors import FormatError, InputError, PeerProtocolError, PeerRefused, PeerTimeout, PeerUnreachable
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB, MIB
from dds.transport.answer import Answer
from dds.transport.bandwidth import Bandwidth
from dds.transport.certificate import host_name
from dds.transport.connection_pool import ConnectionPool, PooledConnection
from dds.transport.dialling import Address, AddressBook, Dialler, Distance
from dds.transport.flow import Flow, stall_timeout
from dds.transport.limits import ERROR_BODY_BYTES_MAX, ClientLimits, Traffic
from dds.transport.link import Link, Operation, Transfer
from dds.transport.open_files import OPEN_FILES_HINT, OUT_OF_FILES, is_out_of_files
from dds.transport.payload import Payload
from dds.transport.presence import Presence
from dds.transport.punching import BULK_BYTES_MIN, Puncher
from dds.transport.routes import NETWORK_HEADER, OCTETS, SEEN_HEADER
from dds.transport.tls import client_context
from dds.wire.api import ErrorReply
from dds.wire.codec import Message, decode, encode
from dds.wire.punching import PUNCH_BYTES_MAX, PUNCH_PATH, PunchReply, PunchRequest

Reply = TypeVar("Reply", bound=Message)

PAYMENT_REQUIRED: Final = 402
PAYMENTS_MAX: Final = 16  # for one request: parallel ones may use up the credit that a payment has freed
# Nearby, a handshake costs as much CPU time as moving 2 MB, so large transfers get another connection only as bytes add up.
NEARBY_ROUND_TRIP_S: Final = 0.005
ONE_CONNECTION_BYTES: Final = 12 * MIB
NEXT_CONNECTION_BYTES: Final = (ONE_CONNECTION_BYTES, 64 * MIB, 128 * MIB)  # moved with one node
LARGE_TRANSFER_BYTES: Final = 128 * KIB
INTRODUCTION_TIMEOUT_S: Final = 10.0
PROBE_PATH: Final = "/v1/node"  # any reply will do
_NO_ROUTE: Final = (errno.ENETUNREACH, errno.ENETDOWN, errno.EHOSTUNREACH, errno.ETIMEDOUT, socket.EAI_AGAIN)
_NETWORK_NAME: Final = NETWORK_HEADER.lower().encode()
_SEEN_NAME: Final = SEEN_HEADER.lower().encode()
_HEADER: Final = re.compile(r"[A-Za-z0-9-]+: [ -~]*")
_PATH: Final = re.compile(r"/[!-~]*")


class Payer(Protocol):
    """Pays nodes that demand payment for further reads."""

    def requesting(self, node: NodeID, path: str) -> AbstractContextManager[None]:
        """Wrap one attempt at a request. `took` or `gave_up` must follow before the next await."""
        ...

    def took(self, node: NodeID, path: str, byte_count: int) -> None:
        """Record bytes received from a node. Must be quick."""
        ...

    def gave_up(self, node: NodeID, path: str, byte_count: int) -> None:
        """Record an abandoned request for this many bytes; how many the node sent is unknown. Must be quick."""
        ...

    async def pay(self, node: NodeID, path: str) -> bool:
        """Pay a node that refused a request for lack of payment. Returns whether the request can be retried."""
        ...


class Received(NamedTuple):
    """A successful response."""

    status: int
    parts: list[bytes]

    @property
    def body(self) -> bytes:
        return b"".join(self.parts)


class PeerClient:
    """Use as `async with PeerClient(key, network=...) as client`. Methods may be cancelled at any time, which closes the
    request's connection. All raise PeerUnreachable, PeerTimeout, PeerRefused or PeerProtocolError, which name the peer.
    """

    def __init__(
        self,
        key: SigningKey | None,
        *,
        network: str,
        limits: ClientLimits | None = None,
        bandwidth: Bandwidth | None = None,
        distance: Distance | None = None,
        payer: Payer | None = None,
    ) -> None:
        """`distance` simulates a wide-area network on one machine: it adds one round trip to each exchange, and two to each new
        connection. Throughput is unchanged.
        """
        self._peers: dict[NodeID, _Peer] = {}
        self._forgotten = Traffic()  # traffic of dropped peers, so that totals stay correct
        self._limits = limits or ClientLimits()
        self._bandwidth = bandwidth or Bandwidth()
        self._distance, self._payer = distance, payer
        self._book = AddressBook(self._limits)
        self._book.on_unreachable = self._tell_unreachable
        self._watchers: dict[object, Callable[[NodeID], None]] = {}
        self._network = network
        self._key = key
        self.bytes_per_s_max = 0  # see `limit_rate`
        self.on_seen: Callable[[NodeID, str], None] = lambda node, host: None  # the address at which a node says it sees us
        self._on_wire = 0  # requests in flight
        self._puncher = Puncher(self._introduce)
        self._presence = Presence(self._book.nodes, self._probe)
        self.link = Link(self._presence, self._connect, lambda: self._lines.close_idle())

    async def __aenter__(self) -> Self:
        puncher = self._puncher if self._limits.punches else None
        self._lines = ConnectionPool(
            Dialler(client_context(self._key), self._book, self._limits, self._distance, puncher).dial, self._limits
        )
        self._turns = asyncio.Semaphore(self._limits.connections_max)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.link.close()
        await self._lines.close()
        await self._puncher.close()

    def learn(self, node_id: NodeID, addresses: Sequence[Address]) -> None:
        """Replace a node's addresses: (IPv4, IPv6 or host name, port), in order of preference.

        Raises:
            InputError: a port or host name is invalid.
        """
        self._book.learn(node_id, addresses)

    def known(self, node_id: NodeID) -> tuple[Address, ...]:
        return self._book.known(node_id)

    def has_idle_connection(self, node_id: NodeID) -> bool:
        """Whether a request to the node would need no handshake."""
        return self._lines.has_idle(node_id)

    def watch_unreachable(self, callback: Callable[[NodeID], None], *, owner: object = None) -> None:
        """Call back when dialling a node fails or is overdue: its addresses may be stale. Replaces the `owner`'s callback."""
        self._watchers[owner] = callback

    def _tell_unreachable(self, node_id: NodeID) -> None:
        for callback in self._watchers.values():
            callback(node_id)

    def find_addresses_with(self, find: Callable[[NodeID], Awaitable[None]]) -> None:
        """Await `find` before a request to a node without an address. The request's timeout begins afterwards."""
        self._book.find = find

    @property
    def counters(self) -> dict[NodeID, Traffic]:
        """Traffic by peer, live."""
        return {node_id: peer.traffic for node_id, peer in self._peers.items()}

    def total(self) -> Traffic:
        """Return a copy of the total traffic with all peers."""
        total = Traffic()
        for traffic in (self._forgotten, *(peer.traffic for peer in self._peers.values())):
            total.add(traffic)
        return total

    def received_bytes(self) -> int:
        """The received bytes of `total`, computed cheaply."""
        return self._forgotten.received_bytes + sum([peer.traffic.received_bytes for peer in self._peers.values()])

    def download(self, node_id: NodeID, size_bytes: int, operation: Operation | None = None) -> Transfer:
        """A download for `link.run`."""
        return self._sharing(Transfer(node_id, size_bytes, operation), self._peer(node_id).traffic.received_bytes)

    def upload(self, node_id: NodeID, size_bytes: int, operation: Operation | None = None) -> Transfer:
        """An upload for `link.run`."""
        return self._sharing(Transfer(node_id, size_bytes, operation, is_upload=True), self._peer(node_id).traffic.sent_bytes)

    def _sharing(self, transfer: Transfer, moved_bytes: int) -> Transfer:
        self._puncher.expect(transfer.request.node, transfer.request.size_bytes)
        if transfer.request.size_bytes > LARGE_TRANSFER_BYTES and self.link.base_round_trip_s < NEARBY_ROUND_TRIP_S:
            transfer.request.per_node_max = 1 + bisect_right(NEXT_CONNECTION_BYTES, moved_bytes)
        return transfer

    def limit_rate(self, bytes_per_s: int) -> None:
        """Cap each direction from now on; 0 lifts the cap."""
        self.bytes_per_s_max = bytes_per_s
        self._bandwidth = Bandwidth.capped(up_bytes_per_s=bytes_per_s, down_bytes_per_s=bytes_per_s)

    def share_limits(self, bandwidth: Bandwidth) -> None:
        """Count this client's traffic against shared caps from now on."""
        self._bandwidth = bandwidth

    # ---- requests

    async def get(
        self,
        node_id: NodeID,
        path: str,
        *,
        range: tuple[int, int] | None = None,
        max_bytes: int,
        timeout_s: float,
        flow: Flow | None = None,
    ) -> bytes:
        """GET a body of at most `max_bytes`. With `range` = (start, stop), get exactly those bytes."""
        peer = self._peer(node_id)
        if range is None:
            return (await self._exchange(peer, "GET", path, None, None, max_bytes, timeout_s, flow)).body
        start, stop = range
        assert 0 <= start < stop
        headers = {"Range": f"bytes={start}-{stop - 1}"}
        reply = await self._exchange(peer, "GET", path, headers, None, min(max_bytes, stop - start), timeout_s, flow)
        if reply.status != 206 or len(reply.body) != stop - start:
            raise PeerProtocolError("the response does not match the requested range", peer=peer.text)
        return reply.body

    async def put(
        self,
        node_id: NodeID,
        path: str,
        body: Payload,
        *,
        headers: Mapping[str, str] | None = None,
        max_bytes: int = 64 * KIB,
        timeout_s: float,
        flow: Flow | None = None,
    ) -> bytes:
        """Store `body` under `path`; returns the answer's body, of at most `max_bytes`."""
        return (await self._exchange(self._peer(node_id), "PUT", path, headers, body, max_bytes, timeout_s, flow)).body

    async def post(
        self,
        node_id: NodeID,
        path: str,
        body: Payload,
        *,
        max_bytes: int,
        timeout_s: float,
        flow: Flow | None = None,
    ) -> bytes:
        """POST raw bytes and return the raw reply. Not retried on a lost connection, because the peer may have acted."""
        return (await self._exchange(self._peer(node_id), "POST", path, None, body, max_bytes, timeout_s, flow)).body

    async def post_for_parts(
        self, node_id: NodeID, path: str, body: Payload, *, sizes: Sequence[int], timeout_s: float, flow: Flow | None = None
    ) -> list[bytes]:
        """`post`, with the reply received into separate parts of these sizes; a shorter reply gives fewer or shorter ones."""
        *cuts, max_bytes = accumulate(sizes)
        return (await self._exchange(self._peer(node_id), "POST", path, None, body, max_bytes, timeout_s, flow, cuts)).parts

    async def delete(self, node_id: NodeID, path: str, *, timeout_s: float) -> None:
        await self._exchange(self._peer(node_id), "DELETE", path, None, None, ERROR_BODY_BYTES_MAX, timeout_s, None)

    async def call(
        self,
        node_id: NodeID,
        path: str,
        message: Message,
        reply_type: type[Reply],
        *,
        max_bytes: int,
        timeout_s: float,
        flow: Flow | None = None,
    ) -> Reply:
        """POST a wire message and return the reply. Not retried on a lost connection."""
        body = await self.post(node_id, path, encode(message), max_bytes=max_bytes, timeout_s=timeout_s, flow=flow)
        try:
            return decode(body, reply_type, max_bytes=max_bytes)
        except FormatError as error:
            raise PeerProtocolError(error.message, peer=id_text(node_id)) from None

    # ---- one exchange

    async def _exchange(
        self,
        peer: _Peer,
        method: str,
        path: str,
        headers: Mapping[str, str] | None,
        body: Payload | None,
        max_bytes: int,
        timeout_s: float,
        flow: Flow | None,
        cuts: Sequence[int] = (),
    ) -> Received:
        """Call `_attempt`, and retry once after paying if the node demands payment."""
        await self._book.complete(peer.node_id)
        payer = self._payer
        if payer is None:
            return await self._attempt(peer, method, path, headers, body, max_bytes, timeout_s, flow, cuts)
        try:
            for payments in range(PAYMENTS_MAX + 1):
                try:
                    with payer.requesting(peer.node_id, path):
                        reply = await self._attempt(peer, method, path, headers, body, max_bytes, timeout_s, flow, cuts)
                    break
                except PeerRefused as error:
                    if error.status != PAYMENT_REQUIRED or payments == PAYMENTS_MAX:
                        raise
                    if flow is not None:
                        flow.is_paying = True
                    if not await payer.pay(peer.node_id, path):
                        raise
        except PeerTimeout, PeerUnreachable:
            if flow is not None and flow.partial_body:  # the caller uses it
                payer.took(peer.node_id, path, len(flow.partial_body))
            raise
        except asyncio.CancelledError:
            if headers is not None and "Range" in headers:
                payer.gave_up(peer.node_id, path, max_bytes)  # it may have been read and sent
            raise
        payer.took(peer.node_id, path, sum(map(len, reply.parts)))
        return reply

    async def _attempt(
        self,
        peer: _Peer,
        method: str,
        path: str,
        headers: Mapping[str, str] | None,
        body: Payload | None,
        max_bytes: int,
        timeout_s: float,
        flow: Flow | None,
        cuts: Sequence[int] = (),
    ) -> Received:
        """Send the request, and translate every failure into a peer error."""
        head = _head(peer, method, path, headers, body)
        peer.traffic.requests += 1
        flow, done, has_turn, waited_bytes = flow or Flow(), False, False, 0

        def moved_bytes() -> int:
            """While it waits for a connection, the peer's other requests make progress for it."""
            nonlocal waited_bytes
            waited_bytes = waited_bytes if has_turn else peer.moved_bytes()
            return waited_bytes + flow.update()

        try:
            async with stall_timeout(timeout_s, moved_bytes, lambda: self._on_wire):
                if self._distance is not None:
                    await asyncio.sleep(self._distance(peer.node_id))
                async with peer.turns, self._turns:
                    has_turn = True
                    answer = await self._ask(peer, head, body, Answer(max_bytes, cuts), flow, fresh=False)
                    if not answer.has_begun and method != "POST":  # the peer may just have closed an idle connection
                        answer = await self._ask(peer, head, body, Answer(max_bytes, cuts), flow, fresh=True)
            self._check(peer, answer)
            done = True
            return Received(answer.status, answer.parts())
        except TimeoutError:
            raise PeerTimeout(f"no progress for {timeout_s:g} s", peer=peer.text) from None
        finally:
            peer.traffic.failures += not done

    async def _ask(self, peer: _Peer, head: bytes, body: Payload | None, answer: Answer, flow: Flow, *, fresh: bool) -> Answer:
        try:
            line = await self._take(peer.node_id, len(body or b""), flow, fresh=fresh)
        except (OSError, UnicodeError) as error:  # the latter: a host name that DNS cannot spell
            if isinstance(error, ConnectionRefusedError):
                self._presence.heard(peer.node_id)
            raise _unreachable(peer, error) from None
        before = flow.update()
        flow.begin(line, answer, len(body or b""))
        added_s = self._distance(peer.node_id) if self._distance else 0.0
        self.link.measured(flow.round_trip_s + added_s, flow.base_round_trip_s + added_s, peer.node_id)
        peer.flows.add(flow)
        self._on_wire += 1
        try:
            await line.exchange(head, body or b"", answer, self._bandwidth, peer.traffic)
        finally:
            self._on_wire -= 1
            peer.flows.remove(flow)
            flow.end()
            peer.ended_bytes += flow.update() - before
            self._lines.give_back(peer.node_id, line)
        if answer.has_begun:
            self._presence.heard(peer.node_id)
        return answer

    async def _take(self, node_id: NodeID, body_bytes: int, flow: Flow, *, fresh: bool) -> PooledConnection:
        """Take a connection from the pool. A direct path replaces the relayed ones, and a large transfer waits for one."""
        line = await self._lines.take(node_id, fresh=fresh)
        if not line.has_distant_relay:
            return line
        # A small request may be a part of a transfer. Without one it is control traffic, which never causes a direct path.
        size_bytes = max(flow.size_bytes, body_bytes if body_bytes >= BULK_BYTES_MIN else 0)
        if size_bytes and (outcome := self._puncher.before_relaying(node_id, size_bytes)) is not None:
            self._lines.give_back(node_id, line)  # for the introduction
            flow.is_punching = True
            try:
                await outcome.wait()
            finally:
                flow.is_punching = False
            line = await self._lines.take(node_id)
        while line.has_distant_relay and self._puncher.path(node_id) is not None:
            line.close()
            self._lines.give_back(node_id, line)
            line = await self._lines.take(node_id)
        return line

    async def _introduce(self, node_id: NodeID, request: PunchRequest) -> PunchReply:
        """Takes no turn: the transfers that wait for its outcome may hold them all."""
        peer = self._peer(node_id)
        body = encode(request)
        head = _head(peer, "POST", PUNCH_PATH, None, body)
        try:
            async with asyncio.timeout(INTRODUCTION_TIMEOUT_S):
                answer = await self._ask(peer, head, body, Answer(PUNCH_BYTES_MAX), Flow(), fresh=False)
                if not answer.has_begun:
                    answer = await self._ask(peer, head, body, Answer(PUNCH_BYTES_MAX), Flow(), fresh=True)
        except TimeoutError:
            raise PeerTimeout(f"no reply within {INTRODUCTION_TIMEOUT_S:g} s", peer=peer.text) from None
        self._check(peer, answer)
        return decode(answer.body(), PunchReply, max_bytes=PUNCH_BYTES_MAX)

    async def _probe(self, node_id: NodeID, timeout_s: float) -> None:
        await self._attempt(self._peer(node_id), "GET", PROBE_PATH, None, None, ERROR_BODY_BYTES_MAX, timeout_s, None)

    async def _connect(self, node_id: NodeID) -> None:
        await self._book.complete(node_id)
        with suppress(OSError, UnicodeError):  # the request that follows reports it
            self._lines.give_back(node_id, await self._lines.take(node_id))
        self._puncher.expect(node_id)  # only large transfers connect ahead

    def _check(self, peer: _Peer, answer: Answer) -> None:
        if not (answer.is_whole or answer.fault):
            why = (
                "disconnected in the middle of a response"
                if answer.has_begun
                else "cannot be reached: it closed the connection"
            )
            raise PeerUnreachable(why, peer=peer.text, reset=True)
        if answer.status and not answer.is_success:
            raise _refusal(peer, answer)
        if answer.fault:
            raise PeerProtocolError(answer.fault[:200], peer=peer.text)
        if answer.headers.get(_NETWORK_NAME) != self._network.encode():
            raise PeerProtocolError("the peer belongs to another network", peer=peer.text)
        if (seen := answer.headers.get(_SEEN_NAME)) is not None:
            self.on_seen(peer.node_id, seen.decode(errors="replace"))

    def _peer(self, node_id: NodeID) -> _Peer:
        peer = self._peers.get(node_id)
        if peer is None:
            usual = _header_lines({"Host": host_name(node_id), NETWORK_HEADER: self._network, "Accept-Encoding": "identity"})
            turns = asyncio.Semaphore(self._limits.connections_per_peer_max)
            peer = self._peers[node_id] = _Peer(node_id, id_text(node_id), usual, turns)
            if len(self._peers) > self._limits.peers_max:
                self._forgotten.add(self._peers.pop(next(iter(self._peers))).traffic)
        return peer


@dataclass(slots=True)
class _Peer:
    """Cached values for a peer; base32 in Python costs more than the rest of a request's preparation."""

    node_id: NodeID
    text: str
    headers: str  # sent with every request
    turns: asyncio.Semaphore
    traffic: Traffic = field(default_factory=Traffic)
    flows: set[Flow] = field(default_factory=set)  # on the wire
    ended_bytes: int = 0  # moved by earlier flows

    def moved_bytes(self) -> int:
        return self.ended_bytes + sum(flow.update() for flow in self.flows)


def _head(peer: _Peer, method: str, path: str, headers: Mapping[str, str] | None, body: Payload | None) -> bytes:
    if _PATH.fullmatch(path) is None:
        raise InputError(f"invalid path: {path[:80]!r}")
    sized = "" if body is None else f"Content-Type: {OCTETS}\r\nContent-Length: {len(body)}\r\n"
    return f"{method} {path} HTTP/1.1\r\n{peer.headers}{_header_lines(headers) if headers else ''}{sized}\r\n".encode()


def _header_lines(headers: Mapping[str, str]) -> str:
    lines = [f"{name}: {value}" for name, value in headers.items()]
    for line in lines:
        if _HEADER.fullmatch(line) is None:
            raise InputError(f"invalid header: {line[:80]!r}")
    return "\r\n".join(lines) + "\r\n"


def _refusal(peer: _Peer, answer: Answer) -> PeerRefused:
    try:
        reply = decode(answer.body() if answer.is_whole else b"", ErrorReply)
    except FormatError:
        reply = ErrorReply(f"http-{answer.status}", f"refused with status {answer.status}")
    return PeerRefused(reply.message, peer=peer.text, status=answer.status, remote_code=reply.code, hint=reply.hint)


def _unreachable(peer: _Peer, error: Exception) -> PeerUnreachable:
    """Explain why no connection was made. Another key answering at a node's address is not the node's fault."""
    if isinstance(error, TimeoutError) and error.errno is None:
        return PeerUnreachable("no connection in time", peer=peer.text, silent=True)
    if isinstance(error, ssl.SSLError):
        return PeerUnreachable(
            "the server at this address does not have this node's key", peer=peer.text, detail=str(error)[:200]
        )
    if isinstance(error, OSError) and error.errno in _NO_ROUTE:  # may be our own link
        return PeerUnreachable(f"cannot be reached: {error}"[:200], peer=peer.text, silent=True)
    if isinstance(error, ConnectionResetError | BrokenPipeError):
        return PeerUnreachable("cannot be reached: it closed the connection", peer=peer.text, reset=True)
    if is_out_of_files(error):  # our own fault, not the peer's
        found = PeerUnreachable(f"cannot be reached: {error}"[:200], peer=peer.text, hint=OPEN_FILES_HINT)
        found.fields[OUT_OF_FILES] = True
        return found
    return PeerUnreachable(f"cannot be reached: {error}"[:200], peer=peer.text)
