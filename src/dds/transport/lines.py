"""A client's connection pool: one request at a time per connection, and idle connections are kept for reuse.

Decides the pool size and which connection to use. dialling.py connects, and client.py sends the requests.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from typing import Final, cast

from dds.primitives.ids import NodeID
from dds.primitives.units import KIB, MIB
from dds.transport.answer import Answer
from dds.transport.bandwidth import Bandwidth, Gate
from dds.transport.limits import JOIN_BYTES_MAX, ClientLimits, Traffic
from dds.transport.payload import Parts, Payload, pieces
from dds.transport.tcp_info import TcpInfo, discard_unsent, tcp_info
from dds.transport.tls import limit_buffers

SCRATCH_BYTES: Final = 320 * KIB  # more than one read from the socket: TLS drops what is left over when the peer closes
LARGE_EXCHANGE_BYTES: Final = 128 * KIB  # after it, TLS keeps about 1 MB of buffers until the connection is closed
PASSED_OVER_BYTES_MAX: Final = 256 * MIB  # that other connections move while such a one is idle; several batches of a put

_threads = threading.local()  # an event loop fills a scratch buffer and hands it over in one step


def _scratch() -> memoryview:
    if not hasattr(_threads, "scratch"):
        _threads.scratch = memoryview(bytearray(SCRATCH_BYTES))
    return cast("memoryview", _threads.scratch)


class Line(asyncio.BufferedProtocol):
    """One connection. It is closed unless an exchange ends so that another can follow."""

    def __init__(self) -> None:
        self.is_open = self.has_ended = False  # neither, during the handshake
        self.idle_since_s = 0.0
        self.exchanged_bytes = 0  # of the latest request and its reply
        self.has_large_buffers = False
        self.paced_bytes: int | None = None  # of the reply, that have passed our own rate limit; None without a limit
        self._answer: Answer | None = None
        self._news = asyncio.Event()
        self._is_full = self._is_paced = self._is_in_place = False

    async def exchange(self, head: bytes, body: Payload, answer: Answer, caps: Bandwidth, traffic: Traffic) -> None:
        """Send a request, and fill `answer` until it is over."""
        self._answer, self._is_paced, is_clean = answer, not caps.down.is_open, False
        self._traffic, self.paced_bytes = traffic, 0 if self._is_paced else None
        try:
            if self.is_open:
                is_sent = await self._send(head, body, answer, caps.up, traffic)
                await self._receive(answer, caps.down)
                is_clean = is_sent and answer.may_go_on and (answer.is_success or len(body) <= JOIN_BYTES_MAX)
        finally:
            self._answer, self.exchanged_bytes = None, len(body) + answer.size
            self.has_large_buffers |= self.exchanged_bytes >= LARGE_EXCHANGE_BYTES
            if not is_clean:
                answer.end()
                is_cut = self.is_open and len(body) > JOIN_BYTES_MAX
                if is_cut:
                    discard_unsent(self._socket)
                self.close(at_once=is_cut)

    def tcp_info(self) -> TcpInfo:
        return tcp_info(self._socket if self.is_open else None)

    async def _send(self, head: bytes, body: Payload, answer: Answer, gate: Gate, traffic: Traffic) -> bool:
        """Whether all of it went out before the answer came."""
        if gate.is_open and not isinstance(body, Parts):
            traffic.sent_bytes += len(body)
            self._transport.writelines((head + body,) if len(body) <= JOIN_BYTES_MAX else (head, body))
            return True
        self._transport.write(head)
        for piece in pieces(body, gate):
            await gate.take(len(piece))
            while self._is_full and not answer.is_over:
                await self._wait()
            if answer.is_over:
                return False
            traffic.sent_bytes += len(piece)
            self._transport.write(piece)
        return True

    async def _receive(self, answer: Answer, gate: Gate) -> None:
        passed = 0
        while True:
            while self._is_paced and passed < answer.size:
                count = min(answer.size - passed, gate.piece_bytes)
                await gate.take(count)
                passed = self.paced_bytes = passed + count
            if self._is_paced and self.is_open:
                self._transport.resume_reading()
            if answer.is_over:
                return
            await self._wait()

    async def _wait(self) -> None:
        self._news.clear()
        await self._news.wait()

    def close(self, *, at_once: bool = False) -> None:
        """`at_once`: without TLS's farewell, for which the loop would have to go on."""
        self.has_ended = True
        if self.is_open:
            self.is_open = False
            (self._transport.abort if at_once or self._is_full else self._transport.close)()
        if self._answer is not None:
            self._answer.end()
        self._news.set()

    # -- called by the event loop -------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport, self.is_open = cast("asyncio.Transport", transport), True
        self._socket = transport.get_extra_info("socket")
        limit_buffers(self._transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        room = None if self._answer is None else self._answer.room()
        self._is_in_place = room is not None
        return _scratch() if room is None else room

    def buffer_updated(self, nbytes: int) -> None:
        answer = self._answer
        if answer is None:  # nobody asked
            self.close()
            return
        before = answer.size
        if self._is_in_place:
            answer.filled(nbytes)
        else:
            answer.feed(bytes(_scratch()[:nbytes]))
        self._traffic.received_bytes += answer.size - before
        if answer.is_over:
            self._news.set()
        elif self._is_paced:
            self._transport.pause_reading()
            self._news.set()

    def eof_received(self) -> None:
        self.connection_lost(None)  # the transport closes itself

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_open = False
        self.close()
        self._transport = asyncio.Transport()  # TLS keeps this object's methods: a reference cycle would hold its buffers

    def pause_writing(self) -> None:
        self._is_full = True

    def resume_writing(self) -> None:
        self._is_full = False
        self._news.set()


class Lines:
    """Those of one client. Pair `take` with `give_back`."""

    def __init__(self, dial: Callable[[NodeID], Awaitable[Line]], limits: ClientLimits) -> None:
        self._dial, self._limits = dial, limits
        self._idle: dict[NodeID, list[Line]] = {}  # the latest last
        self._taken: set[Line] = set()
        self._moved_bytes = 0
        self._large_idle: dict[Line, int] = {}  # and `_moved_bytes` when each was given back; the latest last
        self._sweeping: asyncio.TimerHandle | None = None
        self._is_closed = False

    async def take(self, node: NodeID, *, fresh: bool = False) -> Line:
        """Raises what dialling does, and ConnectionError after `close`."""
        idle, line = self._idle.get(node, []), None
        while idle and not fresh and (line is None or not line.is_open):
            line = idle.pop()
        if (line is None or not line.is_open) and not self._is_closed:
            line = await self._dial(node)
        if line is None or self._is_closed:
            if line is not None:
                line.close()
            raise ConnectionError("this client is closed")
        self._taken.add(line)
        self._large_idle.pop(line, None)
        return line

    def give_back(self, node: NodeID, line: Line) -> None:
        self._taken.discard(line)
        self._moved_bytes += line.exchanged_bytes
        self._close_passed_over()
        if line.is_open:
            loop = asyncio.get_running_loop()
            line.idle_since_s = loop.time()
            self._idle.setdefault(node, []).append(line)
            self._sweeping = self._sweeping or loop.call_later(self._limits.idle_timeout_s, self._sweep)
            if line.has_large_buffers:
                self._large_idle[line] = self._moved_bytes

    def _close_passed_over(self) -> None:
        """Each segment has other nodes, so a fast transfer would leave hundreds of connections behind within one idle time."""
        while self._large_idle:
            line, since_bytes = next(iter(self._large_idle.items()))
            if self._moved_bytes - since_bytes <= PASSED_OVER_BYTES_MAX:
                return
            del self._large_idle[line]
            line.close(at_once=True)

    def close_idle(self) -> None:
        for lines in self._idle.values():
            for line in lines:
                line.close(at_once=True)
        self._idle.clear()
        self._large_idle.clear()

    def _sweep(self) -> None:
        """A line is closed between one and two idle times after its last use."""
        loop = asyncio.get_running_loop()
        for lines in self._idle.values():
            for line in lines:
                if loop.time() - line.idle_since_s >= self._limits.idle_timeout_s:
                    line.close()
        self._idle = {node: left for node, lines in self._idle.items() if (left := [each for each in lines if each.is_open])}
        self._large_idle = {line: since_bytes for line, since_bytes in self._large_idle.items() if line.is_open}
        self._sweeping = loop.call_later(self._limits.idle_timeout_s, self._sweep) if self._idle else None

    async def close(self) -> None:
        self._is_closed = True
        if self._sweeping is not None:
            self._sweeping.cancel()
        for line in list(self._taken):
            line.close(at_once=True)
        self.close_idle()
        await asyncio.sleep(0)  # sockets are closed in the loop's next turn
