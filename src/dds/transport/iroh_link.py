"""Carries socket connections in iroh's QUIC streams, and loads the library. direct.py opens the connections.

Source: docs/spec/punching.md; docs/why/identity.md; iroh 1.x.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import logging
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

from dds.primitives.errors import ConfigError
from dds.primitives.units import KIB
from dds.transport.extras import install_hint

if TYPE_CHECKING:
    import iroh

log = logging.getLogger(__name__)

LOOK_S: Final = 0.5  # polling interval per connection: a poll takes 40 us
UNANSWERED_MIN: Final = 3  # pings sent meanwhile
PIECE_BYTES: Final = 64 * KIB
STREAMS_PER_CONNECTION_MAX: Final = 32


Adopt = Callable[[socket.socket, str], None]  # as `PeerServer.adopt`
AfterRead = Callable[[int], Awaitable[None]]  # gets the size of each piece that has come from a stream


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
            with contextlib.suppress(import_iroh().IrohError):
                connection.send_datagram(b"?")
        await asyncio.sleep(LOOK_S)
    return False


async def hand_over(stream: iroh.BiStream, address: str, adopt: Adopt, after_read: AfterRead | None = None) -> None:
    """Let a server serve the stream of the caller at the IP `address`, until it ends."""
    try:
        served, ours = socket.socketpair()
        adopt(served, address)
        async with streams_of(ours) as (reader, writer):
            await splice(stream, reader, writer, after_read)
    except OSError as error:
        log.warning("cannot serve a connection over iroh: %s", error)


@contextlib.asynccontextmanager
async def streams_of(connected: socket.socket) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """The socket is closed afterwards, once what was written has been sent."""
    with connected:
        reader, writer = await asyncio.open_connection(sock=connected.dup())
    with contextlib.closing(writer):
        yield reader, writer


async def splice(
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


def import_iroh() -> Any:
    """
    Raises:
        ConfigError: it is not installed.
    """
    try:
        import iroh
        from iroh import iroh_ffi
    except ImportError:
        raise ConfigError("iroh is not installed", hint=install_hint("iroh")) from None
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
