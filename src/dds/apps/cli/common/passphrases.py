"""Reads the passphrase of a key backup from a file or the terminal.

A new one must be valid Unicode, and is normalized to NFC, so that the same words open the backup on any machine. Earlier
releases normalized nothing, and replaced every byte that was not UTF-8 by U+FFFD; restoring reads the file in that way too.
"""

from __future__ import annotations

import secrets
import sys
import unicodedata
from pathlib import Path
from typing import Final

import typer

from dds.apps.cli.common.session import Session
from dds.primitives.encoding import decode_text, detect_encoding
from dds.primitives.errors import InputError

PASSPHRASE_CHARS_MIN: Final = 10
PASSPHRASE_BYTES_MAX: Final = 4096
_LEGIBLE: Final = "abcdefghjkmnpqrstuvwxyz23456789"  # none that handwriting confuses with another: i, l, 1, o, 0
_GROUP_CHARS: Final = 4
_GROUPS: Final = 5  # 99 bits in all
LOST: Final = "\ufffd"
OTHER_ENCODING: Final = (
    "check the passphrase, that its file is UTF-8, and that the backup is complete. If an earlier release "
    "made the backup from a passphrase file that was not UTF-8, pass that file, or save the same words in its encoding again"
)
WEAK: Final = (
    "this backup's passphrase was not UTF-8, and an earlier release dropped its other characters, so different words open it "
    "too; make a new backup with 'dds key backup', and destroy every copy of this one"
)


def new_passphrase(session: Session, file: Path | None) -> str:
    """
    Raises:
        InputError: there is no terminal to ask; or the passphrase is not Unicode, too long, or easy to guess.
    """
    return checked_passphrase(_read(session, file, is_new=True), file)


def generated_passphrase() -> str:
    groups = ("".join(secrets.choice(_LEGIBLE) for _ in range(_GROUP_CHARS)) for _ in range(_GROUPS))
    return "-".join(groups)


def checked_passphrase(raw: bytes, file: Path | None = None) -> str:
    """A new passphrase from `file` or the terminal. Raises as `new_passphrase`."""
    where = "the passphrase from the terminal" if file is None else f"the passphrase in {file}"
    lines = raw.decode(detect_encoding(raw), "replace").splitlines()  # only the first must be text
    text = unicodedata.normalize("NFC", "".join(lines[:1]))
    if len(raw) == PASSPHRASE_BYTES_MAX and len(lines) == 1:
        raise InputError(f"a passphrase must have fewer than {PASSPHRASE_BYTES_MAX} bytes")
    if LOST in text or "\0" in text:
        decode_text(raw, where)  # names the cause
        raise InputError(f"{where} has lost characters, which show as U+FFFD", hint="type it again, in UTF-8")
    if len(text) < PASSPHRASE_CHARS_MIN:
        raise InputError(
            f"a passphrase of {len(text)} characters is too easy to guess",
            hint=f"use at least {PASSPHRASE_CHARS_MIN} characters; several unrelated words work well",
        )
    return text


def spellings(session: Session, file: Path | None) -> list[str]:
    """List the encodings of the passphrase that a backup may use, likeliest first. Each try takes a second.

    Raises:
        InputError: there is no terminal to ask.
    """
    raw = _read(session, file, is_new=False)
    text, as_bytes = (_first_line(raw.decode(encoding, "replace")) for encoding in (detect_encoding(raw), "utf-8"))
    return list(dict.fromkeys([unicodedata.normalize("NFC", text), text, unicodedata.normalize("NFD", text), as_bytes]))


def is_weak(spelling: str) -> bool:
    """Return whether decoding lost characters. In UTF-16 the first two are only the byte-order mark."""
    return LOST in (spelling[2:] if "\0" in spelling else spelling)


def _read(session: Session, file: Path | None, *, is_new: bool) -> bytes:
    if file is not None:
        with file.open("rb") as source:
            return source.read(PASSPHRASE_BYTES_MAX)
    if session.json or not sys.stdin.isatty():
        raise InputError(
            "cannot prompt for the passphrase without a terminal or with --json", hint="pass --passphrase-file FILE"
        )
    try:
        typed: str = typer.prompt("passphrase", hide_input=True, confirmation_prompt=is_new, err=True)
    except UnicodeDecodeError:
        raise InputError("the terminal did not send the passphrase as UTF-8", hint="pass --passphrase-file FILE") from None
    return typed.encode(errors="surrogateescape")


def _first_line(text: str) -> str:
    return "".join(text.splitlines()[:1])
