"""dag-pb: the two-field protobuf envelope of every directory and of every inner node of a file.

Writes canonical nodes, and reads exactly what the codec allows. unixfs.py interprets Data, and nodes.py validates the links.
Source: IPLD "DAG-PB" codec specification: Links before Data, fields of a link in the order Hash, Name, Tsize, absent fields
distinct from empty ones, minimal varints, no unknown fields. Readers must also accept Data first, as old writers put it, and
links of any CID, especially version 0.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dds.primitives.cid import CID
from dds.primitives.errors import FormatError
from dds.primitives.foreign_cid import linked_cid
from dds.primitives.units import BLOCK_BYTES_MAX, CID_BYTES, KIB
from dds.primitives.varint import decode_varint, encode_varint

NODE_LINKS_MAX: Final = 32 * KIB  # well above the widest basic directory that other software makes
LINK_NAME_BYTES_MAX: Final = KIB

_NODE_DATA, _NODE_LINK = 0x0A, 0x12  # PBNode: Data = 1, Links = 2
_LINK_HASH, _LINK_NAME, _LINK_TSIZE = 0x0A, 0x12, 0x18
_HASH_FIELD = bytes((_LINK_HASH, CID_BYTES))
_HASH_FIELD_BYTES = len(_HASH_FIELD) + CID_BYTES
_SHORT_NAME_BYTES_MAX = 64  # its length and that of its link take one byte each


class PBLink(NamedTuple):
    """One link. None means that a field is absent, which differs from an empty name.

    `cid` may be of a kind that DDS cannot store (foreign_cid.py). `tsize` should be the size of all blocks below, including
    repeats. Nobody verifies it, so it is only a hint, never a reason to refuse or trust anything.
    """

    cid: CID
    name: bytes | None
    tsize: int | None


class PBNode(NamedTuple):
    """A decoded node: links in stored order, Data as raw bytes (None: absent)."""

    links: tuple[PBLink, ...]
    data: bytes | None


def varint_bytes(value: int) -> int:
    """How many bytes the varint of a non-negative integer takes."""
    return (value.bit_length() + 6) // 7 or 1


def link_bytes(name_bytes: int, tsize: int) -> int:
    """Bytes that a link with a name of `name_bytes` takes inside its node."""
    if name_bytes <= _SHORT_NAME_BYTES_MAX:
        return 2 + _HASH_FIELD_BYTES + 2 + name_bytes + 1 + varint_bytes(tsize)
    body = _HASH_FIELD_BYTES + 1 + varint_bytes(name_bytes) + name_bytes + 1 + varint_bytes(tsize)
    return 1 + varint_bytes(body) + body


def encode_link(link: PBLink) -> bytes:
    """A link as encoded inside its node, including the outer tag and length."""
    body = _HASH_FIELD + link.cid
    if link.name is not None:
        body += b"\x12" + encode_varint(len(link.name)) + link.name
    if link.tsize is not None:
        body += b"\x18" + encode_varint(link.tsize)
    return b"\x12" + encode_varint(len(body)) + body


def encode_entry(cid: CID, name: bytes, tsize: int) -> bytes:
    """Like `encode_link`, and faster for the short names of most directories."""
    if len(name) > _SHORT_NAME_BYTES_MAX:
        return encode_link(PBLink(cid, name, tsize))
    body = b"%b%b\x12%c%b\x18%b" % (_HASH_FIELD, cid, len(name), name, encode_varint(tsize))
    return b"\x12%c%b" % (len(body), body)


def encode_node(node: PBNode) -> bytes:
    """The canonical block bytes."""
    parts = [encode_link(link) for link in node.links]
    if node.data is not None:
        parts.append(b"\x0a" + encode_varint(len(node.data)) + node.data)
    return b"".join(parts)


def decode_node(block: bytes) -> PBNode:
    """Decode an untrusted block.

    Raises:
        FormatError: not a valid node, or beyond a limit (block bytes, links, name bytes).
    """
    if len(block) > BLOCK_BYTES_MAX:
        raise FormatError(f"a block of {len(block)} bytes exceeds the limit of {BLOCK_BYTES_MAX}")
    links: list[PBLink] = []
    data, at = _data_field(block, 0)
    while at < len(block) and block[at] == _NODE_LINK:
        if len(links) == NODE_LINKS_MAX:
            raise FormatError(f"a dag-pb node has more than {NODE_LINKS_MAX} links")
        start, at = _field(block, at, len(block))
        links.append(_decode_link(block, start, at))
    if data is None:
        data, at = _data_field(block, at)
    if at != len(block):
        raise FormatError(f"an unknown, repeated or misplaced field {block[at]:#04x} in a dag-pb node")
    return PBNode(tuple(links), data)


def is_only_data(block: bytes) -> bool:
    """Whether a valid node has no links."""
    return bool(block) and block[0] == _NODE_DATA and _field(block, 0, len(block))[1] == len(block)


def link_hashes(block: bytes) -> list[bytes]:
    """A node's linked CIDs in their original form; a PBLink converts version 0 to 1. Raises as `decode_node`."""
    decode_node(block)
    return valid_link_hashes(block)


def valid_link_hashes(block: bytes) -> list[bytes]:
    """As `link_hashes`, and several times as fast, for a block that is known to be valid."""
    hashes, at = [], 0
    while at < len(block):
        start, stop = _field(block, at, len(block))
        if block[at] == _NODE_LINK:
            first, last = _field(block, start, stop)
            hashes.append(block[first:last])
        at = stop
    return hashes


def _data_field(block: bytes, at: int) -> tuple[bytes | None, int]:
    """The Data field at `at`, if there is one, and the offset after it."""
    if at == len(block) or block[at] != _NODE_DATA:
        return None, at
    start, stop = _field(block, at, len(block))
    return block[start:stop], stop


def _field(block: bytes, at: int, stop: int) -> tuple[int, int]:
    """Bounds of the length-delimited field whose tag is at `at`; it must end at or before `stop`."""
    length, start = decode_varint(block, at + 1)
    if start + length > stop:
        raise FormatError("a dag-pb field runs past its end")
    return start, start + length


def _decode_link(block: bytes, at: int, stop: int) -> PBLink:
    if at >= stop or block[at] != _LINK_HASH:
        raise FormatError("a dag-pb link does not start with a hash")
    start, at = _field(block, at, stop)
    cid = linked_cid(block[start:at])
    name: bytes | None = None
    tsize: int | None = None
    if at < stop and block[at] == _LINK_NAME:
        start, at = _field(block, at, stop)
        name = block[start:at]
        if len(name) > LINK_NAME_BYTES_MAX:
            raise FormatError(f"a link name of {len(name)} bytes exceeds the limit of {LINK_NAME_BYTES_MAX}")
    if at < stop and block[at] == _LINK_TSIZE:
        tsize, at = decode_varint(block, at + 1)
    if at != stop:
        raise FormatError("unknown, repeated or misplaced field in a dag-pb link")
    return PBLink(cid, name, tsize)
