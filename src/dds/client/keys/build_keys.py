"""Build keys: working keys that publish one site. Their heir is the site's owner.

The address points at the key's head, so the build server never has its signer. Source: docs/spec/heads.md, "Build keys".
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import structs

from dds.client.keys.addresses import anchor_options, builder_of, delegate, inherit_versions, last_trusted, repoint
from dds.client.keys.plan import Difference, Plan
from dds.client.keys.ring import as_root, balance_of, read_ring
from dds.client.keys.site_versions import history_after_theft
from dds.client.keys.succession import Succession, scratch_client
from dds.client.payment.books import find_all
from dds.client.payment.executor import Executor
from dds.client.payment.renewal_budget import budget_limit, set_budget, warn_of_draining
from dds.client.replicated.heads.keys import HeadKey
from dds.client.session import ClientSession, open_client
from dds.client.sites.history_access import count_exposed, seal_own_address
from dds.client.sites.reading import site_names
from dds.client.sites.site_head import (
    SiteHead,
    address_key,
    change_site,
    commit_head,
    delegation_of,
    find_site,
    is_site_name,
    label_of,
    read_head,
    require_published,
    require_unmoved,
    site_key,
    write_head,
)
from dds.client.sites.sites import TERM_SLACK_MS, Site, pay_for, promised_until, site_of
from dds.client.stores.packs import anchor_ends_ms
from dds.erasure.geometry import built_in_contracts
from dds.ledger.key_records import WorkingKey
from dds.ledger.records import CONTRACTS, contract_id
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID
from dds.primitives.errors import (
    DDSError,
    FormatError,
    HeadConflict,
    InputError,
    LedgerRefused,
    NotFoundError,
    UnavailableError,
)
from dds.primitives.keys import SigningKey
from dds.primitives.money import format_tokens
from dds.storage.homes.build_home import BuildSecret
from dds.storage.homes.home import ClientConfig, Home
from dds.storage.homes.working_key import derive_working_key, working_key_of
from dds.wire.site_history import SALT_BYTES, Delegation, History

if TYPE_CHECKING:
    from dds.client.objects.renewal import RenewalOffer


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
    differences: list[Difference] = field(default_factory=list)


async def create_build_key(
    client: ClientSession,
    name: str,
    budget: int,
    config: ClientConfig,
    directory: Path | None = None,
    *,
    root: SigningKey | None = None,
) -> BuildKey:
    """Create a key that can publish `name` and spend `budget` on the network of `config`, and a home for it in `directory`.
    A working home needs its `root`.

    Raises:
        InputError: the directory exists, the site has a build key, or the budget does not fit. As `Heads.update`.
    """
    if directory is not None and await asyncio.to_thread(directory.exists):
        raise InputError(f"{directory} already exists", hint="name a new directory for the build server's home")
    root, address, delegation = await _address(client, name, root)
    own = require_published(address if delegation is None else await find_site(client, name), name)
    if own.has_build_key or builder_of(root, name, address.history):
        raise InputError(f"{name} has a build key already", hint=f"its owner revokes that first: dds site revoke {name}")
    ledger = client.network.configured_ledger()
    if (ledger is None) == bool(budget):
        raise InputError("a build key needs a budget on a paid network, and only there", hint="for example: --budget 5")
    if ledger is not None and (balance := await balance_of(ledger, client.network.key.public)) < budget:
        raise InputError(f"the account has {format_tokens(balance)}, less than the budget", hint="lower --budget")

    salt = secrets.token_bytes(SALT_BYTES)
    identity = derive_working_key(root, name, salt)
    key = site_key(client, identity, name, label_of(name))
    await client.refresh_catalog()
    await _keep_like(client, key, address)
    built = await write_head(
        client, SiteHead(key, None, History()), structs.replace(own.history, parent=own.address), own.ttl_s
    )
    note = structs.replace(own.history, build_salt=salt)
    if delegation is None:
        await write_head(client, own, note, path=f"/ipns/{key.name}")
    else:
        await write_head(client, own, own.history)  # it fails if a publication came in between
        await repoint(client, address, await delegate(client, name, delegation.label, address, note, key))
    if ledger is not None:  # only now: revoking finds the account by the salt in the head
        await register(ledger, root, name, salt)
        await warn_of_draining(ledger, client.network.key, client.catalog.path, budget)
        await Executor(ledger, client.network.key).transfer(identity.public, budget)
        await set_budget(ledger, identity, budget)  # the site outlives its last build for as long as the key has money
    secret = BuildSecret(name, identity.seed, replace(config, accept_quotes=True, ack="all", host="127.0.0.1"))
    if directory is not None:
        await asyncio.to_thread(secret.make_home, directory)
    return BuildKey(site_of(name, built), identity.public, budget, secret)


async def revoke_build_key(
    client: ClientSession,
    name: str,
    *,
    discard: bool = False,
    confirm: Callable[[RenewalOffer], bool] = lambda offer: True,
    root: SigningKey | None = None,
    since_ms: int | None = None,
) -> Revocation:
    """Take the site back with its versions and the rest of the budget. With `discard` it returns to the versions from before
    the key, and with `since_ms` to those of that time; the key cannot prevent either. A working home needs its `root`.

    Raises:
        InputError: the site has no build key, or the quote was declined. As `Heads.update`.
    """
    root, address, delegation = await _address(client, name, root)
    identity = builder_of(root, name, address.history)
    if identity is None or (delegation is None and address.history.is_revoked):
        hint = f"to undo what a revoked one has published, run: dds site rollback {name}"
        raise InputError(f"{name} has no build key that this identity can revoke", hint=hint)
    salt = address.history.build_salt
    key = site_key(client, identity, name, label_of(name))
    ledger = client.network.configured_ledger()
    returned = 0 if ledger is None else await balance_of(ledger, identity.public)
    is_frozen = ledger is not None and await freeze(client, root, name, salt)
    await client.refresh_catalog()
    history = address.history
    plan = Plan()
    if not discard:
        try:
            if since_ms is None:
                built = await read_head(client, key)
                if built.address != address.key.name or not built.history.versions:
                    raise NotFoundError(f"the build key of {name} has no valid head")
                history = built.history
            if is_frozen:
                owners = Succession(root, client, client, since_ms, plan=plan)
                inherit = partial(retire, owners, name, identity)
                if since_ms is None:
                    await inherit(history)
                else:
                    history, _ = await history_after_theft(owners, name, address, key, [identity, client.network.key], inherit)
                    if owners.problems:  # an outage must not pass for a deleted version
                        raise UnavailableError(owners.problems[0])
            elif since_ms is not None:
                point, _ = await last_trusted(client, address, key, [identity, client.network.key], since_ms)
                history = history if point is None else point.history
            if ledger is not None:
                until_ms = await promised_until(client, built if since_ms is None else address)
                await pay_for(client, name, CID(history.versions[0].content), until_ms, confirm, [address.key.anchor.content])
            if since_ms is None:
                await _seal(client, built, salt)  # otherwise a concurrent publication would be acknowledged and lost
        except (FormatError, NotFoundError, UnavailableError) as error:
            error.hint = f"try again, or go back to the versions from before the key: dds site revoke {name} --discard"
            raise
    if ledger is not None and not is_frozen:
        returned = await _empty_account(ledger, identity, client.network.key.public)  # before the head forgets the salt
    if delegation is None:
        after = await write_head(client, address, structs.replace(history, build_salt=b"", parent=""))
    else:
        own = site_key(client, client.network.key, name, delegation.label)
        await _keep_like(client, own, address)
        history = structs.replace(history, build_salt=b"", parent=address.key.name)
        after = await commit_head(client, await read_head(client, own), history)
        delegation = await delegate(client, name, delegation.label, address, history)
        await repoint(client, address, delegation)
    if discard or since_ms is not None:
        with suppress(DDSError):  # this only informs the build server
            await _seal(client, await read_head(client, key), salt)
    return Revocation(site_of(name, replace(after, delegation=delegation)), returned, plan.differences)


async def set_history_access(client: ClientSession, name: str, *, is_public: bool, root: SigningKey | None = None) -> Site:
    """Choose whether anybody with the address can list a site's versions. A working home needs its `root` only to encrypt
    the list that release 0.4 has left in an address.

    Raises:
        InputError: the history is private, but not that list. NotFoundError: there is no such site. As `Heads.update`.
    """

    async def change(head: SiteHead) -> History:
        return require_published(head, name).history.with_access(is_public=is_public)

    await client.refresh_catalog()
    _, head = await change_site(client, name, await find_site(client, name), change)
    if is_public:
        return site_of(name, head)
    if root is None or head.delegation is None:
        await seal_own_address(client, name, head)
    elif await count_exposed(client, head):
        _, address, _ = await _address(client, name, root)
        if address.record is None or address.record.path != f"/ipns/{head.key.name}":
            raise HeadConflict(f"the address of {name} now leads to another key", hint="run it again")
        built = head.key if head.has_build_key else None
        await repoint(client, address, await delegate(client, name, head.delegation.label, address, address.history, built))
    return site_of(name, head)


async def _address(client: ClientSession, name: str, root: SigningKey | None) -> tuple[SigningKey, SiteHead, Delegation | None]:
    label = label_of(name)
    if (info := working_key_of(client.home)) is None:
        own = require_published(await read_head(client, client.heads.key(label)), name)
        return client.network.key, require_unmoved(own, name), None
    if root is None or root.public != info.root:
        raise InputError("this needs the root key, which is not in this home", hint="pass --backup FILE")
    if (delegation := await delegation_of(client, name, ask=True)) is None:
        raise NotFoundError(f"this key has published no site called {name}", hint="use a home that publishes it")
    address = SiteHead(address_key(client, root, name, delegation.label), None, History())
    await repoint(client, address, delegation)  # an interrupted command may not have got that far
    return root, await read_head(client, address.key), delegation


async def _keep_like(client: ClientSession, key: HeadKey, address: SiteHead) -> None:
    """The address will lead through this head, which must therefore last as long."""
    prepaid_ms, endowed_ms = await anchor_ends_ms(client.network, address.key.anchor.segment)
    like = await asyncio.to_thread(anchor_options, client, address)
    paid_ms = max(await anchor_ends_ms(client.network, key.anchor.segment))
    with unattended(client.catalog.path, "the address of a build key"):
        await client.heads.keep(key, replace(like, until_ms_min=max(prepaid_ms, endowed_ms)))
        if paid_ms and (missing_ms := max(prepaid_ms, endowed_ms) - paid_ms) > TERM_SLACK_MS:
            await client.renew([key.anchor.content], f"{missing_ms // 1000}s")


async def unlisted_keys(home: Home, root: bytes) -> dict[bytes, WorkingKey]:
    """The build keys that the sites of a root's own home name. The ledger lists older ones only from `protect` on."""
    found = {}
    if home.identity_file.exists() and home.identity().public == root:
        async with open_client(home) as client:
            for name in filter(is_site_name, await site_names(client)):
                with suppress(DDSError):
                    history = (await read_head(client, client.heads.key(label_of(name)))).history
                    if not history.parent and (key := builder_of(client.network.key, name, history)):
                        found[key.public] = WorkingKey(root, name, history.build_salt, -1, -1)
    return found


