"""A node's server: HTTP/1.1 over TLS 1.3, with injected handlers and bounded resources.

routes.py defines what handlers see, connections.py admits connections, and tls.py identifies the peer.

For each request, the server parses the head within limits, finds the route, and reserves memory for the bodies or answers 503.
It then reads the full body, unless the route streams, runs the handler, and writes the response's head and body together.

Source: docs/spec/identity.md; RFC 9110, RFC 9112; benchmarks/transport.py for the choices that look odd.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from email.utils import formatdate
from http import HTTPStatus
from typing import Final

from dds.primitives.errors import DDSError, FormatError, LimitError
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.transport.bandwidth import Bandwidth
from dds.transport.bodies import BodyBudget
from dds.transport.connections import Connection, Phase
from dds.transport.incoming import READ_AHEAD_BYTES, Incoming
from dds.transport.limits import JOIN_BYTES_MAX, ServerCounters, ServerLimits
from dds.transport.listener import Detour, Listener
from dds.transport.payload import pieces
from dds.transport.request_body import BodyTooLarge, RequestBody
from dds.transport.request_head import Headers, RequestHead
from dds.transport.routes import (
    NETWORK_HEADER,
    Body,
    Request,
    Response,
    Route,
    RouteTable,
    error_response,
    refusal,
)
from dds.transport.tls import server_context

RETRY_AFTER_S: Final = 1
CLOSE_TIMEOUT_S: Final = 0.1  # on stop, for connections whose requests have finished
_NETWORK_FIELD: Final = NETWORK_HEADER.lower()
_NO_ROUTE: Final = "(none)"

_log = logging.getLogger(__name__)


class _Refusal(Exception):
    """Carries an answer that ends a request early; never leaves this module."""

    def __init__(self, response: Response) -> None:
        self.response = response


class PeerServer:
    """Serves `routes` as the node `key.public` in `network`. Errors of handlers: see routes.error_response."""

    def __init__(
        self,
        key: SigningKey,
        *,
        network: str,
        routes: Sequence[Route],
        limits: ServerLimits | None = None,
        bandwidth: Bandwidth | None = None,
    ) -> None:
        self.node_id = NodeID(key.public)
        self.counters = ServerCounters()
        self.on_caller: Callable[[Connection], None] = lambda connection: None  # after each handshake
        self._limits = limits or ServerLimits()
        assert all(r.max_body_bytes + r.max_reply_bytes <= self._limits.bodies_bytes_max for r in routes)
        self._key = key
        self._network = network
        self._routes = RouteTable(routes)
        self._bandwidth = bandwidth or Bandwidth()
        self._room = BodyBudget(self._limits.bodies_bytes_max, self._limits.waiting_max, self._limits.waiting_timeout_s)
        self._requests: set[asyncio.Task[object]] = set()
        self._parked: dict[Connection, asyncio.Task[object]] = {}
        self._open: set[Incoming] = set()
        self._all_closed = asyncio.Event()
        self._scratch = memoryview(bytearray(READ_AHEAD_BYTES))
        self._stopping = False
        self._counted_bytes = 0
        self._date = (0, "")

    async def start(self, host: str = "127.0.0.1", port: int = 0, *, notes_outdated: bool = False) -> int:
        """Bind `host`, start serving, and return the port. Any address other than loopback must be given explicitly.

        Raises:
            ConfigError: the address cannot be bound.
        """
        self._loop = asyncio.get_running_loop()
        self._now = self._loop.time
        self._listener = Listener(
            server_context(self._key), self._limits, self.counters, self._protocol_for, lambda: self._room.is_pressed
        )
        self._listener.notes_outdated = notes_outdated
        return await self._listener.start(host, port)

    def adopt(self, connected: socket.socket, address: str, relay: NodeID | None = None) -> None:
        """Serve a connection that came through a relay or a tunnel, as if the caller at the IP `address` had dialled it."""
        if relay is not None and self._listener.relayed_context is None:
            self._listener.relayed_context = server_context(self._key, is_relayed=True)
        self._listener.admit(connected, Connection(address, lambda: None, self._now(), is_direct=False, relay=relay))

    def divert(self, detour: Detour | None) -> None:
        """Offer every accepted connection to `detour` before its handshake."""
        self._listener.detour = detour

    async def stop(self, grace_s: float = 5.0) -> None:
        """Stop accepting, close quiet connections, give requests under way `grace_s` seconds, then close everything."""
        self._stopping = True
        await self._listener.close()
        for connection in self._listener.table:
            if connection.is_quiet or connection in self._parked:
                connection.abort()
        if self._requests:
            _, unfinished = await asyncio.wait(self._requests, timeout=grace_s)
            if unfinished:
                _log.warning("%d requests were aborted by the shutdown", len(unfinished))
                for task in unfinished:
                    task.cancel()
                await asyncio.wait(unfinished)
        for incoming in list(self._open):
            incoming.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                while self._open:
                    await self._all_closed.wait()
        for incoming in list(self._open):
            incoming.connection.abort()

    # ---- one connection

    def _protocol_for(self, connection: Connection) -> Incoming:
        return Incoming(connection, self._scratch, self._limits.idle_timeout_s, self._begin, self._opened, self._closed)

    def _opened(self, incoming: Incoming) -> None:
        self._open.add(incoming)
        self._all_closed.clear()
        self.on_caller(incoming.connection)

    def _closed(self, incoming: Incoming) -> None:
        self._listener.table.remove(incoming.connection)
        self._open.discard(incoming)
        if (parked := self._parked.get(incoming.connection)) is not None:
            parked.cancel()
        if not self._open:
            self._all_closed.set()

    # ---- one request

    def _begin(self, incoming: Incoming) -> None:
        incoming.connection.enter(Phase.WAITING, self._now())
        self._listener.watch()
        task = self._loop.create_task(self._serve(incoming))
        self._requests.add(task)
        task.add_done_callback(self._ended)
        self.counters.requests_now = len(self._requests)

    def _ended(self, task: asyncio.Task[object]) -> None:
        self._requests.discard(task)
        if not self._requests:
            self._listener.rest()
        self.counters.requests_now = len(self._requests)

    async def _serve(self, incoming: Incoming) -> None:
        keep = False
        try:
            keep = incoming.is_open and await self._exchange(incoming)
        except ConnectionError:  # the client left during a body transfer
            pass
        except Exception:  # our bug: nobody awaits this task, so log it here and close the connection
            _log.exception("unexpected error while answering %s", incoming.connection.address)
        finally:
            incoming.connection.enter(Phase.IDLE, self._now())
            if keep and not self._stopping:
                incoming.next()
            else:
                incoming.close()

    async def _exchange(self, incoming: Incoming) -> bool:
        """Serve one request, and return whether another may follow."""
        try:
            head = incoming.head()
        except FormatError as error:
            await self._write(incoming, error_response(error), keep=False)
            return False
        body = RequestBody(incoming, head, self._bandwidth.down, self.counters)
        await self._answer(incoming, head, body)
        return await body.drop_rest() and head.keep_alive

    async def _answer(self, incoming: Incoming, head: RequestHead, body: RequestBody) -> None:
        connection, label, taken = incoming.connection, _NO_ROUTE, 0
        try:
            try:
                route, params, query = self._route(head)
                label = f"{route.method} {route.path}"
                size = self._check(head, route, connection.peer)
                taken = await self._reserve_memory(size + route.max_reply_bytes)
                stream = body if route.streams and not head.is_chunked else None
                whole = await _read(body, size) if stream is None else b""
                peer, address = connection.peer, connection.address
                origin = connection.is_direct, connection.relay, connection.is_outdated
                asked = Request(params, query, Headers(head.fields), peer, address, whole, stream, *origin)
                response = await (self._park if route.parks else self._handle)(route, asked, connection)
            except _Refusal as refused:
                response = refused.response
            held = max(taken, len(response.body))
            self._room.adjust(taken, held)
            taken = held
            self.counters.count_request(label, response.status)
            self.counters.can_wait_now += response.can_wait
            try:
                keep = head.keep_alive and not self._stopping
                await self._write(incoming, response, keep=keep, with_body=head.method != "HEAD")
            finally:
                self.counters.can_wait_now -= response.can_wait
        finally:
            self._room.give_back(taken)
            self.counters.bodies_bytes_now = self._room.used

    def _route(self, head: RequestHead) -> tuple[Route, dict[str, str], str]:
        path, _, query = head.target.partition("?")
        found = self._routes.find("GET" if head.method == "HEAD" else head.method, path)
        if found is not None:
            return *found, query
        allowed = self._routes.methods(path)
        if allowed:
            raise _Refusal(
                refusal(405, "method", f"{head.method} is not allowed for this path", headers={"Allow": ", ".join(allowed)})
            )
        raise _Refusal(refusal(404, "not-found", "nothing is served under this path", hint="if this persists, upgrade dds"))

    def _check(self, head: RequestHead, route: Route, peer: NodeID | None) -> int:
        """Validate the request's headers, and return the maximum size of its body."""
        if head.fields.get(_NETWORK_FIELD, self._network) != self._network:
            raise _Refusal(refusal(421, "network", f"this node belongs to the network {self._network!r}"))
        if route.peer_required and peer is None:
            raise _Refusal(refusal(401, "unauthenticated", "this needs a client certificate", hint="see docs/spec/identity.md"))
        if head.fields.get("content-encoding", "identity") != "identity":
            raise _Refusal(refusal(415, "encoding", "request bodies must not have a content encoding"))
        if head.length > route.max_body_bytes:
            raise _Refusal(_too_large(route.max_body_bytes))
        return route.max_body_bytes if head.is_chunked else head.length

    async def _reserve_memory(self, size: int) -> int:
        if not self._room.try_take(size):
            try:
                await self._room.take(size)
            except LimitError as error:
                busy = refusal(503, "busy", error.message, headers={"Retry-After": str(RETRY_AFTER_S)})
                raise _Refusal(busy) from None
        self.counters.bodies_bytes_now = self._room.used
        return size

    async def _park(self, route: Route, request: Request, connection: Connection) -> Response:
        task = asyncio.current_task()
        assert task is not None
        self._parked[connection] = task
        self._ended(task)
        try:
            return await self._handle(route, request, connection)
        finally:
            del self._parked[connection]
            self._requests.add(task)
            self.counters.requests_now = len(self._requests)
            self._listener.watch()

    async def _handle(self, route: Route, request: Request, connection: Connection) -> Response:
        task = asyncio.current_task()
        assert task is not None
        given_up = False

        def give_up() -> None:
            nonlocal given_up
            given_up = task.cancel()

        connection.give_up = give_up
        connection.enter(Phase.PARKED if route.parks else Phase.HANDLING, self._now())
        try:
            return await route.handler(request)
        except DDSError as error:
            return error_response(error)
        except asyncio.CancelledError:
            if not given_up:
                raise
            task.uncancel()
            _log.error("%s %s took longer than %s s", route.method, route.path, self._limits.handler_timeout_s)
            return refusal(504, "timeout", "the request timed out")
        except Exception as error:  # a bug in one handler must not close the connection
            if isinstance(error, ConnectionError) and request.stream is not None:
                raise
            _log.exception("unexpected error in %s %s", route.method, route.path)
            return refusal(500, "internal", "unexpected error; see the node's log")
        finally:
            connection.give_up = None

    # ---- the response

    async def _write(self, incoming: Incoming, response: Response, *, keep: bool, with_body: bool = True) -> None:
        head, gate = self._head(response, keep), self._bandwidth.up
        body: Body = response.body if with_body else b""
        incoming.connection.enter(Phase.SENDING, self._now(), len(body))
        gate.count(len(body))
        self._bandwidth.down.count(self.counters.received_bytes - self._counted_bytes)
        self._counted_bytes = self.counters.received_bytes
        if gate.is_open and len(body) <= JOIN_BYTES_MAX:
            await incoming.write(head + bytes(body))
        else:
            await incoming.write(head)
            for piece in pieces(body, gate):
                await gate.take(len(piece))
                await incoming.write(piece)
        self.counters.sent_bytes += len(body)

    def _head(self, response: Response, keep: bool) -> bytes:
        lines = [
            f"HTTP/1.1 {response.status} {HTTPStatus(response.status).phrase}",
            f"Content-Type: {response.content_type}",
            f"Content-Length: {len(response.body)}",
            f"Date: {self._http_date()}",
            f"{NETWORK_HEADER}: {self._network}",
            *(f"{name}: {value}" for name, value in response.headers.items()),
        ]
        if not keep:
            lines.append("Connection: close")
        return ("\r\n".join(lines) + "\r\n\r\n").encode("ascii")

    def _http_date(self) -> str:
        """Format the Date header (RFC 9110 section 6.6.1), cached for a second."""
        second = int(self._now())
        if self._date[0] != second:
            self._date = (second, formatdate(usegmt=True))
        return self._date[1]


async def _read(body: RequestBody, size_max: int) -> bytes:
    try:
        return await body.read(size_max)
    except BodyTooLarge:
        raise _Refusal(_too_large(size_max)) from None
    except FormatError as error:
        raise _Refusal(refusal(400, "body", error.message)) from None


def _too_large(size_max: int) -> Response:
    return refusal(413, "too-large", f"the body may have at most {size_max} bytes")
