"""`dds key`: back up and restore this home's keys under a passphrase, and show the links of its private content."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from dds.apps.cli.common import passphrases
from dds.apps.cli.common.ledger_text import table
from dds.apps.cli.common.passphrases import WEAK, is_weak, new_passphrase, spellings
from dds.apps.cli.common.session import Session, command, fields, group, with_client
from dds.apps.cli.content.catalog import after_backup, after_restore, refresh_catalog
from dds.apps.cli.content.own_contents import newest_private, private_contents
from dds.primitives.errors import DDSError, InputError
from dds.primitives.ids import id_text

PassphraseOption = Annotated[
    Path | None,
    typer.Option(
        "--passphrase-file", metavar="FILE", help="Read the passphrase from the first line of FILE. [default: prompt for it]"
    ),
]
FileArgument = Annotated[Path, typer.Argument(metavar="FILE", help="The backup file.")]


def app() -> typer.Typer:
    """The `key` group."""
    made = group("key", "Back up and restore keys, and show private links.")
    command(made)(backup)
    command(made)(restore)
    command(made, "list")(list_links)
    command(made)(link)
    return made


def list_links(session: Session) -> None:
    """List your private objects with their links."""
    from dds.client.links import link_text
    from dds.content.private import Keys
    from dds.runtime.dates import date_text

    refresh_catalog(session)
    found, keys = private_contents(session), Keys(session.open_home().identity().seed)
    links = [(note, link_text(note.cid, key) if (key := keys.key_of(salt)) else None) for note, salt in found]
    rows = [(note.name, date_text(note.put_ms), text or "(stored with another identity)") for note, text in links]
    session.result(
        {"contents": [{"content": note.cid, "name": note.name, "put_ms": note.put_ms, "link": text} for note, text in links]},
        table(("name", "put", "link"), rows)
        if rows
        else "this home has no private objects on record; after a restore, run: dds key link CONTENTID",
    )


def link(
    session: Session,
    content: Annotated[
        str, typer.Argument(metavar="CONTENTID|NAME", help="A private object stored with this home's identity.")
    ],
) -> None:
    """Print the link of a private object.

    After 'dds key restore', the ContentID is enough to recover the link.
    """
    with suppress(DDSError):  # a ContentID needs no catalog
        refresh_catalog(session)
    cid = newest_private(session, content)
    text = with_client(session, lambda client: client.link(cid))
    session.result({"content": cid, "link": text}, text)


def backup(session: Session, file: FileArgument, passphrase_file: PassphraseOption = None) -> None:
    """Back up all keys of this home, encrypted with a passphrase.

    The backup includes the network's configuration. From now on this home keeps its catalog on the network, so the backup also
    brings back objects that you store later. An existing file is never overwritten.
    """
    from dds.storage.homes.key_backup import back_up_keys

    home = session.open_home()
    keys = back_up_keys(home.root, file, new_passphrase(session, passphrase_file))
    rows = [(key.name, id_text(key.public)) for key in keys]
    session.result({"file": str(file), "keys": [fields(key) for key in keys]}, table(("key", "public key"), rows))
    session.say(f"keep {file} on another machine and the passphrase separately; you need both to restore the keys")
    session.say("the identity key in it also decrypts all of this home's private content, including future uploads")
    if any(key.name == home.identity_file.name for key in keys):
        after_backup(session)


def restore(
    session: Session,
    file: FileArgument,
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace keys that differ. The old keys are kept next to the new ones.")
    ] = False,
    passphrase_file: PassphraseOption = None,
) -> None:
    """Restore keys, the network's configuration and your catalog from a backup.

    Restores nothing if this home already has different keys, unless you pass --replace.
    """
    from dds.storage.homes.key_backup import restore_keys

    if not file.is_file():
        raise InputError(f"{file} does not exist or is not a file")
    home = session.open_home(create=True)
    (passphrase, *former), used = spellings(session, passphrase_file), list[str]()
    keys = restore_keys(home.root, file, passphrase, replace=replace, former=former, on_opened=used.append)
    rows = [(key.name, key.state, id_text(key.public)) for key in keys]
    data = {"home": str(home.root), "keys": [fields(key) for key in keys], "weak_passphrase": is_weak(used[0])}
    session.result(data, table(("key", "state", "public key"), rows))
    if data["weak_passphrase"]:
        session.say(f"warning: {WEAK}")
    if any(key.state == "replaced" for key in keys):
        session.say("restart any daemon that runs in this home; until then it uses the old key")
    if any(key.name == home.identity_file.name for key in keys):
        after_restore(session)


PASSPHRASE_CHARS_MIN, PASSPHRASE_BYTES_MAX = passphrases.PASSPHRASE_CHARS_MIN, passphrases.PASSPHRASE_BYTES_MAX  # released
