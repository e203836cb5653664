"""Turns a link that lacks its ContentID into one that has it, for every front end that reads.

    a site's address     its signed record          named_links.py, replicated/heads/names.py
    an upload's SHA-256  the file's own bytes       target_links.py, read/by_digest.py
    a domain             the home, or else the DNS  target_links.py, discovery/domains.py

The host in a link is never contacted. Source: docs/manual/conventions.md, "Naming content".
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from cachetools import FIFOCache

from dds.client.discovery.domains import DomainLinks, filed_link
from dds.client.links import parse_link
from dds.client.named_links import find_name
from dds.client.replicated.heads.names import STEPS_MAX
from dds.client.target_links import to_look_up
from dds.primitives.cid import CID, RAW, cid_from_digest, cid_text
from dds.primitives.errors import FormatError, InputError, NotFoundError, PaymentRequired
from dds.primitives.ipns_names import is_dns_name, read_name
from dds.storage.homes.home import Home

if TYPE_CHECKING:
    from dds.client.payment.read_quoter import ReadConsent
    from dds.client.session import ClientSession

DIGESTS_KEPT_MAX: Final = 4096


class Domains:
    """The domains that a home can resolve: those in its `names` directory and, if it has a resolver, those in the DNS."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self._dns: DomainLinks | None = None

    async def path(self, name: str) -> str:
        """The /ipfs/ or /ipns/ path that a domain leads to, or an empty string. Raises UnavailableError if the DNS fails."""
        if pointer := await asyncio.to_thread(filed_link, self._home.names_dir, name):
            return pointer.path
        if self._dns is None and (resolver := self._resolver()):
            self._dns = DomainLinks(resolver)
        pointer = None if self._dns is None else await self._dns.find(name)
        return "" if pointer is None else pointer.path

    def _resolver(self) -> str:
        from dds.storage.homes.server_config import gateway_config

        if self._home.config_file.exists() and (own := self._home.client_config().dns):
            return own
        gateway = gateway_config(self._home)
        return "" if gateway is None else gateway.dns

    async def follow(self, text: str) -> str:
        """Replace a link's domain with the ContentID or the site's address behind it. Other text is returned unchanged.

        Raises:
            InputError: the domain leads nowhere. FormatError: its record is invalid. As `path`.
        """
        link = to_look_up(text)
        if link is None or not link.address:
            return text
        name, rest = link.address, link.rest
        for _ in range(STEPS_MAX):
            if not is_dns_name(name):
                return f"ipns://{name}{rest}"
            if not (path := await self.path(name)):
                raise self._unknown(text, name)
            kind, _, value = path.removeprefix("/").partition("/")
            first, slash, below = value.partition("/")
            rest = slash + quote(below) + rest
            if kind == "ipfs" and first.isalnum():
                return f"dds://{first}{rest}"
            if kind != "ipns" or (further := read_name(first)) is None:
                break
            name = further
        raise FormatError(f"{link.address} does not lead to content", hint="its owner must correct its DNSLink record")

    def _unknown(self, text: str, name: str) -> InputError:
        hint = f'if {name} is a site of this network, set dns = "system" in config.toml, so that its DNSLink record is read'
        if self._dns is not None:
            hint = f"{name} has no DNSLink record"
        message = f"{name} leads to no content"
        try:
            parse_link(text)
        except InputError as error:
            message = error.message
        return InputError(message, hint=f"{hint}; an object in a bucket can be read only from its S3 server")


class LinkLookup:
    """For one session."""

    def __init__(self, client: ClientSession) -> None:
        self._client = client
        self._domains = Domains(client.home)
        self._verified = FIFOCache[str, CID](DIGESTS_KEPT_MAX)  # by SHA-256, oldest first

    async def follow(self, text: str) -> str:
        """As `follow_paying`, for an operation that reads no data. It pays nothing."""
        from dds.client.payment.read_quoter import ReadConsent

        try:
            return (await self.follow_paying(text, ReadConsent(cost_max=0)))[0]
        except InputError as error:
            if "cost" not in error.fields:
                raise
            message = "checking this SHA-256 needs a read beyond today's free allowance"
            raise PaymentRequired(message, hint="give the file's ContentID, or get the file", **error.fields) from None

    async def follow_paying(self, text: str, consent: ReadConsent) -> tuple[str, ReadConsent]:
        """Return the link with its ContentID, or other text unchanged, and what is left of `consent`. A file of several blocks
        is read to check its SHA-256.

        Raises:
            NotFoundError: no such site or upload exists. UnavailableError: the nodes that could tell do not answer.
            As `Domains.follow` and `ReadQuoter.paying`.
        """
        link = to_look_up(text)
        if link is not None and link.digest:
            content, consent = await self._upload(link.digest, consent)
            return f"dds://{cid_text(content)}?filename={link.digest}{quote(link.rest)}", consent
        text = await self._domains.follow(text)
        named = find_name(text)
        return text if named is None else await self._client.heads.names.follow(named), consent

    async def _upload(self, digest: str, consent: ReadConsent) -> tuple[CID, ReadConsent]:
        from dds.client.read.by_digest import digest_of, first_found, labelled_file, listed_upload, search_hashing
        from dds.runtime.tasks import cancel_all

        client, single = self._client, cid_from_digest(bytes.fromhex(digest), RAW)
        if known := self._verified.get(digest) or await asyncio.to_thread(listed_upload, client.catalog, digest):
            return known, consent

        async def find_single() -> CID:
            async with client.reading(single) as (held, _):
                await held.confirm()
            return single

        async def paid_digest(content: CID) -> bytes:
            nonlocal consent
            quoter = client.read_quoter([content], consent)
            try:
                async with quoter.paying():
                    opened = await labelled_file(client.open(content))
                    await quoter.expect(opened.size)
                    return await digest_of(opened)
            finally:
                if consent.cost_max is not None:
                    consent = replace(consent, cost_max=max(0, consent.cost_max - quoter.spent))

        searches: list[asyncio.Task[CID | None]] = []

        def search() -> asyncio.Task[CID | None]:
            searches.append(asyncio.create_task(search_hashing(client.network, paid_digest, digest)))
            return searches[-1]

        try:
            found = await first_found(client.network, find_single(), search)
        except NotFoundError:
            hint = "check the link; its owner may have deleted it. Only uploads through a gateway have such links"
            raise NotFoundError(f"no node has an upload with the SHA-256 {digest}", hint=hint) from None
        finally:
            await cancel_all(searches)
        self._verified[digest] = found
        return found, consent
