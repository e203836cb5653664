"""Resolves a path inside one dag-cbor or dag-json block, up to the first link.

Numbers in a path are list indices. The caller fetches blocks.
Source: the IPLD specifications of the two codecs.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from dds.content.dag_links import is_json
from dds.primitives.errors import FormatError, NoEntryError
from dds.primitives.foreign_cid import CID_TEXT_CHARS_MAX

_LINK_TAG: Final = 42
_BYTES, _TEXT, _LIST, _MAP, _TAG = range(2, 7)  # major types of CBOR
_WIDTHS: Final = {24: 1, 25: 2, 26: 4, 27: 8}


class FirstLink(NamedTuple):
    """The first link on a path (a binary CID) and the names after it. `link` is None if the path ends inside the block."""

    link: bytes | None
    rest: tuple[bytes, ...]


def follow(block: bytes, names: Sequence[bytes]) -> FirstLink:
    """Follow `names`; raises NoEntryError if the path does not exist, FormatError if the block is malformed."""
    return _in_json(block, names) if is_json(block) else _in_cbor(block, names)


def _in_json(block: bytes, names: Sequence[bytes]) -> FirstLink:
    try:
        value: Any = json.loads(block)
    except (ValueError, RecursionError) as error:
        raise FormatError(f"not dag-json: {error}") from None
    for at, name in enumerate(names):
        if (link := _json_link(value)) is not None:
            return FirstLink(link, tuple(names[at:]))
        text = name.decode("utf-8", "replace")
        if isinstance(value, dict) and text in value:
            value = value[text]
        elif isinstance(value, list) and _is_place(name) and int(name) < len(value):
            value = value[int(name)]
        else:
            raise _none(name)
    return FirstLink(_json_link(value), ())


def _json_link(value: Any) -> bytes | None:
    if not (isinstance(value, dict) and len(value) == 1 and isinstance(text := value.get("/"), str)):
        return None
    from libipld import decode_multibase

    try:
        if len(text) <= CID_TEXT_CHARS_MAX:
            raw: bytes = decode_multibase("z" + text if text.startswith("Qm") else text)[1]
            return raw
    except ValueError:
        pass
    raise FormatError("a dag-json link is not a valid CID")


def _in_cbor(block: bytes, names: Sequence[bytes]) -> FirstLink:
    at, rest = 0, tuple(names)
    while True:
        major, number, start = _head(block, at)
        if major == _TAG and number == _LINK_TAG:
            _, length, start = _head(block, start)
            return FirstLink(block[start + 1 : start + length], rest)
        if not rest:
            return FirstLink(None, ())
        name, rest = rest[0], rest[1:]
        if major == _MAP:
            at = _in_map(block, start, number, name)
        elif major == _LIST and _is_place(name) and int(name) < number:
            at = _behind(block, start, int(name))
        else:
            raise _none(name)


def _in_map(block: bytes, at: int, count: int, name: bytes) -> int:
    """The offset of a key's value."""
    for _ in range(count):
        major, length, start = _head(block, at)
        if major != _TEXT:
            raise FormatError("a dag-cbor map key is not a string")
        at = start + length
        if block[start:at] == name:
            return at
        at = _behind(block, at, 1)
    raise _none(name)


def _behind(block: bytes, at: int, count: int) -> int:
    """The offset after `count` items."""
    while count:
        major, number, at = _head(block, at)
        count -= 1
        if major in (_BYTES, _TEXT):
            at += number
        elif major in (_LIST, _MAP):
            count += number * (major - _LIST + 1)
        elif major == _TAG:
            count += 1
    return at


def _head(block: bytes, at: int) -> tuple[int, int, int]:
    """An item's major type and number, and the offset after them."""
    if at >= len(block):
        raise FormatError("truncated dag-cbor")
    major, info = block[at] >> 5, block[at] & 31
    if info > 27:
        raise FormatError("a dag-cbor item has an indefinite length")
    width = _WIDTHS.get(info, 0)
    number = int.from_bytes(block[at + 1 : at + 1 + width], "big") if width else info
    return major, number, at + 1 + width


def _is_place(name: bytes) -> bool:
    return name.isdigit() and len(name) < 10


def _none(name: bytes) -> NoEntryError:
    return NoEntryError(f"there is no entry {name.decode('utf-8', 'backslashreplace')!r}")
