"""Files, directories and whole sites, as a browser shows them.

Decides that a directory is its index.html, a listing or private, and what a site's own rules say of paths that it lacks.
What type a file is: types.py. Source: the IPFS specifications of the path gateway and of the web redirects file.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from dds.client.read.opened import OpenedContent
from dds.client.read.private import find_envelope
from dds.gateway import headers
from dds.gateway.address import Elsewhere, names_of, path_text
from dds.gateway.formats import TYPES, Form
from dds.gateway.listing import PAGES_MAX, read_page
from dds.gateway.pages import VERSION, listing_page
from dds.gateway.redirects import GOING, RULES_BYTES_MAX, RULES_NAME, find_turn, parse_rules
from dds.gateway.refusal import Refusal
from dds.gateway.reply import Answer, Asked, about, not_in, part_of
from dds.gateway.types import SNIFFED_BYTES, can_act, is_json, type_by_name, type_by_start
from dds.gateway.walk import Found, Reading, Step, is_data
from dds.primitives.cid import cid_text
from dds.primitives.errors import NoEntryError
from dds.primitives.units import MIB

INDEX: Final = b"index.html"
JSON_LOOKED_MAX: Final = MIB  # a longer file without an ending is text


async def file_or_directory(asked: Asked, reading: Reading, found: Found) -> Answer | Elsewhere:
    """
    Raises:
        Refusal: it has not the form that is wanted. Whatever reading raises.
    """
    place = asked.place
    opened = await reading.open(found.end)
    if opened.kind != "directory":
        return await _file(asked, opened, found, place.names[-1] if place.names else b"")
    if not place.has_slash:
        return Elsewhere(place.address(place.names, has_slash=True) + (f"?{asked.query}" if asked.query else ""))
    index = await _below(reading, found.end, INDEX)
    if index is None or is_data(index):
        return await _listing(asked, reading, found)
    return await _file(asked, await reading.open(index), found, INDEX)


async def to_reader(asked: Asked, reading: Reading) -> Elsewhere | None:
    """Where a browser goes that opens a private content. It takes what stands behind the "#" along, and tells no server."""
    place = asked.place
    if "text/html" not in asked.header("accept"):
        return None
    if await find_envelope((await reading.find([])).end.ref, reading.fetch) is None:
        return None
    gateway = f"//{place.parent}" if place.is_isolated else ""
    return Elsewhere(f"{gateway}/open/{cid_text(place.root)}{path_text(place.names)}", 302)


async def turned(asked: Asked, reading: Reading) -> Answer | Elsewhere | None:
    """What a site's own rules say of a path that it does not have; None: nothing.

    Raises:
        Refusal: the rules are broken.
    """
    try:
        rules = await reading.open((await reading.find([RULES_NAME])).end)
    except NoEntryError:
        return None
    if rules.kind != "file":
        return None
    turn = find_turn(parse_rules(await rules.read(0, RULES_BYTES_MAX + 1)), asked.place.names, asked.query)
    if turn is None:
        return None
    if turn.status in GOING:
        return Elsewhere(turn.to, turn.status)
    there = replace(asked.place, names=names_of(turn.to.partition("?")[0]), has_slash=True)
    known = asked.headers if turn.status == 200 else {}  # a page that says what is wrong is sent whole, each time
    answer = await file_or_directory(replace(asked, place=there, headers=known), reading, await reading.find(there.names))
    if isinstance(answer, Answer) and answer.status == 200:
        answer.status = turn.status
    return answer


async def _below(reading: Reading, directory: Step, name: bytes) -> Step | None:
    try:
        return (await reading.at(directory).find([name])).end
    except NoEntryError:
        return None


async def _file(asked: Asked, opened: OpenedContent, found: Found, name: bytes) -> Answer:
    made = about(asked, found, f'"{found.end.text}"')
    if asked.has(made["ETag"]):
        return Answer(304, made)
    if opened.kind != "file":  # a symbolic link, or a directory that is called index.html
        return Answer(200, made | {"Content-Type": "inode/symlink"}, opened.target, len(opened.target))
    given, wanted = asked.fields.get("filename", ""), asked.wanted
    type_ = await _type_of(opened, given or name.decode("utf-8", "replace"))
    if wanted.form is Form.JSON and type_.endswith("json"):
        type_ = TYPES[Form.JSON]
    elif wanted.form is not Form.PLAIN and not wanted.takes_any:
        raise not_in(wanted.form)
    made["Content-Type"] = type_
    if not asked.place.is_isolated and can_act(type_):
        made["Content-Security-Policy"] = headers.SANDBOX
    if given or asked.is_saved:
        called = given or name.decode("utf-8", "replace") or found.end.text
        made["Content-Disposition"] = headers.disposition("attachment" if asked.is_saved else "inline", called)
    return part_of(asked, made, opened.size, lambda start, stop: opened.read_range(start, stop))


async def _type_of(opened: OpenedContent, name: str) -> str:
    """By its name, else by what it has."""
    found = type_by_name(name)
    if found is not None:
        return found
    start = await opened.read(0, SNIFFED_BYTES)
    if start.lstrip()[:1] in (b"{", b"[") and opened.size <= JSON_LOOKED_MAX and is_json(await opened.read()):
        return TYPES[Form.JSON]
    return type_by_start(start)


async def _listing(asked: Asked, reading: Reading, found: Found) -> Answer:
    if not asked.wanted.takes_any:
        raise not_in(asked.wanted.form)
    text = asked.fields.get("page", "1")
    if not (text.isascii() and text.isdecimal() and 0 < int(text[:9]) <= PAGES_MAX):
        raise Refusal(400, f"there is no page {text[:20]!r} of this directory")
    number = int(text)
    etag = f'"DirIndex-{VERSION}{f".{number}" if number > 1 else ""}_CID-{found.end.text}"'
    made = about(asked, found, etag, headers.FOR_A_WEEK)
    if asked.has(etag):
        return Answer(304, made)
    made |= {"Content-Type": "text/html; charset=utf-8", "Content-Security-Policy": headers.OWN_PAGE}
    if asked.is_head:
        return Answer(200, made)
    page = listing_page(asked.place, await read_page(found.end.ref, number, reading.fetch))
    return Answer(200, made, page, len(page))
