"""Adds and funds working keys, and tells a restored ledger of those that it has forgotten. Source: docs/spec/keys.md."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import Final

from dds.client.discovery.network import Network
from dds.client.keys.catalogs import OUTAGES
from dds.client.keys.journal import Journal, is_unfinished
from dds.client.keys.key_list import KeyList, ask_holders, find_keys, list_payer, store_list
from dds.client.keys.ring import Ring, as_root, balance_of, generation_of, key_name, paid_by, read_ring, secret_of
from dds.client.keys.site_labels import recover_addresses
from dds.client.keys.succession import scratch_client
from dds.client.payment.executor import Executor
from dds.client.payment.renewal_budget import warn_of_draining
from dds.client.session import ClientSession, open_client
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError, InputError, UnavailableError
from dds.primitives.keys import SigningKey
from dds.primitives.money import format_tokens
from dds.runtime.logs import TOLD
from dds.storage.homes.build_home import BuildSecret
from dds.storage.homes.home import Home
from dds.storage.homes.working_key import KeyInfo, derive_working_key, working_key_of

RESERVE_PART: Final = 10  # by default 1/N of the money stays with the root, to pay for a revocation
ROOT_HEIR: Final = b"root-heir"  # in the catalog's secrets: this key, or an earlier generation, has replaced the root
IS_UNFINISHED: Final = b"succession-unfinished"  # likewise; b"1" while the catalog lacks a part of what the former key has

OnCost = Callable[[int], object]  # is given base units that were paid for storage

told = logging.getLogger(TOLD)


async def add(home: Home, root: SigningKey, name: str, budget: int, on_cost: OnCost = lambda cost: None) -> BuildSecret:
    """Add a working key, or find it again. The home's account fills it up to `budget`."""
    name = key_name(name)
    async with as_root(home, root) as (network, ledger):
        ring = await current_ring(home, network, ledger, name)
        live = ring.live(name)
        if live is not None and await is_unfinished(network, ring, live):  # it still has the root's money
            raise unfinished(ring, live)
        salt = ring.next_salt(name) if live is None else ring.keys[live].salt
        key = derive_working_key(root, name, salt)
        payer = home.identity() if home.identity_file.exists() else root
        missing = budget - await balance_of(ledger, key.public)
        if missing > (balance := await balance_of(ledger, payer.public)):
            raise InputError(f"the account has {format_tokens(balance)}, less than the budget", hint="lower --budget")
        await Executor(ledger, root).add_key(key, name, salt)
        if missing > 0:
            await warn_of_draining(ledger, payer, home.catalog_file, missing)
            await Executor(ledger, payer).transfer(key.public, missing)
        on_cost(await list_keys(home, network, ledger, key, payer))
    return secret_of(root, name, salt, home.client_config())


async def fund(home: Home, root: SigningKey, name: str, amount: int) -> int:
    """Send base units from the root to a working key. Returns what the root has left."""
    name = key_name(name)
    async with as_root(home, root) as (network, ledger):
        ring = await current_ring(home, network, ledger, name)
        await Executor(ledger, root).transfer(ring.require_live(name), amount)
        return await balance_of(ledger, root.public)


def unfinished(ring: Ring, heir: bytes) -> InputError:
    name = ring.keys[heir].name
    if heir != ring.heir:
        return InputError(
            f"the revocation of {name} is unfinished", hint=f"first repeat 'dds key revoke {name}' with its options"
        )
    hint = "first repeat 'dds key protect', in its home or in a new one after 'dds key restore FILE --root'"
    return InputError(f"the move to the key {name} is unfinished", hint=hint)


async def list_keys(home: Home, network: Network, ledger: LedgerClient, newest: SigningKey, payer: SigningKey) -> int:
    """Bring the root's list of keys up to date, and return what that cost. `newest` has all that it inherits.
    A failure is only reported.
    """
    before = await paid_by(ledger, list_payer(network.key).public)
    ring = await read_ring(ledger, network.key.public)
    ready = {at: key for at, key in ring.keys.items() if at == newest.public or not await is_unfinished(network, ring, at)}
    try:
        await store_list(home, network, ledger, payer, replace(ring, keys=ready))
    except DDSError as error:
        name = ring.keys[newest.public].name
        told.warning(
            "without the ledger, a restore would need --name %s, because the list of your keys was not stored (%s); "
            "to try again, run: dds key add %s --backup FILE",
            *(name, error.message, name),
        )
    return await paid_by(ledger, list_payer(network.key).public) - before


async def register_again(home: Home, root: SigningKey, info: KeyInfo, on_cost: OnCost = lambda cost: None) -> bool:
    """Make the ledger and the list of keys know a root's keys, and the home's sites. Returns whether it had forgotten a key."""
    async with as_root(home, root) as (network, ledger):
        had_forgotten = await _catch_up(home, network, ledger, info.name)
        on_cost(await list_keys(home, network, ledger, home.identity(), home.identity()))
        ring = await read_ring(ledger, root.public)
    if ring.live(info.name) == info.account:
        async with open_client(home) as client:
            await client.refresh_catalog()
            before = await paid_by(client.ledger(), info.account)
            await recover_addresses(client, root, ring.line_of(root.public, info.account), registers=True)
            on_cost(await paid_by(client.ledger(), info.account) - before)
    return had_forgotten


