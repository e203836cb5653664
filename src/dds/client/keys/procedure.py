"""Protects an identity, and revokes its working keys. Each can be repeated after a kill, on any machine.

Source: docs/spec/keys.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.upkeep import upkeep
from dds.client.keys import objects, stores
from dds.client.keys.further_keys import inherit_keys
from dds.client.keys.journal import Journal, is_unfinished
from dds.client.keys.manifests import inherit_remains
from dds.client.keys.registration import RESERVE_PART, ROOT_HEIR, current_ring, list_keys, unfinished
from dds.client.keys.registration import add as add  # released here, as are the next two
from dds.client.keys.registration import fund as fund
from dds.client.keys.registration import register_again as register_again
from dds.client.keys.ring import Ring, as_root, balance_of, key_name, secret_of
from dds.client.keys.sites import inherit_sites
from dds.client.keys.succession import SCRATCH, Succession, scratch_client
from dds.client.keys.switching import switch_home
from dds.client.objects.home_terms import all_contents
from dds.client.payment._executor import Executor
from dds.client.payment._headroom import Purpose, storing_for
from dds.client.payment._holds import locked
from dds.client.session import open_client
from dds.ledger.records import ACCOUNTS
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError, InputError, InsufficientBalance, UnavailableError
from dds.primitives.ids import account_text
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.storage.disk.read_only import has_rows
from dds.storage.homes.build_home import BuildSecret
from dds.storage.homes.home import Home
from dds.storage.homes.key_backup import set_aside
from dds.storage.homes.working_key import working_key_of
from dds.wire.catalog import Changes

HEIR_BALANCE_MIN: Final = TOKEN  # base units; a thief leaves nothing
PROBLEMS_SHOWN_MAX: Final = 5
EARLIER_CHANGES: Final = "to undo earlier changes within their notice period, run: dds restore --at TIME --erased"


@dataclass(frozen=True, slots=True)
class Options:
    budget: int | None = None  # base units that the heir keeps; the root gets the rest
    give_up_unreachable: bool = False
    on_step: Callable[[str], None] = lambda doing: None


@dataclass(frozen=True, slots=True)
class Outcome:
    secret: BuildSecret  # the heir's
    objects: int
    cost: int  # base units, as are the next two
    balance: int
    root_balance: int
    notes: list[str]
    is_installed: bool = False  # the home now works with the heir


async def protect(home: Home, root: SigningKey, name: str, options: Options = Options()) -> Outcome:
    """Move a home from its root to a working key. Further homes of that root follow the first one, whatever `name` is."""
    name = key_name(name)
    if home.identity().public != root.public:
        raise InputError("the backup does not hold this home's identity", hint="make one that does: dds key backup FILE")
    async with as_root(home, root) as (network, ledger):
        ring = await current_ring(home, network, ledger, name)
        if ring.heir:
            name = ring.keys[ring.heir].name
        elif not await balance_of(ledger, root.public):
            raise InputError("this account has no tokens, and the move needs a few", hint="see: dds wallet show")
        elif ring.live(name) is not None and await Journal(network, root.public).balance() is None:
            raise InputError(f"there is a working key called {name} already", hint="choose another with --name")
        heir = secret_of(root, name, ring.next_salt(name), home.client_config())
        outcome = await _succeed(home, network, ledger, None, heir, None, options)
    return await _install(home, outcome)


async def revoke(
    home: Home,
    root: SigningKey,
    name: str,
    since_ms: int | None,
    options: Options = Options(),
) -> Outcome:
    """Replace a working key by its next generation. `since_ms`: from when somebody else may have used it.
    The home gets the new key if it has none, an unused one, or an earlier generation.
    """
    name = key_name(name)
    async with as_root(home, root) as (network, ledger):
        ring = await current_ring(home, network, ledger, name)
        account = await _to_revoke(network, ring, name)
        key = ring.keys[account]
        notes = []
        if since_ms is not None:  # nobody had the key before its own succession ended
            former = next((each for each, one in ring.keys.items() if one.heir == account), root.public)
            has_former = former != root.public or ring.heir == account
            began_ms = (has_former and await Journal(network, former).finished_ms()) or 0
            if since_ms < began_ms:
                notes.append(f"the revoked key had replaced another on {date_text(began_ms)}; {EARLIER_CHANGES}")
                since_ms = began_ms
        config = home.client_config()
        heir = secret_of(root, name, ring.next_salt(name, is_heir=key.revoked_epoch < 0), config)
        outcome = await _succeed(home, network, ledger, secret_of(root, name, key.salt, config), heir, since_ms, options)
        if await _has_unused_key(home, ledger):
            notes.append(f"this home's unused key is now in {await asyncio.to_thread(set_aside, home.identity_file)}")
    outcome = replace(outcome, notes=outcome.notes + notes)
    is_its_home = not home.identity_file.exists() or home.identity().public in ring.named(name)
    return await _install(home, outcome) if is_its_home else outcome


async def _has_unused_key(home: Home, ledger: LedgerClient) -> bool:
    """Even `dds list` gives a new home an identity. It is unused until it has an account, an object or a backup."""
    if not home.identity_file.exists() or home.is_backed_up() or working_key_of(home) is not None:
        return False
    if await ledger.find(ACCOUNTS, home.identity().public) is not None:
        return False
    return not (home.catalog_file.exists() and await asyncio.to_thread(has_rows, home.catalog_file, "contents"))


async def _to_revoke(network: Network, ring: Ring, name: str) -> bytes:
    generations = ring.named(name)
    live = ring.require_live(name)
    if not await is_unfinished(network, ring, live):
        return live
    if live == ring.heir:
        raise unfinished(ring, live)
    return generations[generations.index(live) - 1]


@upkeep
@storing_for(Purpose.UPKEEP)
async def _succeed(
    home: Home,
    network: Network,
    ledger: LedgerClient,
    former: BuildSecret | None,
    heir: BuildSecret,
    since_ms: int | None,
    options: Options,
) -> Outcome:
    """`former`: None for the root, which is the key of `home`."""
    assert heir.info is not None
    root = network.key
    new_key = SigningKey(heir.seed)
    account = root.public if former is None else SigningKey(former.seed).public
    journal = Journal(network, account)
    executor = Executor(ledger, root)
    is_finished = await journal.finished_ms() is not None
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(locked(home.root / f"{SCRATCH}.lock", 0, "this home is changing a key", shared=False))
        old = await stack.enter_async_context(open_client(home) if former is None else scratch_client(home, "old", former))
        if former is None and not is_finished and await old.catalog_sync.is_on():
            await old.catalog_sync.pull(is_patient=True)
        if former is None and (jobs := await asyncio.to_thread(old.catalog.jobs.resumable, network.now_ms())):
            hint = "finish it, or run: dds job abandon PATH"
            raise InputError(f"the put of {jobs[0].path} is unfinished, and another key could not resume it", hint=hint)
        if (had := await journal.balance()) is None and former is None:
            await journal.begin(had := await balance_of(ledger, account))
        if not is_finished:
            options.on_step("passing the account to the new key")
            await executor.add_key(new_key, heir.info.name, heir.info.salt)
            await executor.revoke_key(account, new_key.public, since_ms)
            if had is None:  # only now, because a fee must not delay the freeze
                await journal.begin(had := await balance_of(ledger, new_key.public))
            if lent := await balance_of(ledger, root.public):  # a thief leaves nothing for the new heads and logs
                await executor.transfer(new_key.public, lent)
        money = await balance_of(ledger, new_key.public)
        spent_before = await _spent(ledger, new_key.public)
        unlimited = replace(heir.config, unattended_limit=max(money, heir.config.unattended_limit))
        new = await stack.enter_async_context(scratch_client(home, "new", BuildSecret("", heir.seed, unlimited, heir.info)))
        succession = Succession(root, old, new, since_ms, options.give_up_unreachable)
        try:
            await _run_steps(home, succession, options, is_finished=is_finished)
        except DDSError as error:
            remedy = f"send tokens to {account_text(new_key.public)}" if isinstance(error, InsufficientBalance) else error.hint
            error.hint = f"{remedy + '; ' if remedy else ''}the old key no longer works, so repeat this command soon"
            raise
        await list_keys(home, network, ledger, new_key, new_key)
        left = await balance_of(ledger, new_key.public)
        cost = await _spent(ledger, new_key.public) - spent_before
        if not is_finished:
            total = left + await balance_of(ledger, root.public)
            kept = kept_by_heir(total, had or 0, cost) if options.budget is None else options.budget
            if left > kept:
                await Executor(ledger, new_key).transfer(root.public, left - kept)
            await journal.finish()
        count = await asyncio.to_thread(lambda: sum(not each.role.is_exclusive for each in all_contents(new.catalog)))
    balances = [await balance_of(ledger, each.public) for each in (new_key, root)]
    return Outcome(heir, count, cost, balances[0], balances[1], [*dict.fromkeys(succession.problems + succession.notes)])


async def _spent(ledger: LedgerClient, account: bytes) -> int:
    """All that an account has paid for storage. A difference of balances would subtract unrelated refunds."""
    return -sum([row.event.delta async for row in ledger.all_events(account=account) if row.event.name == "paid"])


def kept_by_heir(total: int, had: int, cost: int) -> int:
    """What the old key had, or something to go on with; but the root keeps enough for two more successions."""
    reserve = min(total // 2, max(total // RESERVE_PART, 2 * cost))
    return min(max(had, HEIR_BALANCE_MIN), total - reserve)


async def _run_steps(home: Home, succession: Succession, options: Options, *, is_finished: bool) -> None:
    """With `is_finished`, a further home of the root adds only what the old catalog on the network never had."""
    new = succession.new
    await new.catalog_sync.pull(is_patient=True)
    options.on_step("taking over the objects")
    if not is_finished:
        await stores.stop_uploads(succession)
    cached, pending = await asyncio.to_thread(_local_catalog, home, succession.old.network.key)
    trusted = Changes() if is_finished else await objects.read_catalog(succession, cached)
    if succession.since_ms is None:
        trusted |= pending
    else:
        objects.note_unverified(succession, cached | pending)
    await objects.inherit_catalog(succession, trusted)
    if not succession.is_revocation or ROOT_HEIR in succession.secrets:
        await asyncio.to_thread(new.catalog.secrets.put, {ROOT_HEIR: b"1"})
    if not is_finished:
        await objects.inherit_posts(succession)
    options.on_step("taking over sites, buckets and uploads")
    await inherit_sites(succession, is_finished=is_finished)
    await stores.inherit_stores(succession, is_finished=is_finished)
    if not succession.problems or options.give_up_unreachable:  # a repetition would not replace a forged entry by the true one
        await objects.inherit_unverified(succession)
    await objects.inherit_unlisted(succession)
    await inherit_keys(new.ledger(), succession.root, succession.old.network.key.public, new.network.key, succession.since_ms)
    await inherit_remains(succession)
    options.on_step("storing the catalog")
    await new.dates()  # the catalog is paid for as long as the ledger says that the objects are
    succession.notes += (await new.catalog_sync.sync(with_point=True)).notes
    _require_complete(succession)
    await objects.release_obsolete(succession)
    if succession.since_ms is None and not is_finished:
        await objects.empty_posts(succession)
        _require_complete(succession)


def _require_complete(succession: Succession) -> None:
    if succession.problems and not succession.gives_up:
        raise UnavailableError(
            f"not everything could be taken over: {'; '.join(succession.problems[:PROBLEMS_SHOWN_MAX])}",
            hint="wait until more nodes are online, or pass --give-up-unreachable",
        )


def _local_catalog(home: Home, key: SigningKey) -> tuple[Changes, Changes]:
    """The key's catalog as this home last read it, and the home's changes since."""
    if not home.identity_file.exists() or home.identity().public != key.public:
        return {}, {}
    with Catalog(home.catalog_file) as catalog:
        state = SyncState(catalog.database)
        return state.synchronized(), state.pending(with_pins=True)


async def _install(home: Home, outcome: Outcome) -> Outcome:
    await switch_home(home, outcome.secret)
    with suppress(DDSError):  # otherwise the next command reads it
        async with open_client(home) as client:
            await client.catalog_sync.pull()
    return replace(outcome, is_installed=True)
