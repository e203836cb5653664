"""Decodes the text files that people write: UTF-8, or what a byte-order mark names. A legacy code page is never guessed."""

from __future__ import annotations

import codecs
import re
from typing import Final

from dds.primitives.errors import DDSError, InputError

_MARKS: Final = {  # UTF-32's begins like UTF-16's
    "utf-32": (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE),
    "utf-16": (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE),
}
_INVISIBLE: Final = re.compile("[\0\x1a\u200b\u200e\u200f\u2060\ufeff]|\udcff\udcfe|\udcfe\udcff")
_HINT: Final = "save all of it as UTF-8"


def detect_encoding(start: bytes) -> str:
    """The codec for a file with these first four bytes. It drops the byte-order mark."""
    return next((name for name, marks in _MARKS.items() if start.startswith(marks)), "utf-8-sig")


def decode_text(raw: bytes, where: str, error: type[DDSError] = InputError) -> str:
    """Raises `error`, which names the first line that cannot be read."""
    encoding = detect_encoding(raw)
    try:
        text = raw.decode(encoding)
    except UnicodeDecodeError as fault:
        line = fault.object[: fault.start].decode(encoding, "replace").count("\n") + 1
        cause = f"the byte 0x{fault.object[fault.start]:02x} is not {encoding.removesuffix('-sig').upper()}"
        raise error(f"{where}: line {line}: {cause}", hint=_HINT, line=line) from None
    if "\0" in text:
        raise error(f"{where} has zero bytes, like UTF-16 without a byte-order mark", hint=_HINT)
    return text


def decode_list(raw: bytes) -> str:
    """For denylists and a published site's rules, where one bad line must not disable the others. Never fails.

    Undecodable bytes become surrogates. Zero bytes and invisible marks are removed, so ASCII survives PowerShell's `>>`, which
    appends UTF-16 to any file.
    """
    encoding = detect_encoding(raw)
    text = raw.decode(encoding, "surrogateescape" if encoding == "utf-8-sig" else "replace")
    return re.sub(r"\r\n?", "\n", _INVISIBLE.sub("", text))
