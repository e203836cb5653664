"""Where a home's last key backup was written: the file `key-backup.json`. Source: docs/manual/keys.md.

A passphrase that DDS has generated is kept there too, until its owner has typed it back. Forgetting it earlier could lose
the root for good. Meanwhile the home and the file together give the root, so the home gets no working key.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

import msgspec

from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import Home
from dds.storage.homes.working_key import working_key_of

NOTE_FILE: Final = "key-backup.json"


class BackupNote(msgspec.Struct, frozen=True):
    root: bytes  # the public key of the identity in it
    raw_path: bytes  # absolute, as the file system spells it
    passphrase: str = ""  # while it is set, the backup may exist only on this machine
    is_uncopied: bool = False  # likewise: `dds setup` has written it, and its owner has not confirmed a copy
    is_unasked: bool = False  # `dds key backup` has written it. As with `is_uncopied`, but scripts may go on storing

    @property
    def is_only_here(self) -> bool:
        return bool(self.passphrase) or self.is_uncopied

    @property
    def lacks_copy(self) -> bool:
        """DDS cannot see copies, so only the owner's word settles this."""
        return self.is_uncopied or self.is_unasked

    @property
    def file(self) -> Path:
        return Path(os.fsdecode(self.raw_path))

    def __repr__(self) -> str:
        return f"BackupNote({self.file})"


def read_backup_note(home: Home) -> BackupNote | None:
    """None also if the note is unreadable, or about an identity that the home no longer has."""
    try:
        note = msgspec.json.decode((home.root / NOTE_FILE).read_bytes(), type=BackupNote)
    except OSError, msgspec.DecodeError:
        return None
    if not home.identity_file.exists():
        return None
    info = working_key_of(home)
    return note if note.root == (home.identity().public if info is None else info.root) else None


def write_backup_note(home: Home, note: BackupNote) -> None:
    """Raises ConfigError."""
    write_atomic(home.root / NOTE_FILE, msgspec.json.encode(note))


def keeps_passphrase(home: Home) -> bool:
    """Whether the passphrase of the key backup is on this disk, and perhaps nowhere else."""
    return (note := read_backup_note(home)) is not None and bool(note.passphrase)


def is_only_here(home: Home) -> bool:
    """Whether the key backup may be lost with this machine, as far as that is known."""
    return (note := read_backup_note(home)) is not None and note.is_only_here


def confirm_copy(home: Home) -> None:
    """Record the owner's word that the last backup is on another machine too. Raises ConfigError."""
    if (note := read_backup_note(home)) is not None and note.lacks_copy:
        write_backup_note(home, msgspec.structs.replace(note, is_uncopied=False, is_unasked=False))


def forget_passphrase(home: Home, typed: str) -> bool:
    """Delete the kept passphrase if its owner has typed it; returns whether so. Raises ConfigError, StorageError."""
    if (note := read_backup_note(home)) is None or not typed or typed != note.passphrase:
        return False
    with disk_errors(f"cleaning {home.root}"):
        for leftover in home.root.glob(f".{NOTE_FILE}.*"):  # of a killed write
            leftover.unlink()
    write_backup_note(home, msgspec.structs.replace(note, passphrase=""))
    return True
