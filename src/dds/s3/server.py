"""The S3 server: turns HTTP requests into calls, and replies and failures into responses. It bounds concurrency and time."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import secrets
import time
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from aiohttp import web

from dds.client.buckets.store import Store
from dds.client.recent_work import probe
from dds.primitives.errors import DDSError
from dds.primitives.units import KIB, MIB
from dds.protocol.buckets.errors import BucketError, BucketExists, NoSuchBucket, OutOfMoney
from dds.runtime.file_streams import FileStreams, Pieces, Span
from dds.runtime.logs import TOLD, event
from dds.runtime.proxies import Proxies
from dds.s3.bodies import RequestBody
from dds.s3.calls.call import XML, Call, Form, Reply
from dds.s3.calls.handlers import HANDLERS
from dds.s3.core import caching, cors
from dds.s3.core.documents import error_document
from dds.s3.core.errors import STATUS, S3Error, access_denied
from dds.s3.core.operations import Operation, operation_of
from dds.s3.core.request import Request, parse_request
from dds.s3.core.rights import AccessKey, Rights
from dds.s3.core.signatures import authenticate
from dds.s3.keys import Keys

REQUESTS_MAX: Final = 512  # at once; more get SlowDown
DOCUMENTS_BYTES_MAX: Final = 32 * MIB  # of XML in all requests, beyond the first 64 KiB of each; more gets SlowDown
STALLED_S: Final = 60.0  # for a client that sends nothing, or does not accept WRITE_BYTES_MAX
WRITE_BYTES_MAX: Final = 256 * KIB
HEALTH: Final = "_health"  # not a possible name of a bucket
REQUESTS_LOG: Final = "dds.s3.requests"
VARY: Final = f"{caching.VARY}, X-Forwarded-Host"

_MESSAGES: Final = {  # some clients compare these
    "NoSuchBucket": "The specified bucket does not exist",
    "NoSuchKey": "The specified key does not exist.",
    "BucketNotEmpty": "The bucket you tried to delete is not empty",
}

_log, _requests_log = logging.getLogger(TOLD), logging.getLogger(REQUESTS_LOG)
_requests_log.setLevel(logging.WARNING)  # off unless the request log is enabled


class _Exchange:
    """The `Exchange` of a call, and its fields in the request log. `active`: those of all requests in progress."""

    def __init__(self, body: RequestBody, keys: Keys, files: FileStreams, active: set[_Exchange]) -> None:
        self._body, self._keys, self._files, self._active = body, keys, files, active
        self.now_s, self.began = int(time.time()), time.monotonic()
        self.caller: AccessKey | None = None
        self.operation, self.sent_bytes, self.held_bytes = "", 0, 0

    def secret_of(self, key_id: str) -> str | None:
        self.caller = self._keys.find(key_id)
        return None if self.caller is None else self.caller.secret

    def body(self) -> AsyncIterator[bytes]:
        return self._body.chunks()

    async def form(self) -> Form:
        self.caller = None  # only the form's own signature counts
        return await self._body.form()

    def hold(self, size: int) -> None:
        self.held_bytes = size
        if size and sum(each.held_bytes for each in self._active) > DOCUMENTS_BYTES_MAX:
            raise S3Error("SlowDown", "Please reduce your request rate.")

    def download(self, span: Span) -> Pieces:
        return span.read(span.start, span.stop) if span.stop - span.start <= WRITE_BYTES_MAX else self._files.pieces(span)


class S3Server:
    """`owner`: the canonical user ID. `domains`: names below which BUCKET.DOMAIN addresses a bucket.

    Attributes:
        is_behind: a replica cannot follow the writer now.
        is_outdated: another server has changed the store since this one's snapshot.
    """

    def __init__(
        self,
        store: Store,
        keys: Keys,
        owner: str,
        domains: Sequence[str],
        *,
        requests_max: int = REQUESTS_MAX,
        stalled_s: float = STALLED_S,
        proxies: Proxies | None = None,
        is_replica: bool = False,
    ) -> None:
        self.store, self._keys, self._owner, self._domains = store, keys, owner, tuple(domains)
        self._requests_max, self._stalled_s, self._proxies = requests_max, stalled_s, proxies or Proxies()
        self._is_replica, self.is_behind, self.is_outdated = is_replica, False, False
        self._active: set[_Exchange] = set()
        self._files = FileStreams()
        self.port = 0  # that it listens on; a relayed request does not show it

    async def handle(self, http: web.BaseRequest) -> web.StreamResponse:
        exchange = _Exchange(RequestBody(http, self._stalled_s), self._keys, self._files, self._active)
        self._active.add(exchange)
        request_id, path, status, code = secrets.token_hex(8).upper(), http.raw_path.partition("?")[0], 0, ""
        try:
            headers = {"Server": "DDS", "x-amz-request-id": request_id, "Vary": VARY}
            try:
                reply = await self._reply(http, exchange, headers)
            except Exception as failure:
                error = _as_s3_error(failure)
                reply, code = Reply(error.status, {**XML, **error.headers}, error_document(error, path, request_id)), error.code
            status = reply.status
            return await self._send(http, reply, headers | dict(reply.headers), exchange)
        except asyncio.CancelledError:
            code = "Aborted"
            raise
        finally:
            self._active.remove(exchange)
            if _requests_log.isEnabledFor(logging.INFO):
                self._log_request(http, exchange, id=request_id, path=path, status=status, code=code)

    def _log_request(self, http: web.BaseRequest, exchange: _Exchange, **outcome: object) -> None:
        """Without the query, which may hold a signature."""
        asked = {"client": self._proxies.client(http), "host": http.headers.get("Host", ""), "method": http.method}
        asked |= {"operation": exchange.operation, "key_id": exchange.caller.id if exchange.caller else ""}
        sizes = {"received_bytes": http.content.total_bytes, "sent_bytes": exchange.sent_bytes}
        duration_ms = round((time.monotonic() - exchange.began) * 1000)
        event(_requests_log, logging.INFO, "request", error=None, **asked, **outcome, **sizes, duration_ms=duration_ms)

    async def _reply(self, http: web.BaseRequest, exchange: _Exchange, headers: dict[str, str]) -> Reply:
        """Adds to `headers` those that an error response needs too."""
        request, scheme = self._parse(http)
        if request.bucket == HEALTH and not request.is_virtual_host and request.method in ("GET", "HEAD"):
            return await self._health(request.key)
        if len(self._active) > self._requests_max:
            raise S3Error("SlowDown", "Please reduce your request rate.")
        if self.is_outdated:
            raise S3Error("ServiceUnavailable", "Another server is writing to the buckets, and this one cannot take over yet.")
        granted = self._cors(request, headers)
        if request.method == "OPTIONS":
            return self._preflight(request, is_granted=granted)
        signed = authenticate(request, exchange.secret_of, exchange.now_s)
        if signed.key_id is not None:
            headers |= caching.NOT_SHARED
        operation = operation_of(signed.request)
        exchange.operation = operation.name
        if signed.key_id is not None and operation.name not in ("GetObject", "HeadObject"):
            headers["Cache-Control"] = caching.private()
        if self._is_replica and operation.rights != Rights.READ:
            raise access_denied("This server is a read-only replica.")
        call = Call(signed.request, self.store, self._owner, exchange.caller, signed.chunks, exchange, scheme)
        if request.method in ("GET", "HEAD"):
            return await self._read(call, operation)
        return await _handle(call, operation)

    async def _read(self, call: Call, operation: Operation) -> Reply:
        """A read has no body and no effect, so it starts again when it lacks rows, or when its snapshot was replaced."""
        while True:
            try:
                return await call.store.loader.repeat(partial(_handle, call, operation))
            except asyncio.CancelledError:  # the client may have waited for nodes that hang
                call.store.health.reads.doubt()
                raise
            except DDSError as error:
                if call.store is self.store:
                    if not isinstance(error, BucketError):
                        call.store.health.reads.doubt()
                    raise
                call = replace(call, store=self.store)

    def _parse(self, http: web.BaseRequest) -> tuple[Request, str]:
        """Also the client's scheme. X-Forwarded-Host counts if the proxy has replaced Host by this server's own address."""
        target = http.raw_path if http.raw_path.startswith("/") else http.rel_url.raw_path_qs  # as sent to a proxy
        request, origin = parse_request(http.method, target, http.headers.items(), self._domains), self._proxies.origin(http)
        host = request.headers.get("host", "")
        if origin.host != host and not request.is_virtual_host and host.endswith(f":{self.port or _local_port(http)}"):
            lines = {**request.headers, "host": origin.host}.items()
            request = parse_request(http.method, target, lines, self._domains)
        return request, origin.scheme

    async def _health(self, check: str) -> Reply:
        """The health check is public, so it reveals nothing about money or buckets."""
        if check not in ("", "writes"):
            raise S3Error("NoSuchKey", f"The health checks are /{HEALTH} and /{HEALTH}/writes.")
        health = self.store.health
        await probe(*health.of_reading, *(health.of_writing if check else ()), unawaited=health.of_writing)
        is_current = not (self.is_behind or self.is_outdated)
        reads = self.store.failure is None and not self.store.missing and is_current and health.can_read
        state = {"reads": reads, "writes": reads and self.store.is_writer and health.can_write}
        headers = {"Content-Type": "application/json", "Cache-Control": "no-store"}
        return Reply(200 if state[check or "reads"] else 503, headers, json.dumps(state).encode() + b"\n")

    def _cors(self, request: Request, headers: dict[str, str]) -> bool:
        """Adds the bucket's CORS headers; True if a rule allows the request."""
        with contextlib.suppress(NoSuchBucket):
            if request.bucket and (configuration := self.store.bucket(request.bucket).settings.get("cors")):
                granted = cors.granted(configuration, request.method, request.headers)
                # Also without an Origin, or a cache would serve that response to all.
                headers |= granted | {"Vary": f"{cors.VARY['Vary']}, {VARY}"}
                return bool(granted)
        return False

    def _preflight(self, request: Request, *, is_granted: bool) -> Reply:
        if not request.headers.get("origin") or request.headers.get("access-control-request-method") not in cors.KNOWN_METHODS:
            raise S3Error("BadRequest", "A preflight request needs an Origin and a valid Access-Control-Request-Method.")
        if not is_granted:
            raise S3Error("AccessForbidden", "CORSResponse: no CORS rule of this bucket allows the request.")
        return Reply()

    async def _send(
        self, http: web.BaseRequest, reply: Reply, headers: dict[str, str], exchange: _Exchange
    ) -> web.StreamResponse:
        if reply.rest is not None:
            async with contextlib.aclosing(reply.rest) as rest:
                if len(reply.body) != int(headers["Content-Length"]) or len(reply.body) > WRITE_BYTES_MAX:
                    streamed = web.StreamResponse(status=reply.status, headers=headers)
                    exchange.sent_bytes = await self._stream(http, streamed, reply.body, rest)
                    return streamed
        exchange.sent_bytes = 0 if http.method == "HEAD" else len(reply.body)
        response = web.Response(status=reply.status, headers=headers, body=reply.body or None)
        if not http.content.is_eof():  # a client that waits for "100 Continue" will not send the body
            response.force_close()
        return response

    async def _stream(
        self, http: web.BaseRequest, response: web.StreamResponse, piece: bytes | None, rest: AsyncGenerator[bytes]
    ) -> int:
        """Returns the number of bytes sent."""
        sent = 0
        try:
            await response.prepare(http)
            while piece is not None:
                for at in range(0, len(piece), WRITE_BYTES_MAX):
                    async with asyncio.timeout(self._stalled_s):
                        await response.write(memoryview(piece)[at : at + WRITE_BYTES_MAX])
                sent += len(piece)
                piece = await anext(rest, None)
        except (DDSError, TimeoutError, ConnectionError) as error:
            if isinstance(error, DDSError):
                self.store.health.reads.doubt()
                _log.warning("aborted a download: %s", error.message)
            if http.transport is not None:
                http.transport.abort()
        return sent


async def _handle(call: Call, operation: Operation) -> Reply:
    call.authorize(operation)
    return await HANDLERS[operation.name](call)


def _local_port(http: web.BaseRequest) -> int:
    return int(address[1]) if isinstance(address := http.get_extra_info("sockname"), tuple) else 0


def _as_s3_error(failure: Exception) -> S3Error:
    if isinstance(failure, S3Error):
        return failure
    if not isinstance(failure, DDSError):
        _log.error("an S3 request failed", exc_info=failure)
        return S3Error("InternalError", "We encountered an internal error. Please try again.")
    message = f"{failure.message}; {failure.hint}" if failure.hint else failure.message
    if isinstance(failure, BucketExists):
        return S3Error("BucketAlreadyOwnedByYou", message)
    if isinstance(failure, BucketError):
        code = type(failure).__name__
        return S3Error(code if code in STATUS else "InvalidRequest", _MESSAGES.get(code, message))
    _log.warning("an S3 request failed: %s", message)
    return S3Error("PaymentRequired" if isinstance(failure, OutOfMoney) else "ServiceUnavailable", message)
