"""`dds key`: a copy of this home's keys, and back: they leave the home only under a passphrase. And the links of its private
contents, whose keys follow from its identity."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated, Final

import typer

from dds.apps.cli.ledger_text import table
from dds.apps.cli.own_contents import newest_private, private_contents
from dds.apps.cli.session import Session, command, fields, group, with_client
from dds.primitives.edited import unmarked
from dds.primitives.errors import InputError
from dds.primitives.ids import id_text

PASSPHRASE_CHARS_MIN: Final = 10
PASSPHRASE_BYTES_MAX: Final = 4096

PassphraseOption = Annotated[
    Path | None,
    typer.Option("--passphrase-file", metavar="FILE", help="Its first line is the passphrase. [default: it is asked for]"),
]
FileArgument = Annotated[Path, typer.Argument(metavar="FILE", help="The backup.")]


def app() -> typer.Typer:
    """The `key` group."""
    made = group("key", "The keys of this home: its identity, wallets, node, ledger and private contents.")
    command(made)(backup)
    command(made)(restore)
    command(made, "list")(list_links)
    command(made)(link)
    return made


def list_links(session: Session) -> None:
    """Show this home's private contents, each with the link that opens it."""
    from dds.client.links import link_text
    from dds.content.private import Keys
    from dds.runtime.dates import date_text

    found, keys = private_contents(session), Keys(session.open_home().identity().seed)
    links = [(note, link_text(note.cid, key) if (key := keys.key_of(salt)) else None) for note, salt in found]
    rows = [(note.name, date_text(note.put_ms), text or "(put with another identity)") for note, text in links]
    session.result(
        {"contents": [{"content": note.cid, "name": note.name, "put_ms": note.put_ms, "link": text} for note, text in links]},
        table(("name", "put", "link"), rows) if rows else "none is noted in this home; after a restore: dds key link CONTENTID",
    )


def link(
    session: Session,
    content: Annotated[str, typer.Argument(metavar="CONTENTID|NAME", help="A private content of this home's identity.")],
) -> None:
    """Print the link of a private content again; after 'dds key restore' its ContentID is enough."""
    cid = newest_private(session, content)
    text = with_client(session, lambda client: client.link(cid))
    session.result({"content": cid, "link": text}, text)


def backup(session: Session, file: FileArgument, passphrase_file: PassphraseOption = None) -> None:
    """Write all keys of this home to FILE, under a passphrase; never over a file that exists."""
    from dds.storage.key_backup import back_up_keys

    home = session.open_home()
    passphrase = _passphrases(session, passphrase_file, is_new=True)[0]
    keys = back_up_keys(home.root, file, passphrase)
    rows = [(key.name, id_text(key.public)) for key in keys]
    session.result({"file": str(file), "keys": [fields(key) for key in keys]}, table(("key", "whose"), rows))
    session.say(f"keep {file} on another machine, and the passphrase elsewhere: without both nobody gets these keys back")
    session.say("the identity in it also opens every private content of this home, those still to come too")
    session.say("it has no list of what this home has put: keep the ContentIDs too ('dds list'), no key brings them back")


def restore(
    session: Session,
    file: FileArgument,
    replace: Annotated[
        bool, typer.Option("--replace", help="Also where this home has other keys; they are kept beside the new ones.")
    ] = False,
    passphrase_file: PassphraseOption = None,
) -> None:
    """Put the keys of a backup into this home: all of them, or none where the home has others already."""
    from dds.storage.key_backup import restore_keys

    if not file.is_file():
        raise InputError(f"there is no file {file}")
    home = session.open_home(create=True)
    passphrase, *former = _passphrases(session, passphrase_file, is_new=False)
    keys = restore_keys(home.root, file, passphrase, replace=replace, former=former)
    rows = [(key.name, key.state, id_text(key.public)) for key in keys]
    session.result({"home": str(home.root), "keys": [fields(key) for key in keys]}, table(("key", "is", "whose"), rows))
    if any(key.state == "replaced" for key in keys):
        session.say("a daemon that runs in this home uses its former key until it is started again")


def _passphrases(session: Session, file: Path | None, *, is_new: bool) -> list[str]:
    """The passphrase; of a file with a byte-order mark also what earlier releases took it for.

    Raises:
        InputError: nobody is there to ask, or one that is soon guessed.
    """
    if file is not None:
        with file.open("rb") as source:
            raw = source.read(PASSPHRASE_BYTES_MAX)
        found = ["".join(each.decode(errors="replace").splitlines()[:1]) for each in dict.fromkeys((unmarked(raw), raw))]
    elif session.json or not sys.stdin.isatty():
        raise InputError("nobody is there to ask for the passphrase", hint="give it in a file: --passphrase-file FILE")
    else:
        found = [typer.prompt("passphrase", hide_input=True, confirmation_prompt=is_new, err=True)]
    if is_new and len(found[0]) < PASSPHRASE_CHARS_MIN:
        raise InputError(
            f"a passphrase of {len(found[0])} characters is soon guessed",
            hint=f"at least {PASSPHRASE_CHARS_MIN}; some words that do not belong together are good",
        )
    return found
