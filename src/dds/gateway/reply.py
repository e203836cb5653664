"""A request for content and its response: common headers, preconditions and ranges. Source: RFC 9110, sections 13 and 14."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import unquote

from dds.gateway import headers
from dds.gateway.address import Place, fields_of
from dds.gateway.compression import Compressor
from dds.gateway.errors import RangeNotSatisfiable, Refusal
from dds.gateway.formats import TYPES, Form, Wanted, read_form
from dds.gateway.names import Resolution
from dds.gateway.walk import Found
from dds.primitives.cid import CID
from dds.protocol.file_responses import RangeOutside, lists_etag, read_range
from dds.runtime.file_streams import Pieces, Span

_PERCENT_ENCODED: Final = re.compile(r"(?:[\w.~-]|%[0-9A-F]{2})+", re.ASCII)


@dataclass(slots=True)
class Answer:
    """`body`: bytes, or a generator that has not started. `size`: None if unknown.
    `span`: the body again, if it is part of a file."""

    status: int
    headers: dict[str, str]
    body: bytes | Pieces = b""
    size: int | None = None
    span: Span | None = None
    content: CID | None = None  # the object that it is from
    file: CID | None = None  # whose bytes it is
    has_own_caching: bool = False  # its Cache-Control stands, whatever the TTL of the name
    is_fixed: bool = False  # it came through a name, and is the same for as long as that leads to the same place
    resolution: Resolution | None = None  # of that name


async def _no_upload(content: CID, file: CID) -> bool:
    return False


@dataclass(frozen=True, slots=True)
class GatewayRequest:
    """A request for content. Names in `headers` are lowercase."""

    place: Place
    query: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    is_head: bool = False
    is_in_crowd: bool = False  # many other requests are in progress
    compressor: Compressor | None = None
    own_origin: Callable[[], str] = lambda: ""  # the URL of a page's own origin; empty if that can have no certificate
    is_upload: Callable[[CID, CID], Awaitable[bool]] = _no_upload  # of an object and a file in it; an upload runs no scripts
    fields: Mapping[str, str] = field(init=False)  # of the query
    wanted: Wanted = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "fields", fields_of(self.query))
        object.__setattr__(self, "wanted", read_form(self.fields, self.header("accept")))

    def header(self, name: str) -> str:
        return self.headers.get(name, "")

    @property
    def is_saved(self) -> bool:
        return self.fields.get("download") == "true"

    @property
    def filename(self) -> str:
        """From `?filename=`. Directory listings encode it twice, as the conformance suite requires."""
        name = self.fields.get("filename", "")
        return unquote(name) if _PERCENT_ENCODED.fullmatch(name) else name

    def is_unmodified(self, etag: str) -> bool:
        """Whether to respond with 304. Content has no modification date, so the date preconditions do not apply.

        Raises:
            Refusal: If-Match names another version.
        """
        if (required := self.header("if-match")) and not lists_etag(required, etag, is_strong=True):
            raise Refusal(412, "If-Match does not match the current ETag")
        return bool(cached := self.header("if-none-match")) and lists_etag(cached, etag)


def about(asked: GatewayRequest, found: Found, etag: str, keep: str = headers.IMMUTABLE) -> dict[str, str]:
    """The headers of every response with content."""
    made = {"ETag": etag, "Cache-Control": keep, "X-Ipfs-Path": asked.place.shown, "X-Ipfs-Roots": found.roots}
    if not asked.wanted.is_named:  # the URL of the negotiated format
        path = asked.place.address(asked.place.names, has_slash=asked.place.has_slash)
        query = f"{asked.query}&" if asked.query else ""
        made["Content-Location"] = f"{path}?{query}format={asked.wanted.form.value}"
    return made


def part_of(asked: GatewayRequest, made: dict[str, str], size: int, read: Callable[[int, int], Pieces]) -> Answer:
    """The whole body or the requested range. HEAD honours Range too, as in common servers: clients probe for support that way.

    Raises:
        RangeNotSatisfiable
    """
    made["Accept-Ranges"] = "bytes"
    text = asked.header("range")
    try:
        span = read_range(text, asked.header("if-range"), made["ETag"], size) if text else None
    except RangeOutside as outside:
        raise RangeNotSatisfiable(outside) from None
    if span is None:
        return Answer(200, made, read(0, size), size, span=Span(read, 0, size))
    start, stop = span
    made["Content-Range"] = f"bytes {start}-{stop - 1}/{size}"
    return Answer(206, made, read(start, stop), stop - start, span=Span(read, start, stop))


def part_of_block(asked: GatewayRequest, made: dict[str, str], block: bytes) -> Answer:
    async def read(start: int, stop: int) -> Pieces:
        yield block[start:stop]

    return replace(part_of(asked, made, len(block), read), span=None)  # already in memory


def not_in(form: Form) -> Refusal:
    return Refusal(406, f"this content is not available as {TYPES[form]}", "request it without a format, or with format=raw")
