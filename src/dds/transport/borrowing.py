"""Both ends of connection sharing: a command sends its small requests over connections that the home's daemon keeps open.

The command still verifies every reply, and transfers fragments itself. If the daemon is absent, stalls or exits, the command
dials peers directly. The socket is abstract (Linux), so it leaves no file behind; each end checks the other's user.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from functools import cached_property
from http import HTTPStatus
from pathlib import Path
from typing import Final, TypeVar

from dds.primitives.errors import (
    DDSError,
    FormatError,
    PeerProtocolError,
    PeerRefused,
    PeerTimeout,
    PeerUnreachable,
    RemoteError,
)
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB, MIB
from dds.transport.client import PeerClient, Received, _Peer
from dds.transport.flow import Flow
from dds.transport.payload import Parts, Payload
from dds.wire.borrowing import BorrowedReply, BorrowedRequest, Greeting, PeerFailure
from dds.wire.codec import Message, decode, encode

M = TypeVar("M", bound=Message)

TRANSACTIONS: Final = "/v1/ledger/txs"
BORROWED_PATHS: Final = (
    "/v1/content/",
    "/v1/segments",
    "/v1/commit",
    "/v1/manifests",
    "/v1/index",
    "/v1/ledger/entries",
    TRANSACTIONS,
)
BODY_BYTES_MAX: Final = 16 * KIB  # a larger upload needs the command's own scheduling and rate limit
MESSAGE_BYTES_MAX: Final = 16 * MIB
HEARTBEAT_S: Final = 0.25
GREETING_TIMEOUT_S: Final = 0.5
SILENCE_TIMEOUT_S: Final = 5.0
ORPHAN_GRACE_S: Final = 1.0  # for a request that its command has abandoned: cancelling it closes the peer's connection
BROKEN: Final = (OSError, EOFError, FormatError)  # includes TimeoutError
_LENGTH: Final = struct.Struct(">I")
_CREDENTIALS: Final = struct.Struct("iII")  # pid, uid, gid


def socket_name(home: Path, key: SigningKey, network: str) -> str:
    """Equal at both ends only if they share the home, identity and network."""
    return "\0dds-" + tagged_hash(b"dds/borrowing/v1", key.seed, os.fsencode(f"{network}\0{home.resolve()}")).hex()


class BorrowingClient(PeerClient):
    """An ordinary PeerClient until `borrow` succeeds."""

    _socket_name = ""
    daemon_records: Sequence[bytes] = ()  # signed records of the nodes that the daemon knows

    async def borrow(self, name: str) -> bool:
        """Use the connections of the daemon at this socket. Returns whether it answered."""
        with suppress(*BROKEN):
            async with self._call_daemon(name):
                self._socket_name = name
        return bool(self._socket_name)

    @cached_property
    def _direct(self) -> set[NodeID]:
        """Peers that this process has dialled, or that the daemon failed to reach."""
        return set()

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
        node = peer.node_id
        is_small = path.startswith(BORROWED_PATHS) and len(body or b"") <= BODY_BYTES_MAX and not cuts
        if self._socket_name and is_small and node not in self._direct and not isinstance(body, Parts):
            request = BorrowedRequest(
                node, list(self.known(node)), path, None if body is None else bytes(body), max_bytes, timeout_s
            )
            try:
                return Received(HTTPStatus.OK, [await self._forward(peer, request, flow or Flow())])
            except BROKEN:
                self._socket_name = ""
                if path.startswith(TRANSACTIONS):  # not idempotent: its sender must flag the repetition
                    raise PeerUnreachable("cannot be reached: the home's daemon has stopped", peer=peer.text) from None
        reply = await super()._attempt(peer, method, path, headers, body, max_bytes, timeout_s, flow, cuts)
        if self._socket_name:
            self._direct.add(node)
        return reply

    async def _forward(self, peer: _Peer, request: BorrowedRequest, flow: Flow) -> bytes:
        traffic, counted = peer.traffic, 0
        async with self._call_daemon(self._socket_name) as (reader, writer):
            _send(writer, request)
            traffic.requests += 1
            traffic.sent_bytes += len(request.body or b"")
            while (reply := await _receive(reader, BorrowedReply, SILENCE_TIMEOUT_S)).body is None:
                if reply.failure is not None:
                    traffic.failures += 1
                    if reply.failure.code != PeerRefused.code:
                        self._direct.add(peer.node_id)
                    raise _error_of(reply.failure, peer.text)
                traffic.received_bytes += reply.received_bytes
                counted += reply.received_bytes
            traffic.received_bytes += max(0, len(reply.body) - counted)
            flow.sent_bytes += len(request.body or b"")
            self._presence.heard(peer.node_id)
            return reply.body

    @asynccontextmanager
    async def _call_daemon(self, name: str) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        with socket.socket(socket.AF_UNIX) as line:
            line.setblocking(False)
            line.connect(name)  # succeeds or fails at once
            reader, writer = await asyncio.open_unix_connection(sock=line.dup())
        with closing(writer):
            _check_user(writer)
            timeout_s = SILENCE_TIMEOUT_S if self._socket_name else GREETING_TIMEOUT_S
            greeting = await _receive(reader, Greeting, timeout_s)
            self.link.measured(greeting.round_trip_s, greeting.round_trip_s)
            self.daemon_records = greeting.records
            yield reader, writer


async def lend(client: PeerClient, records: list[bytes], reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """The daemon's end of one local connection."""
    with closing(writer), suppress(*BROKEN, DDSError):
        _check_user(writer)
        _send(writer, Greeting(client.link.base_round_trip_s, records))
        request = await _receive(reader, BorrowedRequest, SILENCE_TIMEOUT_S)
        if request.path.startswith(BORROWED_PATHS):
            client.learn(NodeID(request.node), request.addresses)
            await _serve(client, request, writer)


