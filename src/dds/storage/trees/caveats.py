"""Warnings collected during a walk (walk.py): what is left out of the content, and what will not work once it is stored."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.content.header_rules import HEADERS_NAME, parse_headers
from dds.content.names import name_text
from dds.content.redirect_rules import parse_rules
from dds.primitives.text import printable

EXAMPLES_MAX: Final = 3  # per kind
WELL_KNOWN: Final = b".well-known"
HEADERS_FILE: Final = HEADERS_NAME
SITE_PROBLEMS_MAX: Final = 30  # lines of one file


@dataclass(slots=True)
class Tally:
    """A count with examples: the shortest, so that they do not depend on the order of a directory."""

    count: int = 0
    examples: list[bytes] = field(default_factory=list)

    def add(self, path: bytes) -> None:
        self.count += 1
        self.examples = sorted([*self.examples, path], key=lambda each: (len(each), each))[:EXAMPLES_MAX]

    def __str__(self) -> str:
        more = ", ..." if self.count > len(self.examples) else ""
        return ", ".join(printable(name_text(path)) for path in self.examples) + more


@dataclass(slots=True)
class Caveats:
    """Paths are relative to the root."""

    reads_ignore_files: bool = True
    hidden: Tally = field(default_factory=Tally)
    broken_links: Tally = field(default_factory=Tally)  # their targets are not in the content
    followed_links: list[bytes] = field(default_factory=list)  # those whose targets are stored in their place
    has_well_known: bool = False  # at the root, and skipped as hidden
    has_headers_file: bool = False
    problems: dict[str, list[str]] = field(default_factory=dict)  # by file, for the first EXAMPLES_MAX files
    changed: list[bytes] = field(default_factory=list)  # files that may be torn
    vanished: list[bytes] = field(default_factory=list)  # entries that were listed, but gone when their turn came
    outdated: Tally = field(default_factory=Tally)  # directories that changed after they were listed
    unreadable: dict[bytes, str] = field(default_factory=dict)  # entries that a backup has left out, and why
    special: Tally = field(default_factory=Tally)  # sockets, pipes and devices that were left out
    homes: Tally = field(default_factory=Tally)  # of DDS, which a backup has skipped
    only_keys: Tally = field(default_factory=Tally)  # those of them whose key has no backup
    stores: Tally = field(default_factory=Tally)  # the same for directories with a node's fragments
    caches: Tally = field(default_factory=Tally)
    mounts: Tally = field(default_factory=Tally)  # of other file systems
    ignore_files: list[bytes] = field(default_factory=list)  # those that were not applied

    def add_problems(self, file: bytes, problems: Sequence[str]) -> None:
        if problems and len(self.problems) < EXAMPLES_MAX:
            self._note(file, problems, EXAMPLES_MAX)

    def check_site_rules(self, file: bytes, data: bytes) -> None:
        """Note the lines of `_headers` or `_redirects` that gateways will not apply."""
        self.has_headers_file |= file == HEADERS_FILE
        if problems := parse_headers(data).problems if file == HEADERS_FILE else parse_rules(data).problems:
            self._note(file, problems, SITE_PROBLEMS_MAX)

    def _note(self, file: bytes, problems: Sequence[str], shown: int) -> None:
        more = [f"{len(problems) - shown:,} more lines have problems"] if len(problems) > shown else []
        self.problems[printable(name_text(file))] = [*map(printable, problems[:shown]), *more]


def leaves_content(directory: bytes, target: bytes, *, has_hidden: bool) -> bool:
    """Whether a symbolic link in `directory`, a path from the root, points above the root or at something skipped as hidden."""
    parts = os.path.normpath(os.path.join(directory, target)).split(b"/")
    is_hidden = not has_hidden and any(part.startswith(b".") and part != b"." for part in parts)
    return target.startswith(b"/") or parts[0] == b".." or is_hidden
