"""Looks up what `dds rm --erase` and `refuse` are given. Domains resolve as they do for reading."""

from __future__ import annotations

from dds.client.link_lookup import Domains
from dds.client.session import ClientSession
from dds.client.takedowns import Targets
from dds.primitives.errors import UnavailableError


def targets_of(client: ClientSession) -> Targets:
    async def dns_link(name: str) -> str:
        try:
            return await Domains(client.home).path(name)
        except UnavailableError as error:
            raise UnavailableError(error.message, hint="give the site's name, or its address k51…") from None

    return Targets(client, dns_link)
