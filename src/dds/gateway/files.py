"""Responses for files and directories. A directory is its index.html, or else a listing.

Source: the IPFS specification of the path gateway.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from dds.client.read.opened import OpenedContent
from dds.client.read.sniffing import media_type, start_of
from dds.content.media_types import (
    GZIP,
    SVG,
    type_by_start,
)
from dds.gateway import headers
from dds.gateway.address import Redirect
from dds.gateway.errors import Refusal
from dds.gateway.formats import TYPES, Form
from dds.gateway.listing import PAGES_MAX, read_page
from dds.gateway.pages import VERSION, listing_page
from dds.gateway.reply import Answer, GatewayRequest, about, not_in, part_of
from dds.gateway.walk import Found, Reading, is_data
from dds.primitives.errors import NoEntryError

INDEX: Final = b"index.html"


async def file_or_directory(asked: GatewayRequest, reading: Reading, found: Found) -> Answer | Redirect:
    """
    Raises:
        Refusal: it is not available in the requested format. DDSError: reading failed.
    """
    place = asked.place
    opened = await reading.open(found.end)
    if opened.kind != "directory":
        return await _file(asked, opened, found, place.names[-1] if place.names else b"")
    if not place.has_slash:
        return Redirect(place.address(place.names, has_slash=True) + (f"?{asked.query}" if asked.query else ""))
    if (index := await find_index(reading, found, INDEX)) is None:
        return await _listing(asked, reading, found)
    return await _file(asked, index[1], index[0], INDEX)


async def find_index(reading: Reading, directory: Found, name: bytes) -> tuple[Found, OpenedContent] | None:
    """A directory's index file, and the path that identifies it."""
    try:
        index = await reading.follow([name], start=directory)
    except NoEntryError:
        return None
    if is_data(index.end) or (opened := await reading.open(index.end)).kind != "file":
        return None
    is_inside = index.steps[:-1] == directory.steps  # otherwise it is a link, and the directory's CID does not identify it
    return directory if is_inside else index, opened


def _identity(asked: GatewayRequest, found: Found) -> dict[str, str]:
    made = about(asked, found, f'"{found.end.text}"')
    made.pop("Content-Location", None)  # a file has one format
    made["Vary"] = headers.vary_of_file(is_isolated=asked.place.is_isolated)
    return made


async def _file(asked: GatewayRequest, opened: OpenedContent, found: Found, name: bytes) -> Answer:
    if (asked.header("if-none-match") or asked.header("if-match")) and asked.is_unmodified(f'"{found.end.text}"'):
        return Answer(304, _identity(asked, found))
    if opened.kind == "symlink":
        return Answer(200, _identity(asked, found) | {"Content-Type": "inode/symlink"}, opened.target, len(opened.target))
    return send_file(asked, opened, await file_headers(asked, opened, found, name))


async def file_headers(asked: GatewayRequest, opened: OpenedContent, found: Found, name: bytes) -> dict[str, str]:
    """Raises as `file_or_directory`."""
    made = _identity(asked, found)
    called, wanted = asked.filename or name.decode("utf-8", "replace"), asked.wanted
    type_ = await media_type(opened, called)
    if wanted.form is Form.JSON and wanted.is_named and type_.endswith("json"):
        type_ = TYPES[Form.JSON]
    elif wanted.is_named and wanted.form is not Form.PLAIN:  # Accept alone is disregarded, as other web servers do
        raise not_in(wanted.form)
    made["Content-Type"] = type_
    if type_ == SVG and not asked.is_saved and await _is_svgz(opened, called):
        made["Content-Encoding"] = "gzip"
    if asked.filename or asked.is_saved:
        kind = "attachment" if asked.is_saved else "inline"
        made["Content-Disposition"] = headers.disposition(kind, called or found.end.text)
    return made


async def _is_svgz(opened: OpenedContent, name: str) -> bool:
    return name.lower().endswith(".svgz") and type_by_start(await start_of(opened)) == GZIP


def send_file(asked: GatewayRequest, opened: OpenedContent, made: dict[str, str]) -> Answer:
    """Raises Refusal if a precondition or the range fails."""
    if asked.is_unmodified(made["ETag"]):
        return Answer(304, made)
    served = part_of(asked, made, opened.size, lambda start, stop: opened.read_range(start, stop))
    served.file = opened.cid
    return served


async def _listing(asked: GatewayRequest, reading: Reading, found: Found) -> Answer:
    asked.wanted.require_known()
    if not asked.wanted.takes_any:
        raise not_in(asked.wanted.form)
    text = asked.fields.get("page", "1")
    if not (text.isascii() and text.isdecimal() and len(text) < 9 and 0 < int(text) <= PAGES_MAX):
        raise Refusal(400, f"invalid page number {text[:20]!r}", f"pages go from 1 to {PAGES_MAX}")
    number = int(text)
    etag = f'"DirIndex-{VERSION}{f".{number}" if number > 1 else ""}_CID-{found.end.text}"'
    made = about(asked, found, etag, headers.FOR_A_WEEK)
    made.pop("Content-Location", None)
    if asked.is_unmodified(etag):
        return Answer(304, made)
    made |= {"Content-Type": "text/html; charset=utf-8", "Content-Security-Policy": headers.OWN_PAGE}
    if asked.is_head:
        return Answer(200, made)
    page = await read_page(found.end.ref, number, reading.fetch)
    served = [row for row in page.rows if reading.is_served(row.cid)]
    body = listing_page(asked.place, replace(page, rows=served, withheld=len(page.rows) - len(served)))
    return Answer(200, made, body, len(body))
