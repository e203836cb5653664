"""Gives a home a working key in place of the key that it has inherited from. Source: docs/spec/keys.md."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final

from dds.client.keys.restoring import key_to_restore, restore_addresses
from dds.client.keys.ring import key_name, secret_of
from dds.client.objects.segment_lock import changing_segments, only_sync
from dds.client.stores.catalog.sync import LOCK_WAIT_S
from dds.primitives.errors import DDSError, InputError
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.build_home import BuildSecret
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home
from dds.storage.homes.key_backup import IDENTITY, Backup
from dds.storage.homes.server_lock import KEYS_DIRECTORY, PAGE_KEY_FILE
from dds.storage.homes.working_key import KeyInfo, read_key_info, working_key_of, write_key_info

UNCHECKED_ROOT_FILE: Final = "unchecked-root"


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


async def with_working_key(home: Home, backup: Backup, name: str, *, replaces: bool = False) -> Backup:
    """Replace a backup's root by the named working key, or by the one that it has moved to, and prepare the home for that.
    `replaces`: the caller will set aside any other key that the home has.

    Raises:
        As `key_to_restore`.
    """
    root = backup.identity
    if root is None:
        return backup
    present = read_key_info(home)
    has_key = home.identity_file.exists()
    has_root = has_key and home.identity().public == root.public
    if not name and present is not None and present.root == root.public and not has_root:
        name = present.name
    if not name and (has_root or (has_key and not replaces)):  # no key is written
        return backup
    await asyncio.to_thread(backup.connect, home)
    if not (name or home.config_file.exists()):
        return backup
    key = await key_to_restore(home, root, name and key_name(name))
    if key is None:
        return backup
    secret = secret_of(root, key.name, key.salt, home.client_config())
    assert secret.info is not None
    if has_root:
        raise InputError(f"{home.root} has the root key", hint="move it to a working key: dds key protect --backup FILE")
    is_same_line = present is not None and (present.root, present.name) == (root.public, key.name)
    if has_key and (is_same_line or not replaces):
        await use_key(home, secret)
    await asyncio.to_thread(write_key_info, home, secret.info)
    return replace(backup, seeds={**backup.seeds, IDENTITY: secret.seed})


def note_unchecked_root(home: Home, is_unchecked: bool) -> None:
    """Whether the root was restored without a network that could have told where it has moved."""
    if is_unchecked:
        write_atomic(home.root / UNCHECKED_ROOT_FILE, b"")
    else:
        with disk_errors(f"cleaning {home.root}"):
            (home.root / UNCHECKED_ROOT_FILE).unlink(missing_ok=True)


async def finish_restore(home: Home) -> str:
    """Replace an unchecked root by the key to which it has moved, and return that key's name. Raises as `key_to_restore`."""
    if not (home.root / UNCHECKED_ROOT_FILE).exists():
        return ""
    root = home.identity()
    if (key := None if working_key_of(home) else await key_to_restore(home, root, "")) is not None:
        await switch_home(home, secret_of(root, key.name, key.salt, home.client_config()))
        with suppress(DDSError):  # the ledger has them too
            await restore_addresses(home, root)
    await asyncio.to_thread(note_unchecked_root, home, False)
    return "" if key is None else key.name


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
