"""What each process of a gateway does with a request: answers it from the response cache, sends, counts and logs the response.

Everything else is `respond`: in the main process server.py builds the response, and other workers (workers.py) ask that one.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import struct
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, Self

import msgspec
from aiohttp import web

from dds.gateway import headers
from dds.gateway.board import Board
from dds.gateway.compression import takes_gzip
from dds.gateway.errors import RETRY_AFTER_S, RangeNotSatisfiable, Refusal
from dds.gateway.pages import error_page
from dds.gateway.reply import Answer
from dds.gateway.response_cache import SMALL_BYTES_MAX, Request, ResponseCache, Terms
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.units import KIB
from dds.runtime.file_streams import FileStreams
from dds.runtime.handover import Gate, Restarting
from dds.runtime.logs import event
from dds.runtime.proxies import Proxies, peer_of
from dds.runtime.relay import Relay
from dds.storage.disk.clock import wall_clock_ms

REQUESTS_MAX: Final = 3072  # concurrent requests; more get a 503
STREAMS_MAX: Final = 2048  # those too long to send in one piece
HELD_MAX: Final = 256  # streams other than files: blocks and archives stay in memory while their readers are slow
UNSENT_BYTES_MAX: Final = 64 * KIB  # kernel buffer per reader under load; the default is several MiB
ANSWER_S: Final = 120.0  # until the first byte
STALLED_S: Final = 60.0  # before a client that reads nothing is disconnected
REASON_CHARS_MAX: Final = 300  # in the header X-Reason, which Blossom clients show
SPECIAL: Final = ("Range", "If-Match", "If-None-Match", "Cache-Control", "Service-Worker")  # these bypass the response cache
WHOLE_MAX: Final = 64  # bodies of up to one block that wait in memory for slow readers; further ones are streamed
TERMS_HEADER: Final = "X-Dds-Terms"  # only between the processes
REQUESTS_LOG: Final = "dds-gateway-requests"

_log: Final = logging.getLogger(__name__)
_requests_log: Final = logging.getLogger(REQUESTS_LOG)


@dataclass(slots=True)
class Times:
    """Timeouts in seconds."""

    answer_s: float = ANSWER_S
    stalled_s: float = STALLED_S


class _Relayed(Answer):
    """Its headers are complete."""


class Front:
    """`revision`: changes whenever the denylist does."""

    def __init__(
        self,
        revision: Callable[[], int],
        proxies: Proxies,
        board: Board,
        times: Times,
        requests_max: int = REQUESTS_MAX,
        streams_max: int = STREAMS_MAX,
    ) -> None:
        self._revision, self._proxies, self._board, self._times = revision, proxies, board, times
        self._requests_max, self._streams_max, self._held_max = requests_max, streams_max, HELD_MAX
        self._kept, self._files = ResponseCache(), FileStreams()
        self._under_way = self._streams = self._held = self._whole = 0
        self.gate = Gate()
        self.gate.drop_cache = board.announce
        self.now_ms: Callable[[], int] = wall_clock_ms
        self._names_clock_ms: Callable[[], int] = wall_clock_ms  # by which their TTLs run
        self.on_hit: Callable[[CID], None] = lambda block: None  # of a body in the disk cache

    async def respond(self, request: web.BaseRequest, key: Request | None) -> web.StreamResponse:
        """`key`: under which the response may be cached."""
        raise NotImplementedError

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        began_s = time.monotonic()
        response, is_hit = await self._answer(request)
        size = request.writer.output_size if response.prepared else response.content_length or 0
        self._board.count(response.status, size, is_hit=is_hit)
        if _requests_log.handlers:
            asked = {"client": self._proxies.client(request), "host": request.headers.get("Host", ""), "method": request.method}
            outcome = {"status": response.status, "sent_bytes": size, "duration_ms": round((time.monotonic() - began_s) * 1000)}
            event(_requests_log, logging.INFO, "request", error=None, **asked, path=request.path, **outcome, cached=is_hit)
        return response

    async def _answer(self, request: web.BaseRequest) -> tuple[web.StreamResponse, bool]:
        if self._under_way >= self._requests_max:
            return error_response(request, overloaded()), False
        self._under_way += 1
        try:
            known, key = request.headers, None
            if request.method == "GET" and not any(map(known.__contains__, SPECIAL)):
                host = known.get("Host", "") + (f" {self._proxies.origin(request).host}" if "X-Forwarded-Host" in known else "")
                gzip = takes_gzip(header_of(request, "Accept-Encoding"))
                key = Request(
                    request.raw_path, host, header_of(request, "Accept"), self._revision(), gzip, self._audience(request)
                )
                if (hit := self._cached(key)) is not None:
                    return await self._send(request, *hit), True
            found = await self.gate.answer(request, lambda: self.respond(request, key))
            if isinstance(found, Relay):
                found = await self._relay(found, _without_waiting(request), None)
            return found, False
        except Restarting as error:
            return error_response(request, Refusal(503, error.message, error.hint or "")), False
        finally:
            self._under_way -= 1

    def _audience(self, request: web.BaseRequest) -> str:
        """A relayed response is cached with the headers that it was sent with."""
        return headers.audience(request.headers)

    def _cached(self, key: Request) -> tuple[Answer, Terms] | None:
        if (entry := self._kept.find(key)) is None:
            return None
        answer, terms, checksum = entry
        if self.now_ms() >= terms.until_ms or self._board.has_changed(terms.content, terms.since):
            return None
        if (how := terms.resolution) is not None:
            now_ms = self._names_clock_ms()
            if any(self._board.has_changed(name.encode(), terms.since) for name in how.names) or not how.holds(now_ms):
                return None
            if terms.counts_down:
                answer = replace(answer, headers=answer.headers | {"Cache-Control": headers.for_seconds(how.left_s(now_ms))})
        if checksum is None:
            return answer, terms
        if self._whole >= WHOLE_MAX or (body := entry.read()) is None:
            return None
        if answer.file is not None:
            self.on_hit(answer.file)
        return Answer(200, answer.headers, body), terms

    async def _relay(self, relay: Relay, request: web.BaseRequest, key: Request | None) -> web.StreamResponse:
        """Send another process's response as it is."""
        try:
            async with relay.ask(request) as got:
                terms = got.headers.pop(TERMS_HEADER, "")
                found = _Relayed(got.status, got.headers, got.pieces(), got.size)
                is_small = got.size is not None and got.size <= SMALL_BYTES_MAX
                if got.is_read or is_small or (terms and self._whole < WHOLE_MAX):
                    found.body = b"".join([piece async for piece in got.pieces()])
                if key is not None and terms:
                    self._kept.keep(key, found, msgspec.msgpack.decode(bytes.fromhex(terms), type=Terms))
                if is_last := got.is_last or self.gate.relieved.is_set():
                    found.headers = found.headers | {"Connection": "close"}
                response = await self._send(request, found)
        except UnavailableError:
            return error_response(request, overloaded())
        if is_last:
            response.force_close()
        return response

    async def _send(self, request: web.BaseRequest, found: Answer, terms: Terms | None = None) -> web.StreamResponse:
        """`terms`: on which it is cached."""
        if not isinstance(found.body, bytes) or request.method == "HEAD":
            return await self._stream(request, found)
        response = web.Response(status=found.status, headers=_headers_of(request, found), body=found.body)
        if len(found.body) > SMALL_BYTES_MAX:
            self._whole += 1
            try:
                with _StallTimer(request.transport, self._times.stalled_s), contextlib.suppress(ConnectionError):
                    await response.prepare(request)
                    await response.write_eof()
            finally:
                self._whole -= 1
        return response

    async def _stream(self, request: web.BaseRequest, found: Answer) -> web.StreamResponse:
        response = web.StreamResponse(status=found.status, headers=_headers_of(request, found))
        response.content_length = found.size
        if isinstance(found.body, bytes) or request.method == "HEAD":
            await response.prepare(request)
            return response
        is_held = found.span is None
        self._streams += 1
        self._held += is_held
        try:
            async with contextlib.aclosing(found.body) as pieces:
                if self._streams > self._streams_max or (is_held and self._held > self._held_max):
                    return error_response(request, overloaded())
                if self._files.is_crowded:
                    _keep_little_unsent(request.transport)
                # HTTP/1.0, nginx's default towards upstreams, ends a body of unknown length by closing the connection. Until
                # the body is complete, every close must be a reset, or a truncated archive would be cached as complete.
                if found.size is None:
                    _reset_on_close(request.transport, is_on=True)
                await response.prepare(request)
                with _StallTimer(request.transport, self._times.stalled_s) as timer:
                    async for piece in pieces:
                        await response.write(piece)
                        timer.sent += 1
                    if found.size is None:
                        await response.write_eof()
                        _reset_on_close(request.transport, is_on=False)
        except ConnectionError:
            pass  # the visitor has gone
        except DDSError as error:
            _log.info("aborted %s: %s", request.path[:200], error.message)
            if request.transport is not None:
                request.transport.abort()
        finally:
            self._streams -= 1
            self._held -= is_held
        return response


