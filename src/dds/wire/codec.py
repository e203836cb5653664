"""The encoding of every DDS message and record: msgpack, by msgspec.

Structs are encoded as arrays (field order is the format), unknown fields are refused, and sizes are checked before parsing.
Signed records carry their exact bytes, so nothing depends on re-encoding.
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

    Immutable structs cannot form reference cycles, so the garbage collector does not track them. That matters because a ledger
    keeps hundreds of thousands.
    """


_PATTERN = re.compile(r"`str` matching regex '.*'(?= - at |$)", re.DOTALL)


class _Versioned(msgspec.Struct, frozen=True, array_like=True):
    """The prefix of any record that begins with its version; later fields are ignored."""

    version: int


_encoder = msgspec.msgpack.Encoder()
_version_decoder = msgspec.msgpack.Decoder(_Versioned)
_decoders: dict[Any, msgspec.msgpack.Decoder[Any]] = {}


building_lock = threading.Lock()  # msgspec 0.22 crashes if two threads first inspect a struct type at the same time


def encode(message: Message) -> bytes:
    return _encoder.encode(message)


def decode(raw: bytes | bytearray | memoryview, kind: type[T], *, max_bytes: int = MESSAGE_BYTES_MAX) -> T:
    """Parse untrusted bytes into `kind`.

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
    """msgspec's error message, with any regular expression replaced by words."""
    return _PATTERN.sub("a string in the expected format", str(error))


def decode_versioned(
    raw: bytes | bytearray | memoryview, kind: type[T], known: int, what: str, *, max_bytes: int = MESSAGE_BYTES_MAX
) -> T:
    """Like `decode`, but checks the leading version first, since a newer record may have different fields.

    Raises:
        UnsupportedVersion: the version is not `known`; `what` names the record in the message.
        FormatError: as `decode`.
    """
    check_version(version_of(raw), known, what)
    return decode(raw, kind, max_bytes=max_bytes)


def version_of(raw: bytes | bytearray | memoryview, at: int = 0) -> int | None:
    """The version in a record's field number `at`; None if that field is not an integer."""
    try:
        if not at:
            return _version_decoder.decode(raw).version
        return msgspec.msgpack.decode(msgspec.msgpack.decode(raw, type=list[msgspec.Raw])[at], type=int)
    except msgspec.MsgspecError, RecursionError, ValueError, IndexError:
        return None


def check_version(found: int | None, known: int, what: str) -> None:
    """Raise UnsupportedVersion unless `found` is `known` or None."""
    if found is None or found == known:
        return
    if found > known:
        raise UnsupportedVersion(newer(what, found, known), hint=UPGRADE_HINT, found=found, known=known)
    raise UnsupportedVersion(f"{what} version {found} is not known", found=found, known=known)


def newer(what: str, found: int, known: int) -> str:
    """The error message for a newer version; `what` is a description or a path."""
    return f"{what} has a newer version ({found}) than this dds supports ({known})"


def prepare_decoders() -> None:
    """Build the decoders of all loaded messages. A process that forks calls this, or each child would build its own."""
    kinds = Message.__subclasses__()
    for kind in kinds:
        kinds += kind.__subclasses__()
        _new_decoder(kind)


def _new_decoder(kind: type[T]) -> msgspec.msgpack.Decoder[T]:
    with building_lock:
        decoder = _decoders[kind] = msgspec.msgpack.Decoder(kind)
    return decoder
