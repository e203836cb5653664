"""Parses CIDs from other software: any version, codec, hash and multibase.

Classifies each as a block that DDS can store (cid.py), an inline block, or unsupported, with an explanation. A CIDv0 is always
converted to the equivalent dag-pb CIDv1, so each block has one name. Inside a DAG every valid CID is accepted, so one
unsupported link does not make the others unreadable; a CID that a user gives must be supported.

Source: the multiformats specifications of CID, multihash and multibase, and the multicodec table for the names.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from dds.primitives.cid import CID, CODEC_NAMES, DAG_CBOR, DAG_PB, RAW, cid_from_digest, cid_text, codec_of
from dds.primitives.errors import FormatError, InputError
from dds.primitives.units import CID_BYTES
from dds.primitives.varint import decode_varint, encode_varint

CID_TEXT_CHARS_MAX: Final = 512  # fits a CID with 128 inline bytes, the usual limit, even in hexadecimal
LOOKS_HINT: Final = "a ContentID looks like bafy..., bafk... or Qm..."
ADDRESS_CHARS: Final = 62
_ADDRESS: Final = re.compile(r"k51qzi[a-z0-9]*", re.IGNORECASE)
IPNS_HINT: Final = (
    "an IPNS name can change its target: use its present ContentID, which 'dds stat' shows for a site of this network, "
    "and 'ipfs name resolve' for other names"
)

_WORD: Final = re.compile(r"[0-9A-Za-z_-]+")
_CID_V0: Final = b"\x12\x20"  # a bare multihash: sha2-256, 32 bytes
_CID_V0_BYTES: Final = 34
_CID_V0_CHARS: Final = 46
HASH_IDENTITY: Final = 0x00
HASH_SHA2_256: Final = 0x12
_DIGEST_BYTES: Final = 32
_LIBP2P_KEY: Final = 0x72
_ONE_CASE: Final = "bBfFkKvVhc"  # case-insensitive multibases

DAG_JSON: Final = 0x0129
DAG_JSON_NAME: Final = "dag-json"
_CBOR: Final = 0x51
_JSON: Final = 0x0200
_KEPT_AS: Final = {**{codec: codec for codec in CODEC_NAMES}, DAG_JSON: DAG_CBOR, _CBOR: RAW, _JSON: RAW}
_CODECS: Final = {
    **CODEC_NAMES,
    _CBOR: "cbor",
    _LIBP2P_KEY: "libp2p-key",
    0x78: "git-raw",
    0x85: "dag-jose",
    0x86: "dag-cose",
    0x90: "eth-block",
    DAG_JSON: DAG_JSON_NAME,
    _JSON: "json",
    0x0202: "car",
}
_HASHES: Final = {
    HASH_IDENTITY: "identity",
    0x11: "sha1",
    HASH_SHA2_256: "sha2-256",
    0x13: "sha2-512",
    0x14: "sha3-512",
    0x16: "sha3-256",
    0x1B: "keccak-256",
    0x1E: "blake3",
    0xB220: "blake2b-256",
}


def linked_cid(raw: bytes) -> CID:
    """Parse the CID in a link of a foreign DAG; raises FormatError if it is not a CID of any kind."""
    if len(raw) == _CID_V0_BYTES and raw.startswith(_CID_V0):
        return cid_from_digest(raw[2:], DAG_PB)
    if is_kept(raw):
        return CID(bytes(raw))
    _parts(raw)
    return CID(bytes(raw))


def kept_cid(raw: bytes) -> CID | None:
    """The CID under which DDS stores a block; None if it cannot store it.

    A CIDv0 is stored as CIDv1; cbor and json, which have no links, as raw; and dag-json as dag-cbor, since no block with links
    is valid as both.

    Raises:
        FormatError: not a CID of any kind.
    """
    if is_kept(raw):
        return CID(raw)
    parts = split_cid(raw)
    if parts.end != len(raw):
        raise FormatError(f"not a CID: {raw[:CID_BYTES].hex()}")
    codec = _KEPT_AS.get(parts.codec)
    if codec is None or parts.hash_code != HASH_SHA2_256 or len(parts.digest) != _DIGEST_BYTES:
        return None
    return cid_from_digest(parts.digest, codec)


def is_kept(cid: bytes) -> bool:
    """Whether DDS can store, find and verify the block: true exactly for the CIDs that cid.py creates."""
    return len(cid) == CID_BYTES and cid[0] == 1 and cid[1] in CODEC_NAMES and cid[2:4] == _CID_V0


def as_dag_json(kept: CID) -> bytes:
    """The original CID of a dag-json block that is stored as dag-cbor."""
    return b"\x01" + encode_varint(DAG_JSON) + kept[2:]


def why_unkept(raw: bytes) -> str:
    """A short phrase that says why DDS cannot store a block with this CID."""
    parts = split_cid(raw)
    if parts.hash_code != HASH_SHA2_256:
        return f"hashed with {hash_name(parts.hash_code)}, but dds supports only sha2-256"
    return f"a {_CODECS.get(parts.codec, f'codec {parts.codec:#x}')} block, whose links dds cannot parse"


def cid_in_text(raw: bytes) -> str:
    """Format a CID in its own version: Qm... or b..."""
    if raw.startswith(_CID_V0):
        from libipld import encode_multibase

        text: str = encode_multibase("z", raw)
        return text[1:]
    return cid_text(CID(raw))


def inline_block(cid: CID) -> bytes | None:
    """The block itself, if the CID contains it instead of a hash."""
    if is_kept(cid):
        return None
    _, hash_code, digest = _parts(cid)
    return digest if hash_code == HASH_IDENTITY else None


def codec_name(cid: CID) -> str:
    """A name such as `dag-cbor`, or the number of an uncommon codec."""
    codec = codec_of(cid)
    return _CODECS.get(codec, f"codec {codec:#x}")


def why_unreadable(cid: CID) -> str | None:
    """A short phrase that says why the block cannot be read as a file or directory; None if it can."""
    if codec_of(cid) not in (RAW, DAG_PB):
        return f"a {codec_name(cid)} block, not a file or directory"
    if is_kept(cid) or inline_block(cid) is not None:
        return None
    return f"hashed with {hash_name(_parts(cid)[1])}, but dds supports only sha2-256"


def read_cid(text: str) -> CID:
    """Parse a ContentID in any spelling into DDS's own form. Raises as `read_spelled_cid`."""
    return read_spelled_cid(text)[0]


