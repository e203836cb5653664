"""Serves a directory tree as a website: the file that site_paths.py finds, with the site's `_headers`, and compressed.

All of that applies where content has its own origin. Over HTTPS such an origin costs a certificate, so the gateway's own name
stands in for it: only a page is sent there, and only if it can have one.
"""

from __future__ import annotations

import asyncio
import zlib
from dataclasses import replace
from functools import lru_cache
from typing import Final

from dds.client.read.opened import OpenedContent
from dds.client.read.private import find_envelope
from dds.client.read.sniffing import media_type
from dds.content.header_rules import HEADERS_NAME, HeaderRules, parse_headers, with_lifetime
from dds.content.media_types import is_page, type_by_name
from dds.content.redirect_rules import RULES_NAME
from dds.gateway import headers
from dds.gateway.address import Place, Redirect, path_text
from dds.gateway.compression import is_compressible, takes_gzip
from dds.gateway.data import data_block
from dds.gateway.errors import Refusal
from dds.gateway.files import INDEX, file_headers, file_or_directory, send_file
from dds.gateway.reply import Answer, GatewayRequest
from dds.gateway.site_paths import (
    PARSED_FILES_MAX,
    Target,
    find_target,
    forced_target,
    other_spelling,
    read_rules,
)
from dds.gateway.walk import Found, Reading, is_data
from dds.primitives.cid import DAG_PB, cid_text, codec_of
from dds.primitives.errors import NoEntryError
from dds.runtime.file_streams import Span
from dds.runtime.tasks import cancel_all

MOVED_S: Final = 3600  # for which browsers go straight to a page's own origin
_OF_THE_FILE: Final = ("Content-Disposition", "Content-Encoding", "Content-Type")
_SELECTING: Final = ("accept", "if-match", "if-none-match", "if-range", "range")
_ON_SHARED_ORIGIN: Final = (  # these neither choose the type nor lift the sandbox
    "Cache-Control",
    "Content-Disposition",
    "Content-Encoding",
    "Content-Language",
    "Referrer-Policy",
    "X-Frame-Options",
    "X-Robots-Tag",
)

_parsed: Final = lru_cache(PARSED_FILES_MAX)(parse_headers)


async def site_answer(asked: GatewayRequest, reading: Reading) -> Answer | Redirect:
    """On the path gateway a final symbolic link is served as itself, as the specification requires.

    Raises:
        Refusal, DDSError
    """
    place = asked.place
    if not (place.is_isolated or place.stands_in):
        return await _serve(asked, reading, await reading.follow(place.names, is_last_followed=False))
    target, rules = await _target_and_headers(asked, reading)
    is_sandboxed = place.stands_in and await _leads_to_page(asked, reading, target)
    if is_sandboxed and (origin := asked.own_origin()):
        path = path_text(place.names, has_slash=place.has_slash or not place.names)
        return Redirect(origin + path + (f"?{asked.query}" if asked.query else ""), 301, headers.for_seconds(MOVED_S))
    if isinstance(target, Redirect):
        return target
    answer = await _answer(asked, reading, target, _own_headers(place, target, rules))
    # A later request may find the missing file in another version, or a certificate for the page.
    if isinstance(answer, Answer) and (target.is_fallback or target.status != 200 or is_sandboxed):
        is_unshared = any(word in answer.headers["Cache-Control"] for word in ("no-store", "private"))
        answer.headers["Cache-Control"] = "no-store" if is_unshared else headers.REVALIDATE
        answer.has_own_caching = True
    return answer


async def _answer(asked: GatewayRequest, reading: Reading, target: Target, own: dict[str, str]) -> Answer | Redirect:
    if is_other := target.names != asked.place.names:
        asked = replace(asked, place=replace(asked.place, names=target.names, has_slash=target.is_directory))
    if target.status != 200:  # an error page ignores preconditions, ranges and the query (RFC 9110, 13.2.1)
        asked = replace(
            asked, headers={name: value for name, value in asked.headers.items() if name not in _SELECTING}, query=""
        )
    if target.file is None or not (target.names or target.is_directory):  # a lone file is no site, and may be a user's upload
        answer = await _serve(asked, reading, target.found)
    else:
        made = await file_headers(asked, target.file, target.found, _file_name(target))
        answer = await _encoded(asked, reading, target.file, _with_own(made, own))
        answer.has_own_caching = "Cache-Control" in own
    if isinstance(answer, Answer):
        if is_other:
            answer.headers.pop("Content-Location", None)
        answer.status = target.status if answer.status == 200 else answer.status
    return answer


