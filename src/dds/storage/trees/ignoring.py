"""Exclusion patterns for a directory walk, from the command line and from .ddsignore files.

Syntax and precedence follow .gitignore: the command line over the files, a file over those above it, a later pattern over an
earlier one. An excluded directory is never entered. `*` and `?` stand for characters, where Git counts bytes, and a letter with
an accent is the same in both of Unicode's forms, because a file that a pattern misses gets published.

Each entry is judged by itself, from the top down, as Git does it. The library pathspec matches full paths without their
ancestors, and so excludes every directory under the common patterns "*", "!*/", "!*.txt".

Source: gitignore(5); Git's wildmatch.c.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from dds import platforms
from dds.primitives.encoding import decode_text
from dds.primitives.errors import InputError
from dds.primitives.units import MIB

IGNORE_FILE: Final = b".ddsignore"
IGNORE_FILE_BYTES_MAX: Final = MIB
_NOTHING: Final = "(?!)"
_CLASSES: Final = {  # of ASCII, as in the C locale; inside square brackets
    "alnum": "a-zA-Z0-9",
    "alpha": "a-zA-Z",
    "blank": r" \t",
    "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9",
    "graph": r"\x21-\x7e",
    "lower": "a-z",
    "print": r"\x20-\x7e",
    "punct": r"\x21-\x2f\x3a-\x40\x5b-\x60\x7b-\x7e",
    "space": r"\s",
    "upper": "A-Z",
    "xdigit": "0-9a-fA-F",
}

Judge = Callable[[str, bool], bool]  # (name, is a directory) -> whether the entry is excluded


class Rule(NamedTuple):
    matches: Callable[[str], object]
    leaves_out: bool  # otherwise it re-includes what an earlier rule excludes
    is_for_directories: bool
    is_for_names: bool  # otherwise it matches paths relative to the pattern's directory


class Ignoring:
    """The patterns in force from the root of a tree down to the current directory."""

    def __init__(self, patterns: Sequence[str]) -> None:
        """
        Raises:
            InputError: a pattern that nothing can match.
        """
        self._first = tuple(_wanted_rule(pattern) for pattern in patterns)
        self._way: list[tuple[str, tuple[Rule, ...]]] = []  # each directory's name, and the rules of its file

    def enter(self, name: str, ignore_file: str) -> Judge | None:
        """Enter a directory. Returns None if none of its entries can be excluded."""
        self._way.append((_composed(name), parse_rules(ignore_file.split("\n")) if ignore_file else ()))
        sets = [(self._from(at), rules) for at, (_, rules) in enumerate(self._way) if rules]
        sets.reverse()
        if self._first:
            sets.insert(0, (self._from(0), self._first))
        return (lambda name, is_directory: _is_left_out(sets, _composed(name), is_directory)) if sets else None

    def _from(self, level: int) -> str:
        """Return the path from a directory to the innermost one."""
        return "".join(f"{name}/" for name, _ in self._way[level + 1 :])

    def leave(self) -> None:
        self._way.pop()

    def copy(self) -> Ignoring:
        made = Ignoring(())
        made._first, made._way = self._first, list(self._way)
        return made


def _is_left_out(sets: Sequence[tuple[str, tuple[Rule, ...]]], name: str, is_directory: bool) -> bool:
    for above, rules in sets:
        for rule in reversed(rules):
            if (is_directory or not rule.is_for_directories) and rule.matches(name if rule.is_for_names else above + name):
                return rule.leaves_out
    return False


def _composed(text: str) -> str:
    return unicodedata.normalize("NFC", text)


def patterns_text(raw: bytes, where: str) -> str:
    """Decode a .ddsignore file.

    Raises:
        InputError: it is too large, or not text.
    """
    if len(raw) > IGNORE_FILE_BYTES_MAX:
        raise InputError(f"{where} has more than {IGNORE_FILE_BYTES_MAX} bytes")
    text = platforms.fsdecode(decode_text(raw, where).encode())  # as the names are
    return text if "\n" in text else text.replace("\r", "\n")  # else it may be part of a name: a Mac's "Icon\r"


def parse_rules(lines: Iterable[str]) -> tuple[Rule, ...]:
    """Parse a file's patterns. Those that cannot match anything are skipped, as in Git."""
    kept = [line.removesuffix("\r") for line in lines]
    return tuple(rule for line in kept if line and not line.startswith("#") and (rule := _rule(line)) is not None)


