"""`/tls-check?domain=NAME`: tells a proxy whether a host name is served here, and so may get a certificate.

The route is public, since a request for the name's page tells as much. Source: Caddy's option `on_demand_tls`, `ask`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Final

from aiohttp import web

from dds.gateway.address import Named, Place, at_own_origin, is_of_content, read_address
from dds.gateway.errors import Refusal
from dds.gateway.interfaces import Contents, Refused, RouteHandler
from dds.gateway.names import Names
from dds.primitives.foreign_cid import is_kept
from dds.primitives.ipns_names import is_dns_name, label_of, peer_text
from dds.runtime.proxies import Origin

CHECK_S: Final = 30.0


def certificate_route(
    domains: Collection[str], names: Names, contents: Contents, refused: Refused, peer: bytes
) -> RouteHandler:
    """The ETag is the gateway's `peer` ID, by which `dds doctor` tells it from other gateways."""

    async def require_served(host: str) -> None:
        place: object = None
        if is_of_content(host, domains):
            place = read_address("/", host, domains)
            if isinstance(place, Named) and host.partition(".")[0] != label_of(place.name):
                place = None  # one spelling is enough
        elif is_dns_name(host):
            place = at_own_origin(host, "/", "")
        if isinstance(place, Named):
            place = await names.place(place)
        # Anybody can make up any number of CIDs that contain their own bytes.
        if not isinstance(place, Place) or not is_kept(place.root):
            raise Refusal(404, "this gateway does not serve that name")
        if refusal := refused(place.root):
            raise Refusal(*refusal)
        async with contents.reading(place.root):
            pass

    async def check(request: web.BaseRequest, origin: Origin) -> web.Response:
        host = request.query.get("domain", "").lower()
        if host not in domains:
            async with asyncio.timeout(CHECK_S):
                await require_served(host)
        return web.Response(text="served\n", headers={"Cache-Control": "no-store", "ETag": f'"{peer_text(peer)}"'})

    return check
