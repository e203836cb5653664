"""Parses a website's `_headers` file, for the gateway to apply and for a put to check.

    /*
      X-Frame-Options: DENY
    /assets/*.js
      Cache-Control: max-age=3600

Only listed headers apply. Others may reach a neighbouring site (Set-Cookie), stay in a browser after an erasure
(Strict-Transport-Security), or command the operator's proxy (X-Accel-Redirect). Source: docs/manual/gateway.md, "Headers".
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import unquote

from dds.content.redirect_rules import rule_lines
from dds.primitives.errors import InputError

HEADERS_NAME: Final = b"_headers"
AGE_S_MAX: Final = 3600  # what a gateway's lease leaves of the day that an erasure takes
HEADERS_CHARS_MAX: Final = 6000  # of the longest value of each name, together; this bounds every response
# Every request tries every pattern:
PATTERNS_MAX: Final = 100
PATTERN_CHARS_MAX: Final = 200
PATH_CHARS_MAX: Final = 1024  # the rest of a path is not compared

_ALLOWED: Final = {
    name.lower(): name
    for name in (
        *(f"Access-Control-{each}" for each in ("Allow-Headers", "Allow-Methods", "Allow-Origin", "Expose-Headers")),
        *(f"Content-{each}" for each in ("Disposition", "Encoding", "Language", "Type")),
        *(f"Cross-Origin-{each}-Policy" for each in ("Embedder", "Opener", "Resource")),
        *(f"{each}-Policy" for each in ("Content-Security", "Document", "Feature", "Permissions", "Referrer")),
        *(f"X-{each}-Options" for each in ("Content-Type", "Download", "Frame")),
        "Cache-Control",
        "Content-Security-Policy-Report-Only",
        "Link",
        "Onion-Location",
        "Origin-Agent-Cluster",
        "Speculation-Rules",
        "Timing-Allow-Origin",
        "X-Clacks-Overhead",
        "X-DNS-Prefetch-Control",
        "X-Permitted-Cross-Domain-Policies",
        "X-Robots-Tag",
        "X-UA-Compatible",
        "X-XSS-Protection",
    )
}
_CACHING_FLAGS: Final = ("public", "private", "no-cache", "no-store", "no-transform", "must-revalidate", "immutable")
_AGE: Final = re.compile(r"(max-age|s-maxage)=([0-9]{1,20})")
_PLACEHOLDER: Final = re.compile(r"(?<=/):[A-Za-z]\w*")


@dataclass(frozen=True, slots=True)
class HeaderRule:
    path: str | re.Pattern[str]
    headers: dict[str, str] = field(default_factory=dict)

    def matches(self, path: str) -> bool:
        """`path` has no trailing slash."""
        if isinstance(self.path, str):
            return self.path == path
        return bool(self.path.fullmatch(path) or self.path.fullmatch(f"{path}/"))


@dataclass(frozen=True, slots=True)
class HeaderRules:
    """`problems`: one for each line that is skipped or applied only in part."""

    rules: tuple[HeaderRule, ...] = ()
    problems: tuple[str, ...] = ()

    def headers_of(self, names: Sequence[bytes]) -> dict[str, str]:
        """For a requested path. Of two rules with the same header, the later one wins."""
        path = unicodedata.normalize("NFC", b"/".join([b"", *names]).decode("utf-8", "replace")[:PATH_CHARS_MAX])
        return {name: value for rule in self.rules if rule.matches(path) for name, value in rule.headers.items()}


def parse_headers(data: bytes) -> HeaderRules:
    lines, problems = rule_lines(data)
    parser = _Parser()
    for number, line in enumerate((each.replace("\t", " ").strip() for each in lines), 1):
        try:
            if line.startswith(("/", "*", "http://", "https://")):
                parser.begin(line)
            elif line and not line.startswith("#") and (changed := parser.add(line)):
                problems.append(f"line {number}: {changed}")
        except InputError as error:
            problems.append(f"line {number} is skipped: {error.message}")
    return HeaderRules(tuple(rule for rule in parser.rules if rule.headers), tuple(problems))


class _Parser:
    """Its methods raise InputError with the reason why a line cannot be used."""

    def __init__(self) -> None:
        self.rules: list[HeaderRule] = []
        self._current: HeaderRule | None = None
        self._patterns = 0
        self._longest: dict[str, int] = {}

    def begin(self, line: str) -> None:
        self._current = None  # the headers of a skipped path must not go to the path before it
        if line.startswith("http") or "?" in line:
            raise InputError("a path must start with /, without a host or query")
        path = unicodedata.normalize("NFC", unquote(line.partition(" #")[0].rstrip())).rstrip("/")
        if "*" not in path and not _PLACEHOLDER.search(path):
            self._current = HeaderRule(path)
        elif self._patterns == PATTERNS_MAX or len(path) > PATTERN_CHARS_MAX:
            raise InputError(f"at most {PATTERNS_MAX} paths, of {PATTERN_CHARS_MAX} characters each, may have * or :name")
        else:
            self._patterns += 1
            self._current = HeaderRule(_pattern(path))
        self.rules.append(self._current)

    def add(self, line: str) -> str:
        """Return what was changed in the header, if anything."""
        given, _, value = map(str.strip, line.partition(":"))
        if not value:
            self._current = self._current if line.startswith("!") or ":" in line else None  # else a misspelled path
            raise InputError("expected /PATH or NAME: VALUE")
        if given.lower() == "basic-auth":
            raise InputError("Basic-Auth protects nothing: the site is public, and so is this file")
        if (name := _ALLOWED.get(given.lower())) is None:
            raise InputError(f"gateways do not let a site set {given[:40]}")
        if self._current is None:
            raise InputError("it does not follow a valid path")
        if not (value.isascii() and value.isprintable()):
            raise InputError("a value must be printable ASCII")
        if name in self._current.headers:
            value = f"{self._current.headers[name]}, {value}"
        value, changed = _limit_caching(value) if name == "Cache-Control" else (value, "")
        longest = self._longest | {name: max(len(value), self._longest.get(name, 0))}
        if sum(longest.values()) > HEADERS_CHARS_MAX:
            raise InputError(f"the headers have more than {HEADERS_CHARS_MAX:,} characters")
        self._longest = longest
        self._current.headers[name] = value
        return changed


def _pattern(path: str) -> re.Pattern[str]:
    """The publisher chooses it, so it must not backtrack: placeholders and all but the last * are atomic."""
    first, *rest = ("[^/]++".join(map(re.escape, _PLACEHOLDER.split(part))) for part in path.split("*"))
    inner = "".join(f"(?>.*?{part})" for part in rest[:-1])
    return re.compile(first + inner + (f".*{rest[-1]}" if rest else ""), re.DOTALL)


def _limit_caching(value: str) -> tuple[str, str]:
    """Return a Cache-Control that ends within AGE_S_MAX, and what that has changed."""
    asked = [part for part in re.split(r"[,;\s]+", value.lower()) if part]
    kept = []
    for part in asked:
        if age := _AGE.fullmatch(part):
            kept.append(f"{age[1]}={min(int(age[2]), AGE_S_MAX)}")
        elif part in _CACHING_FLAGS:
            kept.append(part)
    if not kept:
        raise InputError("Cache-Control has no directive that gateways apply")
    limited = ", ".join(kept)
    return limited, "" if kept == asked else f"Cache-Control becomes '{limited[:80]}', so that caches do not outlast an erasure"


def with_lifetime(cache_control: str) -> str:
    """Caches would choose the lifetime of a response that names none."""
    has_end = any(word in cache_control for word in ("max-age", "no-cache", "no-store"))
    return cache_control if has_end else f"{cache_control}, max-age=0"
