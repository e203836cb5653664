"""Blossom's routes for writing: `/upload`, `/mirror`, `GET /list/KEY` and `DELETE /SHA256`. blobs.py serves the blobs.

Everything that can be refused without the body is refused before it. Source: Blossom's BUD-02, 04, 06, 11 and 12.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import web

from dds.client.uploads.keeper import Keeper
from dds.content.media_types import UNKNOWN, accepted_type, ending_of, type_by_name
from dds.gateway import headers
from dds.gateway.address import fields_of, split_host
from dds.gateway.blobs import Blobs
from dds.gateway.bodies import Writes, as_refusals, body_pieces, read_body, spooled
from dds.gateway.errors import Refusal, refusal_of
from dds.gateway.interfaces import Refused
from dds.primitives.cid import CID, RAW, cid_from_digest, cid_text
from dds.primitives.errors import DDSError, FormatError
from dds.primitives.ipns_names import ed25519_public
from dds.protocol.uploads import Policy, Upload
from dds.runtime.file_streams import Pieces
from dds.runtime.proxies import Origin
from dds.wire.nostr import HEX_32, Token, open_token

LOOKUP_S: Final = 120.0  # for a blob that is to be mirrored
LISTED_MAX: Final = 1000  # blobs in one response
_TYPE: Final = re.compile(r"[a-z0-9][\w.+-]{0,62}/[a-z0-9][\w.+-]{0,62}(?:; ?charset=[\w-]{1,20})?", re.ASCII)
_NUMBER: Final = re.compile(r"[0-9]{1,15}")
_VAGUE: Final = (UNKNOWN, "application/x-www-form-urlencoded", "binary/octet-stream", "application/unknown")  # tools' defaults
_FRESH: Final = headers.COMMON | {"Cache-Control": "no-store"}


async def read_only(request: web.BaseRequest, origin: Origin) -> web.StreamResponse:
    """In place of these routes on a gateway without uploads, so that a page can read the reason."""
    if request.method == "OPTIONS":
        return web.Response(status=204, headers=headers.WRITING_CORS)
    raise Refusal(403, "this gateway does not accept uploads", "its operator can run it with --uploads")


async def no_media(request: web.BaseRequest, origin: Origin) -> web.StreamResponse:
    """Apps try /media first, and some fall back only on 404."""
    if request.method == "OPTIONS":
        return web.Response(status=204, headers=headers.WRITING_CORS)
    raise Refusal(404, "this gateway does not convert media", "send the blob with PUT /upload")


class _Mirror(msgspec.Struct):
    url: str


class Blossom:
    """Route handlers. `spool`: the directory for temporary files. `blobs` reads what is to be mirrored."""

    def __init__(
        self,
        keeper: Keeper,
        writes: Writes,
        refused: Refused,
        spool: Path,
        clock_ms: Callable[[], int],
        blobs: Blobs | None = None,
    ) -> None:
        self._blobs = blobs
        self._keeper, self._writes, self._refused, self._spool, self._clock_ms = keeper, writes, refused, spool, clock_ms

    async def upload(self, request: web.BaseRequest, origin: Origin) -> web.StreamResponse:
        if request.method == "OPTIONS":
            return web.Response(status=204, headers=headers.WRITING_CORS)
        if request.method not in ("PUT", "HEAD") or request.path != "/upload":
            raise Refusal(400, "send a blob with PUT /upload")
        token, announced = self._token(request, origin, "upload"), request.headers.get("X-SHA-256", "").lower()
        if announced and not HEX_32.fullmatch(announced):
            raise Refusal(400, "X-SHA-256 must be 64 hexadecimal digits")
        expected = announced or (min(token.blobs) if len(token.blobs) == 1 else "")
        if expected or not token.blobs:
            self._check_blob(token, expected)
        if request.method == "PUT":
            type_, size = _media_type(request.headers.get("Content-Type", "")), request.content_length
            return await self._store(token, origin, body_pieces(request), size, type_, expected, is_announced=bool(announced))
        with as_refusals():
            uploads = await self._keeper.writer()
            if "X-Content-Length" not in request.headers:
                raise Refusal(411, "this request needs X-Content-Length")
            await uploads.find(key := await uploads.user_of(token), expected)
            uploads.check(key, _number(request.headers["X-Content-Length"], "X-Content-Length"), expected)
        _checked_type(uploads.policy, _media_type(request.headers.get("X-Content-Type", "")))
        return web.Response(headers=_FRESH)

    async def mirror(self, request: web.BaseRequest, origin: Origin) -> web.StreamResponse:
        """The URL only names the blob, which is read from the network. It is never requested."""
        if request.method == "OPTIONS":
            return web.Response(status=204, headers=headers.WRITING_CORS)
        if request.method != "PUT" or request.path != "/mirror" or (blobs := self._blobs) is None:
            raise Refusal(400, "mirror a blob with PUT /mirror")
        token = self._token(request, origin, "upload")
        try:
            url = msgspec.json.decode(await read_body(request), type=_Mirror).url.partition("?")[0].lower()
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise Refusal(400, 'the body must be JSON, as in {"url": "https://host/SHA256"}') from None
        digest = (HEX_32.findall(url) or [min(token.blobs, default="")])[-1]
        self._check_blob(token, digest)

        async def read() -> Pieces:
            try:
                async with asyncio.timeout(LOOKUP_S):
                    opened = await blobs.open(digest)
                async with aclosing(opened.read_range()) as pieces:
                    async for piece in pieces:
                        yield piece
            except DDSError as error:
                raise refusal_of(error) from None

        type_ = _media_type(request.headers.get("X-Content-Type") or type_by_name(url.rpartition("/")[2]) or "")
        async with aclosing(read()) as pieces:
            return await self._store(token, origin, pieces, None, type_, digest, is_announced=True)

    async def _store(
        self,
        token: Token,
        origin: Origin,
        pieces: AsyncIterator[bytes],
        size: int | None,
        type_: str,
        expected: str,
        *,
        is_announced: bool,
    ) -> web.StreamResponse:
        async def counted() -> AsyncIterator[bytes]:
            async for piece in pieces:
                against_quotas(len(piece))
                against_disk(len(piece))
                yield piece

        with as_refusals():
            uploads = await self._keeper.writer()
            _checked_type(uploads.policy, type_)
            await uploads.find(key := await uploads.user_of(token), expected)
            with (
                uploads.receiving(key, size, expected) as against_quotas,
                self._writes.one(key, 0) as against_disk,
                uploads.spooling(),
            ):
                async with spooled(counted(), lambda start: _checked_type(uploads.policy, type_, start), self._spool) as blob:
                    if is_announced and blob.digest != expected:
                        raise Refusal(409, "the body does not have the hash in X-SHA-256")
                    self._check_blob(token, blob.digest)
                    upload, is_new = await uploads.add(key, blob, self._check_served)
        return web.json_response(_descriptor(upload, origin), status=201 if is_new else 200, headers=_FRESH)

    async def listing(self, request: web.BaseRequest, origin: Origin) -> web.StreamResponse:
        if request.method == "OPTIONS":
            return web.Response(status=204, headers=headers.WRITING_CORS)
        key, fields = request.path.removeprefix("/list/").lower(), fields_of(request.rel_url.raw_query_string)
        if request.method not in ("GET", "HEAD") or not (HEX_32.fullmatch(key) or ed25519_public(key)):
            raise Refusal(400, "list a key's blobs with GET /list/KEY, the key in hexadecimal or as k51…")
        limit = min(_number(fields.get("limit", str(LISTED_MAX)), "limit"), LISTED_MAX)
        dates = {f"{name}_s": _number(fields[name], name) for name in ("since", "until") if name in fields}
        with as_refusals():
            uploads = await self._keeper.writer()
        cursor = fields.get("cursor", "").lower()
        found = await uploads.store.loader.lookup(lambda: uploads.owners.listing(key, limit, cursor, **dates))
        return web.json_response([_descriptor(each, origin) for each in found], headers=_FRESH)

    async def delete(self, request: web.BaseRequest, origin: Origin, digest: str) -> web.StreamResponse:
        token = self._token(request, origin, "delete")
        _check_named(token, digest)
        with as_refusals():
            uploads = await self._keeper.writer()
            await uploads.delete(await uploads.user_of(token), digest)
        return web.json_response({"deleted": digest}, headers=_FRESH)

    def _token(self, request: web.BaseRequest, origin: Origin, verb: str) -> Token:
        try:
            return open_token(request.headers.get("Authorization", ""), verb, split_host(origin.host)[0], self._clock_ms())
        except FormatError as error:
            raise Refusal(401, error.message, error.hint or "") from None

    def _check_blob(self, token: Token, digest: str) -> None:
        _check_named(token, digest)
        self._check_served(cid_from_digest(bytes.fromhex(digest), RAW))

    def _check_served(self, content: CID) -> None:
        if self._refused(content) is not None:
            raise Refusal(403, "this blob is on this gateway's denylist")


def _check_named(token: Token, digest: str) -> None:
    if digest not in token.blobs or not HEX_32.fullmatch(digest):
        raise Refusal(401, "the token is not for this blob", "give the blob's SHA-256 in a tag x")


def _checked_type(policy: Policy, declared: str, start: bytes | None = None) -> str:
    if (type_ := accepted_type(policy.types, declared, start)) is None:
        raise Refusal(415, f"this gateway accepts only {', '.join(policy.types)}")
    return type_


def _media_type(text: str) -> str:
    found = _TYPE.match(text.strip().lower())
    return UNKNOWN if found is None or found[0].partition(";")[0] in _VAGUE else found[0]


def _number(text: str, name: str) -> int:
    if not _NUMBER.fullmatch(text):
        raise Refusal(400, f"{name} must be a whole number")
    return int(text)


def _descriptor(upload: Upload, origin: Origin) -> dict[str, object]:
    blob = upload.blob
    url = f"{origin.scheme}://{origin.host}/{upload.digest}{ending_of(blob.type)}"
    described = {"url": url, "sha256": upload.digest, "size": blob.size, "type": blob.type, "uploaded": upload.uploaded_s}
    return described | {"cid": cid_text(CID(blob.content))}