async def current_ring(home: Home, network: Network, ledger: LedgerClient, name: str) -> Ring:
    """The ring, once the ledger knows every key that the nodes know. Otherwise a key that is revoked or in use could be issued
    again. `network`: the root's. `name`: a key to look for even if no list has it.
    """
    if await _catch_up(home, network, ledger, name):
        told.warning("the ledger had forgotten working keys, and knows them again; in their homes, run: dds recover")
    return await read_ring(ledger, network.key.public)


async def _catch_up(home: Home, network: Network, ledger: LedgerClient, name: str) -> bool:
    """Repeat the ledger's part of the successions that it has forgotten."""
    root = network.key
    ring = await read_ring(ledger, root.public)
    names = {name, *(each.name for each in ring.keys.values())}
    found = await find_keys(root, network.name, partial(ask_holders, network), names)
    listed = KeyList().with_ring(found.ring).with_keys(ring.heir_name, [])
    if (info := working_key_of(home)) is not None and info.root == root.public:
        listed = listed.with_keys("", [(info.name, generation_of(info.salt))])
    known = listed.ring(root)
    lines = dict.fromkeys(each.name for each in known.keys.values())
    return any([await _register_line(home, network, ledger, known, known.named(each), found.listed) for each in lines])


async def _require_catalog(heir: ClientSession, name: str) -> None:
    """Only it tells whether the succession was finished. A succession leaves no invalid one, so only an outage counts."""
    try:
        await heir.catalog_sync.pull(is_patient=True)
    except OUTAGES as error:
        message = f"the ledger has forgotten the newest key {name}, whose catalog cannot be read: {error.message}"
        raise UnavailableError(message, hint="try again when more nodes are online") from None
    except DDSError:
        pass


async def _register_line(
    home: Home, network: Network, ledger: LedgerClient, known: Ring, line: list[bytes], listed: frozenset[bytes]
) -> bool:
    """Register these generations of one name. Returns whether any was missing. `listed`: as in `FoundKeys`."""
    root = network.key
    name = known.keys[line[-1]].name
    ring = await read_ring(ledger, root.public)
    secret = secret_of(root, name, known.keys[line[-1]].salt, home.client_config())
    key = SigningKey(secret.seed)
    is_here = home.identity_file.exists() and home.identity().public == key.public

    async def is_forgotten(former: bytes) -> bool:
        journal = Journal(network, former)  # what it shows as begun must be repeated in full, unless this home has the heir
        return await journal.finished_ms() is None and (is_here or await journal.balance() is None)

    formers = [root.public] * (known.heir == line[0]) + line
    links = [(former, heir) for former, heir in pairwise(formers) if await is_forgotten(former)]
    missing = [known.keys[each].salt for each in line if each not in ring.keys]
    if not (links or missing or (is_here and not known.heir)):
        return False
    # A key that the root has listed, or that a home has got, had a finished succession. Its thief could have set the mark.
    is_finished = is_here or key.public in listed or key.public in ring.keys
    async with open_client(home) if is_here else scratch_client(home, "new", secret) as client:
        if await client.refresh_catalog() and not is_finished:
            await _require_catalog(client, name)
        needed = await asyncio.to_thread(client.catalog.terms.segments)
        has_moved = await asyncio.to_thread(client.catalog.secrets.get, ROOT_HEIR)
        is_unfinished_heir = await asyncio.to_thread(client.catalog.secrets.get, IS_UNFINISHED) == b"1"
    if is_unfinished_heir and not is_finished:  # recorded as finished, it would lose what the heir has not inherited
        command = f"revoke {name}" if line[:-1] else "protect"
        told.warning("'dds key %s' was unfinished, and the ledger has forgotten it; repeat it now", command)
        return bool(line[:-1]) and await _register_line(home, network, ledger, known, line[:-1], listed)
    if has_moved and not (known.heir or ring.heir):  # an earlier release has stored no list
        links.insert(0, (root.public, line[0]))
    executor = Executor(ledger, root)

    async def give_reserve() -> None:
        if not await balance_of(ledger, root.public) and (reserve := await balance_of(ledger, key.public) // RESERVE_PART):
            await Executor(ledger, key).transfer(root.public, reserve)

    if missing:  # on a new ledger, only the working key may have an account
        await give_reserve()
    for salt in missing:
        await executor.add_key(derive_working_key(root, name, salt), name, salt)
    for former, heir in links:
        await executor.revoke_key(former, heir)
    for former, _ in links:
        await executor.move_segments(former, key.public, needed, take_back=True)
        await give_reserve()
        await Journal(network, former).finish()
    return bool(links or missing)
