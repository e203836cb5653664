"""Extracts the links from a block of any supported codec, in their original form and order.

Only dag-pb, dag-cbor and dag-json blocks have links.
Source: the IPLD specifications of the three codecs: tag 42 in dag-cbor, {"/": "CID"} in dag-json.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

from dds.content.dagpb import link_hashes
from dds.primitives.cid import DAG_CBOR, DAG_PB
from dds.primitives.errors import FormatError
from dds.primitives.foreign_cid import CID_TEXT_CHARS_MAX, DAG_JSON, is_kept, split_cid
from dds.wire.dagcbor import link_target, peek_dag_cbor

BLOCK_LINKS_MAX: Final = 1 << 17

_LINK: Final = b"\xd8\x2a"  # tag 42
_BYTES, _TEXT = 2, 3  # major types of CBOR
_WIDTHS: Final = {24: 1, 25: 2, 26: 4, 27: 8}  # additional information -> bytes of the length
_LEAST_LENGTHS: Final = {1: 24, 2: 1 << 8, 4: 1 << 16, 8: 1 << 32}  # the smallest length for each width
_LENGTH_INFO_MAX: Final = 27

# Matches a whole run of items without links at once: a block may have millions.
_NUMBERS: Final = rb"[\x00-\x17\x20-\x37\x80-\x97\xa0-\xb7\xf4-\xf6]|[\x18\x38\x98\xb8].|[\x19\x39\x99\xb9\xf9].."
_WIDE_NUMBERS: Final = rb"[\x1a\x3a\x9a\xba\xfa].{4}|[\x1b\x3b\x9b\xbb\xfb].{8}"
_SHORT_TEXTS: Final = b"|".join(b"[\\x%02x\\x%02x].{%d}" % (0x40 + size, 0x60 + size, size) for size in range(24))
_PLAIN_ITEMS: Final = re.compile(b"(?:%s|%s|%s)*+" % (_NUMBERS, _WIDE_NUMBERS, _SHORT_TEXTS), re.DOTALL)


def block_links(cid: bytes, block: bytes) -> list[bytes]:
    """The binary CIDs that the block `cid` links to, including repeats.

    Raises:
        FormatError: the block is invalid for its codec, has an invalid link, or has more than BLOCK_LINKS_MAX.
    """
    codec = split_cid(cid).codec
    if codec == DAG_PB:
        return link_hashes(block)
    if codec == DAG_JSON or (codec == DAG_CBOR and is_json(block)):
        links = _json_links(block)
    elif codec == DAG_CBOR and _LINK in block:
        links = _cbor_links(block)
    else:
        return []
    if len(links) > BLOCK_LINKS_MAX:
        raise FormatError(f"a block has {len(links)} links; the limit is {BLOCK_LINKS_MAX}")
    for link in links:
        if not is_kept(link) and split_cid(link).end != len(link):
            raise FormatError("a link is not a valid CID")
    return links


def optional_links(cid: bytes, block: bytes) -> frozenset[bytes]:
    """The links of a block whose targets a complete DAG need not contain.

    An AT Protocol (Bluesky) repository consists of its commit, its tree and its records. Records link to blobs such as
    pictures, and a commit may link to the previous one; neither is part of the repository's CAR file.
    """
    if _LINK not in block or not (b"\x65$type" in block or b"\x63sig" in block) or split_cid(cid).codec != DAG_CBOR:
        return frozenset()
    value = peek_dag_cbor(block)
    if not isinstance(value, dict):
        return frozenset()
    if isinstance(kind := value.get("$type"), str) and kind.count(".") >= 2:  # such as app.bsky.feed.post
        return frozenset(block_links(cid, block))
    if value.keys() >= {"did", "version", "data", "sig"} and (previous := link_target(value.get("prev"))):
        return frozenset([previous] if value["prev"] != value["data"] else [])
    return frozenset()


def is_json(block: bytes) -> bool:
    """Whether a block stored as dag-cbor (primitives/foreign_cid.py) is really dag-json.

    Read as CBOR, a JSON map or list would start a string far longer than any block.
    """
    return block[:1] in (b"{", b"[") and (len(block) < 9 or int.from_bytes(block[1:9], "big") > len(block))


def _cbor_links(block: bytes) -> list[bytes]:
    """Scan the items in sequence. The members of lists and maps follow their heads, so nesting can be ignored."""
    links: list[bytes] = []
    at = _past_plain(block, 0)
    while at < len(block):
        is_link = block.startswith(_LINK, at)
        at += len(_LINK) if is_link else 0
        major, info = divmod(block[at], 32) if at < len(block) else (_BYTES, 31)
        if major not in (_BYTES, _TEXT) or info > _LENGTH_INFO_MAX or (is_link and major != _BYTES):
            raise FormatError("not dag-cbor: unknown or truncated item")
        width = _WIDTHS.get(info, 0)
        length = int.from_bytes(block[at + 1 : at + 1 + width], "big") if width else info
        at += 1 + width
        if at + length > len(block) or (width and length < _LEAST_LENGTHS[width]):
            raise FormatError("the dag-cbor is truncated or has a non-minimal length encoding")
        if is_link:
            if block[at : at + 1] != b"\x00" or not length:
                raise FormatError("a dag-cbor link is not a valid CID")
            links.append(block[at + 1 : at + length])
        at = _past_plain(block, at + length)
    return links


def _past_plain(block: bytes, at: int) -> int:
    found = _PLAIN_ITEMS.match(block, at)
    assert found is not None, "it matches nothing, too"
    return found.end()


def _json_links(block: bytes) -> list[bytes]:
    from libipld import decode_multibase

    found: list[str] = []

    def take(pairs: list[tuple[str, Any]]) -> None:
        if len(pairs) == 1 and pairs[0][0] == "/" and isinstance(pairs[0][1], str):
            found.append(pairs[0][1])

    try:
        json.loads(block, object_pairs_hook=take)
    except (ValueError, RecursionError) as error:
        raise FormatError(f"not dag-json: {error}") from None
    links = []
    for text in found:
        if len(text) > CID_TEXT_CHARS_MAX:
            raise FormatError("a dag-json link is not a valid CID")
        try:
            raw: bytes = decode_multibase("z" + text if text.startswith("Qm") else text)[1]
        except ValueError:
            raise FormatError("a dag-json link is not a valid CID") from None
        links.append(raw)
    return links
