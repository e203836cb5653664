"""Matches a path against the rules of a site's `_redirects` (content/redirect_rules.py) and builds the target.

Source: the IPFS specification of the web redirects file.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import quote, unquote_to_bytes

from dds.content.redirect_rules import Rule

SPLAT: Final = "splat"
_PLACEHOLDER: Final = re.compile(r"(/?):([A-Za-z][A-Za-z0-9_]*)")
_SAFE: Final = "!$&'()*+,;=:@/?#%-._~[]"


def find_rule(rules: Sequence[Rule], names: Sequence[bytes], query: str, *, has_slash: bool) -> tuple[Rule, str] | None:
    """The first rule that matches, and its target."""
    for rule in rules:
        values = _match(rule.parts, names, has_slash=has_slash)
        if values is not None:
            return rule, _filled(rule.to, values, query)
    return None


def is_fallback(rule: Rule) -> bool:
    """Whether it leads any number of paths to one target."""
    return rule.is_pattern and not _PLACEHOLDER.search(rule.to)


def _match(parts: Sequence[str], names: Sequence[bytes], *, has_slash: bool) -> dict[str, bytes] | None:
    values: dict[str, bytes] = {}
    if parts and parts[-1].endswith("*"):
        parts, prefix = parts[:-1], unquote_to_bytes(parts[-1][:-1])
        names, rest = names[: len(parts)], b"/".join(names[len(parts) :])
        if not rest.startswith(prefix):
            return None
        values[SPLAT] = rest.removeprefix(prefix) + (b"/" if rest and has_slash else b"")
    if len(parts) != len(names):
        return None
    for part, name in zip(parts, names, strict=True):
        if part.startswith(":"):
            values[part[1:]] = name
        elif unquote_to_bytes(part) != name:
            return None
    return values


def _filled(to: str, values: dict[str, bytes], query: str) -> str:
    """The target with its placeholders replaced. The visitor's query parameters override the rule's."""

    def value(match: re.Match[str]) -> str:
        slash, name = match.groups()
        if name not in values:
            return match[0]
        return slash + quote(values[name].removeprefix(slash.encode()), safe="/")  # a leading "//" would name another host

    address, hash_, fragment = _PLACEHOLDER.sub(value, to).partition("#")
    path, _, own = address.partition("?")
    asked = [field for field in query.split("&") if field]
    names = {field.partition("=")[0] for field in asked}
    merged = "&".join([*(field for field in own.split("&") if field and field.partition("=")[0] not in names), *asked])
    return quote(path + (f"?{merged}" if merged else "") + hash_ + fragment, safe=_SAFE)
