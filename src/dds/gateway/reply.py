"""What a request asks for, what it gets, and what all answers have in common.

Decides the headers of any answer about content, when a client has it already, and which part of it goes out.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from dds.gateway import headers
from dds.gateway.address import Place, fields_of
from dds.gateway.formats import TYPES, Form, Wanted, read_form
from dds.gateway.ranges import read_range
from dds.gateway.refusal import Refusal
from dds.gateway.walk import Found
from dds.primitives.cid import CID

Pieces = AsyncGenerator[bytes, None]


class Span(NamedTuple):
    """Bytes [start, stop) of a file, and what gives any of them."""

    read: Callable[[int, int], Pieces]
    start: int
    stop: int


@dataclass(slots=True)
class Answer:
    """`body`: the bytes, or what makes them; nothing runs before it is iterated. `size`: None where it is not known yet.
    `parts`: what it was made of, as far as an operator might refuse it. `span`: the body once more, where it is of a file."""

    status: int
    headers: dict[str, str]
    body: bytes | Pieces = b""
    size: int | None = None
    parts: Sequence[CID] = ()
    span: Span | None = None


@dataclass(frozen=True, slots=True)
class Asked:
    """What of a request matters here; names of `headers` in small letters."""

    place: Place
    query: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    is_head: bool = False
    is_in_crowd: bool = False  # many others are being answered
    fields: Mapping[str, str] = field(init=False)  # of the query
    wanted: Wanted = field(init=False)

    def __post_init__(self) -> None:
        """
        Raises:
            Refusal: the query cannot be read, or there is no such form.
        """
        object.__setattr__(self, "fields", fields_of(self.query))
        object.__setattr__(self, "wanted", read_form(self.fields, self.header("accept")))

    def header(self, name: str) -> str:
        return self.headers.get(name, "")

    @property
    def is_saved(self) -> bool:
        return self.fields.get("download") == "true"

    def has(self, etag: str) -> bool:
        """Whether the client has what `etag` names."""
        known = self.header("if-none-match")
        return bool(known) and headers.matches_etag(known, etag)


def about(asked: Asked, found: Found, etag: str, keep: str = headers.FOR_GOOD) -> dict[str, str]:
    """The headers that every answer about content has."""
    made = {
        "ETag": etag,
        "Cache-Control": keep,
        "X-Ipfs-Path": asked.place.shown,
        "X-Ipfs-Roots": found.roots,
        "Vary": "Accept",
    }
    if not asked.wanted.is_named:  # caches keep one form for an address
        path = asked.place.address(asked.place.names, has_slash=asked.place.has_slash)
        query = f"{asked.query}&" if asked.query else ""
        made["Content-Location"] = f"{path}?{query}format={asked.wanted.form.value}"
    return made


def part_of(asked: Asked, made: dict[str, str], size: int, read: Callable[[int, int], Pieces]) -> Answer:
    """The whole, or the range that was asked for.

    Raises:
        NotInFile
    """
    made["Accept-Ranges"] = "bytes"
    text = asked.header("range")
    span = read_range(text, asked.header("if-range"), made["ETag"], size) if text else None
    if span is None:
        return Answer(200, made, read(0, size), size, span=Span(read, 0, size))
    start, stop = span
    made["Content-Range"] = f"bytes {start}-{stop - 1}/{size}"
    return Answer(206, made, read(start, stop), stop - start, span=Span(read, start, stop))


def part_of_block(asked: Asked, made: dict[str, str], block: bytes) -> Answer:
    async def read(start: int, stop: int) -> Pieces:
        yield block[start:stop]

    return replace(part_of(asked, made, len(block), read), span=None)  # it is in memory, however it is sent


def not_in(form: Form) -> Refusal:
    return Refusal(406, f"this content is not to be had as {TYPES[form]}", "as it is: without format, or with format=raw")
