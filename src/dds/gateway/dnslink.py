"""DNSLink for the gateway: client/discovery/domains.py, whose failures become responses."""

from __future__ import annotations

from dds.client.discovery.domains import DomainLinks, Pointer
from dds.gateway.errors import Refusal
from dds.primitives.errors import UnavailableError


class DnsLinks(DomainLinks):
    async def find(self, name: str) -> Pointer | None:
        """Return the name's link, or None if it has none. Raises Refusal if the lookup fails."""
        try:
            return await super().find(name)
        except UnavailableError as error:
            raise Refusal(504 if error.fields["timed_out"] else 502, error.message, error.hint or "") from None
