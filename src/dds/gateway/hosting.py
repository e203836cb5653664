"""The gateway of a home, put together: the same for `dds gateway run` and for a node with the role.

Decides which doors it has, and which of the home's files it obeys. Does not decide who opens the client, nor for how long.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

from dds.client.client import Client
from dds.gateway.page.doors import page_doors
from dds.gateway.port import Door, refused_by
from dds.gateway.server import DOMAINS, Gateway, serving
from dds.storage.home import Home
from dds.storage.refused import RefusedList


@dataclass(frozen=True, slots=True)
class Settings:
    """What its operator says."""

    host: str = "127.0.0.1"
    ports: Sequence[int] = (0,)  # the first that is free is taken
    domains: Sequence[str] = ()  # that lead here, besides localhost


@asynccontextmanager
async def hosting(client: Client, home: Home, settings: Settings) -> AsyncIterator[int]:
    """Serve what `client` reads; gives the port.

    Raises:
        ConfigError: the address cannot be bound.
    """
    domains = (*(name.lower().strip(".") for name in settings.domains), *DOMAINS)
    refused = refused_by(RefusedList(home.node.root))
    doors: dict[str, Door] = {}
    async with page_doors(client, home, refused) as pages:
        gateway = Gateway(client, domains=domains, refused=refused, doors=doors | pages)
        async with serving(gateway, settings.host, *settings.ports) as port:
            yield port
