"""Decides which key a backup restores, whether or not the ledger answers. Source: docs/spec/keys.md, "Finding keys"."""

from __future__ import annotations

import asyncio
import logging
from contextlib import aclosing, closing, suppress
from functools import partial
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.keys.journal import is_unfinished
from dds.client.keys.key_list import DEFAULT_NAME, KeyList, ask_holders, find_keys
from dds.client.keys.registration import ROOT_HEIR, unfinished
from dds.client.keys.ring import CUT_OFF_HINT, Ring, generation_of, open_as_root, read_ring, salt_of
from dds.client.keys.site_labels import recover_addresses
from dds.client.replicated.heads.keys import derive_key
from dds.client.revoked import FORGOTTEN
from dds.client.session import open_client
from dds.client.stores.catalog.reading import LABEL as CATALOG_LABEL
from dds.client.stores.catalog.reading import read_root
from dds.ledger.key_records import WorkingKey
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.keys import SigningKey
from dds.runtime.logs import TOLD
from dds.storage.homes.home import Home
from dds.storage.homes.working_key import derive_working_key, working_key_of
from dds.wire.catalog import OBJECT_KEY

MANIFESTS_SAMPLED: Final = 4  # objects of the root's catalog
ASK_HINT: Final = "name its working key with --name NAME, or pass --root if you have never run 'dds key protect'"

told = logging.getLogger(TOLD)


async def key_to_restore(home: Home, root: SigningKey, name: str) -> WorkingKey | None:
    """The newest generation of `name`, or else of the key to which the root has moved. None if the root has not moved.

    Raises:
        UnavailableError: that cannot be told. NotFoundError: there is no such key. InputError: its succession is unfinished.
    """
    try:
        async with open_as_root(home, root) as network:
            return await _choose(network, name)
    except UnavailableError as error:
        if name:
            raise
        if not home.client_config().ledger:  # such a network has no working keys
            return None
        message = f"cannot tell which key this identity uses: {error.message}"
        first = CUT_OFF_HINT if error.hint == CUT_OFF_HINT else "try again later"
        raise UnavailableError(message, hint=f"{first}; or {ASK_HINT}") from None


async def _choose(network: Network, name: str) -> WorkingKey | None:
    root = network.key
    on_ledger = None
    if (ledger := network.configured_ledger()) is not None:
        with suppress(DDSError):
            on_ledger = await read_ring(ledger, root.public)
    registered = on_ledger or Ring({}, b"", {})
    found = await find_keys(root, network.name, partial(ask_holders, network), filter(None, [name, registered.heir_name]))
    ring = KeyList().with_ring(found.ring).with_ring(registered).ring(root)
    name = name or ring.heir_name
    if not name and not found.is_listed and ring.live(DEFAULT_NAME) and not registered.live(DEFAULT_NAME):
        name = DEFAULT_NAME
    if not name:
        if found.doubt and on_ledger is None:
            raise UnavailableError("neither the ledger nor enough nodes answer")
        if not found.is_listed:
            await _require_unmoved(network, has_ledger=on_ledger is not None)
        return None
    if found.doubt and ring.live(name) is None:
        raise UnavailableError(f"cannot find the key {name}: too few nodes answer", hint="try again later")
    account = ring.require_live(name)
    if account not in registered.keys:
        if on_ledger is not None:
            told.warning(FORGOTTEN)
        elif found.doubt:
            told.warning("the key %s may have a successor, because too few nodes answer; repeat this command later", name)
    elif await is_unfinished(network, registered, account):
        raise unfinished(registered, account)
    return ring.keys[account]


async def _require_unmoved(network: Network, *, has_ledger: bool) -> None:
    """An earlier release has stored no list of keys. But the heir has signed the manifests of the root's objects."""
    head = derive_key(network.key, network.name, CATALOG_LABEL)
    note = (await ask_holders(network, head)).seen
    if note is None and not has_ledger:
        raise UnavailableError("the ledger does not answer, and no node has a catalog of the root")
    if note is None:
        return
    catalog = read_root(head, note)
    contents = [each.content for each in catalog.packs]
    contents += [key[1:] for key, entry in catalog.tail.items() if entry and key.startswith(OBJECT_KEY)]
    publishers = set[bytes]()
    for content in contents[:MANIFESTS_SAMPLED]:
        with suppress(DDSError), closing(Resolver(network)) as resolver:
            async with aclosing(resolver.manifests(CID(content))) as manifests:
                publishers |= {each.manifest.publisher async for each in manifests}
    if publishers and network.key.public not in publishers:
        raise UnavailableError("the root has moved to a working key, whose name the ledger does not give")


async def restore_addresses(home: Home, root: SigningKey) -> None:
    """Give a restored working home the addresses of its sites, which it could otherwise learn only from the ledger."""
    info = working_key_of(home)
    assert info is not None
    accounts = [derive_working_key(root, info.name, salt_of(each)).public for each in range(generation_of(info.salt) + 1)]
    async with open_client(home) as client:
        if await asyncio.to_thread(client.catalog.secrets.get, ROOT_HEIR):
            accounts.insert(0, root.public)
        await recover_addresses(client, root, accounts, registers=False)
