"""Serves a directory tree as a website: the file that site_paths.py finds, with the site's `_headers`, and compressed.

All of that applies only where content has its own origin.
"""

from __future__ import annotations

import asyncio
import zlib
from dataclasses import replace
from functools import lru_cache
from typing import Final

from dds.client.read.opened import OpenedContent
from dds.client.read.private import find_envelope
from dds.content.header_rules import HEADERS_NAME, parse_headers, with_lifetime
from dds.gateway import headers
from dds.gateway.address import Redirect, path_text
from dds.gateway.compression import is_compressible, takes_gzip
from dds.gateway.data import data_block
from dds.gateway.errors import Refusal
from dds.gateway.files import INDEX, file_headers, file_or_directory, send_file
from dds.gateway.reply import Answer, GatewayRequest, Span
from dds.gateway.site_paths import NOT_FOUND_DEPTH_MAX as NOT_FOUND_DEPTH_MAX
from dds.gateway.site_paths import NOT_FOUND_PAGE as NOT_FOUND_PAGE
from dds.gateway.site_paths import PARSED_FILES_MAX, Target, find_target, read_rules
from dds.gateway.walk import Found, Reading, is_data
from dds.primitives.cid import DAG_PB, cid_text, codec_of
from dds.primitives.errors import NoEntryError
from dds.runtime.tasks import cancel_all

VARY: Final = f"{headers.COMMON['Vary']}, Accept-Encoding"
_OF_THE_FILE: Final = ("Cache-Control", "Content-Disposition", "Content-Encoding", "Content-Type")  # not of an error page

_parsed: Final = lru_cache(PARSED_FILES_MAX)(parse_headers)


async def site_answer(asked: GatewayRequest, reading: Reading) -> Answer | Redirect:
    """On the path gateway a final symbolic link is served as itself, as the specification requires.

    Raises:
        Refusal, DDSError
    """
    if not asked.place.is_isolated:
        return await _serve(asked, reading, await reading.follow(asked.place.names, is_last_followed=False))
    target, own = await _target_and_headers(asked, reading)
    if isinstance(target, Redirect):
        return target
    if is_other := target.names != asked.place.names:
        asked = replace(asked, place=replace(asked.place, names=target.names, has_slash=target.is_directory))
    if target.status != 200:  # an error page ignores preconditions, ranges and the query (RFC 9110, 13.2.1)
        asked = replace(asked, headers={"accept-encoding": asked.header("accept-encoding")}, query="")
        own = {name: value for name, value in own.items() if name not in _OF_THE_FILE}
    if target.file is None or not (target.names or target.is_directory):  # a lone file is no site, and may be a user's upload
        answer = await _serve(asked, reading, target.found)
    else:
        made = await file_headers(asked, target.file, target.found, INDEX if target.is_directory else target.names[-1])
        answer = await _encoded(asked, reading, target.file, _with_own(made, own))
        answer.has_own_caching = "Cache-Control" in own
    if isinstance(answer, Answer) and is_other:
        answer.headers.pop("Content-Location", None)
        answer.status = target.status if answer.status == 200 else answer.status
    return answer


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


async def _target_and_headers(asked: GatewayRequest, reading: Reading) -> tuple[Target | Redirect, dict[str, str]]:
    """Both are read at once, so that `_headers` adds no round trip."""
    if not await _has_headers(asked, reading):
        return await find_target(asked, reading), {}
    rules = asyncio.create_task(read_rules(reading, HEADERS_NAME))
    try:
        return await find_target(asked, reading), _parsed(await rules).headers_of(asked.place.names)
    finally:
        await cancel_all([rules])


async def _has_headers(asked: GatewayRequest, reading: Reading) -> bool:
    try:
        return codec_of(asked.place.root) == DAG_PB and bool(await reading.find([HEADERS_NAME]))
    except (NoEntryError, Refusal):  # refusing that one file does not take the site down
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
    made["Vary"] = VARY
    if takes_gzip(asked.header("accept-encoding")) and not (asked.header("range") or asked.header("if-match")):
        tagged = made | {"ETag": f'W/{made["ETag"][:-1]}.gzip"'}
        if asked.is_unmodified(tagged["ETag"]):
            return Answer(304, tagged)
        if (text := await asked.compressor.gzipped(reading.root.cid, file)) is not None:
            size = len(text.data)
            return Answer(200, tagged | {"Content-Encoding": "gzip"}, text.read(0, size), size, Span(text.read, 0, size))
    return send_file(asked, file, made)
