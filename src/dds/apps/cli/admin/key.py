"""`dds key`: back up and restore this home's keys under a passphrase, and show the links of its private content."""

from __future__ import annotations

import dataclasses
import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.admin import working_keys
from dds.apps.cli.common.further_keys import sync_further_keys
from dds.apps.cli.common.ledger_text import table
from dds.apps.cli.common.link_scope import tell_scope
from dds.apps.cli.common.links import AT_HELP, refresh_catalog, typed_name
from dds.apps.cli.common.passphrases import is_weak, new_passphrase
from dds.apps.cli.common.root_key import PassphraseOption, read_backup
from dds.apps.cli.common.session import Session, command, command_hint, fields, group, run_async, with_client
from dds.apps.cli.content.catalog import after_backup, after_restore
from dds.apps.cli.content.own_contents import newest_private, private_contents, version_at
from dds.client import name_uses
from dds.primitives.errors import ConfigError, DDSError, InputError, RemoteError, UnavailableError
from dds.primitives.ids import id_text

if TYPE_CHECKING:
    from dds.primitives.keys import SigningKey
    from dds.storage.homes.home import Home
    from dds.storage.homes.key_backup import Backup, KeyOf

LEDGER_KEY: Final = "ledger.key"

FileArgument = Annotated[Path, typer.Argument(metavar="FILE", help="The backup file.")]


def app() -> typer.Typer:
    """The `key` group."""
    made = group("key", "Back up, protect and revoke keys, and show private links.")
    command(made)(backup)
    command(made)(restore)
    for name in ("protect", "add", "use", "fund", "status", "revoke"):
        command(made)(getattr(working_keys, name))
    command(made, "list")(list_links)
    command(made)(link)
    return made


def list_links(session: Session) -> None:
    """List your private objects with their links."""
    from dds.client.links import link_text
    from dds.content.private import Keys
    from dds.runtime.dates import date_text
    from dds.storage.client_state.catalog import Catalog

    refresh_catalog(session)
    found = private_contents(session)
    home = session.open_home()
    with Catalog(home.catalog_file) as catalog:
        keys = Keys(home.identity().seed, catalog.secrets.get)
        links = [(note, link_text(note.cid, key) if (key := keys.key_of(salt)) else None) for note, salt in found]
    rows = [(note.name, date_text(note.put_ms), text or "(stored with another identity)") for note, text in links]
    session.result(
        {"contents": [{"content": note.cid, "name": note.name, "put_ms": note.put_ms, "link": text} for note, text in links]},
        table(("name", "put", "link"), rows)
        if rows
        else "this home has no private objects on record; after a restore, run: dds key link CONTENTID",
    )
    if rows:
        tell_scope(session)


def link(
    session: Session,
    content: Annotated[
        str, typer.Argument(metavar="CONTENTID|NAME", help="A private object stored with this home's identity.")
    ],
    at: Annotated[str | None, typer.Option("--at", metavar="TIME", help=AT_HELP)] = None,
) -> None:
    """Print the link of a private object.

    It opens all of the object; 'dds share' makes a link to one file or folder. After 'dds key restore', the ContentID is
    enough to recover the link.
    """
    with suppress(DDSError):  # a ContentID needs no catalog
        refresh_catalog(session)
    content = typed_name(session, content, name_uses.ONE_OBJECT, at)
    cid = newest_private(session, content) if at is None else version_at(session, content, at)
    text = with_client(session, lambda client: client.link(cid))
    session.result({"content": cid, "link": text}, text)
    tell_scope(session, cid, is_private=True)


def backup(
    session: Session,
    file: Annotated[Path | None, typer.Argument(metavar="FILE", help="The backup file.")] = None,
    passphrase_file: PassphraseOption = None,
    copied: Annotated[
        bool, typer.Option("--copied", help="State that FILE, or else the last backup, is kept away from this machine.")
    ] = False,
) -> None:
    """Back up all keys of this home, encrypted with a passphrase.

    The backup includes the network's configuration. From now on this home keeps its catalog on the network, so the backup also
    brings back objects that you store later. An existing file is never overwritten.

    'dds status' calls your data safe only once you have copied the file to another machine, and said so with --copied.
    """
    from dds.storage.homes.backup_note import confirm_copy, read_backup_note
    from dds.storage.homes.key_backup import keys_without_backup, require_root

    home = session.open_home()
    note = read_backup_note(home)
    if file is None:
        if not (copied and home.is_backed_up()):
            raise InputError("name the file for the backup", hint=f"run: {command_hint('key backup FILE', session)}")
        confirm_copy(home)
        session.result({"file": note and str(note.file)}, "noted that your key backup is kept away from this machine")
        return
    require_root(home)  # before the passphrase is asked for
    if home.is_backed_up() and not (note and (note.is_only_here or note.lacks_copy)) and not keys_without_backup(home):
        copied = True  # an earlier backup of the same keys is kept elsewhere already
    keys = write_backup(home, file, new_passphrase(session, passphrase_file), is_unasked=not copied)
    rows = [(key.name, id_text(key.public)) for key in keys]
    session.result({"file": str(file), "keys": [fields(key) for key in keys]}, table(("key", "public key"), rows))
    session.say(f"keep {file} on another machine and the passphrase separately; you need both to restore the keys")
    if not copied:
        session.say(f"once it is there, run: {command_hint('key backup --copied', session)}")
    session.say("the identity key in it also decrypts all of this home's private content, including future uploads")
    if any(key.name == home.identity_file.name for key in keys):
        after_backup(session)