async def is_build_key(home: Home, root: SigningKey, name: str) -> bool:
    """Whether a key's name means a site's build key. Raises InputError if it does and the home has no key to take the site."""
    async with as_root(home, root) as (_, ledger):
        ring = await read_ring(ledger, root.public)
    keys = {} if ring.live(name) else ring.build_keys | await unlisted_keys(home, root.public)
    if (is_found := any(each.name == name for each in keys.values())) and not home.identity_file.exists():
        raise InputError(f"{name} is a build key, which its site's home revokes", hint="first run: dds key restore FILE")
    return is_found


async def register(ledger: LedgerClient, root: SigningKey, name: str, salt: bytes) -> bool:
    """Make it a working key. Returns False if a thief has made that impossible."""
    try:
        await Executor(ledger, root).add_key(derive_working_key(root, name, salt), name, salt)
    except LedgerRefused as error:
        if error.refusal not in ("key-taken", "too-many-keys"):
            raise
        return False
    return True


async def freeze(heir: ClientSession, root: SigningKey, name: str, salt: bytes) -> bool:
    """Revoke it on the ledger. Returns as `register`."""
    if is_registered := await register(heir.ledger(), root, name, salt):
        account = derive_working_key(root, name, salt).public
        await Executor(heir.ledger(), root).revoke_key(account, heir.network.key.public, 0, passes_budget=False)
    return is_registered


