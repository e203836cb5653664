"""From a request to an answer: which content it is about, in which form. Source: the IPFS specification of the path gateway."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import replace

from dds.gateway import headers
from dds.gateway.address import Elsewhere
from dds.gateway.archives import car, raw_block, tar
from dds.gateway.data import data_block
from dds.gateway.files import file_or_directory, to_reader, turned
from dds.gateway.formats import Form
from dds.gateway.port import Contents, Refused
from dds.gateway.refusal import Refusal
from dds.gateway.reply import Answer, Asked
from dds.gateway.walk import Reading, Step, is_data
from dds.primitives.errors import NoEntryError


async def answer(asked: Asked, contents: Contents, refused: Refused, stack: AsyncExitStack) -> Answer | Elsewhere:
    """`stack`: open until the answer's first byte is there.

    Raises:
        Refusal, DDSError
    """
    place, form = asked.place, asked.wanted.form
    if form is Form.IPNS_RECORD:
        raise Refusal(400, "an IPNS record belongs to a name under /ipns/, not to content")
    if (no := refused(place.root)) is not None:
        raise Refusal(*no)
    if "only-if-cached" in asked.header("cache-control").lower() and not contents.has_at_hand(place.root):
        raise Refusal(412, "this content is not at hand, and was to be had only if it is")
    held, root = await stack.enter_async_context(contents.reading(place.root))
    reading = Reading(held, Step(place.spelled, root), refused, contents.saw)
    if place.base:
        top = (await reading.find(place.base)).end
        reading, asked = reading.at(top), replace(asked, place=replace(place, root=top.ref.cid, spelled=top.spelled, base=()))
    found = await _answer(asked, reading)
    if isinstance(found, Answer):
        found.parts = reading.checked
        if place.name:
            found.headers["Cache-Control"] = headers.for_seconds(place.ttl_s)
    return found


async def _answer(asked: Asked, reading: Reading) -> Answer | Elsewhere:
    place, form = asked.place, asked.wanted.form
    if form is Form.PLAIN and (reader := await to_reader(asked, reading)) is not None:
        return reader
    try:
        found = await reading.find(place.names)
    except NoEntryError:
        instead = await turned(asked, reading) if form is Form.PLAIN and place.is_isolated else None
        if instead is None:
            raise
        return instead
    match form:
        case Form.RAW:
            return await raw_block(asked, reading, found)
        case Form.CAR:
            return car(asked, reading, found)
        case Form.TAR:
            return tar(asked, reading, found)
        case _ if is_data(found.end):
            return await data_block(asked, reading, found)
        case _:
            return await file_or_directory(asked, reading, found)
