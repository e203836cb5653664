"""What the patterns of --exclude were meant to say.

People type a pattern as they would a path, and shells complete and quote it in their own ways. So besides its meaning in
.gitignore (ignoring.py), a pattern has the meaning of that path. Source: docs/manual/storing.md, "Leaving files out".
"""

from __future__ import annotations

import os
import re
import unicodedata
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Final

from dds.storage.trees.ignoring import typed_rule

_QUOTES: Final = "'\"‘’“”"
# A backslash is only an escape before a space or "]", and at the start of a name before a character that needs one.
_SEPARATOR: Final = re.compile(r"(?<=[^/])\\(?![ \]])|\\(?=\w)")
_INVISIBLE: Final = re.compile("[\x1a\u200b\u200e\u200f\u202a-\u202e\u2060\ufeff]")
_DECORATION: Final = re.compile(r"^(--exclude[= ]|- )|\s(#|//).*")  # a pasted option, rsync's sign, a trailing comment


def as_meant(patterns: Sequence[str], root: Path) -> tuple[str, ...]:
    """Translate typed patterns into .gitignore's, relative to `root`. The current directory plays no part."""
    return tuple(reading for pattern in patterns for reading in readings(pattern, root))


def readings(pattern: str, root: Path, aliases: Sequence[Path] = (), stored: Collection[str] = ()) -> list[str]:
    """For a get, `root` is the destination, `aliases` are that folder's other paths, and `stored` its coming entries."""
    text = pattern.strip()
    if len(text) > 2 and text[0] in _QUOTES and text[-1] in _QUOTES:
        text = text[1:-1]
    elif re.fullmatch(r'[^"]*[^"*]"', text):  # Windows passes "my files\" on as: my files"
        text = text[:-1] + "/"
    sign = "!" if text.startswith("!") else ""
    paths = list(_from_root(_SEPARATOR.sub("/", text.removeprefix(sign)), root, aliases, stored))
    paths += [re.sub(r"(?<!\\)\[(?!\[])(?=.*])", "[[]", path) for path in paths]  # a name such as "photos [2024]"
    found = dict.fromkeys([pattern, *(sign + path for path in paths)])
    return [each for each in found if typed_rule(each)] or [pattern]  # `Ignoring` refuses an invalid one


def _from_root(path: str, root: Path, aliases: Sequence[Path], stored: Collection[str]) -> Iterator[str]:
    """Read `path` as starting at the root; and as leading to the root first, unless it starts with one of its entries."""
    if path.startswith("~/"):
        path = Path(os.path.expanduser("~")).as_posix() + path[1:]
    names, end = [name for name in path.split("/") if name not in ("", ".")], "/" if path.endswith("/") else ""
    if not names:
        return
    yield ("/" if path.startswith(("/", "./")) else "") + "/".join(names) + end
    is_relative = names[0] != ".." and not names[0].endswith(":") and not path.startswith("/")
    if is_relative and (names[0] in stored or os.path.lexists(root / names[0])):
        return
    while names[:1] == [".."]:
        del names[0]
    for whole in (os.path.abspath(root), os.path.realpath(root), *map(str, aliases)):
        way = [folded(name) for name in Path(whole).as_posix().split("/") if name]
        for count in [len(way)] if path.startswith("/") else range(len(way), 0, -1):
            if count < len(names) and [*map(folded, names[:count])] == way[-count:]:
                yield "/" + "/".join(names[count:]) + end
                return


def folded(text: str) -> str:
    return unicodedata.normalize("NFC", text).lower()


def guesses(pattern: str, root: Path) -> list[str]:
    """Its readings, and what it would say in the syntax of other tools. These only ever report a miss."""
    text = _DECORATION.sub("", _INVISIBLE.sub("", pattern).replace("\u00a0", " ").strip())
    if text.startswith("!"):
        return []
    if braces := re.fullmatch(r"([^{]*)\{([^}]*)}(.*)", text):
        parts = [braces[1] + each.strip() + braces[3] for each in braces[2].split(",")]
    elif all(re.search(r"[./]", word) for word in text.split()):  # else the spaces are within a name
        parts = re.split(r"[,;|\s]+", text)
    else:
        parts = re.split(r"[,;|]", text)
    found = [reading for each in dict.fromkeys([pattern, text, *parts]) if each.strip() for reading in readings(each, root)]
    # A whole path from before the directory was moved, or from another machine.
    moved = rf"(?i)(?:[/~$%]|\w+:)(?:.*?/)?{re.escape(os.path.basename(os.path.abspath(root)))}(/.+)"
    for each in list(found):
        if (below := re.fullmatch(moved, each)) and not os.path.lexists(root / each.lstrip("/").partition("/")[0]):
            found.append(below[1])
    return list(dict.fromkeys(found))
