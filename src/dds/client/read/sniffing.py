"""Finds the media type of an open file, for the gateway and for programs. content/media_types.py has the rules."""

from __future__ import annotations

import contextlib
from typing import Final

from dds.client.read.opened import OpenedContent
from dds.content.media_types import CHARSET_BYTES_MAX, SNIFFED_BYTES, is_json, type_by_name, type_by_start, with_charset
from dds.primitives.units import MIB

JSON_LOOKED_MAX: Final = MIB  # a larger file without an extension is served as text


async def media_type(opened: OpenedContent, name: str) -> str:
    """Determine the media type from the name, or else from the first bytes."""
    type_ = type_by_name(name)
    if type_ is not None and not type_.startswith("text/"):
        return type_
    start = await start_of(opened)
    may_be_json = type_ is None and start.lstrip()[:1] in (b"{", b"[") and opened.size <= JSON_LOOKED_MAX
    if may_be_json and is_json(await opened.read()):
        return "application/json"
    return with_charset(type_ or type_by_start(start), start)


async def start_of(opened: OpenedContent) -> bytes:
    """Read at least SNIFFED_BYTES, plus the rest of the same blocks, up to CHARSET_BYTES_MAX."""
    start = b""
    async with contextlib.aclosing(opened.read_range(0, CHARSET_BYTES_MAX, sure=0)) as pieces:
        async for piece in pieces:
            start += piece
            if len(start) >= SNIFFED_BYTES:
                break
    return start
