"""Parses and formats the names under /ipns/: keys, which are also peer IDs, and DNS names.

Defines the canonical spelling of each. Source: libp2p's "Peer Ids and Keys"; the IPFS specification of the subdomain gateway.
"""

from __future__ import annotations

import re
from typing import Final

from libipld import decode_multibase, encode_multibase

from dds.primitives.errors import FormatError
from dds.primitives.foreign_cid import HASH_IDENTITY, HASH_SHA2_256, split_cid

KEY_CHARS_MAX: Final = 100
DNS_CHARS_MAX: Final = 244  # the DNS limit, after the prefix "_dnslink."
_KEY_CID: Final = b"\x01\x72"  # version 1, libp2p-key
_ED25519: Final = b"\x00\x24\x08\x01\x12\x20"  # an identity multihash of a PublicKey message, up to the key's own bytes
_DNS_NAME: Final = re.compile(r"([a-z0-9_][a-z0-9_-]{0,62}\.)+[a-z][a-z0-9-]{0,62}")


def read_key(text: str) -> bytes | None:
    """Parse a key's name, in any spelling, into its multihash; None if it is not one."""
    if not (0 < len(text) <= KEY_CHARS_MAX and text.isascii() and text.isalnum()):
        return None
    try:
        raw = _KEY_CID + decode_multibase("z" + text)[1] if text.startswith(("1", "Qm")) else decode_multibase(text)[1]
        parts = split_cid(raw)
    except ValueError, FormatError:
        return None
    if parts.end != len(raw) or parts.hash_code not in (HASH_IDENTITY, HASH_SHA2_256):
        return None
    return bytes((parts.hash_code, len(parts.digest))) + parts.digest


def ed25519_key(public: bytes) -> bytes:
    """The multihash of an Ed25519 public key."""
    return _ED25519 + public


def key_text(key: bytes) -> str:
    """`k51…`: short enough for one DNS label."""
    return str(encode_multibase("k", _KEY_CID + key))


def peer_text(key: bytes) -> str:
    """`12D3Koo…` or `Qm…`."""
    return str(encode_multibase("z", key))[1:]


def is_dns_name(text: str) -> bool:
    """Whether this is a lower-case name of two or more labels; IP addresses are not."""
    return len(text) <= DNS_CHARS_MAX and _DNS_NAME.fullmatch(text) is not None


def read_name(text: str) -> str | None:
    """The canonical spelling of a key or DNS name, which is safe as a file name; None if it is neither."""
    if (key := read_key(text)) is not None:
        return key_text(key)
    name = text.lower().removesuffix(".")
    if "." not in name:
        name = "-".join(part.replace("-", ".") for part in name.split("--"))
    return name if is_dns_name(name) else None


def label_of(name: str) -> str:
    """Encode a name as one label, which a wildcard certificate covers: `my-site.org` is `my--site-org`."""
    return name.replace("-", "--").replace(".", "-")


def ed25519_public(name: str) -> bytes | None:
    """The Ed25519 key that a name stands for; None for any other name."""
    key = read_key(name) or b""
    return key.removeprefix(_ED25519) if key.startswith(_ED25519) else None