class _StallTimer:
    """Aborts a connection whose client has stopped reading."""

    def __init__(self, transport: asyncio.Transport | None, seconds: float) -> None:
        self.sent = 0
        self._transport, self._seconds = transport, seconds
        self._seen = (-1, 0)
        self._timer: asyncio.TimerHandle | None = None

    def __enter__(self) -> Self:
        self._check()
        return self

    def _check(self) -> None:
        if self._transport is None or self._transport.is_closing():
            return
        waiting = self._transport.get_write_buffer_size()
        if waiting and (self.sent, waiting) == self._seen:
            _log.info("disconnecting a client that has read nothing for %g s", self._seconds)
            self._transport.abort()
            return
        self._seen = self.sent, waiting
        self._timer = asyncio.get_running_loop().call_later(self._seconds, self._check)

    def __exit__(self, *_: object) -> None:
        if self._timer is not None:
            self._timer.cancel()


def _without_waiting(request: web.BaseRequest) -> web.BaseRequest:
    """A wait for a name's next record would outlast this process, so its reader is answered now and asks again."""
    if not (request.path.startswith("/routing/v1/ipns/") and "after" in request.query):
        return request
    return request.clone(rel_url=request.rel_url.update_query(wait="0"), remote=peer_of(request))


def _headers_of(request: web.BaseRequest, found: Answer) -> dict[str, str]:
    return found.headers if isinstance(found, _Relayed) else headers.completed(request.headers, found.headers)


