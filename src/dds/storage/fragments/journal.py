"""The operations in a store's journal, with their encoding and limits (docs/spec/fragment-store.md).

A record is one acknowledged request: a list of operations and the blobs they name (fragment images, encoding records,
manifests), which follow it end to end. Applying the records in order always gives the same index: each operation is a plain
fact about one key, the newest wins, and none depends on a clock or on the current state of the disk. This module is pure;
`packs` frames records, `index` applies them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Union

import msgspec

from dds.primitives.errors import CorruptError, FormatError
from dds.primitives.ids import UPLOAD_ID_BYTES, FragmentRoot
from dds.primitives.units import MIB
from dds.storage.disk.checksum import crc32
from dds.storage.fragments import image

META_BYTES_MAX = 4 * MIB
BODY_BYTES_MAX = 32 * MIB
UNLISTED = bytes(UPLOAD_ID_BYTES), b"unlisted"  # the upload and owner of files that the journal had lost (unlisted.py)


class Operation(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The base class. Blob positions (`at`) are offsets into the record's body."""


class Put(Operation, frozen=True, tag=1):
    """A fragment's image is this record's blob."""

    root: bytes
    size: int
    at: int
    length: int


class PutFile(Operation, frozen=True, tag=2):
    """A fragment's image is a file of its own, durable before this record was written."""

    root: bytes
    size: int
    file: int
    length: int


class Stage(Operation, frozen=True, tag=3):
    upload: bytes
    owner: bytes
    root: bytes
    at_ms: int


class Unstage(Operation, frozen=True, tag=4):
    """Forget staged fragments: all of the upload, or those named."""

    upload: bytes
    owner: bytes
    roots: list[bytes] | None = None


class Encoding(Operation, frozen=True, tag=5):
    """A signed encoding record is this record's blob."""

    segment: bytes
    segment_root: bytes
    at: int
    length: int
    crc: int


class Hold(Operation, frozen=True, tag=6):
    """The fragments `roots` (end to end, 32 bytes each) are held for an index of a segment; they leave `upload`'s stage.

    `released_ms` is set only by compaction, when it rewrites a hold that is in the trash.
    """

    segment: bytes
    segment_root: bytes
    index: int
    roots: bytes
    upload: bytes = b""
    owner: bytes = b""
    released_ms: int | None = None


class Release(Operation, frozen=True, tag=7):
    """A hold goes to the trash."""

    segment: bytes
    segment_root: bytes
    index: int
    at_ms: int


class Purge(Operation, frozen=True, tag=8):
    """A released hold leaves the trash; fragments that nothing else names are gone."""

    segment: bytes
    segment_root: bytes
    index: int


class Manifest(Operation, frozen=True, tag=9):
    """A signed manifest root section is this record's blob."""

    cid: bytes
    publisher: bytes
    created_ms: int
    at: int
    length: int
    crc: int


class DropManifest(Operation, frozen=True, tag=10):
    cid: bytes
    publisher: bytes


class Close(Operation, frozen=True, tag=11):
    """The store was closed cleanly, so all earlier records are durable."""


class Reserve(Operation, frozen=True, tag=12):
    """A hold becomes a room (`terms`: wire/rooms.py): it drops its fragments, and reserves `size` bytes of the quota."""

    segment: bytes
    segment_root: bytes
    index: int
    terms: bytes
    size: int


Op = Union[Put, PutFile, Stage, Unstage, Encoding, Hold, Release, Purge, Manifest, DropManifest, Close, Reserve]  # noqa: UP007

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[list[Op]] = msgspec.msgpack.Decoder(list[Op])


def encode_ops(operations: list[Op]) -> bytes:
    return _encoder.encode(operations)


def decode_ops(raw: bytes) -> list[Op]:
    """Parse a record's operations.

    Raises:
        FormatError
    """
    try:
        return _decoder.decode(raw)
    except (msgspec.MsgspecError, RecursionError, ValueError) as error:
        raise FormatError(f"not a journal record: {error}") from None


def blob_faults(operations: list[Op], read: Callable[[int, int], bytes]) -> Iterator[tuple[Op, str]]:
    """The operations whose blob fails its checksum; `read` is (length, offset within the body) -> bytes."""
    for op in operations:
        match op:
            case Put():
                fault = _image_fault(op, read)
            case Encoding() | Manifest():
                raw = read(op.length, op.at)
                fault = None if len(raw) == op.length and crc32(raw) == op.crc else "fails its checksum"
            case _:
                fault = None
        if fault is not None:
            yield op, fault


def _image_fault(op: Put, read: Callable[[int, int], bytes]) -> str | None:
    try:
        image.verify(lambda length, at: read(length, op.at + at), FragmentRoot(op.root), op.size, deep=False)
    except CorruptError as error:
        return error.message
    return None
