"""Finds the safeguards that a home lacks. A home without objects, services or tokens has nothing to lose, and gets no findings.

They are warnings or advice, so they change no exit status. contents.py checks renewal. Source: docs/manual/monitoring.md.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from dds.client.alerts.channels import channels_of, home_settings
from dds.client.write.local_puts import held_here
from dds.primitives.errors import DDSError
from dds.primitives.text import and_more
from dds.protocol.verdict import Check
from dds.runtime.boot import starts_at_boot
from dds.runtime.services import Service, ledger_service, node_service, servers_of
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.backup_note import read_backup_note
from dds.storage.homes.further_keys import uncovered_keys
from dds.storage.homes.home import Home, load_node_config
from dds.storage.homes.key_backup import IDENTITY, keys_without_backup
from dds.storage.homes.working_key import working_key_of

NAME: Final = "safeguard"
NO_KEY_BACKUP: Final = "no-key-backup"
OLD_KEY_BACKUP: Final = "old-key-backup"
BACKUP_NOT_MOVED: Final = "key-backup-not-moved"
NOT_AT_BOOT: Final = "not-at-boot"
NO_ALERTS: Final = "no-alerts"
ROOT_KEY: Final = "root-key"
BACK_UP: Final = "make one, and copy it to another machine: dds key backup FILE"


def check_safeguards(home: Home, identity: Sequence[Check] = (), *, has_tokens: bool = False) -> list[Check]:
    """`identity`: the findings of identity.py. Blocks."""
    try:
        return list(_missing(home, is_root_reported=bool(identity), has_tokens=has_tokens))
    except DDSError as error:
        return [Check(NAME, "warn", f"the safeguards could not be checked: {error.message}", error.hint or "")]


def has_objects(home: Home) -> bool:
    """Blocks. A catalog that cannot be read may have some."""
    if held_here(home):
        return True
    if not home.catalog_file.exists():
        return False
    with suppress(DDSError), Catalog(home.catalog_file) as catalog:
        return bool(catalog.contents(limit=1) or catalog.posts.unpacked(1))
    return True


def public_services(home: Home) -> list[Service]:
    """What others rely on: all of the home's services except a daemon that works only for the home. Raises ConfigError."""
    ledger = ledger_service(home)
    node = node_service(home)
    is_public = node.exists and set(load_node_config(home.node.config_file).roles) != {"origin"}
    return [ledger] * ledger.exists + [node] * is_public + servers_of(home)


def _missing(home: Home, *, is_root_reported: bool, has_tokens: bool) -> Iterator[Check]:
    services = public_services(home)
    is_storing = has_objects(home)
    runs_daemon = any(each.module for each in services)
    if late := [each.name for each in services if starts_at_boot(each) is False]:
        found = f"nothing starts the {' and the '.join(late)} after a reboot"
        yield _warn(NOT_AT_BOOT, found, "run this, and then the commands that it prints: dds service install")
    if not (is_storing or runs_daemon or has_tokens):
        return
    if (is_storing or runs_daemon) and not channels_of(home_settings(home)):
        found = f"no alert tells you when {'your data is at risk' if is_storing else 'the node fails'}"
        yield _warn(NO_ALERTS, found, "name a webhook, such as an ntfy topic: dds alerts --url URL")
    if (note := read_backup_note(home)) is not None and note.passphrase:
        found = f"your key backup {note.file} and its passphrase may exist only on this machine"
        found += "; a thief of it would get the root key, which cannot be revoked" * (working_key_of(home) is not None)
        yield _warn(BACKUP_NOT_MOVED, found, "copy the file elsewhere; to see and confirm the passphrase: dds setup")
    elif note is not None and note.lacks_copy:
        found = f"your key backup {note.file} may exist only on this machine"
        yield _warn(BACKUP_NOT_MOVED, found, "copy the file elsewhere, and confirm that: dds key backup --copied")
    if working_key_of(home) is not None:
        if unsaved := [each.name for each in uncovered_keys(home)]:
            found = f"your key backup does not cover {and_more(unsaved[0], len(unsaved))} yet"
            yield _warn(OLD_KEY_BACKUP, found, "save the keys on the ledger, encrypted: dds wallet show")
    elif backup := _key_backup(home, is_storing=is_storing, has_stake=runs_daemon):
        yield backup
    elif not is_root_reported and home.identity_file.exists() and home.config_file.exists() and home.client_config().ledger:
        found = "advice: the root key is on this disk, and cannot be revoked if somebody copies it"
        todo = "replace it with a working key: dds key protect --backup FILE"
        yield Check(NAME, "ok", found, todo, {"code": ROOT_KEY, "is_advice": True})


def keys_to_back_up(home: Home) -> list[str]:
    """For a home whose identity is a root. Raises ConfigError or StorageError."""
    missing = keys_without_backup(home)
    if "node/node.key" in missing and all(each.name != "node" for each in public_services(home)):
        missing.remove("node/node.key")  # a home's own daemon has no stake, and can start again with a new key
    return missing


def _key_backup(home: Home, *, is_storing: bool, has_stake: bool) -> Check | None:
    if not (missing := keys_to_back_up(home)):
        return None
    if IDENTITY in missing or not home.identity_file.exists():
        money = "your tokens and stake" if has_stake else "your tokens"
        lost = "your private data, your tokens and the control of your content" if is_storing else money
        return _warn(NO_KEY_BACKUP, f"no key backup is on record: if this machine is lost, so are {lost}", BACK_UP)
    found = f"your key backup is outdated: it lacks {and_more(missing[0], len(missing))}"
    return _warn(OLD_KEY_BACKUP, found, "make a new one, and copy it to another machine: dds key backup FILE")


def _warn(code: str, found: str, todo: str) -> Check:
    return Check(NAME, "warn", found, todo, {"code": code})
