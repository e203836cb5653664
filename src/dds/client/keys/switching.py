"""Gives a home a working key in place of the key that it has inherited from. Source: docs/spec/keys.md."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from dds.client.keys.journal import is_unfinished
from dds.client.keys.ring import as_root, key_name, read_ring, secret_of
from dds.client.objects.segment_lock import changing_segments, only_sync
from dds.client.stores.catalog.sync import LOCK_WAIT_S
from dds.primitives.errors import InputError
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.build_home import BuildSecret
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home
from dds.storage.homes.key_backup import IDENTITY, Backup
from dds.storage.homes.server_lock import KEYS_DIRECTORY, PAGE_KEY_FILE
from dds.storage.homes.working_key import KeyInfo, read_key_info, write_key_info


async def use_key(home: Home, secret: BuildSecret) -> None:
    """Raises InputError if the home has a key that this one does not succeed."""
    if not home.identity_file.exists():
        await asyncio.to_thread(secret.make_home, home.root)
        return
    if home.identity().seed == secret.seed and secret.info is None:
        return
    if not _succeeds(secret.info, read_key_info(home)) and home.identity().seed != secret.seed:
        raise InputError(f"{home.root} has another key, or a later generation of this one", hint="use a new home: --home DIR")
    await switch_home(home, secret, keeps_unsent=True)


async def with_working_key(home: Home, backup: Backup, name: str) -> Backup:
    """Replace a backup's root by the named working key, or by the one that it has moved to, and prepare the home for that."""
    root = backup.identity
    present = read_key_info(home)
    if root is None or (home.identity_file.exists() and present is None and not name):
        return backup
    await asyncio.to_thread(backup.connect, home)
    if not (name or (home.config_file.exists() and home.client_config().ledger)):
        return backup
    async with as_root(home, root, needs_rules=False) as (network, ledger):
        ring = await read_ring(ledger, root.public)
        if not name and present is not None and present.root == root.public:
            name = present.name
        if not (name or ring.heir):
            return backup
        account = ring.require_live(key_name(name or ring.keys[ring.heir].name))
        key = ring.keys[account]
        if await is_unfinished(network, ring, account):
            if account == ring.heir:  # `protect` finishes it, in a home with the root
                return backup
            raise InputError(f"the revocation of {key.name} is unfinished", hint=f"repeat it: dds key revoke {key.name}")
    secret = secret_of(root, key.name, key.salt, home.client_config())
    assert secret.info is not None
    if home.identity_file.exists():
        await use_key(home, secret)
    await asyncio.to_thread(write_key_info, home, secret.info)
    return replace(backup, seeds={**backup.seeds, IDENTITY: secret.seed})


def _succeeds(new: KeyInfo | None, old: KeyInfo | None) -> bool:
    return new is not None and old is not None and (new.root, new.name) == (old.root, old.name) and new.salt >= old.salt


async def switch_home(home: Home, secret: BuildSecret, *, keeps_unsent: bool = False) -> None:
    """`keeps_unsent`: the succession ran elsewhere, so it has missed the objects that only this home lists."""
    with await asyncio.to_thread(Catalog, home.catalog_file) as catalog:
        async with only_sync(catalog, LOCK_WAIT_S), changing_segments(catalog, LOCK_WAIT_S):
            await asyncio.to_thread(_switch, home, catalog, secret, keeps_unsent)


def _switch(home: Home, catalog: Catalog, secret: BuildSecret, keeps_unsent: bool) -> None:
    assert secret.info is not None
    if home.identity_file.exists() and home.identity().seed == secret.seed:
        write_key_info(home, secret.info)
        return
    if any(secret.info.salt):  # an earlier generation was revoked
        with disk_errors(f"cleaning {home.root}"):  # a thief knows these too, and a server would copy them to the new store
            for credential in *home.root.glob(f"{KEYS_DIRECTORY}/*"), home.root / PAGE_KEY_FILE:
                credential.unlink(missing_ok=True)
    set_catalog_mode(home, CatalogMode.RESTORING)
    SyncState(catalog.database).forget_identity(keeps_unsent=keeps_unsent)
    write_key_info(home, secret.info)
    with disk_errors(f"cleaning {home.root}"):
        for leftover in home.root.glob(f".{home.identity_file.name}.*"):
            leftover.unlink()
    write_atomic(home.identity_file, secret.seed.hex().encode() + b"\n")  # last: until now, a repetition finds the old key