def unusable_lines(text: str) -> list[str]:
    """Problems of a .ddsignore. Git skips such patterns silently, but here the files that they were meant for get published."""
    problems = []
    for line in dict.fromkeys(line.removesuffix("\r") for line in text.split("\n")):
        if not line.strip() or line.startswith("#"):
            continue
        if _rule(line) is None:
            problems.append(f"the pattern '{line[:80]}' is invalid and matches nothing")
        elif re.search(r"\\\w", line):
            problems.append(f"in '{line[:80]}' the backslash is an escape; separate directories with /")
        elif line.startswith(("./", " ", "\t")) or re.search(r"\s#", line):
            problems.append(f"'{line[:80]}' is matched literally, with any leading ./ or space and trailing comment")
    return problems


def typed_rule(pattern: str) -> Rule | None:
    """Parse a pattern from the command line, where "#" does not start a comment. None if it is invalid."""
    return None if "\0" in pattern else _rule("\\" + pattern if pattern.startswith("#") else pattern)


def _wanted_rule(pattern: str) -> Rule:
    if (found := typed_rule(pattern)) is None:
        raise InputError(
            f"not a pattern: {pattern[:80]!r}", hint="the syntax is that of .gitignore, for example '*.tmp' or build/"
        )
    return found


def _rule(line: str) -> Rule | None:
    text = re.sub(r"(?<!\\) +$", "", _composed(line))
    leaves_out = not text.startswith("!")
    text = text if leaves_out else text[1:]
    is_for_directories = text.endswith("/")
    text = text.removesuffix("/")
    is_for_names = "/" not in text
    expression = _expression(text.removeprefix("/"))
    if not text or _NOTHING in expression:
        return None
    return Rule(re.compile(expression, re.DOTALL).fullmatch, leaves_out, is_for_directories, is_for_names)


def _expression(glob: str) -> str:
    """Translate a pattern into a regular expression for a full path."""
    made, at = [], 0
    while at < len(glob):
        here = glob[at]
        at += 1
        if here == "*":
            start = at - 1
            while glob[at : at + 1] == "*":
                at += 1
            is_deep = at - start > 1 and glob[start - 1 : start] in ("", "/") and glob[at : at + 1] in ("", "/")
            if is_deep and at < len(glob):
                made.append("(?:.*/)?")
                at += 1
            else:
                made.append(".*" if is_deep else "[^/]*")
        elif here == "?":
            made.append("[^/]")
        elif here == "[":
            part, at = _bracket(glob, at)
            made.append(part)
        elif here == "\\":
            made.append(re.escape(glob[at]) if at < len(glob) else _NOTHING)
            at += 1
        else:
            made.append(re.escape(here))
    return "".join(made)


def _bracket(glob: str, at: int) -> tuple[str, int]:
    """Translate a bracket expression, starting after its "[", and return it with the position after it."""
    is_not = glob[at : at + 1] in ("!", "^")
    at += is_not
    parts: list[str] = []
    first = at
    while at < len(glob) and (glob[at] != "]" or at == first):
        if (named := re.compile(r"\[:([a-z]*):\]").match(glob, at)) is not None:
            if named[1] not in _CLASSES:
                return _NOTHING, len(glob)
            parts.append(_CLASSES[named[1]])
            at = named.end()
            continue
        low, at = _member(glob, at)
        if glob[at : at + 1] == "-" and glob[at + 1 : at + 2] not in ("", "]"):
            high, at = _member(glob, at + 1)
            parts += [f"{re.escape(low)}-{re.escape(high)}"] if low <= high else []
        else:
            parts.append(re.escape(low))
    if at >= len(glob):
        return _NOTHING, at  # never closed
    if not parts:
        return "[^/]" if is_not else _NOTHING, at + 1
    return f"(?!/)[{'^' * is_not}{''.join(parts)}]", at + 1


def _member(glob: str, at: int) -> tuple[str, int]:
    at += glob[at] == "\\" and at + 1 < len(glob)
    return glob[at], at + 1
