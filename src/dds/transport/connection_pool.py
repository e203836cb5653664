"""A client's connection pool: one request at a time per connection, and idle connections are kept for reuse.

Decides the pool size and which connection to use. dialling.py connects, and client.py sends the requests.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, cast

from dds.primitives.hashing import Buffer
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.transport.answer import Answer
from dds.transport.bandwidth import Bandwidth, Gate
from dds.transport.limits import JOIN_BYTES_MAX, ClientLimits, Traffic
from dds.transport.payload import Parts, Payload, pieces
from dds.transport.tcp_info import TcpInfo, discard_unsent, tcp_info
from dds.transport.tls import came_through_relay
from dds.transport.tls_socket import TlsSocket

SCRATCH_BYTES: Final = 64 * KIB  # also the most that is read at once under a rate limit
IDLE_NODES_MAX: Final = 256  # with idle connections; on a large network nearly every lookup dials new nodes

_threads = threading.local()  # an event loop fills a scratch buffer and hands it over in one step


def _scratch() -> memoryview:
    if not hasattr(_threads, "scratch"):
        _threads.scratch = memoryview(bytearray(SCRATCH_BYTES))
    return cast("memoryview", _threads.scratch)


class PooledConnection:
    """One connection. It is closed after an exchange unless it can be reused."""

    def __init__(self, tunnel_info: Callable[[], TcpInfo] | None = None) -> None:
        """`tunnel_info` gives the round trip and the acknowledged bytes, if the socket is only the local end of a tunnel."""
        self._tunnel_info = tunnel_info
        self.has_distant_relay = False  # then a direct connection would be better
        self.idle_since_s = 0.0
        self.paced_bytes: int | None = None  # reply bytes that have passed our rate limit; None without a limit
        self._answer: Answer | None = None
        self._news = asyncio.Event()
        self._is_paced = self._is_in_place = False

    @property
    def is_open(self) -> bool:
        return self._tls.is_open

    @property
    def is_relayed(self) -> bool:
        return self.is_open and came_through_relay(self._tls.ssl_object)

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
            self._answer = None
            caps.up.count(len(body))
            caps.down.count(answer.size)
            if not is_clean:
                answer.end()
                is_cut = self.is_open and len(body) > JOIN_BYTES_MAX
                if is_cut:
                    discard_unsent(self._tls.socket)
                self.close(at_once=is_cut)

    def tcp_info(self) -> TcpInfo:
        info = tcp_info(self._tls if self.is_open else None)
        return info if self._tunnel_info is None else self._tunnel_info()._replace(received_bytes=info.received_bytes)

    async def _send(self, head: bytes, body: Payload, answer: Answer, gate: Gate, traffic: Traffic) -> bool:
        """Return whether the full request was sent before the response arrived."""
        if gate.is_open and len(body) <= JOIN_BYTES_MAX and not isinstance(body, Parts):
            traffic.sent_bytes += len(body)
            return await self._write(head + body, answer)
        self._tls.write(head)
        for piece in pieces(body, gate):
            await gate.take(len(piece))
            if answer.is_over:
                return False
            traffic.sent_bytes += len(piece)
            if not await self._write(piece, answer):
                return False
        return True

    async def _write(self, data: Buffer, answer: Answer) -> bool:
        """Return whether the kernel took the data before the response arrived."""
        self._tls.write(data)
        while self._tls.is_full and not answer.is_over:
            await self._wait()
        return self.is_open and not self._tls.is_full

    async def _receive(self, answer: Answer, gate: Gate) -> None:
        passed = 0
        while True:
            while self._is_paced and passed < answer.size:
                count = min(answer.size - passed, gate.piece_bytes)
                await gate.take(count)
                passed = self.paced_bytes = passed + count
            if self._is_paced:
                self._tls.resume_reading()
            if answer.is_over:
                return
            await self._wait()

    async def _wait(self) -> None:
        self._news.clear()
        await self._news.wait()

    def close(self, *, at_once: bool = False) -> None:
        """`at_once` skips TLS's closure alert, which needs a running loop."""
        (self._tls.abort if at_once or self._tls.is_full else self._tls.close)()
        if self._answer is not None:
            self._answer.end()
        self._news.set()

    # -- called by the connection -------------------------------------------------------------------------------------------

    def connection_made(self, connection: TlsSocket) -> None:
        self._tls = connection

    def get_buffer(self) -> memoryview:
        room = None if self._answer is None else self._answer.room()
        self._is_in_place = room is not None
        return _scratch() if room is None else room[: SCRATCH_BYTES if self._is_paced else None]

    def buffer_updated(self, count: int) -> None:
        answer = self._answer
        if answer is None:  # unsolicited bytes
            self.close()
            return
        before = answer.size
        if self._is_in_place:
            answer.filled(count)
        else:
            answer.feed(bytes(_scratch()[:count]))
        self._traffic.received_bytes += answer.size - before
        if answer.is_over:
            self._news.set()
        elif self._is_paced:
            self._tls.pause_reading()
            self._news.set()

    def writing_resumed(self) -> None:
        self._news.set()

    def connection_lost(self) -> None:
        self.close()


