"""The gateway's HTTP/1.1 server: concurrency limits, timeouts, and how failures reach the client.

answers.py builds the responses; runtime/file_streams.py bounds the memory that slow clients hold.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import struct
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Self

from aiohttp import web

from dds.gateway import headers
from dds.gateway.address import (
    FrontPage,
    Named,
    Place,
    Redirect,
    at_own_origin,
    fields_of,
    is_of_content,
    read_address,
    split_host,
)
from dds.gateway.answers import answer
from dds.gateway.blobs import BLOB_PATH, Blobs
from dds.gateway.blossom import Blossom
from dds.gateway.deny_rules import DenyRules
from dds.gateway.errors import RETRY_AFTER_S, Refusal, refusal_of
from dds.gateway.formats import Form, read_form
from dds.gateway.interfaces import Contents, Refused, RouteHandler, nothing_refused
from dds.gateway.names import Names
from dds.gateway.page import assets
from dds.gateway.pages import error_page
from dds.gateway.ranges import RangeNotSatisfiable
from dds.gateway.record_answer import record_answer
from dds.gateway.reply import Answer, GatewayRequest, Pieces
from dds.gateway.response_cache import SMALL_BYTES_MAX, Request, ResponseCache
from dds.primitives.errors import DDSError
from dds.primitives.ipns_names import is_dns_name
from dds.primitives.units import KIB
from dds.runtime.file_streams import FileStreams
from dds.runtime.http_server import listening
from dds.runtime.proxies import Origin, Proxies

REQUESTS_MAX: Final = 3072  # concurrent requests; more get a 503
STREAMS_MAX: Final = 2048  # those too long to send in one piece
HELD_MAX: Final = 256  # streams other than files: blocks and archives stay in memory while their readers are slow
CROWD: Final = 16  # above this many requests, archives use little read-ahead
UNSENT_BYTES_MAX: Final = 64 * KIB  # kernel buffer per reader under load; the default is several MiB
ANSWER_S: Final = 120.0  # until the first byte
STALLED_S: Final = 60.0  # before a client that reads nothing is disconnected
HOSTS_KEPT_MAX: Final = 64
REASON_CHARS_MAX: Final = 300  # in the header X-Reason, which Blossom clients show
SPECIAL: Final = ("Range", "If-Match", "If-None-Match", "Cache-Control", "Service-Worker")  # these bypass the response cache
CHECKED: Final = (Form.RAW, Form.CAR, Form.IPNS_RECORD)  # verified by programs; no browser executes them
DOMAINS: Final = ("localhost",)  # browsers resolve all its subdomains to this machine

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class Times:
    """Timeouts in seconds."""

    answer_s: float = ANSWER_S
    stalled_s: float = STALLED_S


class Gateway:
    """`domains`: names under which each object has its own origin. `doors`: other routes, by the first component of the path;
    they are never served in an object's origin. `names`: resolves /ipns/. `revision`: changes whenever the answers of `refused`
    do. `blobs` and `blossom` read and delete at /SHA256. `rules`: returns the shared denylists, for their paths.
    """

    def __init__(
        self,
        contents: Contents,
        *,
        domains: Collection[str] = DOMAINS,
        refused: Refused = nothing_refused,
        revision: Callable[[], int] = lambda: 0,
        doors: Mapping[str, RouteHandler] | None = None,
        names: Names | None = None,
        proxies: Proxies | None = None,
        times: Times | None = None,
        requests_max: int = REQUESTS_MAX,
        streams_max: int = STREAMS_MAX,
        blobs: Blobs | None = None,
        blossom: Blossom | None = None,
        rules: Callable[[], DenyRules] = DenyRules,
    ) -> None:
        self._blobs, self._blossom, self._rules = blobs, blossom, rules
        self._contents, self._refused, self._revision, self._kept = contents, refused, revision, ResponseCache()
        self._domains, self._times, self._requests_max = tuple(domains), times or Times(), requests_max
        self._streams_max, self._routes = streams_max, doors or {}
        self._names, self._files, self._proxies = names or Names(), FileStreams(), proxies or Proxies()
        self._under_way = self._streams = self._held = 0

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        if self._under_way >= self._requests_max:
            return _refused(request, _busy())
        self._under_way += 1
        try:
            return await self._handle(request)
        finally:
            self._under_way -= 1

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        try:
            origin = await self._origin(request)
            site = await self._site(origin.host)
            route = self._routes.get(request.path[1:].partition("/")[0])
            if self._blobs is not None and BLOB_PATH.fullmatch(request.path):
                route = self._blob
            if route is not None and not site and not is_of_content(origin.host, self._domains):
                return await route(request, origin)
            if request.method == "OPTIONS":
                return web.Response(status=204, headers={**headers.CORS, "Allow": "GET, HEAD, OPTIONS"})
            if request.method not in ("GET", "HEAD"):
                raise Refusal(405, "this gateway is read-only")
            known = request.headers
            same = Request(request.raw_path, origin.host, _header(request, "Accept"), self._revision())
            is_plain = request.method == "GET" and not site and not any(map(known.__contains__, SPECIAL))
            found: Answer | Redirect | None = self._kept.get(same) if is_plain else None
            if found is None:
                async with asyncio.timeout(self._times.answer_s):
                    found = await self._find(request, origin, site)
                if is_plain and isinstance(found, Answer):
                    self._kept.keep(same, found)
        except Refusal as refusal:
            return _refused(request, refusal)
        except DDSError as error:
            return _refused(request, refusal_of(error))
        except TimeoutError:
            return _refused(request, Refusal(504, "timed out while fetching this content", "try again"))
        if isinstance(found, Redirect):
            caching = {"Cache-Control": found.cache_control} if found.cache_control else {}
            return web.Response(status=found.status, headers={**headers.COMMON, **caching, "Location": found.location})
        return await self._send(request, found)

    async def _blob(self, request: web.BaseRequest, origin: Origin) -> web.StreamResponse:
        named, is_head = BLOB_PATH.fullmatch(request.path), request.method == "HEAD"
        assert named is not None and self._blobs is not None
        if request.method == "OPTIONS":
            return web.Response(status=204, headers=headers.WRITING_CORS)
        if request.method == "DELETE" and self._blossom is not None:
            return await self._blossom.delete(request, origin, named["digest"].lower())
        if request.method != "GET" and not is_head:
            raise Refusal(405, "this gateway is read-only" if self._blossom is None else "send a blob with PUT /upload")
        if "Service-Worker" in request.headers:
            raise Refusal(400, "service workers are not allowed on the shared origin")
        wanted = {name.lower(): _header(request, name) for name in request.headers}
        async with asyncio.timeout(self._times.answer_s):
            found = await self._blobs.answer(named["digest"].lower(), named["ending"] or "", wanted, is_head=is_head)
            if not is_head:
                await self._begin(found)
        return await self._send(request, found)

    async def _origin(self, request: web.BaseRequest) -> Origin:
        """A public name in Host shows that no proxy replaced it. X-Forwarded-Host is then the visitor's own, or a script's."""
        origin, host = self._proxies.origin(request), request.headers.get("Host", "")
        if origin.host == host or (name := split_host(host)[0]) == split_host(origin.host)[0]:
            return origin
        is_public = (name in self._domains and name not in DOMAINS) or is_of_content(host, self._domains)
        return origin._replace(host=host) if is_public or await self._site(host) else origin

    async def _site(self, host: str) -> str:
        """Return the host name if it has a DNSLink, otherwise an empty string."""
        name = _foreign_name(host, self._domains)
        if not name:
            return ""
        async with asyncio.timeout(self._times.answer_s):
            return name if await self._names.link(name) else ""

    def _address(self, target: str, origin: Origin, site: str, form: Form) -> Place | Named | Redirect | FrontPage:
        name, port = split_host(origin.host)
        if site:
            return at_own_origin(site, target, (self._domains or DOMAINS)[0] + port)
        stays = form in CHECKED and name in self._domains  # these need no origin, and not all clients follow a redirect
        return read_address(target, origin.host, () if stays else self._domains, origin.scheme)

    async def _find(self, request: web.BaseRequest, origin: Origin, site: str) -> Answer | Redirect:
        """The response with its first bytes already fetched, so that early failures get a proper status."""
        target = request.raw_path if request.raw_path.startswith("/") else request.rel_url.raw_path_qs  # as sent to a proxy
        known, query = request.headers, target.partition("?")[2]
        fields = fields_of(query)
        form = read_form(fields, _header(request, "Accept")).form
        place = self._address(target, origin, site, form)
        if isinstance(place, Named):
            _check_path(self._rules().denies_name(place.name, place.names))
            if form is Form.IPNS_RECORD and not place.names:
                return await record_answer(self._names, place.name, known.get("If-None-Match", ""), fields.get("filename", ""))
            place = await self._names.place(place)
        if isinstance(place, FrontPage):
            page = assets.page_text("home").encode()
            return Answer(200, dict(assets.PAGE_HEADERS), page, len(page))
        if isinstance(place, Redirect):
            return place
        _check_path(self._rules().denies(place.root, (*place.base, *place.names)))
        if known.get("Service-Worker") == "script" and not place.is_isolated:
            raise Refusal(400, "service workers are not allowed on the shared origin", "open the site at its subdomain")
        wanted = {name.lower(): _header(request, name) for name in known}
        asked = GatewayRequest(place, query, wanted, is_head=request.method == "HEAD", is_in_crowd=self._under_way > CROWD)
        async with contextlib.AsyncExitStack() as stack:
            found = await answer(asked, self._contents, self._refused, stack)
            if isinstance(found, Answer) and not asked.is_head:
                await self._begin(found)
        return found

    async def _begin(self, found: Answer) -> None:
        """Fetch a small body, or the first piece of a large one."""
        if isinstance(found.body, bytes):
            return
        if found.size is not None and found.size <= SMALL_BYTES_MAX:
            async with contextlib.aclosing(found.body) as pieces:
                found.body = b"".join([piece async for piece in pieces])
        else:
            found.body = await _prefetched(found.body if found.span is None else self._files.pieces(found.span))

    async def _send(self, request: web.BaseRequest, found: Answer) -> web.StreamResponse:
        if isinstance(found.body, bytes) and request.method != "HEAD":
            return web.Response(status=found.status, headers={**headers.COMMON, **found.headers}, body=found.body)
        response = web.StreamResponse(status=found.status, headers={**headers.COMMON, **found.headers})
        response.content_length = found.size
        if isinstance(found.body, bytes) or request.method == "HEAD":
            await response.prepare(request)
            return response
        is_held = found.span is None
        self._streams += 1
        self._held += is_held
        try:
            async with contextlib.aclosing(found.body) as pieces:
                if self._streams > self._streams_max or (is_held and self._held > HELD_MAX):
                    return _refused(request, _busy())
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


async def _prefetched(pieces: Pieces) -> Pieces:
    """Return the same stream with its first piece already fetched."""

    async def all_() -> Pieces:
        async with contextlib.aclosing(pieces):
            piece = await anext(pieces, b"")
            yield b""
            yield piece
            async for piece in pieces:
                yield piece

    begun = all_()
    await anext(begun)  # from here on, closing it closes `pieces`
    return begun


@lru_cache(HOSTS_KEPT_MAX)
def _foreign_name(host: str, domains: tuple[str, ...]) -> str:
    """Return the host's DNS name, unless it is one of the gateway's own."""
    name = split_host(host)[0]
    return name if name not in domains and is_dns_name(name) and not is_of_content(name, domains) else ""


def _header(request: web.BaseRequest, name: str) -> str:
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


def _check_path(is_denied: bool) -> None:
    if is_denied:
        raise Refusal(410, "this gateway does not serve this path")


def _busy() -> Refusal:
    return Refusal(503, "this gateway is overloaded", "try again in a moment")


def _refused(request: web.BaseRequest, refusal: Refusal) -> web.Response:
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


def serving(gateway: Gateway, host: str, *ports: int, drain_s: float = 0) -> contextlib.AbstractAsyncContextManager[int]:
    """Serve on the first free port, and yield it."""
    return listening(gateway.handle, host, ports, drain_s)
