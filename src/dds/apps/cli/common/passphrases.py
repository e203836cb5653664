"""Reads the passphrase of a key backup from a file or the terminal.

A new one must be valid Unicode, and is normalized to NFC, so that the same words open the backup on any machine. Earlier
releases normalized nothing, and replaced every byte that was not UTF-8 by U+FFFD; restoring tries those spellings too.
"""

from __future__ import annotations

import secrets
import sys
import unicodedata
from pathlib import Path
from typing import Final

import typer

from dds.apps.cli.common.session import Session
from dds.primitives.edited import unmarked
from dds.primitives.errors import InputError

PASSPHRASE_CHARS_MIN: Final = 10
PASSPHRASE_BYTES_MAX: Final = 4096
_LEGIBLE: Final = "abcdefghjkmnpqrstuvwxyz23456789"  # none that handwriting confuses with another: i, l, 1, o, 0
_GROUP_CHARS: Final = 4
_GROUPS: Final = 5  # 99 bits in all
LOST: Final = "\ufffd"
_CODE_PAGES: Final = ("cp1252", "cp1251", "cp1250", "cp1253", "cp1254", "cp1255", "cp1256", "cp932", "gbk", "cp949", "cp950")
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
    text = unicodedata.normalize("NFC", _first_line(unmarked(raw).decode(errors="replace")))
    if LOST in text or "\0" in text:
        if file is None:
            raise InputError("the terminal did not send the passphrase as UTF-8", hint="set it to UTF-8, or use ASCII")
        raise InputError(f"the passphrase in {file} is not UTF-8", hint="save the file as UTF-8 in your editor")
    if len(raw) == PASSPHRASE_BYTES_MAX and len(unmarked(raw).splitlines()) == 1:
        raise InputError(f"a passphrase must have fewer than {PASSPHRASE_BYTES_MAX} bytes")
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
    text, with_mark = (_first_line(each.decode(errors="replace")) for each in (unmarked(raw), raw))
    composed = unicodedata.normalize("NFC", text)
    found = [composed, text, unicodedata.normalize("NFD", text), with_mark]
    if not composed.isascii() and LOST not in composed:
        found += [lossy for page in _CODE_PAGES if (lossy := _as_saved_in(page, composed))]
    return list(dict.fromkeys(found))


def is_weak(spelling: str) -> bool:
    """Return whether decoding lost characters. In UTF-16 the first two are only the byte-order mark."""
    return LOST in (spelling[2:] if "\0" in spelling else spelling)


def _as_saved_in(page: str, text: str) -> str:
    """Return how an earlier release read a file in this encoding; empty if the encoding cannot hold the text."""
    try:
        return _first_line(text.encode(page).decode(errors="replace"))
    except UnicodeError:
        return ""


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
