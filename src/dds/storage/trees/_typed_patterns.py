"""What the patterns of --exclude were meant to say, and whether they hit anything.

People type a pattern as they would a path, and shells complete and quote it in their own ways. So besides its meaning in
.gitignore (ignoring.py), a pattern has the meaning of that path. Source: docs/manual/storing.md, "Leaving files out".
"""

from __future__ import annotations

import os
import re
import unicodedata
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from dds.primitives.text import printable
from dds.storage.trees.caveats import Tally
from dds.storage.trees.ignoring import Rule, typed_rule

_QUOTES: Final = "'\"‘’“”"
# A backslash is only an escape before a space or "]", and at the start of a name before a character that needs one.
_SEPARATOR: Final = re.compile(r"(?<=[^/])\\(?![ \]])|\\(?=\w)")


def as_meant(patterns: Sequence[str], root: Path) -> tuple[str, ...]:
    """Translate typed patterns into .gitignore's, relative to `root`. The current directory plays no part."""
    return tuple(reading for pattern in patterns for reading in _readings(pattern, root))


def _readings(pattern: str, root: Path) -> list[str]:
    text = pattern.strip()
    if len(text) > 2 and text[0] in _QUOTES and text[-1] in _QUOTES:
        text = text[1:-1]
    elif re.fullmatch(r'[^"]*[^"*]"', text):  # Windows passes "my files\" on as: my files"
        text = text[:-1] + "/"
    sign = "!" if text.startswith("!") else ""
    paths = list(_from_root(_SEPARATOR.sub("/", text.removeprefix(sign)), root))
    paths += [re.sub(r"(?<!\\)\[(?!\[])(?=.*])", "[[]", path) for path in paths]  # a name such as "photos [2024]"
    found = dict.fromkeys([pattern, *(sign + path for path in paths)])
    return [each for each in found if typed_rule(each)] or [pattern]  # `Ignoring` refuses an invalid one


def _from_root(path: str, root: Path) -> Iterator[str]:
    """Read `path` as starting at the root; and as leading to the root first, unless it starts with one of its entries."""
    if path.startswith("~/"):
        path = Path(os.path.expanduser("~")).as_posix() + path[1:]
    names, end = [name for name in path.split("/") if name not in ("", ".")], "/" if path.endswith("/") else ""
    if not names:
        return
    yield ("/" if path.startswith(("/", "./")) else "") + "/".join(names) + end
    if names[0] != ".." and not names[0].endswith(":") and not path.startswith("/") and os.path.lexists(root / names[0]):
        return
    while names[:1] == [".."]:
        del names[0]
    for whole in (os.path.abspath(root), os.path.realpath(root)):
        way = [_folded(name) for name in Path(whole).as_posix().split("/") if name]
        for count in [len(way)] if path.startswith("/") else range(len(way), 0, -1):
            if count < len(names) and [*map(_folded, names[:count])] == way[-count:]:
                yield "/" + "/".join(names[count:]) + end
                return


def _folded(text: str) -> str:
    return unicodedata.normalize("NFC", text).lower()


def _matches(rules: Sequence[Rule], path: str, is_directory: bool) -> Rule | None:
    name = path.rpartition("/")[2]
    usable = (rule for rule in reversed(rules) if is_directory or not rule.is_for_directories)
    return next((rule for rule in usable if rule.matches(name if rule.is_for_names else path)), None)


@dataclass(slots=True)
class _Use:
    pattern: str
    rules: list[Rule]
    folded: list[Rule]
    has_matched: bool = False
    other_case: Tally = field(default_factory=Tally)  # stored entries that it would have left out


@dataclass(frozen=True, slots=True)
class Miss:
    """A pattern that may not do what was meant."""

    message: str
    remedy: str = ""  # set if it matches nothing, and was plainly aimed at something that would be stored


class PatternUse:
    """Watches the entries of one walk."""

    def __init__(self, patterns: Sequence[str], root: Path) -> None:
        self._root, self._uses = root, list[_Use]()
        for pattern in patterns:
            readings = _readings(pattern, root)
            has_case = re.search(r"\[.*[A-Za-z].*]", pattern)  # as [A-Z]*, which asks for one
            folded = [rule for each in readings if not has_case and (rule := typed_rule(_folded(each))) and rule.leaves_out]
            self._uses.append(_Use(pattern, [rule for each in readings if (rule := typed_rule(each))], folded))

    def see(self, entry: bytes, is_directory: bool, is_stored: bool) -> None:
        """`entry` is a path from the root."""
        path = unicodedata.normalize("NFC", os.fsdecode(entry))
        matched = [use for use in self._uses if _matches(use.rules, path, is_directory)]
        for use in matched:
            use.has_matched = True
        for use in self._uses if is_stored and not matched else ():
            if _matches(use.folded, path.lower(), is_directory):
                use.other_case.add(entry)

    def misses(self) -> Iterator[Miss]:
        root, own = printable(str(self._root)), unicodedata.normalize("NFC", self._root.as_posix()).lstrip("/")
        rules = [rule for use in self._uses for rule in use.rules]
        on_root = _matches(rules, own, self._root.is_dir()) if self._root.name not in ("", "..") else None
        for use in self._uses:
            what = f"--exclude {printable(use.pattern[:80])}"
            if use.other_case.count:
                remedy = "" if use.has_matched else "correct the pattern; or, to publish such an entry, add --exclude '!NAME'"
                yield Miss(f"{what} does not leave out {use.other_case} in {root}: the letter case differs", remedy)
            elif use.has_matched:
                continue
            elif on_root is not None and on_root.leaves_out and on_root in use.rules:
                yield Miss(f"{what} matches {root} itself, but applies only inside a directory", "omit the path or the pattern")
            else:
                yield Miss(f"{what} matches nothing to store in {root}")
