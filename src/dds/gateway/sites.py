"""Serves a directory tree as a website: symbolic links, and the fallbacks for a path that does not exist.

The fallbacks apply only where content has its own origin. In order: a redirect in `_redirects`, PATH.html, a rewrite or error
page in `_redirects`, the nearest 404.html. Source: the IPFS specification of the web redirects file.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from dds.client.read.private import find_envelope
from dds.content.redirect_rules import REDIRECTS, RULES_BYTES_MAX, RULES_NAME, Rules, parse_rules
from dds.gateway.address import Redirect, names_of, path_text
from dds.gateway.data import data_block
from dds.gateway.errors import Refusal
from dds.gateway.files import file_or_directory
from dds.gateway.redirects import find_redirect
from dds.gateway.reply import Answer, GatewayRequest
from dds.gateway.walk import Found, Reading, is_data
from dds.primitives.cid import cid_text
from dds.primitives.errors import NoEntryError

NOT_FOUND_PAGE: Final = b"404.html"
NOT_FOUND_DEPTH_MAX: Final = 8  # the deepest directory level searched for that page


async def site_answer(asked: GatewayRequest, reading: Reading) -> Answer | Redirect:
    """On the path gateway a final symbolic link is served as itself, as the specification requires.

    Raises:
        Refusal, DDSError
    """
    place = asked.place
    try:
        found = await reading.follow(place.names, is_last_followed=place.is_isolated)
    except NoEntryError:
        if not place.is_isolated or (instead := await _fallback(asked, reading)) is None:
            raise
        return instead
    return await _serve(asked, reading, found)


async def to_reader(asked: GatewayRequest, reading: Reading) -> Redirect | None:
    """Redirects a browser that opens private content to the reader page. The key stays in the URL fragment."""
    place = asked.place
    if "text/html" not in asked.header("accept"):
        return None
    if await find_envelope((await reading.find([])).end.ref, reading.fetch) is None:
        return None
    gateway = f"//{place.parent}" if place.is_isolated else ""
    return Redirect(f"{gateway}/open/{cid_text(place.root)}{path_text(place.names)}", 302)


async def _serve(asked: GatewayRequest, reading: Reading, found: Found) -> Answer | Redirect:
    return await (data_block if is_data(found.end) else file_or_directory)(asked, reading, found)


async def _fallback(asked: GatewayRequest, reading: Reading) -> Answer | Redirect | None:
    """
    Raises:
        Refusal: nothing applies, and no line of `_redirects` is valid. The specification requires 500 then.
    """
    names, rules = asked.place.names, await _rules(reading)
    turn = find_redirect(rules.rules, names, asked.query, has_slash=asked.place.has_slash)
    if turn is not None and turn.status in REDIRECTS:
        return Redirect(turn.to, turn.status)
    pages = [((*names[:-1], names[-1] + b".html"), 200)] if names and not asked.place.has_slash else []
    if turn is not None:
        pages.append((names_of(turn.to.partition("#")[0].partition("?")[0]), turn.status))
    depths = range(min(len(names) - (not asked.place.has_slash), NOT_FOUND_DEPTH_MAX), -1, -1)
    pages += [((*names[:depth], NOT_FOUND_PAGE), 404) for depth in depths]
    for page, status in pages:
        with suppress(NoEntryError):
            return await _instead(asked, reading, page, status)
    if rules.problems and not rules.valid_lines:
        raise Refusal(500, f"could not parse _redirects: {rules.problems[0]}", "the site's publisher must fix that file")
    return None


async def _rules(reading: Reading) -> Rules:
    try:
        found = await reading.follow([RULES_NAME])
    except NoEntryError:
        return Rules()
    if is_data(found.end) or (file := await reading.open(found.end)).kind != "file":
        return Rules()
    return parse_rules(await file.read(0, RULES_BYTES_MAX + 1))


async def _instead(asked: GatewayRequest, reading: Reading, names: Sequence[bytes], status: int) -> Answer | Redirect:
    """Another page under the requested URL. An error page ignores preconditions, ranges and the query (RFC 9110, 13.2.1)."""
    found = await reading.follow(names)
    there = replace(asked, place=replace(asked.place, names=tuple(names), has_slash=True))
    answer = await _serve(there if status == 200 else replace(there, headers={}, query=""), reading, found)
    if isinstance(answer, Answer):
        answer.headers.pop("Content-Location", None)
        answer.status = status if answer.status == 200 else answer.status
    return answer
