"""IPNS records: signing and verifying the path that a key's name stands for.

Only the signature of version 2 counts. Expiry is checked by callers, which have a clock.
Source: the IPFS specification "IPNS Record and Protocol", Record Verification.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from dds.primitives.errors import FormatError, IntegrityError
from dds.primitives.foreign_cid import HASH_IDENTITY
from dds.primitives.hashing import sha256
from dds.primitives.keys import SigningKey, verify
from dds.primitives.units import KIB
from dds.primitives.varint import decode_varint, encode_varint
from dds.wire.dagcbor import encode_dag_cbor, peek_dag_cbor

RECORD_BYTES_MAX: Final = 10 * KIB
RSA_BITS_MIN: Final = 2048
_SIGNED: Final = b"ipns-signature:"
_NOTE: Final = "_dds"  # the specification reserves names with an underscore for extensions
_VALUE, _SIGNATURE_V1, _PUBLIC_KEY, _SIGNATURE, _DATA = 1, 2, 7, 8, 9  # fields of IpnsEntry
_REPEATED: Final = {_VALUE: "Value", 3: "ValidityType", 4: "Validity", 5: "Sequence", 6: "TTL"}  # unsigned, for old readers
_KEY_TYPE, _KEY_DATA = 1, 2  # fields of PublicKey
_RSA, _ED25519 = 0, 1
_NUMBER, _BYTES = 0, 2  # wire types of protobuf


@dataclass(frozen=True, slots=True)
class Record:
    raw: bytes
    path: str
    ends_ms: int
    ttl_s: int  # how long it may be cached; 0: not stated
    sequence: int = 0
    note: bytes = b""  # signed with the rest; other IPNS software ignores it


def sign_record(key: SigningKey, path: str, sequence: int, *, ends_ms: int, ttl_s: int, note: bytes = b"") -> bytes:
    """Sign a record, omitting the fields of version 1."""
    validity = datetime.fromtimestamp(ends_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S.000000000Z").encode()
    said = {"Value": path.encode(), "Validity": validity, "ValidityType": 0, "Sequence": sequence, "TTL": ttl_s * 10**9}
    data = encode_dag_cbor(said | ({_NOTE: note} if note else {}))
    fields = {_SIGNATURE: key.sign(_SIGNED + data), _DATA: data}
    return b"".join(bytes((number << 3 | _BYTES,)) + encode_varint(len(value)) + value for number, value in fields.items())


def open_record(key: bytes, raw: bytes) -> Record:
    """Parse and verify a record. `key` is the multihash of the name.

    Raises:
        FormatError: not a record, or an unknown kind of key.
        IntegrityError: not signed by this key.
    """
    if len(raw) > RECORD_BYTES_MAX:
        raise FormatError(f"it has more than {RECORD_BYTES_MAX} bytes")
    fields = _fields(raw)
    data, signature, public = fields.get(_DATA), fields.get(_SIGNATURE), fields.get(_PUBLIC_KEY) or key[2:]
    if not (isinstance(data, bytes) and isinstance(signature, bytes) and isinstance(public, bytes)):
        raise FormatError("it has no signature of version 2")
    if key[2:] != (public if key[0] == HASH_IDENTITY else sha256(public)) or not _signed(public, signature, _SIGNED + data):
        raise IntegrityError("it is not signed by the key of this name")
    match said := peek_dag_cbor(data):
        case {"Value": bytes(path), "Validity": bytes(validity), "ValidityType": 0, "TTL": int(ttl_ns)}:
            is_old = _VALUE in fields or _SIGNATURE_V1 in fields
            if is_old and any(fields.get(number, 0) != said.get(name) for number, name in _REPEATED.items()):
                raise IntegrityError("it says something else than was signed")
            sequence, note = said.get("Sequence"), said.get(_NOTE)
            return Record(
                raw,
                path.decode("utf-8", "replace"),
                _moment_ms(validity),
                max(0, ttl_ns // 10**9),
                sequence if isinstance(sequence, int) else 0,
                note if isinstance(note, bytes) else b"",
            )
        case _:
            raise FormatError("it does not say where it leads, and until when")


def _moment_ms(text: bytes) -> int:
    try:
        return int(datetime.fromisoformat(text.decode()).timestamp() * 1000)
    except ValueError, OverflowError:
        raise FormatError("its end is no date") from None


def _signed(public: bytes, signature: bytes, message: bytes) -> bool:
    fields = _fields(public)
    kind, key = fields.get(_KEY_TYPE), fields.get(_KEY_DATA)
    if kind not in (_RSA, _ED25519) or not isinstance(key, bytes):
        raise FormatError("its key is neither Ed25519 nor RSA")
    return verify(key, signature, message) if kind == _ED25519 else _signed_by_rsa(key, signature, message)


def _signed_by_rsa(der: bytes, signature: bytes, message: bytes) -> bool:
    """Only old names have RSA keys, so the library is imported lazily."""
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import padding, rsa

    try:
        key = serialization.load_der_public_key(der)
        if not isinstance(key, rsa.RSAPublicKey) or key.key_size < RSA_BITS_MIN:
            return False
        key.verify(signature, message, padding.PKCS1v15(), hashes.SHA256())
    except InvalidSignature, UnsupportedAlgorithm, ValueError:
        return False
    return True


def _fields(raw: bytes) -> dict[int, int | bytes]:
    """The fields of a protobuf message, by number."""
    found: dict[int, int | bytes] = {}
    at = 0
    while at < len(raw):
        tag, at = decode_varint(raw, at)
        value, at = decode_varint(raw, at)
        if tag & 7 == _NUMBER:
            found[tag >> 3] = value
        elif tag & 7 == _BYTES and at + value <= len(raw):
            found[tag >> 3], at = raw[at : at + value], at + value
        else:
            raise FormatError("it is cut off, or something else")
    return found
