"""The route `/routing/v1`: IPFS clients ask who provides a CID, and the gateway names itself if it can read that block.

DDS nodes speak no IPFS protocol, so the gateway is the only provider and peer. It gives the address that the client used.

Source: the IPFS specification "Delegated Routing V1 HTTP API".
"""

from __future__ import annotations

import asyncio
import json
import re
from email.utils import formatdate
from http import HTTPStatus
from ipaddress import ip_address
from typing import Final

from aiohttp import web
from libipld import decode_multibase

from dds.gateway import headers
from dds.gateway.address import fields_of, split_host
from dds.gateway.errors import Refusal
from dds.gateway.feeds import Feeds
from dds.gateway.formats import TYPES, Form
from dds.gateway.interfaces import Contents, Refused
from dds.gateway.names import Names
from dds.gateway.record_answer import record_answer
from dds.gateway.walk import Reading, Step
from dds.primitives.errors import ContentRefused, DDSError, FormatError, InputError, NotFoundError
from dds.primitives.foreign_cid import CID_TEXT_CHARS_MAX, linked_cid, read_spelled_cid
from dds.primitives.ipns_names import ed25519_public, key_text, peer_text, read_key
from dds.runtime.proxies import Origin

LOOK_S: Final = 20.0  # to fetch an object's first block
FOUND_S: Final = 300  # how long a response may be cached
ABSENT_S: Final = 15
WAIT_S: Final = 30  # for a name's next record, unless the reader says otherwise
NAMES_PATH: Final = "/routing/v1/ipns/"
PROTOCOL: Final = "transport-ipfs-gateway-http"
NDJSON: Final = "application/x-ndjson"
_PORTS: Final = {"http": "80", "https": "443"}
_HOST: Final = re.compile(r"[a-z0-9._-]{1,253}")


class Routing:
    """A route handler. `peer`: the gateway's peer ID as a multihash. It signs nothing: clients verify each block."""

    def __init__(self, contents: Contents, refused: Refused, names: Names, peer: bytes, feeds: Feeds | None = None) -> None:
        self._contents, self._refused, self._names, self._peer, self._feeds = contents, refused, names, peer, feeds

    async def __call__(self, request: web.BaseRequest, origin: Origin) -> web.StreamResponse:
        if request.method == "OPTIONS":
            return web.Response(status=204, headers=headers.WRITING_CORS)
        if request.method == "PUT" and self._feeds is not None and request.path.startswith(NAMES_PATH):
            self._names.check_served(key_text(key := _key(request.path.removeprefix(NAMES_PATH))))
            await self._feeds.put(request, key)
            return web.Response(headers=headers.COMMON)
        if request.method not in ("GET", "HEAD"):
            raise Refusal(501, "this gateway does not accept announcements")
        match request.path.split("/")[2:]:
            case ["v1", "providers", text]:
                return self._listed(request, origin, "Providers", is_found=await self._has(text))
            case ["v1", "peers", text]:
                return self._listed(request, origin, "Peers", is_found=_key(text) == self._peer)
            case ["v1", "ipns", text]:
                return await self._record(request, text)
            case ["v1", "dht", *_]:
                raise Refusal(501, "this gateway is not part of the IPFS DHT")
            case _:
                raise Refusal(400, f"unknown routing request: {request.path[:200]}", "try /routing/v1/providers/CONTENTID")

    async def _has(self, text: str) -> bool:
        """Whether the block can be fetched. It is then cached for the request that follows."""
        try:
            cid, spelled = read_spelled_cid(text)
        except InputError as error:
            if _is_cid(text):  # a kind of CID that DDS does not store
                return False
            raise Refusal(422, error.message, error.hint or "") from None
        if self._refused(cid) is not None:
            return False
        try:
            async with asyncio.timeout(LOOK_S), self._contents.reading(cid) as (held, ref):
                await Reading(held, Step(spelled, ref), self._refused, self._contents.saw).block(ref)
        except NotFoundError, ContentRefused, InputError, FormatError:
            return False
        except DDSError, TimeoutError:  # an empty list would be cached as "nobody has it"
            raise Refusal(503, "this gateway cannot tell now whether the network has this content", "try again later") from None
        return True

    def _listed(self, request: web.BaseRequest, origin: Origin, what: str, *, is_found: bool) -> web.Response:
        address, records = _multiaddr(origin, request.remote), []
        if is_found and _passes(address, fields_of(request.rel_url.raw_query_string)):
            records.append({"Schema": "peer", "ID": peer_text(self._peer), "Addrs": [address], "Protocols": [PROTOCOL]})
        made = _headers(FOUND_S if records else ABSENT_S)
        if NDJSON in request.headers.get("Accept", ""):
            lines = "".join(json.dumps(record) + "\n" for record in records)
            return web.Response(body=lines.encode(), headers=made, content_type=NDJSON)
        return web.Response(body=json.dumps({what: records}).encode(), headers=made, content_type=TYPES[Form.JSON])

    async def _record(self, request: web.BaseRequest, name: str) -> web.Response:
        key, fields = _key(name), fields_of(request.rel_url.raw_query_string)
        type_, accept = TYPES[Form.IPNS_RECORD], request.headers.get("Accept", "")
        if type_ not in accept and "*/*" not in accept:
            raise Refusal(406, "IPNS records are available in one format only", f"send Accept: {type_}")
        fresh = {"Cache-Control": "no-store"} if "after" in fields else {}
        if fresh and self._feeds is not None and ed25519_public(name) is not None:
            self._names.check_served(key_text(key))
            await self._feeds.wait(key_text(key), _number(fields["after"]), _number(fields.get("wait", str(WAIT_S))))
        try:
            found = await record_answer(self._names, name, request.headers.get("If-None-Match", ""))
        except Refusal as refusal:  # any other content type means "no record"
            if refusal.status == HTTPStatus.SERVICE_UNAVAILABLE:  # the lookup failed, so a record may exist
                raise
            return web.Response(text=refusal.message + "\n", headers=_headers(ABSENT_S) | fresh)
        return web.Response(status=found.status, body=found.body, headers=_headers(FOUND_S) | found.headers | fresh)


def _key(text: str) -> bytes:
    key = read_key(text)
    if key is None:
        raise Refusal(422, f"not a key name: {text[:80]!r}", "key names look like 12D3Koo... or k51...")
    return key


def _number(text: str) -> int:
    if not re.fullmatch(r"-1|[0-9]{1,20}", text):
        raise Refusal(400, "after and wait must be whole numbers", "use after=-1 to wait for a name's first record")
    return int(text)


def _headers(keep_s: int) -> dict[str, str]:
    return headers.COMMON | {
        "Cache-Control": headers.for_seconds(keep_s),
        "Last-Modified": formatdate(usegmt=True),
        "X-Content-Type-Options": "nosniff",
    }


def _multiaddr(origin: Origin, peer: str | None) -> str:
    (name, port), scheme = split_host(origin.host), origin.scheme
    if (name, scheme) == ("localhost", "http"):  # without TLS, boxo dials only IP addresses
        name = "::1" if peer == "::1" else "127.0.0.1"
    try:
        number = ip_address(name.strip("[]"))
        where = f"ip{number.version}/{number}"
    except ValueError:
        if _HOST.fullmatch(name) is None:
            raise Refusal(400, "the Host header is missing or invalid") from None
        where = f"dns/{name}"
    return f"/{where}/tcp/{port[1:] or _PORTS[scheme]}/{scheme}"


def _passes(address: str, fields: dict[str, str]) -> bool:
    """Whether the address passes the client's filters."""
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
    except ValueError, FormatError:
        return False
