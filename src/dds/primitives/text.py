"""Escapes untrusted text for display in a terminal.

Escapes control characters (including ESC and C1), bidirectional controls, invisible characters and line breaks. Letters,
symbols and spaces of every script are kept, as are the joiners that some scripts and emoji need. JSON output is exact and not
escaped this way.

Source: Unicode Standard Annex 44, "General_Category Values"; Annex 9 for the bidirectional controls.
"""

from __future__ import annotations

import unicodedata
from typing import Final

_ESCAPED: Final = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
_JOINERS: Final = "\u200c\u200d"
_BYTES: Final = range(0xDC80, 0xDD00)  # how Python holds bytes of a name that are not UTF-8


def printable(text: str) -> str:
    """`text` on one line, without anything that could control a terminal; bytes that are not UTF-8 show as `\\xff`."""
    return text if text.isprintable() else "".join(map(_shown, text))


def valid_name(name: str) -> str:
    """A file's name as text that can be stored: bytes that are not UTF-8 become `\\xff`, as `printable` shows them."""
    return "".join(_shown(char) if unicodedata.category(char) == "Cs" else char for char in name)


def and_more(first: str, count: int) -> str:
    """Name `count` things by the first: `a.txt and 2 more`."""
    return first if count == 1 else f"{first} and {count - 1:,} more"


def counted(count: int, noun: str) -> str:
    """`1 node`, `1,200 nodes`."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def printable_lines(text: str) -> str:
    """The same for text of several lines."""
    return "\n".join(map(printable, text.split("\n")))


def _shown(char: str) -> str:
    if char in _JOINERS or unicodedata.category(char) not in _ESCAPED:
        return char
    if ord(char) in _BYTES:
        return f"\\x{ord(char) - 0xDC00:02x}"
    return char.encode("unicode_escape").decode("ascii")
