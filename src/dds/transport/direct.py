"""Direct QUIC connections between two machines behind routers, over iroh. Both dial at once, which opens both routers.

A stream carries one TLS connection, and ends in a socket pair on each side. So iroh is not trusted, and its keys are temporary.
punching.py decides when a caller wants a connection, and node/peers/punching.py whom a node dials.

Source: docs/spec/punching.md; RFC 5128, section 3.3; iroh 1.x.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import struct
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from dds.primitives.errors import ConfigError
from dds.primitives.units import KIB
from dds.transport import iroh_link
from dds.transport.interfaces import is_local
from dds.transport.iroh_link import STREAMS_PER_CONNECTION_MAX, Adopt
from dds.transport.tcp_info import TcpInfo
from dds.transport.unmapping import unmap_udp
from dds.wire.discovery import parse_address

if TYPE_CHECKING:
    import iroh

log = logging.getLogger(__name__)

ALPN: Final = b"dds/direct/1"
MEETING_S: Final = 5.0  # for which both sides dial
HANDSHAKES_MAX: Final = 64  # incoming ones at once
SILENCE_S: Final = 3.0  # without an acknowledgement; longer than a router's queue delays one
IDLE_S: Final = 30.0  # without a stream
CLOSE_S: Final = 0.1  # for the last packets; a peer that misses them gives up by itself
RECEIPT_BYTES_MIN: Final = 4 * KIB  # between two receipts of a stream
PACKET_BYTES_MIN: Final = KIB  # a shorter read is the end of a message
GATHERED_BYTES: Final = 32 * KIB
GATHER_S: Final = 0.01  # after a read of a size between those two: a read costs the same for one packet as for twenty
_TAG: Final = struct.Struct(">I")  # begins a stream
_RECEIPT: Final = struct.Struct(">IQ")  # a datagram from the node: a stream's tag, and how many of its bytes have arrived

Met = Callable[["iroh.Connection"], object]


class SharedEndpoint:
    """An endpoint that exists only while it is used, so that an idle process keeps no UDP port."""

    def __init__(self) -> None:
        self._endpoint: Endpoint | None = None
        self._opening = asyncio.Lock()
        self._users = 0

    @asynccontextmanager
    async def use(self) -> AsyncIterator[Endpoint]:
        """
        Raises:
            ConfigError: iroh is not installed, or cannot open a socket.
        """
        async with self._opening:
            endpoint = self._endpoint = self._endpoint or await Endpoint.open()
            self._users += 1
        try:
            yield endpoint
        finally:
            self._users -= 1
            if not self._users:
                self._endpoint = None
                await endpoint.close()


class Endpoint:
    """UDP sockets on all interfaces. It keeps only connections with the keys that `meet` expects."""

    def __init__(self, library: Any, endpoint: iroh.Endpoint) -> None:
        self._iroh = library
        self._endpoint = endpoint
        self.key = bytes(endpoint.id().to_bytes())
        self.ports = {6 if ":" in host else 4: port for host, port in map(parse_address, endpoint.bound_sockets())}
        self._expected: dict[Met, bytes] = {}
        self._handshakes = _Tasks()
        self._accepting = asyncio.create_task(self._accept())

    @classmethod
    async def open(cls) -> Endpoint:
        library = await asyncio.to_thread(iroh_link.import_iroh)
        builder = library.EndpointBuilder()
        builder.apply_minimal()
        builder.alpns([ALPN])
        builder.relay_mode(library.RelayMode.disabled())
        try:
            return cls(library, await builder.bind())
        except library.IrohError as error:
            raise ConfigError(f"iroh cannot open a UDP socket: {error}") from None

    @property
    def addresses(self) -> list[str]:
        """Its ports at this machine's interfaces, and one that iroh has mapped at the router."""
        return list(self._endpoint.addr().direct_addresses())

    async def close(self) -> None:
        self._accepting.cancel()
        await asyncio.gather(self._accepting, return_exceptions=True)
        await self._handshakes.cancel()
        mapped = [port for host, port in map(parse_address, self.addresses) if ":" not in host and not is_local(host)]
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_S):
                await self._endpoint.close()
        del self._endpoint, self._accepting  # iroh keeps its sockets until the last reference is gone
        for port in mapped:
            await unmap_udp(self.ports[4], port)

    async def meet(self, key: bytes, addresses: Sequence[str], met: Met) -> None:
        """Dial the endpoint `key` and accept its call, for MEETING_S. `met` gets at most one connection of each direction:
        where a router changes ports, only one of them can succeed.
        """
        self._expected[met] = key
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(MEETING_S):
                    with suppress(self._iroh.IrohError):
                        target = self._iroh.EndpointAddr(self._iroh.EndpointId.from_bytes(key), None, list(addresses))
                        met(await self._endpoint.connect(target, ALPN))
                    await asyncio.Event().wait()
        finally:
            self._expected.pop(met, None)

    async def _accept(self) -> None:
        while (incoming := await self._endpoint.accept_next()) is not None:
            if self._expected and len(self._handshakes) < HANDSHAKES_MAX:
                self._handshakes.spawn(self._shake_hands(incoming))
            else:
                with suppress(self._iroh.IrohError):
                    await incoming.ignore()

    async def _shake_hands(self, incoming: iroh.Incoming) -> None:
        with suppress(self._iroh.IrohError, TimeoutError):
            async with asyncio.timeout(MEETING_S):
                connection = await (await incoming.accept()).connect()
            key = bytes(connection.remote_id().to_bytes())
            met = next((each for each, expected in self._expected.items() if expected == key), None)
            if met is None:
                connection.close(0, b"not expected")
            else:
                del self._expected[met]
                met(connection)


