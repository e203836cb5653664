"""Parses a website's `_redirects` file, for the gateway to apply and for a put to check.

    /old/:year/:name   /new/:name?year=:year   301
    /blog*             /news/:splat                  # a comment
    /app/*             app/index.html          200!  # relative to the root; ! applies it even where a file exists

Files written for other hosts often have lines that cannot work here. Those are reported and skipped; the rest still apply.
Source: the IPFS specification of the web redirects file; Netlify's documentation of redirects and rewrites.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from itertools import takewhile
from typing import Final

from dds.primitives.encoding import decode_list
from dds.primitives.errors import InputError

RULES_NAME: Final = b"_redirects"
RULES_BYTES_MAX: Final = 65536
REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
REWRITES: Final = frozenset({200, 404, 410, 451})  # the target is served under the requested URL
_STATUSES: Final = {str(status): status for status in sorted(REDIRECTS | REWRITES)}
_URLS: Final = ("https://", "http://")
_CONDITION: Final = re.compile(r"[^/?]*=")
_NO_PATH: Final = re.compile(r"[A-Za-z][\w+.-]*:(?!splat)|www\.|[0-9]+!?$")  # another scheme, a host without one, or a status


@dataclass(frozen=True, slots=True)
class Rule:
    parts: tuple[str, ...]  # path segments: ":name" matches any one; a last one that ends in "*" matches the rest
    to: str
    status: int = 301
    is_forced: bool = False

    @property
    def is_pattern(self) -> bool:
        return any(part.startswith(":") or part.endswith("*") for part in self.parts)


@dataclass(frozen=True, slots=True)
class Rules:
    """`problems`: one for each line that is skipped or applied only in part. `valid_lines`: rules without a problem."""

    rules: tuple[Rule, ...] = ()
    problems: tuple[str, ...] = ()
    valid_lines: int = 0


def parse_rules(data: bytes) -> Rules:
    lines, problems = rule_lines(data)
    rules = []
    for number, line in enumerate(lines, 1):
        words = list(takewhile(lambda word: not word.startswith("#"), line.split()))
        if not words:
            continue
        try:
            rules.append(_rule(words))
        except InputError as error:
            problems.append(f"line {number} is skipped: {error.message}")
    return Rules(tuple(rules), tuple(problems), len(rules))


def rule_lines(data: bytes) -> tuple[list[str], list[str]]:
    """The whole lines within RULES_BYTES_MAX, and the problem if there are more."""
    lines = decode_list(data[:RULES_BYTES_MAX]).split("\n")
    if len(data) <= RULES_BYTES_MAX:
        return lines, []
    return lines[:-1], [f"line {len(lines)} and all after it are skipped: the file cannot exceed {RULES_BYTES_MAX} bytes"]


def _rule(words: list[str]) -> Rule:
    """Parse one line; raises InputError with the reason if it cannot be used."""
    if any("\udc80" <= char <= "\udcff" for word in words if not word.isascii() for char in word):
        raise InputError("it is not UTF-8")
    if any(map(_CONDITION.match, words[1:])):
        raise InputError("conditions and query matching are not supported")
    if len(words) not in (2, 3):
        raise InputError("expected FROM TO [STATUS]")
    source, target = words[:2]
    status = _STATUSES.get(words[2].removesuffix("!")) if len(words) == 3 else 301
    if status is None:
        raise InputError(f"status {words[2][:20]!r} is not one of {', '.join(_STATUSES)}")
    if not source.startswith(("/", "*")) or "?" in source:
        raise InputError("FROM must be a path that starts with /, without a host or query")
    if not target.startswith(("/", *_URLS)):
        if _NO_PATH.match(target):
            raise InputError("TO must be a path, or start with http:// or https://")
        target = "/" + target.removeprefix("./")
    if status in REWRITES and {".", ".."} & set(target.partition("?")[0].split("/")):
        raise InputError(f"status {status} needs a path from the site's root, without . or ..")
    if status in REWRITES and target.startswith(("//", *_URLS)):
        raise InputError(f"status {status} needs a path within the site; the gateway does not proxy")
    parts = tuple(part for part in source.split("/") if part)
    placeholders = [part for part in parts if part.startswith(":")]
    if len(set(placeholders)) != len(placeholders):
        raise InputError("FROM has the same placeholder twice")
    if "*" in "/".join(parts)[:-1] or any(part.endswith("*") for part in placeholders):
        raise InputError("* is allowed only at the end of FROM, and not in a placeholder")
    return Rule(parts, target, status, len(words) == 3 and words[2].endswith("!"))