def write_backup(
    home: Home, file: Path, passphrase: str, *, is_generated: bool = False, is_uncopied: bool = False, is_unasked: bool = False
) -> list[KeyOf]:
    """Write the backup, and note where it is. The home keeps a generated passphrase, which nobody else knows yet."""
    from dds.storage.homes.backup_note import BackupNote, write_backup_note
    from dds.storage.homes.key_backup import IDENTITY, back_up_keys

    keys = back_up_keys(home.root, file, passphrase)
    for root in (key.public for key in keys if key.name == IDENTITY):
        try:
            kept = passphrase if is_generated else ""
            write_backup_note(home, BackupNote(root, os.fsencode(file.absolute()), kept, is_uncopied, is_unasked))
        except ConfigError:  # a home on a full or read-only disk needs its backup most
            if is_generated:
                file.unlink()
                raise
    return keys


def restore(
    session: Session,
    file: FileArgument,
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace keys that differ. The old keys are kept next to the new ones.")
    ] = False,
    passphrase_file: PassphraseOption = None,
    name: Annotated[
        str, typer.Option("--name", metavar="NAME", help="The working key to restore. [default: that of 'dds key protect']")
    ] = "",
    root: Annotated[bool, typer.Option("--root", help="Write the root key to this home even if it is protected.")] = False,
) -> None:
    """Restore keys, the network's configuration and your catalog from a backup.

    Restores nothing if this home already has different keys, unless you pass --replace. Of a protected identity it
    restores a working key; if that may have been copied, use 'dds key revoke' instead. If it cannot tell whether the
    identity is protected, it restores the root only with --root.

    Use this when you have lost your machine. To bring back what you removed, use 'dds restore'. If nodes have failed, use
    'dds repair'. If the ledger was rolled back or replaced, use 'dds recover'.
    """
    from dds.client.keys.ring import key_name
    from dds.client.keys.switching import note_unchecked_root
    from dds.storage.homes.key_backup import write_keys
    from dds.storage.homes.working_key import working_key_of

    name = name and key_name(name)
    opened = read_backup(session, file, passphrase_file)
    home = session.open_home(create=True)
    identity = opened.identity
    former = None if root else working_key_of(home)
    unfinished = None
    if not root:
        opened, unfinished = _with_working_key(session, home, opened, name, replace)
    keys = write_keys(home.root, opened, replace=replace)
    if former is not None and (present := working_key_of(home)) is not None and present.account != former.account:
        keys = [dataclasses.replace(key, state="replaced") if key.public == present.account else key for key in keys]
        session.say(f"the key {former.name} was revoked; this home now has its successor")
    rows = [(key.name, key.state, id_text(key.public)) for key in keys]
    data = {"home": str(home.root), "keys": [fields(key) for key in keys], "weak_passphrase": is_weak(opened.passphrase)}
    session.result(data, table(("key", "state", "public key"), rows))
    if any(key.state == "replaced" for key in keys):
        session.say("restart any daemon that runs in this home; until then it uses the old key")
    if any(key.name == home.identity_file.name for key in keys):
        missing = after_restore(session)
        if missing is not None and (root or _is_awaited(home, keys)):
            missing = None
        if root or not home.config_file.exists():
            note_unchecked_root(home, not root)
        if identity is not None and working_key_of(home) is not None:
            missing = _restore_rest(session, home, identity) or missing
        if missing is not None:
            unfinished = UnavailableError(f"the restore is incomplete: {missing.message}", hint="repeat this command later")
    if unfinished is not None:
        raise unfinished


def _with_working_key(
    session: Session, home: Home, opened: Backup, name: str, replaces: bool
) -> tuple[Backup, DDSError | None]:
    """The keys to write, and the error if the identity is not among them."""
    from dds.client.keys.switching import with_working_key
    from dds.storage.homes.key_backup import IDENTITY

    if not home.config_file.exists() and all(path == IDENTITY or path.startswith("wallets/") for path in opened.seeds):
        home.expect_identity()  # not with a node's key: that node must be able to start without the identity
    try:
        return run_async(with_working_key(home, opened, name, replaces=replaces), verbose=session.verbose), None
    except UnavailableError as error:
        if not home.node.config_file.exists():  # a node that is set up must be able to start without the identity
            home.note_unfinished_restore()
        others = {path: seed for path, seed in opened.seeds.items() if path != IDENTITY}
        if name or all(path.startswith("wallets/") for path in others):
            raise
        # They may be the keys of the very ledger and nodes that do not answer.
        error.message = f"the restore is unfinished, because {IDENTITY} is not restored: {error.message}"
        return dataclasses.replace(opened, seeds=others), error


def _is_awaited(home: Home, keys: list[KeyOf]) -> bool:
    """Whether the network's ledger, or a node by which the home reaches it, can start only after this restore."""
    entries = str(home.client_config().bootstrap)
    return any(key.name.endswith(LEDGER_KEY) or id_text(key.public) in entries for key in keys)


def _restore_rest(session: Session, home: Home, root: SigningKey) -> DDSError | None:
    """A working key's addresses and further keys. Returns the error to end with. Without the ledger that is none: nothing
    can be published or paid until it is back, and its recovery begins with this command.
    """
    from dds.client.keys.restoring import restore_addresses

    missing = None
    try:
        run_async(restore_addresses(home, root), verbose=session.verbose)
    except DDSError as error:
        _warn(session, f"the addresses of your sites are not restored yet: {error.message}; repeat this command later")
        missing = error
    failures = list[DDSError]()
    sync_further_keys(session, root, failures.append)
    return None if any(isinstance(each, RemoteError) for each in failures) else next(iter(failures), missing)


def _warn(session: Session, text: str) -> None:
    dataclasses.replace(session, json=False).say(f"warning: {text}")
