"""Responses with a raw block, a CAR or a tar archive. scopes.py selects the blocks of a CAR.

Source: the IPFS specification of the trustless gateway, and of the path gateway for tar.
"""

from __future__ import annotations

import contextlib
from typing import Final

from dds.client.read.dag_host import drive
from dds.content.car import car_header, car_section
from dds.content.reader import Window, read_tree
from dds.gateway import headers
from dds.gateway.formats import TYPES, Form, read_car
from dds.gateway.reply import Answer, GatewayRequest, about, not_in, part_of_block
from dds.gateway.scopes import car_blocks
from dds.gateway.tar import tar_pieces
from dds.gateway.walk import Found, Reading, is_data
from dds.primitives.units import KIB, MIB
from dds.runtime.file_streams import Pieces

JOINED_BYTES: Final = 64 * KIB
TAR_WINDOW: Final = Window(bytes_max=8 * MIB, requests_max=64)
CROWD_WINDOW: Final = Window(bytes_max=MIB, requests_max=64)  # smaller, because a slow reader holds all read-ahead in memory


async def raw_block(asked: GatewayRequest, reading: Reading, found: Found) -> Answer:
    made = _saved(asked, found, f'"{found.end.text}.raw"', TYPES[Form.RAW], "bin")
    if asked.is_unmodified(made["ETag"]):
        return Answer(304, made)
    return part_of_block(asked, made, await reading.block(found.end.ref))


def car(asked: GatewayRequest, reading: Reading, found: Found) -> Answer:
    """Respond with a CAR. Raises Refusal if the CAR parameters are invalid."""
    wanted = read_car(asked.fields, asked.wanted.parameters)
    etag = f'W/"{found.steps[0].text}.{found.end.text}.{wanted.tag}"'
    made = _saved(asked, found, etag, wanted.type, "car") | {"Accept-Ranges": "none"}
    if asked.is_unmodified(etag):
        return Answer(304, made)

    async def pieces() -> Pieces:
        if wanted.scope != "all":
            await reading.block(found.end.ref)  # the client will ask for its children next
        window_bytes = CROWD_WINDOW.bytes_max if asked.is_in_crowd else None
        async with contextlib.aclosing(car_blocks(found, wanted, reading.fetch, window_bytes)) as blocks:
            head = car_header([found.steps[0].spelled])  # sent with the first block, so a missing root is still a 404
            async for cid, block in blocks:
                yield head + car_section(cid, block)
                head = b""
            if head:
                yield head

    return Answer(200, made, _joined(pieces()))


def tar(asked: GatewayRequest, reading: Reading, found: Found) -> Answer:
    if is_data(found.end):
        raise not_in(Form.TAR)
    made = _saved(asked, found, f'W/"{found.end.text}.x-tar"', TYPES[Form.TAR], "tar") | {"Accept-Ranges": "none"}
    if asked.is_unmodified(made["ETag"]):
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
    """Joins small pieces, to save writes."""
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


def _saved(asked: GatewayRequest, found: Found, etag: str, type_: str, ending: str) -> dict[str, str]:
    """Headers of a download."""
    name = asked.filename or f"{found.end.text}.{ending}"
    return about(asked, found, etag) | {
        "Content-Type": type_,
        "Content-Disposition": headers.disposition("attachment", name),
        "X-Content-Type-Options": "nosniff",
    }
