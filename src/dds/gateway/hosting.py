"""Assembles a home's gateway, for `dds gateway run` and for a node with the role: its routes, denylist and names."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final

from dds.client.discovery.pointers import is_indexed
from dds.client.session import ClientSession
from dds.gateway.interfaces import RouteHandler, refused_by
from dds.gateway.kubo_rpc import KuboRpc
from dds.gateway.names import Names
from dds.gateway.page.routes import page_routes
from dds.gateway.routing import Routing
from dds.gateway.served import ServedContents
from dds.gateway.server import DOMAINS, REQUESTS_MAX, STREAMS_MAX, Gateway, serving
from dds.primitives.hashing import tagged_hash
from dds.primitives.ipns_names import ed25519_key
from dds.primitives.keys import SigningKey
from dds.runtime.proxies import LOOPBACK, Proxies
from dds.storage.homes.home import Home
from dds.storage.node_state.denylist import DenylistFile
from dds.transport.open_files import CLIENT_OPEN_FILES_WANTED, need_open_files

OPEN_FILES_WANTED: Final = CLIENT_OPEN_FILES_WANTED + REQUESTS_MAX + STREAMS_MAX  # a connection and a temporary file each


@dataclass(frozen=True, slots=True)
class Settings:
    host: str = "127.0.0.1"
    ports: Sequence[int] = (0,)  # the first free one is used
    domains: Sequence[str] = ()  # the gateway's domains, besides localhost
    dns: str = ""  # the DNSLink resolver: "system" or an address; empty disables DNSLink
    trusted_proxies: Sequence[str] = LOOPBACK  # addresses and networks whose X-Forwarded headers count
    drain_s: float = 0  # how long shutdown waits for requests in progress


@asynccontextmanager
async def hosting(client: ClientSession, home: Home, settings: Settings) -> AsyncIterator[int]:
    """Serve the content that `client` can read, and yield the port.

    Raises:
        ConfigError: the address cannot be bound, or the DNS resolver or a trusted proxy is invalid.
    """
    need_open_files(0, OPEN_FILES_WANTED)
    if home.client_config().cache != "off":
        client.use_disk_cache()
    domains = (*(name.lower().strip(".") for name in settings.domains), *DOMAINS)
    denylist, proxies = DenylistFile.of_home(home), Proxies(settings.trusted_proxies)
    refused, served = refused_by(denylist), ServedContents(client, denylist, partial(is_indexed, client.network))
    names = _names(client, home, settings.dns)
    routes: dict[str, RouteHandler] = {
        "routing": Routing(served, refused, names, _peer(client.network.key)),
        "api": KuboRpc(client, home),
    }
    async with page_routes(client, home, served, refused) as pages:
        gateway = Gateway(
            served,
            domains=domains,
            refused=refused,
            revision=denylist.revision,
            doors=routes | pages,
            names=names,
            proxies=proxies,
        )
        async with serving(gateway, settings.host, *settings.ports, drain_s=settings.drain_s) as port:
            await client.network.dht()  # join now, so that the first reader does not wait
            await client.network.connections.open()
            yield port


def _names(client: ClientSession, home: Home, dns: str) -> Names:
    if not dns:
        return Names(home.names_dir, heads=client.heads.names.record)
    from dds.gateway.dnslink import DnsLinks  # its library is loaded only if DNSLink is on

    return Names(home.names_dir, DnsLinks(dns).find, heads=client.heads.names.record)


def _peer(identity: SigningKey) -> bytes:
    """Derive the gateway's IPFS peer ID, which is stable across restarts and does not reveal the home's account."""
    return ed25519_key(SigningKey(tagged_hash(b"dds/gateway-peer/v1", identity.seed)).public)
