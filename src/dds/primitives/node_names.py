"""The names that operators give their nodes, and the one way to show a node to people.

A name is a stranger's text, and anybody can take any name. So a label begins with what identifies the node, and ends with the
name in quotes, which no name contains. Source: docs/spec/ledger.md, "Names of nodes".
"""

from __future__ import annotations

import re
import unicodedata
from typing import Final

from dds.primitives.errors import InputError
from dds.primitives.ids import SHORT_ID_CHARS, id_text, short_id

NAME_CHARS_MAX: Final = 32  # code points; part of the ledger's rules
MARKS_IN_ROW_MAX: Final = 4  # combining characters; more of them would cover the lines above and below
_PUNCTUATION: Final = " -_.'\u2019"
_JOINERS: Final = "\u200c\u200d"  # Persian and Indic scripts need them within words
_INVISIBLE: Final = re.compile("[\u034f\u115f\u1160\u17b4\u17b5\u3164\uffa0]")  # though they count as letters or marks
_QUOTE_LIKE: Final = re.compile("[\u02ba\u02ee]|['\u2019\u02b9\u02bb\u02bc]{2}")
_NUMBER_LIKE: Final = re.compile(r"^node \d", re.IGNORECASE)
_ID_LIKE: Final = re.compile(rf"[A-Za-z2-7]{{{SHORT_ID_CHARS},}}")


def node_label(node_id: bytes, name: str | None = None, number: int | None = None, *, whole: bool = False) -> str:
    """`k3j2h4k5j6h7 "attic"`, or with its number on the ledger `node 3 (k3j2h4k5j6h7) "attic"`. `whole`: the whole NodeID."""
    identifier = id_text(node_id) if whole else short_id(node_id)
    return with_name(identifier if number is None else f"node {number} ({identifier})", name)


def with_name(identified: str, name: str | None) -> str:
    """Append a node's name to text that identifies the node."""
    return f'{identified} "{name}"' if name and is_name(name) else identified


def is_name(text: str) -> bool:
    """Whether this may be shown as a name. The ledger checks only the length, so every reader asks this."""
    return text == _tidied(text) and not _problem(text)


def is_same_name(one: str, other: str) -> bool:
    """Case and the form of an apostrophe do not count."""
    return _folded(one) == _folded(other)


def checked_name(text: str) -> str:
    """A typed name, as it is published. An empty text stays empty: no name.

    Raises:
        InputError: it cannot be a name.
    """
    name = _tidied(text)
    if name and (problem := _problem(name)):
        raise InputError(
            f"{text[: 2 * NAME_CHARS_MAX]!r} cannot be a node's name: {problem}",
            hint=f"use up to {NAME_CHARS_MAX} letters, digits, spaces and - _ . ' as in: Zoë's attic",
        )
    return name


def _tidied(text: str) -> str:
    return re.sub(" +", " ", unicodedata.normalize("NFC", text)).strip(" ")


def _folded(name: str) -> str:
    return unicodedata.normalize("NFKC", _tidied(name)).casefold().replace("\u2019", "'")


def _problem(name: str) -> str:
    if len(name) > NAME_CHARS_MAX:
        return f"it has {len(name):,} characters"
    kinds = "".join(map(_kind, name))
    if "?" in kinds:
        return f"it contains {name[kinds.index('?')]!r}"
    if "L" not in kinds:
        return "it has no letter, so it could be taken for a node's number"
    if kinds[0] not in "LN":
        return "it must begin with a letter or a digit"
    if "M" * (MARKS_IN_ROW_MAX + 1) in kinds.replace("J", "M") or re.search("[^LM]J", kinds):
        return "it has too many accents or invisible characters"
    plain = unicodedata.normalize("NFKC", name)
    if _QUOTE_LIKE.search(plain):
        return "it contains what looks like a quotation mark"
    if _NUMBER_LIKE.search(plain):
        return "it could be taken for a node's number"
    for word in _ID_LIKE.findall(plain):
        if not word.isalpha() or word.islower() or word.isupper():
            return f"{word} could be taken for a NodeID; divide it with a space or a hyphen"
    return ""


def _kind(char: str) -> str:
    """Letter, Mark, Number, Joiner or Punctuation; `?` if no name has it."""
    category = unicodedata.category(char)
    if _INVISIBLE.match(char):
        return "?"
    if category[0] == "L" or category in ("Mn", "Mc", "Nd"):
        return category[0]
    return "J" if char in _JOINERS else "P" if char in _PUNCTUATION else "?"
