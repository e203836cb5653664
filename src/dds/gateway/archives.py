"""A content as a block, as a CAR or as a tar archive: what a browser saves, and programs check or unpack.

Decides the headers and how each is made; which blocks a CAR has: scopes.py. Source: the IPFS specification of the trustless
gateway, and of the path gateway for tar.
"""

from __future__ import annotations

import contextlib
from typing import Final

from dds.client.read.dag_host import drive
from dds.content.car import car_header, car_section
from dds.content.reader import Window, read_tree
from dds.gateway import headers
from dds.gateway.formats import TYPES, Form, read_car
from dds.gateway.reply import Answer, Asked, Pieces, about, not_in, part_of_block
from dds.gateway.scopes import car_blocks
from dds.gateway.tar import tar_pieces
from dds.gateway.walk import Found, Reading, is_data
from dds.primitives.units import KIB, MIB

JOINED_BYTES: Final = 64 * KIB
TAR_WINDOW: Final = Window(bytes_max=8 * MIB, requests_max=64)
CROWD_WINDOW: Final = Window(bytes_max=MIB, requests_max=64)  # a slow reader holds all that was fetched ahead


async def raw_block(asked: Asked, reading: Reading, found: Found) -> Answer:
    made = _saved(asked, found, f'"{found.end.text}.raw"', TYPES[Form.RAW], "bin")
    if asked.has(made["ETag"]):
        return Answer(304, made)
    return part_of_block(asked, made, await reading.block(found.end.ref))


def car(asked: Asked, reading: Reading, found: Found) -> Answer:
    """
    Raises:
        Refusal: no CAR is made that way.
    """
    wanted = read_car(asked.fields, asked.wanted.parameters)
    etag = f'W/"{found.steps[0].text}.{found.end.text}.{wanted.tag}"'
    made = _saved(asked, found, etag, wanted.type, "car") | {"Accept-Ranges": "none"}
    if asked.has(etag):
        return Answer(304, made)

    async def pieces() -> Pieces:
        if wanted.scope != "all":
            await reading.block(found.end.ref)  # who asks so goes on to what it links to
        window_bytes = CROWD_WINDOW.bytes_max if asked.is_in_crowd else None
        async with contextlib.aclosing(car_blocks(found, wanted, reading.fetch, window_bytes)) as blocks:
            head = car_header([found.steps[0].spelled])  # goes out with the first block: without that there is no answer
            async for cid, block in blocks:
                yield head + car_section(cid, block)
                head = b""
            if head:
                yield head

    return Answer(200, made, _joined(pieces()))


def tar(asked: Asked, reading: Reading, found: Found) -> Answer:
    if is_data(found.end):
        raise not_in(Form.TAR)
    made = _saved(asked, found, f'W/"{found.end.text}.x-tar"', TYPES[Form.TAR], "tar") | {"Accept-Ranges": "none"}
    if asked.has(made["ETag"]):
        return Answer(304, made)
    names = asked.place.names
    name = names[-1].decode("utf-8", "surrogateescape") if names else found.end.text

    async def pieces() -> Pieces:
        events = drive(read_tree(found.end.ref, CROWD_WINDOW if asked.is_in_crowd else TAR_WINDOW), reading.fetch)
        async with contextlib.aclosing(events), contextlib.aclosing(tar_pieces(events, name)) as archive:
            async for piece in archive:
                yield piece

    return Answer(200, made, _joined(pieces()))


async def _joined(pieces: Pieces) -> Pieces:
    """The same in larger pieces: thousands of small blocks go out together."""
    held: list[bytes] = []
    size = 0
    async with contextlib.aclosing(pieces):
        async for piece in pieces:
            held.append(piece)
            size += len(piece)
            if size >= JOINED_BYTES:
                yield b"".join(held) if len(held) > 1 else piece
                held, size = [], 0
    if held:
        yield b"".join(held)


def _saved(asked: Asked, found: Found, etag: str, type_: str, ending: str) -> dict[str, str]:
    """Headers of what a browser saves and never shows."""
    name = asked.fields.get("filename") or f"{found.end.text}.{ending}"
    return about(asked, found, etag) | {
        "Content-Type": type_,
        "Content-Disposition": headers.disposition("attachment", name),
        "X-Content-Type-Options": "nosniff",
    }
