"""Build keys. A build server gets its own identity, which publishes one site and whose account holds the budget.

The site's head points at the build key's head. The owner revokes the key by pointing at content again, so the build server
never has the key of the address. Source: docs/spec/heads.md, "Build keys".
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import structs

from dds.client.payment._executor import Executor
from dds.client.payment.books import find_all
from dds.client.payment.renewal_budget import budget_limit, is_supported, set_budget
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.sites.site_head import (
    SiteHead,
    anchors_of,
    build_head_key,
    build_identity,
    find_site,
    label_of,
    read_head,
    require_published,
    write_head,
)
from dds.client.sites.sites import Site, pay_for, promised_until, site_of
from dds.client.stores.packs import anchor_ends_ms
from dds.erasure.geometry import CUSTOM_CLASS, built_in_contracts
from dds.ledger.records import ACCOUNTS, CONTRACTS, contract_id
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.unattended import unattended
from dds.primitives._forwarding import or_released_fields
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, FormatError, InputError, LedgerRefused, UnavailableError
from dds.primitives.keys import SigningKey
from dds.primitives.money import format_tokens
from dds.storage.homes.build_home import BuildSecret
from dds.storage.homes.home import ClientConfig
from dds.wire.site_history import SALT_BYTES, History

if TYPE_CHECKING:
    from dds.client.objects.renewal import RenewalOffer


@or_released_fields("client:build_key")
@dataclass(frozen=True, slots=True)
class BuildKey:
    site: Site
    account: bytes
    budget: int  # base units
    secret: BuildSecret


@dataclass(frozen=True, slots=True)
class Revocation:
    site: Site
    returned: int  # base units of the budget


async def create_build_key(
    client: ClientSession, name: str, budget: int, config: ClientConfig, directory: Path | None = None
) -> BuildKey:
    """Create a key that can publish `name` and spend `budget` on the network of `config`, and a home for it in `directory`.

    Raises:
        InputError: the directory exists, the site has a build key, or the budget does not fit. As `Heads.update`.
    """
    if directory is not None and await asyncio.to_thread(directory.exists):
        raise InputError(f"{directory} already exists", hint="name a new directory for the build server's home")
    own = require_published(await read_head(client, client.heads.key(label_of(name))), name)
    if own.history.build_salt or own.history.parent:
        raise InputError(f"{name} has a build key already", hint=f"its owner revokes that first: dds site revoke {name}")
    ledger = client.network.configured_ledger()
    if (ledger is None) == bool(budget):
        raise InputError("a build key needs a budget on a paid network, and only there", hint="for example: --budget 5")
    if ledger is not None and (balance := await _balance(client, client.network.key)) < budget:
        raise InputError(f"the account has {format_tokens(balance)}, less than the budget", hint="lower --budget")

    salt = secrets.token_bytes(SALT_BYTES)
    identity, key = build_identity(client, name, salt), build_head_key(client, name, salt)
    await client.refresh_catalog()
    prepaid_ms, endowed_ms = await anchor_ends_ms(client.network, own.key.anchor.segment)  # the address will lead through both
    like = await asyncio.to_thread(_anchor_options, client, own)
    with unattended(client.catalog.path, "the address of a build key"):
        await client.heads.keep(key, replace(like, until_ms_min=max(prepaid_ms, endowed_ms)))
    history = structs.replace(own.history, parent=own.address)
    built = await write_head(client, SiteHead(key, None, History()), history, own.ttl_s)
    await write_head(client, own, structs.replace(own.history, build_salt=salt), path=f"/ipns/{key.name}")
    if ledger is not None:  # only now: revoking finds the account by the salt in the head
        await Executor(ledger, client.network.key).transfer(identity.public, budget)
        if await is_supported(ledger):  # the site outlives its last build for as long as the key has money
            await set_budget(ledger, identity, budget)
    secret = BuildSecret(name, identity.seed, replace(config, accept_quotes=True, ack="all", host="127.0.0.1"))
    if directory is not None:
        await asyncio.to_thread(secret.make_home, directory)
    return BuildKey(site_of(name, built), identity.public, budget, secret)


async def revoke_build_key(
    client: ClientSession, name: str, *, discard: bool = False, confirm: Callable[[RenewalOffer], bool] = lambda offer: True
) -> Revocation:
    """Point the site directly at its newest version, take over its rent, and recover the rest of the budget.
    With `discard` the site returns to the versions from before the key; the key cannot prevent that.

    Raises:
        InputError: the site has no build key, or the quote was declined. As `Heads.update`.
    """
    own = require_published(await read_head(client, client.heads.key(label_of(name))), name)
    if not (salt := own.history.build_salt) or own.history.is_revoked:
        raise InputError(f"{name} has no build key that this identity can revoke")
    history, ledger = own.history, client.network.configured_ledger()
    if not discard:
        try:
            built = require_published(await find_site(client, name), name)
            history = built.history
            if ledger is not None:
                await client.refresh_catalog()
                until_ms = await promised_until(client, built)
                await pay_for(client, name, CID(history.versions[0].content), until_ms, confirm, anchors_of(own))
            await _seal(client, built, salt)  # otherwise a concurrent publication would be acknowledged and lost
        except (FormatError, UnavailableError) as error:
            error.hint = "try again, or add --discard to go back to the versions from before the key"
            raise
    identity, returned = build_identity(client, name, salt), 0
    if ledger is not None and await is_supported(ledger) and await budget_limit(ledger, identity):
        with suppress(LedgerRefused):  # the key's account must not be able to block its revocation
            await set_budget(ledger, identity, 0)
    if ledger is not None:
        await _empty_escrows(ledger, identity)
    if ledger is not None and (returned := await _balance(client, identity)):  # before the head forgets the salt
        with suppress(LedgerRefused):  # the build server has just spent some of it
            await Executor(ledger, identity).transfer(client.network.key.public, returned)
        returned = max(0, returned - await _balance(client, identity))
    after = await write_head(client, own, structs.replace(history, build_salt=b"", parent=""))
    if discard:
        with suppress(DDSError):  # this only informs the build server
            await _seal(client, await read_head(client, build_head_key(client, name, salt)), salt)
    return Revocation(site_of(name, after), returned)


async def _seal(client: ClientSession, head: SiteHead, salt: bytes) -> None:
    """Refuse further versions in a build key's head. Raises as `Heads.update`."""
    if head.history.parent and head.history.versions:  # otherwise it is the owner's (already revoked), or expired
        await write_head(client, head, structs.replace(head.history, build_salt=salt))


async def _empty_escrows(ledger: LedgerClient, key: SigningKey) -> None:
    """They would go on renewing the key's versions. Refusals are ignored: the key must not be able to block its revocation."""
    identifiers = [contract_id(key.public, name) for name in built_in_contracts()]
    found = zip(identifiers, await find_all(ledger, CONTRACTS, identifiers), strict=True)
    for identifier, contract in found:
        if contract is not None and contract.withdrawable:
            with suppress(LedgerRefused):
                await Executor(ledger, key).empty_escrow(identifier, contract)


async def _balance(client: ClientSession, key: SigningKey) -> int:
    ledger = client.network.configured_ledger()
    account = None if ledger is None else await ledger.find(ACCOUNTS, key.public)
    return 0 if account is None else account.balance


def _anchor_options(client: ClientSession, head: SiteHead) -> PutOptions:
    """Return the geometry of a site's anchor, if its publisher chose one."""
    anchor = head.key.anchor.content
    note, tier = client.catalog.content(anchor), client.catalog.tier(anchor)
    return PutOptions(CUSTOM_CLASS, tier.k, tier.m) if note is not None and note.class_name == CUSTOM_CLASS else PutOptions()
