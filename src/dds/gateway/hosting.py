"""The gateway of a home, put together: the same for `dds gateway run` and for a node with the role.

Decides which doors it has, and which of the home's files it obeys. Does not decide who opens the client, nor for how long.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final

from dds.client.client import Client
from dds.gateway.name_text import ed25519_key
from dds.gateway.names import Names
from dds.gateway.page.doors import page_doors
from dds.gateway.port import Door, refused_by
from dds.gateway.routing import Routing
from dds.gateway.server import DOMAINS, REQUESTS_MAX, STREAMS_MAX, Gateway, serving
from dds.primitives.hashing import tagged_hash
from dds.primitives.keys import SigningKey
from dds.storage.home import Home
from dds.storage.refused import RefusedList
from dds.transport.open_files import CLIENT_OPEN_FILES_WANTED, need_open_files

OPEN_FILES_WANTED: Final = CLIENT_OPEN_FILES_WANTED + REQUESTS_MAX + STREAMS_MAX  # a connection each, and a temporary file


@dataclass(frozen=True, slots=True)
class Settings:
    """What its operator says."""

    host: str = "127.0.0.1"
    ports: Sequence[int] = (0,)  # the first that is free is taken
    domains: Sequence[str] = ()  # that lead here, besides localhost
    dns: str = ""  # who is asked for DNSLink names: "system", or an address; empty: nobody


@asynccontextmanager
async def hosting(client: Client, home: Home, settings: Settings) -> AsyncIterator[int]:
    """Serve what `client` reads; gives the port.

    Raises:
        ConfigError: the address cannot be bound, or there is no such DNS resolver.
    """
    need_open_files(0, OPEN_FILES_WANTED)
    domains = (*(name.lower().strip(".") for name in settings.domains), *DOMAINS)
    refused = refused_by(RefusedList(home.node.root))
    names = _names(home, settings.dns)
    doors: dict[str, Door] = {"routing": Routing(client, refused, names, _peer(client.network.key))}
    async with page_doors(client, home, refused) as pages:
        gateway = Gateway(client, domains=domains, refused=refused, doors=doors | pages, names=names)
        async with serving(gateway, settings.host, *settings.ports) as port:
            await client.network.dht()  # joined before the first reader waits for that
            await client.network.connections.open()
            yield port


def _names(home: Home, dns: str) -> Names:
    if not dns:
        return Names(home.names_dir)
    from dds.gateway.dnslink import DnsLinks  # its library is loaded only for who asks the DNS

    return Names(home.names_dir, DnsLinks(dns).find)


def _peer(identity: SigningKey) -> bytes:
    """What IPFS programs know the gateway by: the same at each start, and no hint at the home's account."""
    return ed25519_key(SigningKey(tagged_hash(b"dds/gateway-peer/v1", identity.seed)).public)
