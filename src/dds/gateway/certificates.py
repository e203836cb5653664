"""Which host names may get a certificate: those that are served here, as long as the week's certificates last.

A proxy asks at `/tls-check?domain=NAME`. The route is public, since a request for the name's page tells as much.
Source: Caddy's option `on_demand_tls`, `ask`; Let's Encrypt's rate limits.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote

import msgspec
from aiohttp import web

from dds.gateway.address import Named, Place, at_own_origin, is_of_content, read_address
from dds.gateway.errors import Refusal
from dds.gateway.interfaces import Contents, Refused, RouteHandler
from dds.gateway.names import Names
from dds.primitives.errors import ConfigError
from dds.primitives.foreign_cid import is_kept
from dds.primitives.ipns_names import is_dns_name, label_of, peer_text
from dds.protocol.erasure import DAY_MS
from dds.runtime.logs import TOLD
from dds.runtime.proxies import Origin
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.fileops import write_atomic

CHECK_S: Final = 30.0
COUNT_FILE: Final = "certificates.json"
ORIGIN_HEADER: Final = "X-Dds-Origin"  # the scheme and host as they reached the gateway, for `dds doctor`
WEEK_MS: Final = 7 * DAY_MS
RENEWABLE_MS: Final = 90 * DAY_MS  # after a proxy last asked for a name; a renewal does not count against the limit
# How much of the week's limit may be spent before each use ends. What remains is for the domain's other servers.
LINK_PERCENT: Final = 50  # redirecting a ContentID to a new origin
VISIT_PERCENT: Final = 70  # a ContentID's origin that somebody opens directly, as by an old link
SITE_PERCENT: Final = 90  # redirecting a site's address to a new origin


class _Use(NamedTuple):
    counted_ms: int
    asked_ms: int = 0  # by the proxy; 0: a redirect has only promised the name


class Certificates:
    """Counts the new names of each week in the file `path`. `limit`: for one of `domains` with all names that share its
    registered domain; 0 if there is none, as with wildcard certificates.

    The file is read for each decision, because two processes serve during a reload.
    """

    def __init__(self, path: Path = Path(COUNT_FILE), limit: int = 0, domains: Collection[str] = ()) -> None:
        self._path = path
        self._limit = limit
        self._registered = set(map(_registered, domains)) if limit else set()
        self._warned_ms = -DAY_MS

    def promise(self, host: str, now_ms: int, *, is_site: bool) -> bool:
        """Whether a visitor may be sent to `host`. It is counted before the redirect, so `allow` will not refuse it."""
        if _registered(host) not in self._registered:
            return True
        uses = self._read(now_ms)
        if host in uses:
            return True
        if not self._has_room(uses, host, now_ms, SITE_PERCENT if is_site else LINK_PERCENT):
            self._warn(
                now_ms,
                "new pages open in a sandbox, because this week's certificates are spent; "
                "with wildcard certificates, see --wildcard and --certificate-limit of: dds gateway setup",
            )
            return False
        return self._write(uses | {host: _Use(now_ms)}, now_ms)

    def allow(self, host: str, now_ms: int, *, is_site: bool) -> bool:
        """Whether the proxy may get a certificate. A site always may: it may have one from before the count began."""
        if _registered(host) not in self._registered:
            return True
        uses = self._read(now_ms)
        use = uses.get(host)
        if use is None and not self._has_room(uses, host, now_ms, 100 if is_site else VISIT_PERCENT):
            return is_site
        if use is None or not use.asked_ms:
            self._write(uses | {host: _Use(now_ms, now_ms)}, now_ms)
        elif now_ms - use.asked_ms >= DAY_MS:
            self._write(uses | {host: use._replace(asked_ms=now_ms)}, now_ms)
        return True

    def _has_room(self, uses: dict[str, _Use], host: str, now_ms: int, percent: int) -> bool:
        recent = [name for name, use in uses.items() if now_ms - use.counted_ms < WEEK_MS]
        return 100 * sum(_registered(name) == _registered(host) for name in recent) < percent * self._limit

    def _read(self, now_ms: int) -> dict[str, _Use]:
        try:
            uses = msgspec.json.decode(self._path.read_bytes(), type=dict[str, _Use])
        except FileNotFoundError:
            return {}
        except (OSError, msgspec.DecodeError) as error:
            self._warn(now_ms, f"the count of certificates starts over, because {self._path} is unreadable: {error}")
            return {}
        return {
            name: use
            for name, use in uses.items()
            if now_ms < (use.asked_ms + RENEWABLE_MS if use.asked_ms else use.counted_ms + WEEK_MS)
        }

    def _write(self, uses: dict[str, _Use], now_ms: int) -> bool:
        try:
            write_atomic(self._path, msgspec.json.encode(uses))
        except ConfigError as error:
            self._warn(now_ms, f"new pages open in a sandbox, because their certificates cannot be counted: {error.message}")
            return False
        return True

    def _warn(self, now_ms: int, words: str) -> None:
        if now_ms - self._warned_ms >= DAY_MS:
            self._warned_ms = now_ms
            logging.getLogger(TOLD).warning("%s", words)


def _registered(host: str) -> str:
    """The last two labels. Below a suffix such as co.uk this counts too many names, never too few."""
    return ".".join(host.split(".")[-2:])


def can_have_certificate(place: Place) -> bool:
    """Anybody can make up any number of CIDs that contain their own bytes."""
    return is_kept(place.root)


def certificate_route(
    domains: Collection[str],
    names: Names,
    contents: Contents,
    refused: Refused,
    peer: bytes,
    certificates: Certificates | None = None,
    now_ms: Callable[[], int] = wall_clock_ms,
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
        if not isinstance(place, Place) or not can_have_certificate(place):
            raise Refusal(404, "this gateway does not serve that name")
        if refusal := refused(place.root):
            raise Refusal(*refusal)
        async with contents.reading(place.root):
            pass
        if certificates is not None and not certificates.allow(host, now_ms(), is_site=bool(place.name)):
            raise Refusal(429, "this week's certificates are spent", f"open https://{place.parent}{place.shown} instead")

    async def check(request: web.BaseRequest, origin: Origin) -> web.Response:
        host = request.query.get("domain", "").lower()
        if host not in domains:
            async with asyncio.timeout(CHECK_S):
                await require_served(host)
        told = {
            "ETag": f'"{peer_text(peer)}"',
            ORIGIN_HEADER: f"{origin.scheme}://{quote(origin.host, safe=':[]', errors='replace')}",
        }
        return web.Response(text="served\n", headers={"Cache-Control": "no-store", **told})

    return check
