"""Dispatches a request for content by format. Source: the IPFS specification of the path gateway."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import replace

from dds.gateway import headers
from dds.gateway.address import Redirect
from dds.gateway.archives import car, raw_block, tar
from dds.gateway.data import data_block
from dds.gateway.errors import Refusal
from dds.gateway.formats import Form
from dds.gateway.interfaces import Contents, Refused
from dds.gateway.reply import Answer, GatewayRequest, not_in
from dds.gateway.sites import site_answer, to_reader
from dds.gateway.walk import Reading, Step, is_data


async def answer(asked: GatewayRequest, contents: Contents, refused: Refused, stack: AsyncExitStack) -> Answer | Redirect:
    """`stack` must stay open until the first byte of the body has been read.

    Raises:
        Refusal, DDSError
    """
    place, form = asked.place, asked.wanted.form
    if form is Form.IPNS_RECORD:
        raise Refusal(400, "only names under /ipns/ have an IPNS record")
    if (no := refused(place.root)) is not None:
        raise Refusal(*no)
    if "only-if-cached" in asked.header("cache-control").lower() and not contents.has_at_hand(place.root):
        raise Refusal(412, "this content is not cached, and the request says only-if-cached")
    held, root = await stack.enter_async_context(contents.reading(place.root))
    reading = Reading(held, Step(place.spelled, root), refused, contents.saw)
    if place.base:
        top = (await reading.find(place.base)).end
        reading, asked = reading.at(top), replace(asked, place=replace(place, root=top.ref.cid, spelled=top.spelled, base=()))
    found = await _answer(asked, reading)
    if isinstance(found, Redirect):  # browsers keep a 301 forever, but a name can change
        return replace(found, cache_control=headers.for_seconds(place.ttl_s)) if place.name else found
    found.content = held.root.cid
    if not place.is_isolated:
        found.headers = headers.ON_SHARED_ORIGIN | found.headers
        if not place.names and found.headers.get("Content-Type", "").startswith("text/plain"):
            # A script without a name has this type, and nosniff would block it. No browser takes plain text for a page.
            del found.headers["X-Content-Type-Options"]
    if place.name:
        caching = found.headers.get("Cache-Control", "")
        is_sites_choice = found.has_own_caching and caching not in (headers.REVALIDATE, "no-store")
        found.is_fixed = is_sites_choice or caching.startswith(headers.IMMUTABLE)
    if place.name and not found.has_own_caching:
        found.headers["Cache-Control"] = headers.for_seconds(place.ttl_s)
    return found


async def _answer(asked: GatewayRequest, reading: Reading) -> Answer | Redirect:
    form = asked.wanted.form
    if form is Form.PLAIN and (reader := await to_reader(asked, reading)) is not None:
        return reader
    if asked.wanted.takes_file:
        return await site_answer(asked, reading)
    found = await reading.find(asked.place.names)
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
            raise not_in(form)
