"""msgpack by msgspec: how every DDS message and record becomes bytes.

Structs are encoded as arrays (field order is the format), unknown fields are refused, and sizes are checked before parsing.
Records that are signed carry the exact bytes, so nothing depends on re-encoding.
"""

from __future__ import annotations

import re
import threading
from typing import Any, Final, TypeVar

import msgspec

from dds.primitives.errors import FormatError, UnsupportedVersion

T = TypeVar("T")

UPGRADE_HINT: Final = "upgrade dds"
MESSAGE_BYTES_MAX = 2 << 20  # the default bound of one message; routes set their own


class Message(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Base of every wire struct: immutable, positional, strict.

    Immutable ones refer to nothing made after them, so no cycle goes through them and the garbage collector need not look:
    a ledger keeps hundreds of thousands.
    """


_PATTERN = re.compile(r"`str` matching regex '.*'(?= - at |$)", re.DOTALL)


class _Versioned(msgspec.Struct, frozen=True, array_like=True):
    """The front of any record that begins with its version; what a newer one has behind it is passed over."""

    version: int


_encoder = msgspec.msgpack.Encoder()
_version_decoder = msgspec.msgpack.Decoder(_Versioned)
_decoders: dict[Any, msgspec.msgpack.Decoder[Any]] = {}


building_lock = threading.Lock()  # msgspec (0.22) crashes where two threads look into one struct type for the first time


def encode(message: Message) -> bytes:
    return _encoder.encode(message)


def decode(raw: bytes | bytearray | memoryview, kind: type[T], *, max_bytes: int = MESSAGE_BYTES_MAX) -> T:
    """Parse foreign bytes into `kind`.

    Raises:
        FormatError: larger than `max_bytes`, or not exactly such a message.
    """
    if len(raw) > max_bytes:
        raise FormatError(f"{kind.__name__} of {len(raw)} bytes exceeds {max_bytes}", actual=len(raw), expected=max_bytes)
    decoder = _decoders.get(kind) or _new_decoder(kind)
    try:
        message: T = decoder.decode(raw)
    except (msgspec.MsgspecError, RecursionError, ValueError) as error:
        raise FormatError(f"not a {kind.__name__}: {in_words(error)}") from None
    return message


def in_words(error: Exception) -> str:
    """What msgspec says of a message, for people: where a text has a wrong form it would show a regular expression."""
    return _PATTERN.sub("a string in the expected format", str(error))


def decode_versioned(
    raw: bytes | bytearray | memoryview, kind: type[T], known: int, what: str, *, max_bytes: int = MESSAGE_BYTES_MAX
) -> T:
    """The same for a record that begins with its version, which is looked at first: a newer one may have any fields.

    Raises:
        UnsupportedVersion: not of version `known`; `what` it is, in words. FormatError: as `decode`.
    """
    check_version(version_of(raw), known, what)
    return decode(raw, kind, max_bytes=max_bytes)


def version_of(raw: bytes | bytearray | memoryview, at: int = 0) -> int | None:
    """The version of a record, which is its first field, or the one `at` another place; None where that is no version."""
    try:
        if not at:
            return _version_decoder.decode(raw).version
        return msgspec.msgpack.decode(msgspec.msgpack.decode(raw, type=list[msgspec.Raw])[at], type=int)
    except (msgspec.MsgspecError, RecursionError, ValueError, IndexError):
        return None


def check_version(found: int | None, known: int, what: str) -> None:
    """
    Raises:
        UnsupportedVersion: `found` is another version than the one known here.
    """
    if found is None or found == known:
        return
    if found > known:
        raise UnsupportedVersion(newer(what, found, known), hint=UPGRADE_HINT, found=found, known=known)
    raise UnsupportedVersion(f"{what} version {found} is not known", found=found, known=known)


def newer(what: str, found: int, known: int) -> str:
    """`what` is that thing, in words or by its path."""
    return f"{what} has a newer version ({found}) than this dds supports ({known})"


def _new_decoder(kind: type[T]) -> msgspec.msgpack.Decoder[T]:
    with building_lock:
        decoder = _decoders[kind] = msgspec.msgpack.Decoder(kind)
    return decoder
