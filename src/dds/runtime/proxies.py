"""The host and scheme that a visitor used, which differ from the connection's when a reverse proxy is in front.

X-Forwarded-Host selects the site or bucket that is served, and many proxies pass on a visitor's copy of it. So it counts only
from a trusted address. The gateway and the S3 server also ignore it when Host already holds a public name, and list it in Vary.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final, NamedTuple

from aiohttp import web

from dds.primitives.errors import ConfigError
from dds.runtime.logs import TOLD

LOOPBACK: Final = ("127.0.0.0/8", "::1")
UNIX_PEER: Final = "unix:"  # always trusted: the socket's permissions say who may connect
UNKNOWN_PEER: Final = "::"  # it disconnected before its address was read
PEERS_CACHED_MAX: Final = 256


class Origin(NamedTuple):
    scheme: str
    host: str  # with its port, if any


class Proxies:
    def __init__(self, trusted: Iterable[str] = LOOPBACK) -> None:
        """`trusted`: IP addresses or networks.

        Raises:
            ConfigError: one of them is neither.
        """
        self._networks = tuple(map(_network, trusted))
        self._has_warned = False

    def origin(self, request: web.BaseRequest) -> Origin:
        """In a chain of proxies each appends its value. The last host is from the trusted one; TLS ends at any of them."""
        host = request.headers.get("Host", "")
        hosts, schemes = _values(request, "X-Forwarded-Host"), _values(request, "X-Forwarded-Proto")
        if not (hosts or schemes):
            return Origin("http", host)
        if not _is_within(peer := peer_of(request), self._networks):
            self._warn_once(peer)
            return Origin("http", host)
        return Origin("https" if "https" in map(str.lower, schemes) else "http", hosts[-1] if hosts else host)

    def client(self, request: web.BaseRequest) -> str:
        """The visitor's address, as the trusted proxy saw it."""
        peer, forwarded = peer_of(request), _values(request, "X-Forwarded-For")
        return forwarded[-1] if forwarded and _is_within(peer, self._networks) else peer

    def visitor(self, request: web.BaseRequest) -> str:
        """As `client`, but empty for a trusted proxy that does not say whom it serves."""
        return "" if _is_within(client := self.client(request), self._networks) else client

    def _warn_once(self, peer: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            logging.getLogger(TOLD).warning(
                "ignoring X-Forwarded headers from %s; if that is your proxy, "
                "list it with --trusted-proxy (or in gateway.toml; without that file, gateway_trusted_proxies in node.toml)",
                peer,
            )


def peer_of(request: web.BaseRequest) -> str:
    """The IP address at the other end of the connection, or UNIX_PEER."""
    return UNKNOWN_PEER if request.remote is None else _address_or_unix(request.remote)


@lru_cache(PEERS_CACHED_MAX)
def _address_or_unix(name: str) -> str:
    try:
        ip_address(name)
    except ValueError:
        return UNIX_PEER
    return name


def _values(request: web.BaseRequest, name: str) -> list[str]:
    return [value for line in request.headers.getall(name, ()) for part in line.split(",") if (value := part.strip())]


def _network(text: str) -> IPv4Network | IPv6Network:
    try:
        return ip_network(text, strict=False)
    except ValueError:
        hint = "give an IP address or network, such as 10.0.0.5 or 172.17.0.0/16"
        raise ConfigError(f"invalid trusted proxy {text[:80]!r}", hint=hint) from None


@lru_cache(PEERS_CACHED_MAX)
def _is_within(peer: str, networks: tuple[IPv4Network | IPv6Network, ...]) -> bool:
    try:
        address = ip_address(peer)
    except ValueError:
        return peer == UNIX_PEER
    address = getattr(address, "ipv4_mapped", None) or address
    return any(address in network for network in networks)
