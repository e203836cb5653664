"""Reads a backup's --exclude-file, and translates its lines into patterns for the source's root.

Lines are read as restic reads them, and mean what they would after --exclude. A .ddsignore within the source keeps the meaning
that it has for a put: applied to the whole source, its patterns would drop unrelated files.
Source: docs/manual/backups.md, "Leaving files out".
"""

from __future__ import annotations

import os
import re
import stat
from pathlib import Path
from typing import Final

from dds import platforms
from dds.primitives.errors import InputError
from dds.primitives.text import printable
from dds.storage.trees.ignoring import IGNORE_FILE, IGNORE_FILE_BYTES_MAX, patterns_text, typed_rule
from dds.storage.trees.named_path import own_descriptor, status_of
from dds.storage.trees.pattern_check import literal_pattern
from dds.storage.trees.typed_patterns import as_meant

_VARIABLE: Final = re.compile(r"\$\$|\$(\w+)|\$\{(\w+)}|%(\w+)%")


def recorded_path(file: str, root: Path) -> bytes:
    """Relative to the source if the file is within it, so that it is found wherever the source is restored."""
    whole = Path(os.path.abspath(os.path.expanduser(file)))
    for path, base in (
        (whole, os.path.abspath(root)),
        (Path(os.path.realpath(whole.parent), whole.name), os.path.realpath(root)),
    ):
        if path.parent.is_relative_to(base):
            return os.fsencode(path.relative_to(base).as_posix())
    return os.fsencode(whole)


def read_patterns(recorded: bytes, root: Path) -> tuple[list[str], list[str]]:
    """Return the patterns in the syntax of .gitignore, and the lines that are invalid.

    Raises:
        InputError: the file cannot be read, or is not plain text.
    """
    relative = Path(os.fsdecode(recorded))
    path = root / relative
    if own_descriptor(path) is not None or not stat.S_ISREG(status_of(path).st_mode):
        raise InputError(f"{path} is not a regular file", hint="save the patterns in one: every later run reads them again")
    is_gits = relative.name == IGNORE_FILE.decode() and not relative.is_absolute()
    lines = pattern_lines(path, is_gits=is_gits)
    meant = {line: [line] if is_gits else as_meant([line], root) for line in lines}
    patterns = [
        each for line in lines for each in meant[line] if typed_rule(each) and (is_gits or not _is_elsewhere(line, each, root))
    ]
    if is_gits:
        patterns = [_below(relative.parent, each) for each in patterns]
    return patterns, [printable(line) for line in meant if not any(map(typed_rule, meant[line]))]


def _is_elsewhere(line: str, reading: str, root: Path) -> bool:
    """Whether a line that means one of the system's folders is read as its namesake in the source: /dev is not ~/dev."""
    names = [name for name in line.split("/") if name]
    is_literal = line.startswith("/") and names == [name for name in reading.split("/") if name]
    return is_literal and bool(names) and os.path.realpath(root) != "/" and os.path.lexists(f"/{names[0]}")


def pattern_lines(path: Path, *, is_gits: bool = False) -> list[str]:
    """The lines that are patterns. Raises as `read_patterns`."""
    try:
        with path.open("rb") as file:
            text = patterns_text(file.read(IGNORE_FILE_BYTES_MAX + 1), str(path))
    except OSError as error:
        raise InputError(f"cannot read {path}: {error.strerror}", path=str(path)) from None
    if text.startswith("{\\rtf"):
        raise InputError(f"{path} is rich text", hint="save it as plain text")
    lines = [line.removesuffix("\r") if is_gits else _expanded(line.strip()) for line in text.split("\n")]
    return [line for line in lines if line.strip() and not line.startswith("#")]


def _expanded(line: str) -> str:
    """A variable without a value stays as it is, or $UNSET/* would exclude everything."""

    def value(found: re.Match[str]) -> str:
        if found[0] == "$$":
            return "$"
        return ((found[3] is None or platforms.IS_WINDOWS) and os.environ.get(found[1] or found[2] or found[3])) or found[0]

    return _VARIABLE.sub(value, line)


def _below(directory: Path, line: str) -> str:
    """A line of that directory's .ddsignore, as a pattern for the root."""
    sign = "!" if line.startswith("!") else ""
    text = line.removeprefix(sign)
    is_anchored = "/" in text.rstrip(" ").removesuffix("/")
    way = "".join(f"/{literal_pattern(name)}" for name in directory.parts)
    return f"{sign}{way}/{text.removeprefix('/') if is_anchored else '**/' + text}"
