"""Gets the root for one command: from the backup, or from a home that is not protected. It is never written to a file."""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.passphrases import OTHER_ENCODING, WEAK, is_weak, spellings
from dds.apps.cli.common.session import Session
from dds.primitives.errors import InputError

if TYPE_CHECKING:
    from dds.primitives.keys import SigningKey
    from dds.storage.homes.key_backup import Backup

ATTEMPTS_MAX: Final = 3  # to type a passphrase

PassphraseOption = Annotated[
    Path | None,
    typer.Option(
        "--passphrase-file", metavar="FILE", help="Read the passphrase from the first line of FILE. [default: prompt for it]"
    ),
]
BackupOption = Annotated[Path | None, typer.Option("--backup", metavar="FILE", help="The key backup that holds the root.")]


def read_backup(session: Session, file: Path, passphrase_file: Path | None) -> Backup:
    from dds.storage.homes.key_backup import open_backup

    if not file.is_file():
        raise InputError(f"{file} does not exist or is not a file")
    for attempt in count(1):
        typed = spellings(session, passphrase_file)
        try:
            backup = open_backup(file, typed)
            break
        except InputError as error:
            if passphrase_file is not None or attempt == ATTEMPTS_MAX:
                if typed[0].isascii():
                    raise
                raise InputError(error.message, hint=OTHER_ENCODING) from None
            replace(session, quiet=False).say(f"{error.message}; try again")
    if is_weak(backup.passphrase):
        replace(session, quiet=False).say(f"warning: {WEAK}")
    return backup


def root_key(session: Session, file: Path | None, passphrase_file: Path | None, *, forgets: bool = False) -> SigningKey:
    """A home without a network gets the backup's. `forgets`: delete the home's copy of the passphrase, now that it is given."""
    from dds.storage.homes.backup_note import forget_passphrase, read_backup_note
    from dds.storage.homes.working_key import working_key_of

    home = session.open_home(create=True)
    info = working_key_of(home)
    if file is None:
        if info is not None or not home.identity_file.exists():
            note = read_backup_note(home)
            where = "" if note is None else f"; your key backup was written to {note.file}"
            raise InputError("this needs the root key, which is not in this home", hint=f"pass --backup FILE{where}")
        return home.identity()
    backup = read_backup(session, file, passphrase_file)
    root = backup.identity
    if root is None or (info is not None and info.root != root.public):
        raise InputError(f"{file} does not hold this home's root key", hint="use the backup that 'dds key protect' was given")
    if not home.config_file.exists():
        home.expect_identity()
    backup.connect(home)
    if forgets:
        forget_passphrase(home, backup.passphrase)
    return root
