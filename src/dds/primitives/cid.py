"""CIDv1 with sha2-256: the identifiers of blocks and of content.

Source: the multiformats CID specification. Accepts only the CIDs that DDS creates: version 1, a one-byte codec, sha2-256. The
binary form, used everywhere internally, is exactly 36 bytes (01 | codec | 12 20 | digest); the text form is multibase base32
lower case ("b..."). `parse_cid` takes only that spelling, which nodes and files use. foreign_cid.py parses what people paste
and what other software's DAGs link to.
"""

from __future__ import annotations

import hashlib
from typing import NewType

from libipld import decode_multibase, encode_multibase

from dds.primitives.errors import FormatError, InputError
from dds.primitives.hashing import Buffer
from dds.primitives.units import CID_BYTES
from dds.primitives.varint import decode_varint

CID = NewType("CID", bytes)

RAW = 0x55
DAG_PB = 0x70
DAG_CBOR = 0x71
CODEC_NAMES = {RAW: "raw", DAG_PB: "dag-pb", DAG_CBOR: "dag-cbor"}

_MH_SHA256 = b"\x12\x20"
_PREFIX = {codec: b"\x01" + bytes((codec,)) + _MH_SHA256 for codec in CODEC_NAMES}


def cid_of(data: Buffer, codec: int = RAW) -> CID:
    """The CID of a block's bytes."""
    return CID(_PREFIX[codec] + hashlib.sha256(data).digest())


def cid_from_digest(digest: bytes, codec: int) -> CID:
    assert len(digest) == 32
    return CID(_PREFIX[codec] + digest)


def codec_of(cid: CID) -> int:
    """Also works for a foreign CIDv1 (foreign_cid.py), whose codec may take several bytes."""
    return cid[1] if cid[1] < 0x80 else decode_varint(cid, 1)[0]


def digest_of(cid: CID) -> bytes:
    return cid[4:]


def matches(cid: CID, data: Buffer) -> bool:
    """Whether `data` is the block that `cid` names."""
    return cid[4:] == hashlib.sha256(data).digest()


def cid_from_bytes(raw: bytes) -> CID:
    """Validate untrusted bytes.

    Raises:
        FormatError: not a CIDv1 with a known codec and sha2-256.
    """
    if len(raw) != CID_BYTES or raw[0] != 1 or raw[1] not in CODEC_NAMES or raw[2:4] != _MH_SHA256:
        raise FormatError(f"unsupported CID: {raw[:CID_BYTES].hex()}")
    return CID(bytes(raw))


def cid_text(cid: CID) -> str:
    text: str = encode_multibase("b", bytes(cid))
    return text


def parse_cid(text: str) -> CID:
    """Parse the text form; `/ipfs/` and `ipfs://` in front are tolerated.

    Raises:
        InputError: malformed, another base or version, another codec or hash; the hint says which.
    """
    bare = text.strip().removeprefix("ipfs://").removeprefix("/ipfs/")
    shown = bare[:80]
    if len(bare) == 46 and bare.startswith("Qm"):
        raise InputError(f"{shown} is a CIDv0; DDS uses CIDv1", hint="convert it: ipfs cid base32 " + shown)
    if not bare.startswith("b"):
        raise InputError(f"not a ContentID: {shown!r}", hint="a ContentID starts with 'baf' and is lower-case base32")
    try:
        raw = decode_multibase(bare)[1]
    except ValueError:
        raise InputError(f"not a ContentID: {shown!r} is not canonical base32") from None
    if bare != bare.lower():
        raise InputError(f"not a ContentID: {shown!r} must be lower case")
    try:
        return cid_from_bytes(raw)
    except FormatError:
        raise InputError(
            f"not a ContentID that DDS supports: {shown}", hint="CIDv1 with codec raw, dag-pb or dag-cbor and sha2-256"
        ) from None
