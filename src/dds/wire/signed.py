"""Signed records: the exact payload bytes, the signer's public key and its signature.

The signed bytes are sent unchanged, so no canonical form is needed to verify them. The signature also covers a tag (one per
kind of record and version) and the network id, which are not sent: a record of one kind or network is never valid as another.
"""

from __future__ import annotations

from collections.abc import Sequence

from dds.primitives.errors import FormatError, IntegrityError
from dds.primitives.keys import PUBLIC_KEY_BYTES, SIGNATURE_BYTES, SigningKey, verify_tagged
from dds.wire.codec import Message, check_version, decode, encode, version_of

ENVELOPE_BYTES_MAX = 112  # array header, three byte-string headers, key and signature, rounded up


Networks = str | Sequence[str]  # the network name that a signature must cover, or several accepted names


class Signed(Message, frozen=True):
    payload: bytes
    key: bytes  # Ed25519 public key, 32 bytes
    signature: bytes  # 64 bytes


def sign(key: SigningKey, tag: bytes, network: str, payload: bytes) -> bytes:
    """Sign `payload` and return the encoded envelope."""
    return encode(Signed(payload, key.public, key.sign_tagged(tag, network, payload)))


def open_signed(raw: bytes, tag: bytes, network: Networks, *, max_bytes: int, known: int | None = None) -> Signed:
    """Parse an envelope whose payload has at most `max_bytes`, and verify its signature for any of the named networks.

    If the payload begins with a version, pass the supported one as `known`. It is checked before the signature, since a newer
    version may be signed with another tag.

    Raises:
        FormatError: malformed or too large.
        UnsupportedVersion: the payload is of a newer version.
        IntegrityError: the signature is not valid for this key, tag and network.
    """
    envelope = decode(raw, Signed, max_bytes=max_bytes + ENVELOPE_BYTES_MAX)
    if len(envelope.key) != PUBLIC_KEY_BYTES or len(envelope.signature) != SIGNATURE_BYTES:
        raise FormatError("a signed record has a key or signature of the wrong length")
    if known is not None:
        check_version(version_of(envelope.payload), known, record_name(tag))
    names = names_of(network)
    if not any(verify_tagged(envelope.key, envelope.signature, tag, name, envelope.payload) for name in names):
        raise IntegrityError(f"invalid signature for {tag.decode()} on network {names[0]!r}")
    return envelope


def names_of(network: Networks) -> tuple[str, ...]:
    return (network,) if isinstance(network, str) else tuple(network)


def record_name(tag: bytes) -> str:
    """A record's name in error messages: `dds/node-record/v1` -> `this node record`."""
    return "this " + tag.decode().split("/")[1].replace("-", " ")