@dataclass(slots=True)
class _Queue:
    """Requests that found all connections to a node busy. There are at least as many dials as requests."""

    requests: deque[asyncio.Future[PooledConnection]] = field(default_factory=deque)
    dials: set[asyncio.Task[PooledConnection]] = field(default_factory=set)

    def waiting(self) -> deque[asyncio.Future[PooledConnection]]:
        self.requests = deque(each for each in self.requests if not each.done())
        return self.requests


class ConnectionPool:
    """One client's connections. Pair `take` with `give_back`."""

    def __init__(self, dial: Callable[[NodeID], Coroutine[Any, Any, PooledConnection]], limits: ClientLimits) -> None:
        self._dial, self._limits = dial, limits
        self._idle: dict[NodeID, list[PooledConnection]] = {}  # the latest last
        self._taken: dict[NodeID, set[PooledConnection]] = {}
        self._queues: dict[NodeID, _Queue] = {}
        self._sweeping: asyncio.TimerHandle | None = None
        self._is_closed = False

    async def take(self, node: NodeID, *, fresh: bool = False) -> PooledConnection:
        """Return an idle or new connection. Raises dialling's errors, and ConnectionError after `close`."""
        idle, line = self._idle.get(node, []), None
        while idle and not fresh and (line is None or not line.is_open):
            line = idle.pop()
        if (line is None or not line.is_open) and not self._is_closed:
            line = await (self._freed_or_new(node) if node in self._taken and not fresh else self._dial(node))
        if line is None or self._is_closed:
            if line is not None:
                line.close()
            raise ConnectionError("this client is closed")
        self._taken.setdefault(node, set()).add(line)
        return line

    async def _freed_or_new(self, node: NodeID) -> PooledConnection:
        """Dial, but take a busy connection if it is free first: a small request lasts one round trip, and a dial two."""
        queue, request = self._queues.setdefault(node, _Queue()), asyncio.get_running_loop().create_future()
        queue.waiting().append(request)
        if len(queue.dials) < len(queue.requests):
            queue.dials.add(dial := asyncio.create_task(self._dial(node)))
            dial.add_done_callback(partial(self._dialled, node))
        try:
            return cast("PooledConnection", await request)
        except asyncio.CancelledError:
            if not request.cancelled() and request.exception() is None:
                self.give_back(node, request.result())
            raise

    def _dialled(self, node: NodeID, dial: asyncio.Task[PooledConnection]) -> None:
        queue = self._queues[node]
        queue.dials.remove(dial)
        error = ConnectionError("this client is closed") if dial.cancelled() else dial.exception()
        if error is None:
            self.give_back(node, dial.result())
        if len(queue.waiting()) > len(queue.dials):
            queue.requests.pop().set_exception(error or ConnectionResetError())
        if not queue.dials:
            del self._queues[node]

    def has_idle(self, node: NodeID) -> bool:
        idle = self._idle.get(node)
        return idle[-1].is_open if idle else False

    def give_back(self, node: NodeID, line: PooledConnection) -> None:
        if (taken := self._taken.get(node)) is not None:
            taken.discard(line)
            if not taken:
                del self._taken[node]
        if self._is_closed:
            line.close(at_once=True)
        elif line.is_open and node in self._queues and (waiting := self._queues[node].waiting()):
            waiting.popleft().set_result(line)
        elif line.is_open:
            loop = asyncio.get_running_loop()
            line.idle_since_s = loop.time()
            self._idle[node] = [*self._idle.pop(node, ()), line]
            if len(self._idle) > IDLE_NODES_MAX:
                for oldest in self._idle.pop(next(iter(self._idle))):
                    oldest.close()
            self._sweeping = self._sweeping or loop.call_later(self._limits.idle_timeout_s, self._sweep)

    def close_idle(self) -> None:
        for lines in self._idle.values():
            for line in lines:
                line.close(at_once=True)
        self._idle.clear()

    def _sweep(self) -> None:
        """Close connections between one and two idle timeouts after their last use."""
        loop = asyncio.get_running_loop()
        for lines in self._idle.values():
            for line in lines:
                if loop.time() - line.idle_since_s >= self._limits.idle_timeout_s:
                    line.close()
        self._idle = {node: left for node, lines in self._idle.items() if (left := [each for each in lines if each.is_open])}
        self._sweeping = loop.call_later(self._limits.idle_timeout_s, self._sweep) if self._idle else None

    async def close(self) -> None:
        self._is_closed = True
        if self._sweeping is not None:
            self._sweeping.cancel()
        for line in [line for lines in self._taken.values() for line in lines]:
            line.close(at_once=True)
        self.close_idle()
        dials = [dial for queue in self._queues.values() for dial in queue.dials]
        for dial in dials:
            dial.cancel()
        await asyncio.gather(*dials, return_exceptions=True)