async def _serve(client: PeerClient, request: BorrowedRequest, writer: asyncio.StreamWriter) -> None:
    def received() -> int:
        traffic = client.counters.get(NodeID(request.node))
        return 0 if traffic is None else traffic.received_bytes

    task = asyncio.create_task(_perform(client, request))
    try:
        while not task.done() and not writer.is_closing():
            before = received()
            await asyncio.wait((task,), timeout=HEARTBEAT_S)
            _send(writer, task.result() if task.done() else BorrowedReply(received() - before))
        await asyncio.wait((task,), timeout=ORPHAN_GRACE_S)
    finally:
        task.cancel()


async def _perform(client: PeerClient, request: BorrowedRequest) -> BorrowedReply:
    node, path, max_bytes, timeout_s = NodeID(request.node), request.path, request.max_bytes, request.timeout_s
    try:
        if request.body is None:
            return BorrowedReply(0, await client.get(node, path, max_bytes=max_bytes, timeout_s=timeout_s))
        return BorrowedReply(0, await client.post(node, path, request.body, max_bytes=max_bytes, timeout_s=timeout_s))
    except PeerRefused as error:
        return BorrowedReply(
            0, None, PeerFailure(error.code, error.message, error.hint, False, error.status, error.remote_code)
        )
    except RemoteError as error:
        is_silent, is_reset = bool(error.fields.get("silent")), bool(error.fields.get("reset"))
        return BorrowedReply(0, None, PeerFailure(error.code, error.message, error.hint, is_silent, is_reset=is_reset))


def _error_of(failure: PeerFailure, peer: str) -> RemoteError:
    if failure.code == PeerRefused.code:
        return PeerRefused(
            failure.message, peer=peer, status=failure.status, remote_code=failure.remote_code, hint=failure.hint
        )
    kind = next((each for each in (PeerTimeout, PeerProtocolError) if each.code == failure.code), PeerUnreachable)
    return kind(failure.message, peer=peer, hint=failure.hint, silent=failure.is_silent, reset=failure.is_reset)


def _check_user(writer: asyncio.StreamWriter) -> None:
    credentials = writer.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    if _CREDENTIALS.unpack(credentials)[1] != os.geteuid():
        raise PermissionError("the other end belongs to another user")


def _send(writer: asyncio.StreamWriter, message: Message) -> None:
    if not writer.is_closing():
        raw = encode(message)
        writer.write(_LENGTH.pack(len(raw)) + raw)


async def _receive(reader: asyncio.StreamReader, kind: type[M], timeout_s: float) -> M:
    async with asyncio.timeout(timeout_s):
        (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
        if length > MESSAGE_BYTES_MAX:
            raise FormatError(f"a message of {length} bytes is too large")
        return decode(await reader.readexactly(length), kind, max_bytes=MESSAGE_BYTES_MAX)
