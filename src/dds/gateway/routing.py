"""The door `/routing/v1`: IPFS programs ask who has a content, and are told of this gateway where it can read that.

Nodes of DDS speak no protocol of IPFS, so the gateway is the only provider and the only peer. Decides when it names itself, and
by which address: the one that the asker came by. Source: the IPFS specification "Delegated Routing V1 HTTP API".
"""

from __future__ import annotations

import asyncio
import json
import re
from email.utils import formatdate
from ipaddress import ip_address
from typing import Final

from aiohttp import web
from libipld import decode_multibase

from dds.gateway import headers
from dds.gateway.address import fields_of, split_host
from dds.gateway.formats import TYPES, Form
from dds.gateway.name_text import peer_text, read_key
from dds.gateway.names import Names
from dds.gateway.port import Contents, Refused, host_of, scheme_of
from dds.gateway.record_answer import record_answer
from dds.gateway.refusal import Refusal
from dds.gateway.walk import Reading, Step
from dds.primitives.errors import DDSError, FormatError, InputError
from dds.primitives.foreign_cid import CID_TEXT_CHARS_MAX, linked_cid, read_spelled_cid

LOOK_S: Final = 20.0  # for a content's first block
FOUND_S: Final = 300  # how long an answer may be kept
ABSENT_S: Final = 15
PROTOCOL: Final = "transport-ipfs-gateway-http"
NDJSON: Final = "application/x-ndjson"
_PORTS: Final = {"http": "80", "https": "443"}
_HOST: Final = re.compile(r"[a-z0-9._-]{1,253}")


class Routing:
    """A Door. `peer`: the multihash that the gateway goes by; nothing is signed with it, as askers check each block."""

    def __init__(self, contents: Contents, refused: Refused, names: Names, peer: bytes) -> None:
        self._contents, self._refused, self._names, self._peer = contents, refused, names, peer

    async def __call__(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.method == "OPTIONS":
            return web.Response(status=204, headers=headers.CORS)
        if request.method not in ("GET", "HEAD"):
            raise Refusal(501, "nothing is announced or published through this gateway")
        match request.path.split("/")[2:]:
            case ["v1", "providers", text]:
                return self._listed(request, "Providers", is_found=await self._has(text))
            case ["v1", "peers", text]:
                return self._listed(request, "Peers", is_found=_key(text) == self._peer)
            case ["v1", "ipns", text]:
                return self._record(request, text)
            case ["v1", "dht", *_]:
                raise Refusal(501, "this gateway is in no DHT of IPFS")
            case _:
                raise Refusal(400, f"nothing is at {request.path[:200]}", "ask for /routing/v1/providers/CONTENTID")

    async def _has(self, text: str) -> bool:
        """Whether the block comes: it is in memory then, for the request that follows."""
        try:
            cid, spelled = read_spelled_cid(text)
        except InputError as error:
            if _is_cid(text):  # of a kind that DDS does not keep
                return False
            raise Refusal(422, error.message, error.hint or "") from None
        if self._refused(cid) is not None:
            return False
        try:
            async with asyncio.timeout(LOOK_S), self._contents.reading(cid) as (held, ref):
                await Reading(held, Step(spelled, ref), self._refused, self._contents.saw).block(ref)
        except (DDSError, TimeoutError):
            return False
        return True

    def _listed(self, request: web.BaseRequest, what: str, *, is_found: bool) -> web.Response:
        address, records = _multiaddr(request), []
        if is_found and _passes(address, fields_of(request.rel_url.raw_query_string)):
            records.append({"Schema": "peer", "ID": peer_text(self._peer), "Addrs": [address], "Protocols": [PROTOCOL]})
        made = _headers(FOUND_S if records else ABSENT_S)
        if NDJSON in request.headers.get("Accept", ""):
            lines = "".join(json.dumps(record) + "\n" for record in records)
            return web.Response(body=lines.encode(), headers=made, content_type=NDJSON)
        return web.Response(body=json.dumps({what: records}).encode(), headers=made, content_type=TYPES[Form.JSON])

    def _record(self, request: web.BaseRequest, name: str) -> web.Response:
        _key(name)
        type_, accept = TYPES[Form.IPNS_RECORD], request.headers.get("Accept", "")
        if type_ not in accept and "*/*" not in accept:
            raise Refusal(406, "a record has one form", f"ask again with Accept: {type_}")
        try:
            found = record_answer(self._names, name, request.headers.get("If-None-Match", ""))
        except Refusal as refusal:  # any other type says that there is none
            return web.Response(text=refusal.message + "\n", headers=_headers(ABSENT_S))
        return web.Response(status=found.status, body=found.body, headers=_headers(FOUND_S) | found.headers)


def _key(text: str) -> bytes:
    key = read_key(text)
    if key is None:
        raise Refusal(422, f"not the name of a key: {text[:80]!r}", "one looks like 12D3Koo... or k51...")
    return key


def _headers(keep_s: int) -> dict[str, str]:
    return headers.CORS | {
        "Cache-Control": headers.for_seconds(keep_s),
        "Last-Modified": formatdate(usegmt=True),
        "Vary": "Accept, X-Forwarded-Host, X-Forwarded-Proto",
        "X-Content-Type-Options": "nosniff",
    }


def _multiaddr(request: web.BaseRequest) -> str:
    (name, port), scheme = split_host(host_of(request)), scheme_of(request)
    if (name, scheme) == ("localhost", "http"):  # without TLS boxo dials numbers only
        name = "::1" if request.remote == "::1" else "127.0.0.1"
    try:
        number = ip_address(name.strip("[]"))
        where = f"ip{number.version}/{number}"
    except ValueError:
        if _HOST.fullmatch(name) is None:
            raise Refusal(400, "this request names no host") from None
        where = f"dns/{name}"
    return f"/{where}/tcp/{port[1:] or _PORTS[scheme]}/{scheme}"


def _passes(address: str, fields: dict[str, str]) -> bool:
    """Whether the asker's filters leave it in."""
    protocols, kinds = (set(fields.get(name, "").lower().split(",")) - {""} for name in ("filter-protocols", "filter-addrs"))
    has = set(address.split("/")[1::2])
    if "https" in has:  # short for /tls/http
        has |= {"tls", "http"}
    unwanted = {kind[1:] for kind in kinds if kind.startswith("!")}
    wanted = {kind for kind in kinds if not kind.startswith("!")}
    return (not protocols or PROTOCOL in protocols) and has.isdisjoint(unwanted) and (not wanted or bool(has & wanted))


def _is_cid(text: str) -> bool:
    try:
        return len(text) <= CID_TEXT_CHARS_MAX and bool(linked_cid(decode_multibase(text)[1]))
    except (ValueError, FormatError):
        return False
