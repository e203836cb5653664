"""UnixFS Data: the small protobuf inside a dag-pb node that gives the node's type.

Writes the canonical bytes, and refuses encodings that no known writer produces. `mode` and `mtime` are written only on
request, because two copies of the same bytes should have the same ContentID.
Source: UnixFS specification (specs.ipfs.tech/unixfs), protobuf wire format; `blocksizes` is unpacked.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from dds.content.dagpb import NODE_LINKS_MAX, varint_bytes
from dds.primitives.errors import FormatError
from dds.primitives.units import BLOCK_BYTES_MAX
from dds.primitives.varint import decode_varint, encode_varint

MURMUR3_X64_64: Final = 0x22  # multihash code of the only hash that sharded directories use
FANOUT_MAX: Final = 1024
SYMLINK_TARGET_BYTES_MAX: Final = 4096  # PATH_MAX on Linux
_MTIME_BYTES_MAX = 32
MODE_BITS: Final = 0o7777  # the others are reserved
SECOND_NS: Final = 10**9

_TYPE, _DATA, _FILESIZE, _BLOCKSIZE, _HASHTYPE, _FANOUT, _MODE, _MTIME = 0x08, 0x12, 0x18, 0x20, 0x28, 0x30, 0x38, 0x42
_VARINT_FIELDS = {_TYPE, _FILESIZE, _BLOCKSIZE, _HASHTYPE, _FANOUT, _MODE}


class DataType(IntEnum):
    RAW = 0
    DIRECTORY = 1
    FILE = 2
    METADATA = 3
    SYMLINK = 4
    HAMT_SHARD = 5


class Metadata(NamedTuple):
    """An entry's permission bits, and its modification time since 1970. None: not stored."""

    mode: int | None = None
    mtime_ns: int | None = None


NO_METADATA: Final = Metadata()


@dataclass(frozen=True, slots=True)
class UnixFSData:
    """`data`: inline file bytes, symlink target or shard bitfield. Sizes in bytes of file content; None or empty: absent."""

    type: DataType
    data: bytes | None = None
    filesize: int | None = None
    blocksizes: tuple[int, ...] = ()
    hash_type: int | None = None
    fanout: int | None = None
    metadata: Metadata = NO_METADATA


DIRECTORY_DATA: Final = b"\x08\x01"


def encode_unixfs(value: UnixFSData) -> bytes:
    """Encode a node's Data field."""
    parts = [b"\x08" + encode_varint(value.type)]
    if value.data is not None:
        parts.append(b"\x12" + encode_varint(len(value.data)) + value.data)
    if value.filesize is not None:
        parts.append(b"\x18" + encode_varint(value.filesize))
    parts.extend(b"\x20" + encode_varint(size) for size in value.blocksizes)
    if value.hash_type is not None:
        parts.append(b"\x28" + encode_varint(value.hash_type))
    if value.fanout is not None:
        parts.append(b"\x30" + encode_varint(value.fanout))
    parts.append(encode_metadata(value.metadata))
    return b"".join(parts)


def encode_metadata(metadata: Metadata) -> bytes:
    """The last fields of a node's Data."""
    mode = b"" if metadata.mode is None else b"\x38" + encode_varint(metadata.mode)
    if metadata.mtime_ns is None:
        return mode
    seconds, nanoseconds = divmod(metadata.mtime_ns, SECOND_NS)
    if seconds >= 0:
        mtime = b"\x08" + encode_varint(seconds)
    else:  # two's complement, in ten bytes
        mtime = b"\x08" + bytes(seconds >> shift & 0x7F | 0x80 for shift in range(0, 63, 7)) + b"\x01"
    if nanoseconds:
        mtime += b"\x15" + nanoseconds.to_bytes(4, "little")
    return mode + b"\x42" + encode_varint(len(mtime)) + mtime


def metadata_bytes(metadata: Metadata) -> int:
    """The length of `encode_metadata`."""
    mode, mtime_ns = metadata
    size = 0 if mode is None else 1 + varint_bytes(mode)
    if mtime_ns is None:
        return size
    seconds, nanoseconds = divmod(mtime_ns, SECOND_NS)
    return size + 3 + (10 if seconds < 0 else varint_bytes(seconds)) + (5 if nanoseconds else 0)


def decode_unixfs(raw: bytes) -> UnixFSData:
    """Decode the Data field of an untrusted node.

    Raises:
        FormatError: fields unknown, repeated, out of order, or packed; an unknown type; a limit exceeded.
    """
    if len(raw) > BLOCK_BYTES_MAX:
        raise FormatError(f"UnixFS data of {len(raw)} bytes exceeds the limit of {BLOCK_BYTES_MAX}")
    scalars: dict[int, int] = {}
    data: bytes | None = None
    sizes: list[int] = []
    at = previous = 0
    while at < len(raw):
        tag = raw[at]
        if tag < previous or (tag == previous and tag != _BLOCKSIZE):
            raise FormatError("repeated or misplaced field in UnixFS data")
        previous = tag
        if tag in _VARINT_FIELDS:
            number, at = decode_varint(raw, at + 1)
            if tag == _BLOCKSIZE:
                sizes.append(number)
            else:
                scalars[tag] = number
        elif tag == _DATA:
            data, at = _bytes_field(raw, at)
        elif tag == _MTIME:
            mtime, at = _bytes_field(raw, at)
            scalars[tag] = _decode_mtime_ns(mtime)
        else:
            raise FormatError(f"unknown field {tag:#04x} in UnixFS data")
    if len(sizes) > NODE_LINKS_MAX:
        raise FormatError(f"UnixFS data with more than {NODE_LINKS_MAX} block sizes")
    metadata = Metadata(scalars[_MODE] & MODE_BITS if _MODE in scalars else None, scalars.get(_MTIME))
    return UnixFSData(
        _data_type(scalars), data, scalars.get(_FILESIZE), tuple(sizes), scalars.get(_HASHTYPE), scalars.get(_FANOUT), metadata
    )


def _data_type(scalars: dict[int, int]) -> DataType:
    try:
        return DataType(scalars[_TYPE])
    except KeyError:
        raise FormatError("UnixFS data without a type") from None
    except ValueError:
        raise FormatError(f"unknown UnixFS type {scalars[_TYPE]}") from None


def _bytes_field(raw: bytes, at: int) -> tuple[bytes, int]:
    length, start = decode_varint(raw, at + 1)
    if start + length > len(raw):
        raise FormatError("a UnixFS field runs past its end")
    return raw[start : start + length], start + length


def _decode_mtime_ns(raw: bytes) -> int:
    """UnixTime {int64 Seconds = 1; fixed32 FractionalNanoseconds = 2}. Negative seconds are ten-byte varints."""
    bad = FormatError("malformed mtime in UnixFS data")
    if not 2 <= len(raw) <= _MTIME_BYTES_MAX or raw[0] != 0x08:
        raise bad
    end = next((at for at in range(1, len(raw)) if raw[at] < 0x80), None)
    if end is None or end > 10:
        raise bad
    rest = raw[end + 1 :]
    if rest and (len(rest) != 5 or rest[0] != 0x15):
        raise bad
    if rest and not 1 <= int.from_bytes(rest[1:], "little") <= 999_999_999:
        raise bad
    unsigned = sum((byte & 0x7F) << 7 * at for at, byte in enumerate(raw[1 : end + 1]))
    seconds = (unsigned + 2**63) % 2**64 - 2**63
    return seconds * SECOND_NS + int.from_bytes(rest[1:], "little")