def read_spelled_cid(text: str) -> tuple[CID, bytes]:
    """Parse a ContentID in any spelling (CIDv0, any multibase, capitals), without surrounding text.

    Returns:
        DDS's own form, and the original bytes.

    Raises:
        InputError: it is not a CID, or cannot name content; the message says why.
    """
    shown = text[:80]
    if len(text) == _CID_V0_CHARS and text.startswith("Qm"):
        raw = _decoded("z" + text, shown)
    elif len(text) == _CID_V0_CHARS and text[:2].lower() == "qm":
        raise InputError(
            f"{shown!r} has lost its capitalization, but a ContentID that begins with Qm is case-sensitive",
            hint="copy it again from its original source",
        )
    elif _WORD.fullmatch(text) is None:
        raise InputError(f"not a ContentID: {shown!r}", hint=LOOKS_HINT)
    else:
        raw = _decoded(text.lower() if text[0] in _ONE_CASE else text, shown)
    return _content(raw, shown), raw


def _decoded(text: str, shown: str) -> bytes:
    from libipld import decode_multibase

    if len(text) > CID_TEXT_CHARS_MAX:  # base58 takes quadratic time
        raise InputError(f"not a ContentID: {shown!r}... has {len(text)} characters; the limit is {CID_TEXT_CHARS_MAX}")
    try:
        raw: bytes = decode_multibase(text)[1]
    except ValueError:
        raise _malformed(shown, "is truncated, or has an extra or wrong character") from None
    return raw


def damaged_address(text: str) -> InputError | None:
    """The error for text that begins like a site's address, but has another length."""
    found = _ADDRESS.match(text)
    if found is None or len(found[0]) == ADDRESS_CHARS:
        return None
    fault = "is truncated" if len(found[0]) < ADDRESS_CHARS else "is too long"
    return InputError(
        f"the site address {found[0][:80]!r} {fault}: it has {len(found[0])} characters instead of {ADDRESS_CHARS}",
        hint="copy the whole address again",
    )


def _malformed(shown: str, fault: str) -> InputError:
    """Do not call a short word a damaged ContentID, unless it begins like one."""
    if error := damaged_address(shown):
        return error
    is_word = len(shown) < _CID_V0_CHARS // 2 and not shown.lower().startswith(("baf", "qm"))
    return InputError(f"not a ContentID: {shown!r}" + ("" if is_word else f" {fault}"), hint=LOOKS_HINT)


def _content(raw: bytes, shown: str) -> CID:
    """Convert a binary CID; raises InputError if it is invalid or cannot name content."""
    try:
        cid = linked_cid(raw)
    except FormatError:
        raise _malformed(shown, "is truncated or malformed") from None
    if codec_of(cid) == _LIBP2P_KEY:
        raise InputError(f"{shown} is an IPNS name, not a ContentID", hint=IPNS_HINT)
    kept = kept_cid(raw)
    if kept is not None:
        return kept
    reason = why_unreadable(cid)
    if reason is not None:
        raise InputError(
            f"{shown} is {reason}", hint="a ContentID has sha2-256, and the codec raw, dag-pb, dag-cbor or dag-json"
        )
    return cid


def hash_name(code: int) -> str:
    return _HASHES.get(code, f"{code:#x}")


class CIDParts(NamedTuple):
    """`end` is the offset after the CID."""

    codec: int
    hash_code: int
    digest: bytes
    end: int


def split_cid(raw: bytes) -> CIDParts:
    """Split the CID, of either version, at the start of `raw`; raises FormatError if there is none."""
    if raw.startswith(_CID_V0):
        version, codec, at = 1, DAG_PB, 0
    else:
        version, at = decode_varint(raw, 0)
        codec, at = decode_varint(raw, at)
    hash_code, at = decode_varint(raw, at)
    length, at = decode_varint(raw, at)
    if version != 1 or len(raw) - at < length or (not length and hash_code != HASH_IDENTITY):
        raise FormatError(f"not a CID: {raw[:CID_BYTES].hex()}")
    return CIDParts(codec, hash_code, bytes(raw[at : at + length]), at + length)


def _parts(cid: bytes) -> tuple[int, int, bytes]:
    """The codec, hash function and digest of a CIDv1; raises FormatError for anything else."""
    parts = split_cid(cid)
    if parts.end != len(cid) or cid.startswith(_CID_V0):
        raise FormatError(f"not a CID: {cid[:CID_BYTES].hex()}")
    return parts.codec, parts.hash_code, parts.digest
