"""Decides whether an object belongs to one of the publishers that a gateway serves besides its home.

An account has the objects for which it has signed a manifest, and the sites that it has handed to a build key. A site's address
has the versions in its history. Source: docs/manual/gateway.md, "Publishers".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, closing, suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.keys.ring import read_ring
from dds.client.named_links import find_address
from dds.client.replicated.heads.names import STEPS_MAX
from dds.ledger.records import WORKING_KEYS
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, FormatError, InputError, NotFoundError, UnavailableError
from dds.primitives.ids import account_text, parse_account
from dds.primitives.ipns_names import ed25519_public
from dds.runtime.tasks import gather_all
from dds.wire.heads import anchor_of
from dds.wire.ipns import Record
from dds.wire.site_history import decode_history

ANYONE: Final = "anyone"
KEYS_FRESH_S: Final = 60.0  # a revocation takes effect within this time
LEDGER_S: Final = 2.0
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


async def _standing_for(ledger: LedgerClient, account: bytes) -> set[bytes]:
    """A revoked key gives way to its heir. A root that has moved is joined by its working keys."""
    key = await ledger.find(WORKING_KEYS, account)
    ring = await read_ring(ledger, account if key is None else key.root)
    while account in ring.keys and ring.keys[account].heir:
        account = ring.keys[account].heir
    has_moved = account not in ring.keys and ring.heir
    return {account, *(each for each, record in ring.keys.items() if has_moved and record.revoked_epoch < 0)}


class Publishers:
    """`listed`: accounts and addresses from `parse_publisher`. `heads` looks up a name's record."""

    def __init__(self, network: Network, listed: Sequence[str], heads: Callable[[str], Awaitable[Record | None]]) -> None:
        self._network = network
        self._heads = heads
        self._sites = [each for each in listed if ed25519_public(each)]
        self._accounts = {parse_account(each) for each in listed if each not in self._sites}
        self._keys = set[bytes](self._accounts)
        self._keys_until_s = float("-inf")
        self._reading_keys = asyncio.Lock()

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
        if signers & await self._present_keys():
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

    async def _present_keys(self) -> set[bytes]:
        """The keys that publish for the listed accounts. While the ledger is away, its last answer stands."""
        async with self._reading_keys:
            now_s = asyncio.get_running_loop().time()
            if self._accounts and now_s >= self._keys_until_s and (ledger := self._network.configured_ledger()) is not None:
                with suppress(DDSError, TimeoutError):
                    async with asyncio.timeout(self._network.connections.wait_s(LEDGER_S)):
                        found = await gather_all([_standing_for(ledger, each) for each in sorted(self._accounts)])
                    self._keys = set[bytes]().union(*found)
                self._keys_until_s = now_s + KEYS_FRESH_S
        return self._keys

    async def _is_signed(self, content: CID) -> bool:
        if keys := await self._present_keys():
            with closing(Resolver(self._network)) as resolver, suppress(NotFoundError):
                async with aclosing(resolver.manifests(content)) as manifests:
                    async for found in manifests:
                        if found.manifest.publisher in keys:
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
