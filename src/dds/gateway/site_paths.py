"""Finds what a path stands for where content has its own origin, as hosts of static sites do.

Source: docs/manual/gateway.md, "Websites"; the IPFS specification of the web redirects file; Netlify's documentation.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple

from dds.client.read.opened import OpenedContent
from dds.content.redirect_rules import REDIRECTS, RULES_BYTES_MAX, RULES_NAME, Rule, parse_rules
from dds.gateway import headers
from dds.gateway.address import Redirect, names_of, path_text
from dds.gateway.files import INDEX, find_index
from dds.gateway.redirects import find_rule, is_fallback
from dds.gateway.reply import GatewayRequest
from dds.gateway.walk import Found, Reading, is_data
from dds.primitives.errors import NoEntryError

INDEXES: Final = (INDEX, b"index.htm")
NOT_FOUND_PAGE: Final = b"404.html"
NOT_FOUND_DEPTH_MAX: Final = 8  # the deepest directory level searched for that page
PARSED_FILES_MAX: Final = 32

_parsed: Final = lru_cache(PARSED_FILES_MAX)(parse_rules)


class Target(NamedTuple):
    """`file`: None for a data block, or a directory without an index."""

    names: tuple[bytes, ...]
    found: Found
    file: OpenedContent | None = None
    is_directory: bool = False
    status: int = 200
    is_fallback: bool = False  # it is shown in place of whatever is missing

    @property
    def is_listing(self) -> bool:
        return self.is_directory and self.file is None


async def find_target(asked: GatewayRequest, reading: Reading) -> Target | Redirect:
    """Applies the rules of `_redirects` where no file exists; `forced_target` comes first.

    Raises:
        NoEntryError: nothing applies. Refusal, DDSError
    """
    names = asked.place.names
    try:
        there = await _target(reading, names)
    except NoEntryError:
        if (instead := await _fallback(asked, reading, is_missing=True)) is None:
            raise
        return instead
    if there.is_listing and (instead := await _fallback(asked, reading, is_missing=False)) is not None:
        return instead
    if there.is_directory and not asked.place.has_slash:
        return await _html_file(reading, names) or other_spelling(asked)
    return there


async def forced_target(asked: GatewayRequest, reading: Reading) -> Target | Redirect | None:
    """What the first rule for the path leads to, if that rule is forced. Raises as `find_target`."""
    rules = _parsed(await read_rules(reading, RULES_NAME)).rules
    if not any(rule.is_forced for rule in rules):
        return None
    found = find_rule(rules, asked.place.names, asked.query, has_slash=asked.place.has_slash)
    return await _applied(asked, reading, *found, may_exist=True) if found and found[0].is_forced else None


async def read_rules(reading: Reading, name: bytes) -> bytes:
    """The start of a file in the site's root; empty if there is none."""
    there = await _existing(reading, [name])
    return b"" if there is None or there.file is None or there.is_directory else await there.file.read(0, RULES_BYTES_MAX + 1)


async def _fallback(asked: GatewayRequest, reading: Reading, *, is_missing: bool) -> Target | Redirect | None:
    """For a path that is missing, or a directory without an index."""
    place = asked.place
    page = await _html_file(reading, place.names)
    rules = _parsed(await read_rules(reading, RULES_NAME))
    usable = rules.rules if page is None else [rule for rule in rules.rules if _hides_page(rule)]
    found = find_rule(usable, place.names, asked.query, has_slash=place.has_slash)
    if found and (ruled := await _applied(asked, reading, *found, may_exist=page is not None or not is_missing)):
        return ruled
    if page is not None:
        return other_spelling(asked) if place.has_slash else page
    for depth in range(min(len(place.names) - (not place.has_slash), NOT_FOUND_DEPTH_MAX), -1, -1):
        if (there := await _existing(reading, [*place.names[:depth], NOT_FOUND_PAGE])) is not None:
            # A shared directory, which has no front page, keeps its listings whatever its files are called.
            return there._replace(status=404) if is_missing or not (await _target(reading, ())).is_listing else None
    return None


async def _applied(
    asked: GatewayRequest, reading: Reading, rule: Rule, to: str, *, may_exist: bool
) -> Target | Redirect | None:
    """None if the rule leads to nothing or in a circle, as one does that only changes the slash of an existing path."""
    place = asked.place
    if rule.status not in REDIRECTS:
        there = await _rewritten(reading, names_of(_path_of(to)))
        return there and there._replace(status=rule.status, is_fallback=is_fallback(rule))
    is_within = to.startswith("/") and not to.startswith("//")
    if is_within and _path_of(to).rstrip("/") == path_text(place.names):
        has_same_slash = _path_of(to).endswith("/") == place.has_slash
        if may_exist or has_same_slash:
            return None
    return Redirect(place.prefix + to if is_within else to, rule.status, headers.REVALIDATE)


def _hides_page(rule: Rule) -> bool:
    """Whether it wins over PATH.html: only a redirect that is forced, or names exactly that path."""
    return rule.status in REDIRECTS and (rule.is_forced or not rule.is_pattern)


def _path_of(address: str) -> str:
    return address.partition("#")[0].partition("?")[0]


def other_spelling(asked: GatewayRequest) -> Redirect:
    """Add or remove the trailing slash, on which a page's relative links depend."""
    place = asked.place
    return Redirect(place.address(place.names, has_slash=not place.has_slash) + (f"?{asked.query}" if asked.query else ""))


async def _rewritten(reading: Reading, names: Sequence[bytes]) -> Target | None:
    there = await _existing(reading, names)
    return (await _html_file(reading, names) or there) if there is None or there.is_listing else there


async def _html_file(reading: Reading, names: Sequence[bytes]) -> Target | None:
    there = await _existing(reading, [*names[:-1], names[-1] + b".html"]) if names else None
    return None if there is None or there.is_directory else there


async def _existing(reading: Reading, names: Sequence[bytes]) -> Target | None:
    with suppress(NoEntryError):
        return await _target(reading, tuple(names))
    return None


async def _target(reading: Reading, names: tuple[bytes, ...]) -> Target:
    found = await reading.follow(names)
    if is_data(found.end):
        return Target(names, found)
    if (opened := await reading.open(found.end)).kind != "directory":
        return Target(names, found, opened)
    for name in INDEXES:
        if (index := await find_index(reading, found, name)) is not None:
            return Target(names, *index, is_directory=True)
    return Target(names, found, is_directory=True)