def _file_name(target: Target) -> bytes:
    if target.is_directory:
        return INDEX
    return target.names[-1] if target.names else b""


async def _leads_to_page(asked: GatewayRequest, reading: Reading, target: Target | Redirect) -> bool:
    """The stored name and bytes decide. With `?filename=`, any visitor could spend a certificate on a photo."""
    if target == other_spelling(asked):
        target = await find_target(replace(asked, place=replace(asked.place, has_slash=not asked.place.has_slash)), reading)
    if isinstance(target, Redirect) or target.file is None or target.status != 200 or asked.is_saved:
        return False
    if not is_page(await media_type(target.file, _file_name(target).decode("utf-8", "replace"))):
        return False
    return bool(target.names or target.is_directory) or not await asked.is_upload(reading.root.cid, target.file.cid)


def _own_headers(place: Place, target: Target, rules: HeaderRules) -> dict[str, str]:
    """Those for the requested path. But what describes a missing file does not describe the page that replaces it."""
    own = rules.headers_of(place.names)
    if target.status != 200 or (target.is_fallback and type_by_name(_file_name(target).decode("latin-1")) == "text/html"):
        own = {name: value for name, value in own.items() if name not in _OF_THE_FILE}
    return own if place.is_isolated else {name: value for name, value in own.items() if name in _ON_SHARED_ORIGIN}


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


async def _target_and_headers(asked: GatewayRequest, reading: Reading) -> tuple[Target | Redirect, HeaderRules]:
    """All is read at once, so that neither `_headers` nor `_redirects` adds a round trip."""
    has_headers = await _has(HEADERS_NAME, asked, reading)
    has_rules = await _has(RULES_NAME, asked, reading)
    if not (has_headers or has_rules):
        return await find_target(asked, reading), HeaderRules()
    tasks = (
        own := asyncio.create_task(read_rules(reading, HEADERS_NAME) if has_headers else asyncio.sleep(0, b"")),
        usual := asyncio.create_task(find_target(asked, reading)),
    )
    try:
        forced = await forced_target(asked, reading) if has_rules else None
        return forced or await usual, _parsed(await own)
    finally:
        await cancel_all(tasks)


async def _has(name: bytes, asked: GatewayRequest, reading: Reading) -> bool:
    try:
        return codec_of(asked.place.root) == DAG_PB and bool(await reading.find([name]))
    except NoEntryError, Refusal:  # refusing that one file does not take the site down
        return False


def _with_own(made: dict[str, str], own: dict[str, str]) -> dict[str, str]:
    """The entity tag covers the site's headers: after a 304, a browser would keep one that the publisher has removed."""
    if not own:
        return made
    made = made | own | {"ETag": f'{made["ETag"][:-1]}.{zlib.crc32(repr(own).encode()):08x}"'}
    made["Cache-Control"] = with_lifetime(made["Cache-Control"])
    return made


async def _encoded(asked: GatewayRequest, reading: Reading, file: OpenedContent, made: dict[str, str]) -> Answer:
    """Ranges and If-Match concern the stored bytes. The tag of the compressed ones is weak, since zlib's versions differ."""
    if asked.compressor is None or "Content-Encoding" in made or not is_compressible(made["Content-Type"], file.size):
        return send_file(asked, file, made)
    made["Vary"] += ", Accept-Encoding"
    if takes_gzip(asked.header("accept-encoding")) and not (asked.header("range") or asked.header("if-match")):
        tagged = made | {"ETag": f'W/{made["ETag"][:-1]}.gzip"'}
        if asked.is_unmodified(tagged["ETag"]):
            return Answer(304, tagged)
        if (text := await asked.compressor.gzipped(reading.root.cid, file)) is not None:
            size = len(text.data)
            return Answer(200, tagged | {"Content-Encoding": "gzip"}, text.read(0, size), size, Span(text.read, 0, size))
    return send_file(asked, file, made)
