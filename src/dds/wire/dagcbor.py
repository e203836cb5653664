"""dag-cbor: the encoding of manifests (IPLD dag-cbor specification; RFC 8949 section 4.2.1).

Supports only the kinds that manifests use: null, booleans, 64-bit integers, text, bytes, lists, and maps with text keys. Floats
and links are refused; a CID in a manifest is plain bytes.

libipld decodes, and refuses duplicate or unsorted keys, NaN and trailing bytes. The encoder is our own, and knows only
these kinds. Decoded values are encoded again and compared, so only they are accepted, and only in the canonical encoding.
"""

from __future__ import annotations

from typing import Any

import libipld

from dds.primitives.errors import FormatError

_UNSIGNED, _NEGATIVE, _BYTES, _TEXT, _LIST, _MAP = range(6)  # major types
_SIMPLE = {None: b"\xf6", True: b"\xf5", False: b"\xf4"}
_BYTE = [bytes((value,)) for value in range(256)]
_WIDTHS = ((0x100, 24, 1), (0x1_0000, 25, 2), (0x1_0000_0000, 26, 4))  # bound, additional information, bytes


def encode_dag_cbor(value: Any) -> bytes:
    """Canonical bytes of None, bool, int, str, bytes, list and dict with str keys.

    Raises:
        TypeError, AttributeError, OverflowError: another kind of value or key, or more than 64 bits (a bug of ours).
    """
    out: list[bytes] = []
    _write(value, out)
    return b"".join(out)


def decode_dag_cbor(raw: bytes, *, max_bytes: int) -> Any:
    """Parse untrusted bytes.

    Raises:
        FormatError: too large, malformed, nested too deeply, not canonical, or of a kind that manifests do not use.
    """
    if len(raw) > max_bytes:
        raise FormatError(f"dag-cbor of {len(raw)} bytes exceeds {max_bytes}")
    try:
        value = libipld.decode_dag_cbor(raw)
        canonical = encode_dag_cbor(value) == raw
    except (ValueError, RecursionError, OverflowError, TypeError) as error:
        raise FormatError(f"not dag-cbor: {error}") from None
    if not canonical:
        raise FormatError("dag-cbor is not canonical")
    return value


def peek_dag_cbor(raw: bytes) -> Any:
    """Decode dag-cbor with any kinds of values; None if it is malformed."""
    try:
        return libipld.decode_dag_cbor(raw)
    except ValueError, RecursionError, OverflowError, TypeError:
        return None


def link_target(value: Any) -> bytes | None:
    """The binary CID of a link that `peek_dag_cbor` has returned; None for any other value."""
    return bytes(value) if isinstance(value, libipld.CID) else None


def _write(value: Any, out: list[bytes]) -> None:
    kind = type(value)
    if kind is int:
        out.append(_head(_UNSIGNED, value) if value >= 0 else _head(_NEGATIVE, -1 - value))
    elif kind is bytes:
        out += (_head(_BYTES, len(value)), value)
    elif kind is str:
        text = value.encode()
        out += (_head(_TEXT, len(text)), text)
    elif kind is list:
        out.append(_head(_LIST, len(value)))
        for item in value:
            _write(item, out)
    elif kind is dict:
        _write_map(value, out)
    elif value is None or kind is bool:
        out.append(_SIMPLE[value])
    else:
        raise TypeError(f"{kind.__name__} has no place in a manifest")


def _write_map(value: dict[str, Any], out: list[bytes]) -> None:
    """dag-cbor sorts keys by length, then bytewise: the order of their encodings."""
    out.append(_head(_MAP, len(value)))
    for head, key, item in sorted([(_head(_TEXT, len(raw := key.encode())), raw, item) for key, item in value.items()]):
        out += (head, key)
        _write(item, out)


def _head(major: int, number: int) -> bytes:
    """Major type and number, in the shortest form."""
    if number < 24:
        return _BYTE[major << 5 | number]
    for bound, info, width in _WIDTHS:
        if number < bound:
            return _BYTE[major << 5 | info] + number.to_bytes(width, "big")
    return _BYTE[major << 5 | 27] + number.to_bytes(8, "big")
