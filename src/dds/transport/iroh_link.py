"""A fallback transport for nodes that cannot be dialled: TCP connections carried over iroh (QUIC, hole punching, relays).

The tunnel carries the usual TLS 1.3 stream, so identity, limits and messages are unchanged (docs/spec/identity.md). Neither
iroh nor a relay is trusted: the peer must still prove the NodeID that was dialled. A node's iroh id is its NodeID: both are the
Ed25519 key.

    client -> 127.0.0.1 (a port for each node) -> QUIC stream -> the node's endpoint -> the node's server

One QUIC connection per node, and one stream per TCP connection. Source: docs/spec/nat.md; docs/why/identity.md; iroh 1.x.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import logging
import socket
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from dds.platforms.shielding import shielded
from dds.primitives.errors import ConfigError, PeerUnreachable
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB
from dds.protocol.addresses import is_loopback
from dds.transport.extras import install_hint
from dds.transport.race import first_of

if TYPE_CHECKING:
    import iroh

log = logging.getLogger(__name__)

ALPN: Final = b"dds/tcp/1"
CONNECT_S: Final = 15.0  # including hole punching and relaying
CONNECT_AGAIN_S: Final = 1.5  # delay before a parallel attempt: the first does not notice that the node is back
LOOK_S: Final = 0.5  # polling interval per connection: a poll takes 40 us, and there may be NODES_MAX
SILENCE_S: Final = 1.5  # timeout after sending with no reply, not even a QUIC acknowledgement
UNANSWERED_MIN: Final = 3  # pings sent meanwhile
CLOSE_S: Final = 3.0
PIECE_BYTES: Final = 64 * KIB
NODES_MAX: Final = 256  # tunnels that a client keeps
STREAMS_PER_CONNECTION_MAX: Final = 32
CONNECTIONS_MAX: Final = 256  # concurrent incoming connections
CONNECTIONS_PER_KEY_MAX: Final = 8  # the same, per key

ANY_IPV4: Final = "0.0.0.0"  # noqa: S104 - as iroh binds by default
UNKNOWN_ADDRESS: Final = ANY_IPV4  # of all callers that come through an iroh relay

Address = tuple[str, int]
Adopt = Callable[[socket.socket, str], None]  # as `PeerServer.adopt`
AfterRead = Callable[[int], Awaitable[None]]  # gets the size of each piece that has come from a stream
Hints = Callable[[NodeID], Sequence[str]]  # from a node's record: "https://..." relays, and "host:port" of its UDP socket


@dataclass(slots=True, eq=False)
class _Caller:
    """An incoming connection."""

    connection: iroh.Connection | None = None  # None until it is established
    key: bytes = b""
    streams: int = 0
    idle_since_s: float = 0.0


class IrohLink:
    """An iroh endpoint with our own key. Call `start`, then `serve` and `way_to` as needed, and finally `stop`."""

    def __init__(self, key: SigningKey, hints: Hints, *, relays: Sequence[str] = ()) -> None:
        """
        Raises:
            ConfigError: iroh is not installed.
        """
        self._iroh = _import_iroh()
        self._key, self._hints, self._relays = key, hints, tuple(relays)
        self._endpoint: iroh.Endpoint | None = None
        self._connections: dict[NodeID, asyncio.Task[iroh.Connection]] = {}
        self._tunnels: dict[NodeID, asyncio.Task[asyncio.Server]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._callers: set[_Caller] = set()

    async def start(self, host: str, port: int = 0) -> None:
        """Bind the endpoint's UDP socket.

        Raises:
            ConfigError: the address or a relay cannot be used.
        """
        # iroh also binds the other IP version, and callers may switch to it. On a random port they would miss a restarted node.
        other = ("127.0.0.1" if is_loopback(host) else ANY_IPV4) if ":" in host else "::1" if is_loopback(host) else "::"
        with contextlib.suppress(self._iroh.IrohError):  # the machine may lack that version
            self._endpoint = await self._bind([host, other], port)
        try:
            self._endpoint = self._endpoint or await self._bind([host], port)
        except self._iroh.IrohError as error:
            raise ConfigError(f"iroh cannot use {host}:{port} with {len(self._relays)} relays: {error}") from None

    async def _bind(self, hosts: Sequence[str], port: int) -> iroh.Endpoint:
        library = self._iroh
        builder = library.EndpointBuilder()
        builder.apply_minimal()
        builder.secret_key(self._key.seed)
        builder.alpns([ALPN])
        mode = library.RelayMode.custom_from_urls(list(self._relays)) if self._relays else library.RelayMode.disabled()
        builder.relay_mode(mode)
        for host in hosts:
            builder.bind_addr(f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
        endpoint: iroh.Endpoint = await builder.bind()
        return endpoint

    @property
    def addresses(self) -> list[str]:
        """The addresses for our node record: the relays, then the bound UDP socket."""
        assert self._endpoint is not None
        return [*self._relays, *self._endpoint.addr().direct_addresses()]

    async def stop(self) -> None:
        for tunnel in self._tunnels.values():
            _close(tunnel)
        waiting = [*self._tasks, *self._connections.values()]
        for task in waiting:
            task.cancel()
        await asyncio.gather(*waiting, return_exceptions=True)
        self._tunnels.clear()
        self._connections.clear()
        if self._endpoint is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CLOSE_S):
                    await self._endpoint.close()

    # -- incoming -------------------------------------------------------------------------------------------------------------

    def serve(self, target: Adopt | Address) -> None:
        """Hand every incoming stream to `target`: a server's `adopt`, or a port that then sees all callers as local."""
        self._spawn(self._accept(target))

    async def _accept(self, target: Adopt | Address) -> None:
        assert self._endpoint is not None
        while (incoming := await self._endpoint.accept_next()) is not None:
            if len(self._callers) >= CONNECTIONS_MAX and not self._drop_idlest(self._callers):
                with contextlib.suppress(self._iroh.IrohError):  # it may have closed already; keep accepting others
                    await incoming.refuse()
                continue
            caller = _Caller()
            self._callers.add(caller)
            self._spawn(self._carry_all(caller, incoming, target))

    def _drop_idlest(self, among: Iterable[_Caller]) -> bool:
        """Close the longest-idle connection of the key with the most idle ones. A key with only one loses it last, and a client
        whose connection was closed reconnects.
        """
        idle = [caller for caller in among if caller.connection is not None and not caller.streams]
        if not idle:
            return False
        held = Counter(caller.key for caller in idle)
        victim = min(idle, key=lambda caller: (-held[caller.key], caller.idle_since_s))
        self._callers.discard(victim)
        assert victim.connection is not None
        victim.connection.close(0, b"idle")
        return True

    async def _carry_all(self, caller: _Caller, incoming: iroh.Incoming, target: Adopt | Address) -> None:
        try:
            async with asyncio.timeout(CONNECT_S):
                connection = await (await incoming.accept()).connect()
            key = bytes(connection.remote_id().to_bytes())
            others = [other for other in self._callers if other.key == key]
            if len(others) >= CONNECTIONS_PER_KEY_MAX and not self._drop_idlest(others):
                connection.close(0, b"too many")
                return
            caller.connection, caller.key, caller.idle_since_s = connection, key, asyncio.get_running_loop().time()
            connection.set_max_concurrent_bi_streams(STREAMS_PER_CONNECTION_MAX)
            while True:
                stream = await connection.accept_bi()
                caller.streams += 1
                self._spawn(self._carry_one(caller, stream, target))
        except (self._iroh.IrohError, TimeoutError) as error:
            log.debug("an iroh connection ended: %s", error)
        finally:
            self._callers.discard(caller)

    async def _carry_one(self, caller: _Caller, stream: iroh.BiStream, target: Adopt | Address) -> None:
        assert caller.connection is not None
        try:
            if callable(target):
                await hand_over(stream, _remote_ip(caller.connection), target)
            else:
                await self._carry_to(stream, target)
        finally:
            caller.streams -= 1
            caller.idle_since_s = asyncio.get_running_loop().time()

    async def _carry_to(self, stream: iroh.BiStream, target: Address) -> None:
        try:
            reader, writer = await asyncio.open_connection(*target)
        except OSError as error:
            log.warning("the node's own port does not answer: %s", error)
            with contextlib.suppress(self._iroh.IrohError):
                await stream.send().reset(1)
            return
        await _splice(stream, reader, writer)

    # -- outgoing -------------------------------------------------------------------------------------------------------------

    async def way_to(self, node: NodeID) -> Address | None:
        """Return a local address that tunnels to the node's server, or None if the node has no known endpoint."""
        if not self._hints(node) or self._endpoint is None:
            return None
        tunnel = self._tunnels.get(node)
        if tunnel is None:
            if len(self._tunnels) >= NODES_MAX:
                self._close_tunnel(next(iter(self._tunnels)))
            tunnel = self._tunnels[node] = asyncio.create_task(self._open_tunnel(node))
        await asyncio.wait((tunnel,))  # it may be cancelled or fail: no tunnel now, but a later call may succeed
        if tunnel.cancelled() or tunnel.exception() is not None:
            if self._tunnels.get(node) is tunnel:
                del self._tunnels[node]
            return None
        host, port = tunnel.result().sockets[0].getsockname()[:2]
        return str(host), int(port)

    async def _open_tunnel(self, node: NodeID) -> asyncio.Server:
        async def enter(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                stream, answer = await self._greet(node, _ReplayBuffer(reader))
                writer.write(answer)
            except PeerUnreachable as error:
                log.info("%s", error.message)
                writer.close()
                return
            await _splice(stream, reader, writer)

        return await asyncio.start_server(enter, "127.0.0.1", 0)

    def _close_tunnel(self, node: NodeID) -> None:
        tunnel = self._tunnels.pop(node)
        self._connections.pop(node, None)  # it ends with its last stream
        _close(tunnel)

    async def _greet(self, node: NodeID, local: _ReplayBuffer) -> tuple[iroh.BiStream, bytes]:
        """Open a stream, and return it with the node's first bytes. If the connection has died unnoticed because the node
        restarted, the TLS ClientHello is replayed on a new one.

        Raises:
            PeerUnreachable
        """
        for _ in range(2):
            stream = await self._stream_to(node)
            speaking = asyncio.create_task(local.replay_to(stream.send()))
            answer = asyncio.create_task(stream.recv().read(PIECE_BYTES))
            try:
                await asyncio.wait((speaking, answer), return_when=asyncio.FIRST_COMPLETED)
                if not answer.done():
                    speaking.result()
                    break  # the local client has gone
                return stream, await answer
            except self._iroh.IrohError as error:
                log.debug("a connection over iroh ended before any answer: %s", error)
            finally:
                speaking.cancel()
                answer.cancel()
                await asyncio.gather(speaking, answer, return_exceptions=True)
        raise PeerUnreachable("not reached over iroh: no answer", peer=id_text(node))

    async def _stream_to(self, node: NodeID) -> iroh.BiStream:
        """Open a stream on the existing connection, or on a new one if that has died.

        Raises:
            PeerUnreachable
        """
        error: Exception | None = None
        for _ in range(2):
            task = self._connections.get(node)
            if task is None:
                task = self._connections[node] = asyncio.create_task(self._connect(node))
            try:
                async with asyncio.timeout(CONNECT_S):
                    return await (await shielded(task)).open_bi()
            except (self._iroh.IrohError, TimeoutError) as failure:
                error = failure
                if self._connections.get(node) is task:
                    del self._connections[node]
        raise PeerUnreachable(f"not reached over iroh: {error or 'no answer in time'}", peer=id_text(node))

    async def _connect(self, node: NodeID) -> iroh.Connection:
        async with asyncio.timeout(CONNECT_S):
            attempts = [partial(self._dial, node)] * int(CONNECT_S / CONNECT_AGAIN_S)
            connection = await first_of(attempts, [CONNECT_AGAIN_S] * len(attempts), lambda spare: spare.close(0, b"spare"))
        self._spawn(self._watch(node, connection))
        return connection

    async def _dial(self, node: NodeID) -> iroh.Connection:
        iroh = self._iroh
        assert self._endpoint is not None
        hints = self._hints(node)
        relay = next((hint for hint in hints if hint.startswith("https://")), None)
        direct = [hint for hint in hints if not hint.startswith("https://")]
        target = iroh.EndpointAddr(iroh.EndpointId.from_bytes(bytes(node)), relay, direct)
        return await self._endpoint.connect(target, ALPN)

    async def _watch(self, node: NodeID, connection: iroh.Connection) -> None:
        """Replace an unresponsive connection. QUIC needs half a minute to give up, and a restarted node does not reset its old
        connections.
        """
        if not await stops_responding(connection, SILENCE_S, partial(self._is_current, node, connection)):
            return
        log.info("%s stopped responding over iroh; reconnecting", id_text(node))
        heard = connection.stats().udp_rx_datagrams
        renewed = self._connections[node] = asyncio.create_task(self._connect(node))
        await asyncio.wait((renewed,))
        if _result(renewed) is not None and connection.stats().udp_rx_datagrams == heard:
            connection.close(0, b"silent")  # pending requests fail now, and can be retried

    def _is_current(self, node: NodeID, connection: iroh.Connection) -> bool:
        task = self._connections.get(node)
        return task is not None and (not task.done() or _result(task) is connection)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


class _ReplayBuffer:
    """The bytes that a local client sent before the first reply, kept for replay."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader, self._sent = reader, b""

    async def replay_to(self, sink: iroh.SendStream) -> None:
        if self._sent:
            await sink.write_all(self._sent)
        while piece := await self._reader.read(PIECE_BYTES):
            self._sent += piece
            await sink.write_all(piece)


async def stops_responding(connection: iroh.Connection, silence_s: float, is_wanted: Callable[[], bool]) -> bool:
    """Wait until the connection stops responding. Returns False if it is closed or no longer wanted first."""
    loop = asyncio.get_running_loop()
    sent = heard = pings = 0
    since_s = loop.time()
    while connection.close_reason() is None and is_wanted():
        stats = connection.stats()
        if stats.udp_rx_datagrams != heard or stats.udp_tx_datagrams == sent:
            sent, heard, since_s = stats.udp_tx_datagrams, stats.udp_rx_datagrams, loop.time()
            pings = 0
        elif loop.time() - since_s > silence_s and pings >= UNANSWERED_MIN:
            return True
        else:  # acknowledgements and iroh's probes of other addresses get no reply, but QUIC acknowledges a datagram
            pings += 1
            with contextlib.suppress(_import_iroh().IrohError):
                connection.send_datagram(b"?")
        await asyncio.sleep(LOOK_S)
    return False


def _remote_ip(connection: iroh.Connection) -> str:
    paths = sorted((path for path in connection.paths() if path.is_ip), key=lambda path: not path.is_selected)
    if not paths:
        return UNKNOWN_ADDRESS
    return str(paths[0].remote_addr).removeprefix("ip:").rpartition(":")[0].strip("[]").removeprefix("::ffff:")


def _result(task: asyncio.Task[iroh.Connection]) -> iroh.Connection | None:
    return None if task.cancelled() or task.exception() is not None else task.result()


def _close(tunnel: asyncio.Task[asyncio.Server]) -> None:
    tunnel.cancel()
    if tunnel.done() and not tunnel.cancelled() and tunnel.exception() is None:
        tunnel.result().close()


async def hand_over(stream: iroh.BiStream, address: str, adopt: Adopt, after_read: AfterRead | None = None) -> None:
    """Let a server serve the stream of the caller at the IP `address`, until it ends."""
    try:
        served, ours = socket.socketpair()
        adopt(served, address)
        async with streams_of(ours) as (reader, writer):
            await _splice(stream, reader, writer, after_read)
    except OSError as error:
        log.warning("cannot serve a connection over iroh: %s", error)


@contextlib.asynccontextmanager
async def streams_of(connected: socket.socket) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """The socket is closed afterwards, once what was written has been sent."""
    with connected:
        reader, writer = await asyncio.open_connection(sock=connected.dup())
    with contextlib.closing(writer):
        yield reader, writer


async def _splice(
    stream: iroh.BiStream, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, after_read: AfterRead | None = None
) -> None:
    """Copy in both directions until the local side ends; an abort on one side aborts the other. TLS has no half-close, so
    nothing is read after the local side has closed, and a peer that never ends its stream must not keep a socket open here.
    """
    inward = asyncio.create_task(_from_stream(stream.recv(), writer, after_read))
    outward = asyncio.create_task(_to_stream(reader, stream.send()))
    try:
        done, _ = await asyncio.wait((inward, outward), return_when=asyncio.FIRST_COMPLETED)
        if outward not in done and inward.exception() is None:
            done, _ = await asyncio.wait((outward,))
        for task in done:
            if (error := task.exception()) is not None:
                log.debug("a connection over iroh ended: %s", error)
    finally:
        for task in (inward, outward):
            task.cancel()
        await asyncio.gather(inward, outward, return_exceptions=True)
        writer.close()


async def _from_stream(source: iroh.RecvStream, writer: asyncio.StreamWriter, after_read: AfterRead | None) -> None:
    while piece := await source.read(PIECE_BYTES):
        writer.write(piece)
        await writer.drain()
        if after_read is not None:
            await after_read(len(piece))
    if writer.can_write_eof():
        writer.write_eof()


async def _to_stream(reader: asyncio.StreamReader, sink: iroh.SendStream) -> None:
    while piece := await reader.read(PIECE_BYTES):
        await sink.write_all(piece)
    await sink.finish()


def _import_iroh() -> Any:
    """
    Raises:
        ConfigError: it is not installed.
    """
    try:
        import iroh
        from iroh import iroh_ffi
    except ImportError:
        raise ConfigError("iroh is not installed", hint=f"{install_hint('iroh')}, or set iroh = false") from None
    if iroh_ffi._UniffiRustBufferBuilder.write is not _write_bytes:
        setattr(iroh_ffi._UniffiRustBufferBuilder, "write", _write_bytes)  # noqa: B010 - a method of another's class
        iroh_ffi._uniffi_rust_call_async = _dropping_results(iroh_ffi)
    return iroh


def _dropping_results(binding: Any) -> Callable[..., Coroutine[Any, Any, Any]]:
    """Wrap the binding's asynchronous calls. It leaks the result of one that is cancelled just after it has succeeded, and a
    leaked connection or stream keeps its endpoint's UDP sockets open for good.
    """
    call = binding._uniffi_rust_call_async

    async def wrapped(future: int, poll: Any, complete: Any, free: Any, lift: Any, errors: Any) -> Any:
        try:
            return await call(future, poll, complete, lambda _: None, lift, errors)
        except asyncio.CancelledError:
            with contextlib.suppress(Exception):  # it was unfinished, or has failed
                lift(binding._uniffi_rust_call_with_error(errors, complete, future))
            raise
        finally:
            free(future)

    return wrapped


def _write_bytes(self: Any, value: bytes) -> None:
    """Replaces the binding's function, which copies byte by byte in Python: 0.1 ms per MiB instead of 0.3 s."""
    with self._reserve(len(value)):
        start = ctypes.addressof(self.rbuf.data.contents) + self.rbuf.len
        ctypes.memmove(start, bytes(value), len(value))