async def retire(owners: Succession, name: str, key: SigningKey, history: History) -> None:
    """Pass a frozen build key's versions, with their prepaid time, to the heir of `owners`."""
    heir = owners.new
    secret = BuildSecret(name, key.seed, heir.home.client_config())
    async with scratch_client(heir.home, key.public.hex()[:16], secret) as old:
        builders = Succession(owners.root, old, heir, owners.since_ms, unverified=owners.unverified, problems=owners.problems)
        await inherit_versions(builders, name, history)
    heir.batching.changed()
    await heir.dates([CID(each.content) for each in history.versions])


async def _seal(client: ClientSession, head: SiteHead, salt: bytes) -> None:
    """Refuse further versions in a build key's head. Raises as `Heads.update`."""
    if head.history.parent and head.history.versions:  # otherwise it has expired
        await write_head(client, head, structs.replace(head.history, build_salt=salt))


async def _empty_account(ledger: LedgerClient, key: SigningKey, owner: bytes) -> int:
    """For a key that the ledger cannot freeze. Refusals are ignored: it must not be able to block its revocation."""
    executor = Executor(ledger, key)
    if await budget_limit(ledger, key):
        with suppress(LedgerRefused):
            await set_budget(ledger, key, 0)
    identifiers = [contract_id(key.public, name) for name in built_in_contracts()]
    for identifier, contract in zip(identifiers, await find_all(ledger, CONTRACTS, identifiers), strict=True):
        if contract is not None and contract.withdrawable:
            with suppress(LedgerRefused):
                await executor.empty_escrow(identifier, contract)
    if balance := await balance_of(ledger, key.public):
        with suppress(LedgerRefused):
            await executor.transfer(owner, balance)
    return max(0, balance - await balance_of(ledger, key.public))
