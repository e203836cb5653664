"""The S3 server: turns HTTP requests into calls, and replies and failures into responses. It bounds concurrency and time."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
import time
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from functools import partial
from typing import Final

from aiohttp import HttpVersion11, web
from aiohttp.http import HttpProcessingError

from dds.client.buckets.store import Store
from dds.primitives.errors import DDSError
from dds.primitives.units import KIB, MIB
from dds.protocol.buckets.errors import BucketError, BucketExists, NoSuchBucket, OutOfMoney
from dds.runtime.logs import TOLD
from dds.s3.calls.call import XML, Call, Reply
from dds.s3.calls.handlers import HANDLERS
from dds.s3.core import cors
from dds.s3.core.documents import error_document
from dds.s3.core.errors import STATUS, S3Error
from dds.s3.core.operations import operation_of
from dds.s3.core.payload import incomplete_body
from dds.s3.core.request import Request, parse_request
from dds.s3.core.rights import AccessKey
from dds.s3.core.signatures import authenticate
from dds.s3.keys import Keys

REQUESTS_MAX: Final = 512  # at once; more get SlowDown
DOCUMENTS_BYTES_MAX: Final = 32 * MIB  # of XML in all requests, beyond the first 64 KiB of each; more gets SlowDown
STALLED_S: Final = 60.0  # without sending a byte, or without taking WRITE_BYTES_MAX
WRITE_BYTES_MAX: Final = 256 * KIB

_MESSAGES: Final = {  # some clients compare these
    "NoSuchBucket": "The specified bucket does not exist",
    "NoSuchKey": "The specified key does not exist.",
    "BucketNotEmpty": "The bucket you tried to delete is not empty",
}

_log = logging.getLogger(TOLD)


class S3Server:
    """`owner`: the canonical user ID. `domains`: names below which BUCKET.DOMAIN addresses a bucket."""

    def __init__(
        self,
        store: Store,
        keys: Keys,
        owner: str,
        domains: Sequence[str],
        *,
        requests_max: int = REQUESTS_MAX,
        stalled_s: float = STALLED_S,
    ) -> None:
        self.store, self._keys, self._owner, self._domains = store, keys, owner, tuple(domains)
        self._requests_max, self._stalled_s = requests_max, stalled_s
        self._active = 0
        self._held: dict[int, int] = {}  # bytes of documents, by the id of the request

    async def handle(self, http: web.BaseRequest) -> web.StreamResponse:
        self._active += 1
        try:
            request_id = secrets.token_hex(8).upper()
            headers = {"Server": "DDS", "x-amz-request-id": request_id}
            try:
                reply = await self._reply(http, headers)
            except Exception as failure:
                error = _as_s3_error(failure)
                body = error_document(error, http.raw_path.partition("?")[0], request_id)
                reply = Reply(error.status, {**XML, **error.headers}, body)
            return await self._send(http, reply, headers | dict(reply.headers))
        finally:
            self._active -= 1
            self._held.pop(id(http), None)

    def _hold(self, http: web.BaseRequest, size: int) -> None:
        self._held[id(http)] = size
        if size and sum(self._held.values()) > DOCUMENTS_BYTES_MAX:
            raise S3Error("SlowDown", "Please reduce your request rate.")

    async def _reply(self, http: web.BaseRequest, headers: dict[str, str]) -> Reply:
        """Adds to `headers` those that an error response needs too."""
        if self._active > self._requests_max:
            raise S3Error("SlowDown", "Please reduce your request rate.")
        target = http.raw_path if http.raw_path.startswith("/") else http.rel_url.raw_path_qs  # as sent to a proxy
        request = parse_request(http.method, target, http.headers.items(), self._domains)
        granted = self._cors(request, headers)
        if request.method == "OPTIONS":
            return self._preflight(request, is_granted=granted)
        caller: AccessKey | None = None

        def secret_of(key_id: str) -> str | None:
            nonlocal caller
            caller = self._keys.find(key_id)
            return None if caller is None else caller.secret

        signed = authenticate(request, secret_of, int(time.time()))
        operation = operation_of(signed.request)
        body, hold = partial(self._body, http), partial(self._hold, http)
        call = Call(signed.request, self.store, self._owner, caller, signed.chunks, body, hold)
        call.authorize(operation)
        return await HANDLERS[operation.name](call)

    def _cors(self, request: Request, headers: dict[str, str]) -> bool:
        """Adds the bucket's CORS headers; True if a rule allows the request."""
        with contextlib.suppress(NoSuchBucket):
            if request.bucket and (configuration := self.store.bucket(request.bucket).settings.get("cors")):
                granted = cors.granted(configuration, request.method, request.headers)
                headers |= cors.VARY | granted  # also without an Origin, or a cache would serve that response to all
                return bool(granted)
        return False

    def _preflight(self, request: Request, *, is_granted: bool) -> Reply:
        if not request.headers.get("origin") or request.headers.get("access-control-request-method") not in cors.KNOWN_METHODS:
            raise S3Error("BadRequest", "A preflight request needs an Origin and a valid Access-Control-Request-Method.")
        if not is_granted:
            raise S3Error("AccessForbidden", "CORSResponse: no CORS rule of this bucket allows the request.")
        return Reply()

    async def _body(self, http: web.BaseRequest) -> AsyncIterator[bytes]:
        try:
            if http.headers.get("Expect", "").lower() == "100-continue" and http.version == HttpVersion11:
                await http.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
                http.writer.output_size = 0  # aiohttp must not take this for the response
            while not http.content.at_eof():
                async with asyncio.timeout(self._stalled_s):
                    data = await http.content.readany()
                yield data
        except TimeoutError:
            raise S3Error("RequestTimeout", f"No data arrived for {self._stalled_s:g} seconds.") from None
        except (ConnectionError, HttpProcessingError, web.RequestPayloadError):
            raise incomplete_body() from None

    async def _send(self, http: web.BaseRequest, reply: Reply, headers: dict[str, str]) -> web.StreamResponse:
        if reply.rest is not None:
            async with contextlib.aclosing(reply.rest) as rest:
                if len(reply.body) != int(headers["Content-Length"]) or len(reply.body) > WRITE_BYTES_MAX:
                    return await self._stream(http, web.StreamResponse(status=reply.status, headers=headers), reply.body, rest)
        response = web.Response(status=reply.status, headers=headers, body=reply.body or None)
        if not http.content.is_eof():  # a client that waits for "100 Continue" will not send the body
            response.force_close()
        return response

    async def _stream(
        self, http: web.BaseRequest, response: web.StreamResponse, piece: bytes | None, rest: AsyncGenerator[bytes, None]
    ) -> web.StreamResponse:
        try:
            await response.prepare(http)
            while piece is not None:
                for at in range(0, len(piece), WRITE_BYTES_MAX):
                    async with asyncio.timeout(self._stalled_s):
                        await response.write(memoryview(piece)[at : at + WRITE_BYTES_MAX])
                piece = await anext(rest, None)
        except (DDSError, TimeoutError, ConnectionError) as error:
            if isinstance(error, DDSError):
                _log.warning("aborted a download: %s", error.message)
            if http.transport is not None:
                http.transport.abort()
        return response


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
    if isinstance(failure, OutOfMoney):
        return S3Error("PaymentRequired", message)
    _log.warning("an S3 request failed: %s", message)
    return S3Error("ServiceUnavailable", message)