def header_of(request: web.BaseRequest, name: str) -> str:
    """Repeated lines are one list (RFC 9110, 5.3)."""
    return ", ".join(request.headers.getall(name, ()))


def _keep_little_unsent(transport: asyncio.Transport | None) -> None:
    if hasattr(socket, "TCP_NOTSENT_LOWAT"):
        _set_option(transport, socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)


def _reset_on_close(transport: asyncio.Transport | None, *, is_on: bool) -> None:
    _set_option(transport, socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_on, 0))


def _set_option(transport: asyncio.Transport | None, level: int, option: int, value: int | bytes) -> None:
    connection = None if transport is None else transport.get_extra_info("socket")
    if connection is not None:
        with contextlib.suppress(OSError):
            connection.setsockopt(level, option, value)


def overloaded() -> Refusal:
    return Refusal(503, "this gateway is overloaded", "try again in a moment")


def error_response(request: web.BaseRequest, refusal: Refusal) -> web.Response:
    made = {**headers.COMMON, "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
    reason = f"{refusal.message}; {refusal.hint}" if refusal.hint else refusal.message
    made["X-Reason"] = "".join(char if " " <= char <= "~" else "?" for char in reason[:REASON_CHARS_MAX])
    if refusal.is_passing or refusal.wait_s:
        made["Retry-After"] = str(refusal.wait_s or RETRY_AFTER_S)
    if refusal.status == 405:
        made["Allow"] = "GET, HEAD, OPTIONS"
    if isinstance(refusal, RangeNotSatisfiable):
        made["Content-Range"] = f"bytes */{refusal.size}"
    if "text/html" in request.headers.get("Accept", ""):
        made |= {"Content-Type": "text/html; charset=utf-8", "Content-Security-Policy": headers.OWN_PAGE}
        body = error_page(refusal.status, refusal.message, refusal.hint)
    else:
        made["Content-Type"] = "text/plain; charset=utf-8"
        words = refusal.message + (f"\n{refusal.hint}" if refusal.hint else "")
        body = (words + "\n").encode("utf-8", "backslashreplace")
    response = web.Response(status=refusal.status, headers=made, body=body)
    if not request.content.is_eof():  # the client may never send the rest, and the next request would be taken for it
        response.force_close()
    return response
