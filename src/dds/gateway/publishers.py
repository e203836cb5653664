"""Decides whether an object belongs to one of the publishers that a gateway serves besides its home.

An account has the objects for which it has signed a manifest, and the sites that it has handed to a build key. A site's address
has the versions in its history. Source: docs/manual/gateway.md, "Publishers".
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, closing, suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.named_links import find_address
from dds.client.replicated.heads.names import STEPS_MAX
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, FormatError, InputError, NotFoundError, UnavailableError
from dds.primitives.ids import account_text, parse_account
from dds.primitives.ipns_names import ed25519_public
from dds.wire.heads import anchor_of
from dds.wire.ipns import Record
from dds.wire.site_history import decode_history

ANYONE: Final = "anyone"
SITES_MAX: Final = 512  # half of what the cache of names holds


def parse_publisher(text: str) -> str:
    """Return the usual spelling of an account, a site's address or ANYONE. Raises InputError."""
    if text == ANYONE:
        return text
    try:
        return find_address(text) or account_text(parse_account(text))
    except InputError:
        hint = f"copy an account from 'dds wallet show' or a site's /ipns/ address from 'dds publish', or give {ANYONE}"
        raise InputError(f"not a publisher: {text[:80]!r}", hint=hint) from None


class Publishers:
    """`listed`: accounts and addresses from `parse_publisher`. `heads` looks up a name's record."""

    def __init__(self, network: Network, listed: Sequence[str], heads: Callable[[str], Awaitable[Record | None]]) -> None:
        self._network = network
        self._heads = heads
        self._sites = [each for each in listed if ed25519_public(each)]
        self._accounts = {parse_account(each) for each in listed if each not in self._sites}

    async def record(self, name: str) -> Record | None:
        """As `heads`. Notes an account's site that leads to a build key, whose versions the account has not signed."""
        record = await self._heads(name)
        if record is not None and record.path.startswith("/ipns/") and name not in self._sites:
            with suppress(DDSError):
                public = ed25519_public(name)
                if public and len(self._sites) < SITES_MAX and await self._is_signed(anchor_of(public).content):
                    self._sites = list(dict.fromkeys([*self._sites, name]))
        return record

    async def have(self, content: CID, signers: set[bytes]) -> bool:
        """`signers`: of its manifests that are known. Raises UnavailableError if only nodes that do not answer could tell."""
        if signers & self._accounts:
            return True
        outage = None
        for site in None, *self._sites:
            try:
                if await (self._is_signed(content) if site is None else self._is_version(content, site)):
                    return True
            except UnavailableError as error:
                outage = error
        if outage is not None:
            raise outage
        return False

    async def _is_signed(self, content: CID) -> bool:
        if self._accounts:
            with closing(Resolver(self._network)) as resolver, suppress(NotFoundError):
                async with aclosing(resolver.manifests(content)) as manifests:
                    async for found in manifests:
                        if found.manifest.publisher in self._accounts:
                            return True
        return False

    async def _is_version(self, content: CID, name: str) -> bool:
        for _ in range(STEPS_MAX):
            if ed25519_public(name) is None or (record := await self._heads(name)) is None:
                break
            kind, _, rest = record.path.removeprefix("/").partition("/")
            name = rest.partition("/")[0]
            if kind == "ipfs":
                with suppress(FormatError):  # a user's name has no history
                    return name == cid_text(content) or content in (
                        each.content for each in decode_history(record.note).versions
                    )
                break
        return False