class DirectPath:
    """The caller's end of a connection. `connect` works while `keep` runs."""

    def __init__(self, connection: iroh.Connection) -> None:
        self._error = iroh_link.import_iroh().IrohError
        self._connection = connection
        self._streams = _Tasks()
        self._tags = count()
        self._arrived_bytes: dict[int, int] = {}  # by tag
        self._used_s = asyncio.get_running_loop().time()
        self._round_trip_us = self._base_round_trip_us = 1000 * (connection.rtt() or 0)

    def connect(self) -> tuple[socket.socket, Callable[[], TcpInfo]]:
        """Return a socket that leads to the node's server, and what stands in for its sending counters. QUIC accepts a whole
        fragment at once, so only the node's receipts show an upload's progress.
        """
        near, far = socket.socketpair()
        tag = next(self._tags)
        self._arrived_bytes[tag] = 0
        self._streams.spawn(self._carry(tag, far))
        return near, lambda: TcpInfo(self._round_trip_us, self._arrived_bytes.get(tag, 0), 0, self._base_round_trip_us)

    def close(self) -> None:
        self._connection.close(0, b"")

    async def keep(self) -> bool:
        """Run until the connection is idle or broken, and close it. Returns whether it broke."""
        receipts = asyncio.create_task(self._read_receipts())
        try:
            is_silent = await iroh_link.stops_responding(self._connection, SILENCE_S, self._is_in_use)
            return is_silent or not self.is_open
        finally:
            self.close()
            receipts.cancel()
            await asyncio.gather(receipts, self._streams.cancel(), return_exceptions=True)

    @property
    def is_open(self) -> bool:
        return self._connection.close_reason() is None

    def _is_in_use(self) -> bool:
        """Polled by `keep`; it also samples the round trip."""
        now_s = asyncio.get_running_loop().time()
        if self._streams:
            self._used_s = now_s
            self._round_trip_us = 1000 * (self._connection.rtt() or 0)
            self._base_round_trip_us = min(self._base_round_trip_us or self._round_trip_us, self._round_trip_us)
        return now_s - self._used_s < IDLE_S

    async def _read_receipts(self) -> None:
        with suppress(self._error, struct.error):
            while True:
                tag, arrived_bytes = _RECEIPT.unpack(await self._connection.read_datagram())
                if tag in self._arrived_bytes:
                    self._arrived_bytes[tag] = max(self._arrived_bytes[tag], arrived_bytes)

    async def _carry(self, tag: int, far: socket.socket) -> None:
        try:
            async with iroh_link.streams_of(far) as (reader, writer):
                stream = await self._connection.open_bi()
                await stream.send().write_all(_TAG.pack(tag))
                await iroh_link.splice(stream, reader, writer, _gather)
            with suppress(self._error):  # what is still queued belongs to an abandoned request
                await stream.send().reset(0)
            await stream.recv().stop(0)
        except (self._error, OSError) as error:
            log.debug("a direct stream ended: %s", error)
        finally:
            del self._arrived_bytes[tag]


async def serve(connection: iroh.Connection, address: str, adopt: Adopt) -> None:
    """The node's end of a connection with the caller at the IP `address`. Returns when it has ended."""
    failure = iroh_link.import_iroh().IrohError
    streams = _Tasks()

    async def carry(stream: iroh.BiStream) -> None:
        arrived_bytes = reported_bytes = 0

        async def acknowledge(size_bytes: int) -> None:
            nonlocal arrived_bytes, reported_bytes
            arrived_bytes += size_bytes
            if arrived_bytes - reported_bytes >= RECEIPT_BYTES_MIN:
                reported_bytes = arrived_bytes
                connection.send_datagram(_RECEIPT.pack(tag, arrived_bytes))
            await _gather(size_bytes)

        with suppress(failure, OSError):
            (tag,) = _TAG.unpack(await stream.recv().read_exact(_TAG.size))
            await iroh_link.hand_over(stream, address, adopt, acknowledge)

    async def forbid_one_way_streams() -> None:
        with suppress(failure):
            await connection.accept_uni()
            connection.close(0, b"one-way stream")

    # The handshake has already granted more streams than we serve, and iroh would buffer each of them.
    streams.spawn(forbid_one_way_streams())
    try:
        connection.set_max_concurrent_bi_streams(STREAMS_PER_CONNECTION_MAX)
        while len(streams) <= 1 + STREAMS_PER_CONNECTION_MAX:
            streams.spawn(carry(await connection.accept_bi()))
    except failure as error:
        log.debug("a direct connection ended: %s", error)
    finally:
        connection.close(0, b"")
        await streams.cancel()


async def _gather(size_bytes: int) -> None:
    if PACKET_BYTES_MIN <= size_bytes < GATHERED_BYTES:
        await asyncio.sleep(GATHER_S)


class _Tasks(set[asyncio.Task[None]]):
    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self.add(task)
        task.add_done_callback(self.discard)

    async def cancel(self) -> None:
        for task in self:
            task.cancel()
        await asyncio.gather(*self, return_exceptions=True)
