"""Looks up what `dds rm --erase` and `refuse` are given. Domains resolve as in the home's gateway."""

from __future__ import annotations

from dds.client.session import ClientSession
from dds.client.takedowns import Targets
from dds.primitives.errors import UnavailableError


def targets_of(client: ClientSession) -> Targets:
    async def dns_link(name: str) -> str:
        from dds.gateway.dnslink import DnsLinks
        from dds.gateway.errors import Refusal
        from dds.gateway.names import Names
        from dds.storage.homes.server_config import gateway_config

        config = gateway_config(client.home)
        dns = DnsLinks(config.dns).find if config and config.dns else None
        try:
            pointer = await Names(client.home.names_dir, dns).link(name)
        except Refusal as refusal:
            raise UnavailableError(refusal.message, hint="give the site's name, or its address k51…") from None
        return "" if pointer is None else pointer.path

    return Targets(client, dns_link)
