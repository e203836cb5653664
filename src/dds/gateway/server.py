"""The gateway's HTTP/1.1 server: routes a request, and decides how failures reach the client.

answers.py builds the responses, and front.py caches and sends them.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection, Mapping
from contextvars import ContextVar
from dataclasses import replace
from functools import lru_cache, partial
from typing import Final

import msgspec
from aiohttp import web

from dds.client.recent_work import HUNG_S
from dds.content.media_types import UNKNOWN
from dds.gateway import headers
from dds.gateway.address import (
    FrontPage,
    Named,
    Place,
    Redirect,
    at_own_origin,
    fields_of,
    is_of_content,
    own_host,
    read_address,
    split_host,
)
from dds.gateway.admission import Admission
from dds.gateway.answers import answer
from dds.gateway.blobs import BLOB_PATH, Blobs
from dds.gateway.blossom import Blossom
from dds.gateway.board import Board
from dds.gateway.certificates import Certificates, can_have_certificate
from dds.gateway.compression import Compressor
from dds.gateway.deny_rules import DenyRules
from dds.gateway.errors import Refusal, is_unservable, refusal_of
from dds.gateway.formats import Form, read_form
from dds.gateway.front import (
    REQUESTS_MAX,
    STREAMS_MAX,
    TERMS_HEADER,
    WHOLE_MAX,
    Front,
    Times,
    error_response,
    header_of,
)
from dds.gateway.interfaces import Contents, Refused, RouteHandler, nothing_refused
from dds.gateway.names import Names, Resolution
from dds.gateway.page import assets
from dds.gateway.record_answer import record_answer
from dds.gateway.reply import Answer, GatewayRequest
from dds.gateway.response_cache import SMALL_BYTES_MAX, Request, Terms
from dds.gateway.visitors import Visitors
from dds.primitives.cid import CID, RAW, codec_of
from dds.primitives.errors import DDSError
from dds.primitives.foreign_cid import is_kept
from dds.primitives.ipns_names import is_dns_name
from dds.protocol.erasure import CACHE_LEASE_MS
from dds.protocol.file_responses import INERT
from dds.runtime.file_streams import Pieces
from dds.runtime.http_server import listening
from dds.runtime.proxies import Origin, Proxies

CROWD: Final = 16  # above this many requests, archives use little read-ahead
HOSTS_KEPT_MAX: Final = 64
OPERATORS_PATHS: Final = ("/page/home/", "/api/")  # these check the token first
CHECKED: Final = (Form.RAW, Form.CAR, Form.IPNS_RECORD)  # verified by programs; no browser executes them
DOMAINS: Final = ("localhost",)  # browsers resolve all its subdomains to this machine


_is_forwarded: Final = ContextVar("is_forwarded", default=False)


class Gateway(Front):
    """`domains`: names under which each object has its own origin. `doors`: other routes, by the first component of the path;
    they are never served in an object's origin. `names`: resolves /ipns/. `revision`: changes whenever the answers of `refused`
    do. `blobs` and `blossom` read and delete at /SHA256. `rules`: returns the shared denylists, for their paths. `path_of`: a
    block's file in the disk cache. `certificates`: which origins can have one.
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
        board: Board | None = None,
        visitors: Visitors | None = None,
        path_of: Callable[[CID], str] = lambda block: "",
        certificates: Certificates | None = None,
    ) -> None:
        self._certificates = certificates or Certificates()
        self._blobs, self._blossom, self._rules = blobs, blossom, rules
        super().__init__(revision, proxies or Proxies(), board or Board(), times or Times(), requests_max, streams_max)
        self._contents, self._refused, self._path_of = contents, refused, path_of
        self._domains, self._routes, self._names = tuple(domains), doors or {}, names or Names()
        self._admission, self._visitors = contents if isinstance(contents, Admission) else None, visitors or Visitors()
        self._names_clock_ms = self._names.clock_ms
        self.on_failure: Callable[[], None] = lambda: None  # of a read, for the health check
        self._compressor = Compressor(self._board, revision)

    async def handle_forwarded(self, request: web.BaseRequest) -> web.StreamResponse:
        """For requests from the other workers, which count and log them."""
        _is_forwarded.set(True)
        return (await self._answer(request))[0]

    async def respond(self, request: web.BaseRequest, key: Request | None) -> web.StreamResponse:
        began_ms = self.now_ms()
        try:
            with self._visitors.one(self._proxies.visitor(request)):
                since, terms = self._board.now(), None
                if not isinstance(found := await self._route(request), Answer):
                    return found
                if key is not None and isinstance(found.body, bytes) and (content := found.content) is not None:
                    until_ms = self.now_ms() + CACHE_LEASE_MS if self._admission is None else self._admission.until_ms(content)
                    path = self._path_of(found.file) if found.file and _is_block(found) else ""
                    terms = Terms(content, since, until_ms, path, found.resolution, not found.has_own_caching)
                    self._kept.keep(key, found, terms)
                return await self._send(request, found, terms)
        except Refusal as refusal:
            return error_response(request, refusal)
        except DDSError as error:
            refused = refusal_of(error, is_operator=request.raw_path.startswith(OPERATORS_PATHS))
            if refused.is_passing:
                self.on_failure()
            return error_response(request, refused)
        except asyncio.CancelledError:  # the visitor may have waited for nodes that hang
            if self.now_ms() - began_ms >= 1000 * HUNG_S:
                self.on_failure()
            raise
        except TimeoutError:
            self.on_failure()
            return error_response(request, Refusal(504, "timed out while fetching this content", "try again"))

    def _audience(self, request: web.BaseRequest) -> str:
        return ""  # here the headers are completed for each request

    async def _route(self, request: web.BaseRequest) -> web.StreamResponse | Answer:
        origin = await self._origin(request)
        site = await self._site(origin.host)
        if not site and not is_of_content(origin.host, self._domains):
            if self._blobs is not None and BLOB_PATH.fullmatch(request.path):
                return await self._blob(request, origin)
            if (route := self._routes.get(request.path[1:].partition("/")[0])) is not None:
                return await route(request, origin)
        if request.method == "OPTIONS":
            return web.Response(status=204, headers={**headers.CORS, "Allow": "GET, HEAD, OPTIONS"})
        if request.method not in ("GET", "HEAD"):
            raise Refusal(405, "this gateway is read-only")
        async with asyncio.timeout(self._times.answer_s):
            found = await self._find(request, origin, site)
        if isinstance(found, Redirect):
            caching = {"Cache-Control": found.cache_control} if found.cache_control else {}
            return web.Response(status=found.status, headers={**headers.COMMON, **caching, "Location": found.location})
        return found

    async def _blob(self, request: web.BaseRequest, origin: Origin) -> web.StreamResponse | Answer:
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
        wanted = {name.lower(): header_of(request, name) for name in request.headers}
        async with asyncio.timeout(self._times.answer_s):
            found = await self._blobs.answer(named["digest"].lower(), named["ending"] or "", wanted, is_head=is_head)
            if not is_head:
                await self._begin(found)
        found.headers["Vary"] = headers.VARY_BY_HOST  # a blob has one format
        return found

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
        return read_address(target, origin.host, () if stays or self._stands_in(origin) else self._domains, origin.scheme)

    def _stands_in(self, origin: Origin) -> bool:
        """Whether a redirect to an object's own origin would cost a certificate."""
        return origin.scheme == "https" and split_host(origin.host)[0] in self._domains

    def _own_origin(self, place: Place, origin: Origin) -> str:
        domain, port = split_host(origin.host)
        host = own_host(place, domain)
        is_certain = (
            host and can_have_certificate(place) and self._certificates.promise(host, self.now_ms(), is_site=bool(place.name))
        )
        return f"https://{host}{port}" if is_certain else ""

    async def _find(self, request: web.BaseRequest, origin: Origin, site: str) -> Answer | Redirect:
        """The response with its first bytes already fetched, so that early failures get a proper status."""
        target = request.raw_path if request.raw_path.startswith("/") else request.rel_url.raw_path_qs  # as sent to a proxy
        known, query = request.headers, target.partition("?")[2]
        fields = fields_of(query)
        form = read_form(fields, header_of(request, "Accept")).form
        place = self._address(target, origin, site, form)
        if isinstance(place, Named):
            _check_path(self._rules().denies_name(place.name, place.names))
            if form is Form.IPNS_RECORD and not place.names:
                return await record_answer(self._names, place.name, known.get("If-None-Match", ""), fields.get("filename", ""))
            return await self._by_name(request, origin, query, place)
        if isinstance(place, FrontPage):
            page = assets.page_text("home").encode()
            return Answer(200, dict(assets.PAGE_HEADERS), page, len(page))
        if isinstance(place, Redirect):
            return place
        return await self._content(request, origin, query, place, None)

    async def _by_name(self, request: web.BaseRequest, origin: Origin, query: str, named: Named) -> Answer | Redirect:
        """A cached name may lead to a version that its publisher has replaced and erased since."""
        resolved = await self._names.resolve(named)
        try:
            return await self._content(request, origin, query, *resolved)
        except (Refusal, DDSError) as error:
            if not is_unservable(error) or (moved := await self._names.moved(named, *resolved)) is None:
                raise
        return await self._content(request, origin, query, *moved)

    async def _content(
        self, request: web.BaseRequest, origin: Origin, query: str, place: Place, resolution: Resolution | None
    ) -> Answer | Redirect:
        known = request.headers
        _check_path(self._rules().denies(place.root, (*place.base, *place.names)))
        if known.get("Service-Worker") == "script" and not place.is_isolated:
            raise Refusal(400, "service workers are not allowed on the shared origin", "open the site at its subdomain")
        wanted = {name.lower(): header_of(request, name) for name in known}
        asked = GatewayRequest(
            replace(place, stands_in=True) if self._stands_in(origin) else place,
            query,
            wanted,
            is_head=request.method == "HEAD",
            is_in_crowd=self._under_way > CROWD,
            compressor=self._compressor,
            own_origin=partial(self._own_origin, place, origin),
            is_upload=self._is_upload,
        )
        async with contextlib.AsyncExitStack() as stack:
            found = await answer(asked, self._contents, self._refused, stack)
            if isinstance(found, Answer) and not asked.is_head:
                await self._begin(found)
        if isinstance(found, Answer) and found.is_fixed:
            found.resolution = resolution
        if isinstance(found, Answer) and not (place.names or place.base):
            await self._adapt_to_upload(found, place)
        return found

    async def _is_upload(self, content: CID, file: CID) -> bool:
        if self._admission is None:
            return False
        for each in {content, file}:
            await self._admission.load_blob(each)
        return self._admission.is_upload(content)

    async def _adapt_to_upload(self, found: Answer, place: Place) -> None:
        """In no format is an upload cached for long, and as a file it runs no scripts."""
        if not found.content or self._admission is None:
            return
        if not await self._is_upload(found.content, found.file or found.content):
            return
        if found.headers.get("Cache-Control") in (headers.IMMUTABLE, headers.FOR_A_WEEK):
            found.headers["Cache-Control"] = headers.OF_UPLOAD
        elif place.name and place.ttl_s > headers.UPLOAD_CACHED_S:
            found.headers["Cache-Control"] = headers.for_seconds(headers.UPLOAD_CACHED_S)
            found.has_own_caching = True  # so that the cached response does not get the name's TTL
        if found.file:
            found.headers |= {"Content-Security-Policy": INERT, "X-Content-Type-Options": "nosniff"}
            if (blob := self._admission.blob(found.file)) is not None and blob.type != UNKNOWN:
                found.headers["Content-Type"] = blob.type

    async def _begin(self, found: Answer) -> None:
        """Fetch a small body, or the first piece of a large one."""
        if isinstance(found.body, bytes):
            return
        if (found.size is not None and found.size <= SMALL_BYTES_MAX) or (_is_block(found) and self._whole < WHOLE_MAX):
            async with contextlib.aclosing(found.body) as pieces:
                found.body = b"".join([piece async for piece in pieces])
        else:
            found.body = await _prefetched(found.body if found.span is None else self._files.pieces(found.span))

    async def _send(self, request: web.BaseRequest, found: Answer, terms: Terms | None = None) -> web.StreamResponse:
        if terms is not None and _is_forwarded.get():
            found = replace(found, headers={**found.headers, TERMS_HEADER: msgspec.msgpack.encode(terms).hex()})
        return await super()._send(request, found)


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


def _is_block(found: Answer) -> bool:
    """Whether its body is exactly one stored block."""
    return found.status == 200 and found.file is not None and codec_of(found.file) == RAW and is_kept(found.file)


def _check_path(is_denied: bool) -> None:
    if is_denied:
        raise Refusal(410, "this gateway does not serve this path")


def serving(gateway: Gateway, host: str, *ports: int, drain_s: float = 0) -> contextlib.AbstractAsyncContextManager[int]:
    """Serve on the first free port, and yield it."""
    return listening(gateway.handle, host, ports, drain_s)
