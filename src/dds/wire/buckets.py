"""The format of a bucket store on the network: the index's keys and values, log records, the root, and their encryption.

The index is one sorted map. A *change* sets a key's entire value, or removes the key with None, so it is idempotent.
Source: docs/spec/buckets.md, "Format".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeVar

import msgspec
import zstandard
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from dds.primitives.errors import FormatError, IntegrityError, LimitError, UnsupportedVersion
from dds.primitives.hashing import tagged_hash
from dds.primitives.units import MIB
from dds.wire.catalog import SALT_BYTES, Changes, Entry
from dds.wire.catalog import Pack as Layer
from dds.wire.codec import UPGRADE_HINT, building_lock, newer

T = TypeVar("T")
VERSION: Final = 1
SHORT_VERSION: Final = 2  # of a ShortCommit
INHERITED_VERSION: Final = 2  # of such a Root
MESSAGE_BYTES_MAX: Final = 256 * MIB  # before compression
ID_BYTES: Final = 16  # of a piece
PIECE_BYTES_MAX: Final = 64 * MIB
CATALOG_PREFIX: Final = "bucket/"  # of the names of packs; no file that is put has such a name
LABEL_ENDING: Final = ".buckets"  # of the log, after the store's name
FRAME_LENGTH_BYTES: Final = 4
PART_NUMBER_BYTES: Final = 2
_FIRST, _LAST = 1, 2  # flags in the first byte of a log record
_NONCE: Final = bytes(12)  # every message has its own key
_AES_BLOCK_BYTES: Final = 16

SETTING: Final = b"s"  # then its name; the value is the setting
BUCKET: Final = b"b"  # then its name
OBJECT: Final = b"o"  # then the bucket, a zero byte and the key
UPLOAD: Final = b"u"  # then the bucket, the key and the upload's id, separated by zero bytes
PART: Final = b"m"  # then the upload's id and the part's number in two bytes
PIECE: Final = b"p"  # then its id
PACK: Final = b"k"  # then its ContentID
TOTALS: Final = b"t"
FORMER: Final = b"x"  # then the key of a removed bucket, piece or pack; for an object, see `version_key`
FORGOTTEN: Final = b"f"  # the value is the time of the latest such row that was dropped
COMPACTED: Final = b"c"  # never has a value; a commit that names it moves pieces that the last restore point needs
ACCESS_KEY_SETTING: Final = "key/"  # then its ID
OWNER_SETTING: Final = "owner-id"  # of the store's first key, once another has inherited it
TIME_BYTES: Final = 6
SERIAL_BYTES: Final = 4


class Bucket(msgspec.Struct, frozen=True, array_like=True):
    created_ms: int
    settings: dict[str, bytes] = {}


class Extent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A range of a piece."""

    piece: bytes
    offset: int
    size: int


class Object(msgspec.Struct, frozen=True, array_like=True):
    size: int
    etag: str
    modified_ms: int
    meta: dict[str, str] = {}
    extents: tuple[Extent, ...] = ()
    part_sizes: tuple[int, ...] = ()  # only of a multipart upload
    upload: str = ""  # the id of the multipart upload that created it


class Upload(msgspec.Struct, frozen=True, array_like=True):
    key: str
    id: str
    created_ms: int
    meta: dict[str, str] = {}


class Part(msgspec.Struct, frozen=True, array_like=True):
    number: int
    size: int
    etag: str
    modified_ms: int
    meta: dict[str, str] = {}
    extents: tuple[Extent, ...] = ()


class Piece(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Immutable encrypted bytes. Without `pack` they are in the log; without `block` they are the rest of the pack."""

    size: int
    uses: int = 0  # the number of extents that refer to it
    pack: bytes = b""
    block: bytes = b""  # its CID
    position: int = 0  # of that block in the pack's DAG; without one, the piece's offset in the pack
    secret: bytes = b""  # the seed of the log that it was written to, if that was an earlier key's


class Pack(msgspec.Struct, frozen=True, array_like=True):
    """An ordinary object that holds pieces. `entry` lets another home renew and release it."""

    size: int
    live: int  # bytes of the pieces that are still in it; 0 for a layer that was replaced
    entry: Entry
    is_narrow: bool = False  # stored with fewer data fragments during an outage
    pieces: int = 0  # the number of pieces moved into it


class Totals(msgspec.Struct, frozen=True, array_like=True):
    objects: int = 0
    size_bytes: int = 0


class Former(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a row held until `ended_ms`."""

    ended_ms: int
    value: bytes  # empty: the key had no object, and a restore gave it one


class PointNote(msgspec.Struct, frozen=True, array_like=True):
    """The note of a store's restore point."""

    stored_ms: int  # of the newest layer
    layers: list[bytes]  # ContentIDs, oldest first
    store: bytes = b""  # as in Root
    until_ms: int = 0  # the log's prepaid end, for a working key


class Commit(msgspec.Struct, frozen=True, array_like=True):
    """Changes that take effect together. In the log it may take several records."""

    changes: Changes
    bodies: dict[bytes, bytes] = {}  # ciphertext, by the piece's id


class ShortCommit(Commit, frozen=True, array_like=True):
    """A commit that also restores versions from the history. Its `changes` take precedence. Never in a layer."""

    versions: list[bytes] = []  # see `version_key`
    restored_ms: int = 0


class Directory(Commit, frozen=True, array_like=True):
    """The last frame of a sorted layer. To a reader of the whole layer it is a commit without changes."""

    frames: list[tuple[bytes, int, int]] = []  # the first key, the bytes and the rows of each other frame, in stored order


class Root(msgspec.Struct, frozen=True, array_like=True):
    """The log's note. The index consists of these layers, oldest first, followed by the log's records."""

    store: bytes = b""  # random, chosen by the first writer
    turn: int = 0  # how many writers there have been
    layers: list[Layer] = []  # each holds length-prefixed encrypted commits
    is_narrow: bool = False  # as in Pack, of any layer
    directories: dict[bytes, tuple[int, int]] = {}  # offset and size, by sorted layer; may be missing
    is_inherited: bool = False  # from or by another key


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """How far a home's last writer got. Kept in the home, not on the network."""

    store: bytes = b""
    turn: int = 0
    end: int = 0  # of the log


with building_lock:
    _DECODERS: Final[dict[type, msgspec.msgpack.Decoder[Any]]] = {
        kind: msgspec.msgpack.Decoder(kind)
        for kind in (
            *(Bucket, Object, Upload, Part, Piece, Pack, Totals, Former),
            *(PointNote, Commit, ShortCommit, Directory, Root, Progress),
        )
    }


def text_bytes(text: str) -> bytes:
    """Encode any text, so that it can be looked up; `check_key` keeps invalid keys out of the index."""
    return text.encode(errors="surrogatepass")


def bucket_key(bucket: str) -> bytes:
    return BUCKET + text_bytes(bucket)


def object_key(bucket: str, key: str) -> bytes:
    return OBJECT + text_bytes(f"{bucket}\0{key}")


def version_key(row: bytes, ended_ms: int, serial: int) -> bytes:
    """`row`: the object's key in the index. `serial` orders the versions that ended in one millisecond."""
    return FORMER + row + b"\0" + ended_ms.to_bytes(TIME_BYTES) + serial.to_bytes(SERIAL_BYTES)


def row_of_version(version: bytes) -> bytes:
    return version[len(FORMER) : -(1 + TIME_BYTES + SERIAL_BYTES)]


def upload_key(bucket: str, rest: str) -> bytes:
    return UPLOAD + text_bytes(f"{bucket}\0{rest}")


def part_key(upload_id: str, number: int | None = None) -> bytes:
    return PART + upload_id.encode() + (b"" if number is None else number.to_bytes(PART_NUMBER_BYTES))


def encode(value: msgspec.Struct) -> bytes:
    return msgspec.msgpack.encode(value)


def decode(kind: type[T], raw: bytes) -> T:
    try:
        value: T = _DECODERS[kind].decode(raw)
    except msgspec.DecodeError as error:
        raise FormatError(f"invalid record in the bucket index: {error}") from None
    return value


def seal(secret: bytes, salt: bytes, value: Commit | Root) -> bytes:
    """Compress and encrypt. `salt`: SALT_BYTES random bytes.

    Raises:
        LimitError: the value is too large for readers.
    """
    plain = encode(value)
    version = SHORT_VERSION if isinstance(value, ShortCommit) else VERSION
    header = bytes([INHERITED_VERSION if isinstance(value, Root) and value.is_inherited else version]) + salt
    if len(plain) > MESSAGE_BYTES_MAX:
        raise LimitError(f"this change takes {len(plain):,} bytes of the bucket index", hint="change fewer objects at once")
    return header + _cipher(secret, header, type(value)).encrypt(_NONCE, zstandard.compress(plain, 1), None)


def unseal(secret: bytes, kind: type[T], sealed: bytes) -> T:
    """
    Raises:
        UnsupportedVersion, IntegrityError, FormatError
    """
    header, body = sealed[: 1 + SALT_BYTES], sealed[1 + SALT_BYTES :]
    newest = SHORT_VERSION if kind is ShortCommit else INHERITED_VERSION if kind is Root else VERSION
    if header and header[0] > newest:
        raise UnsupportedVersion(newer("the bucket index", header[0], newest), hint=UPGRADE_HINT)
    try:
        frame = _cipher(secret, header, kind).decrypt(_NONCE, body, None)
        if not 0 <= zstandard.frame_content_size(frame) <= MESSAGE_BYTES_MAX:
            raise FormatError("a part of the bucket index is too large")
        return decode(kind, zstandard.decompress(frame))
    except InvalidTag, zstandard.ZstdError:
        raise IntegrityError("the bucket index is damaged, or was encrypted with another key") from None


def commit_of(secret: bytes, sealed: bytes) -> Commit:
    """Open a commit from the log. Raises as `unseal`."""
    return unseal(secret, ShortCommit if sealed and sealed[0] >= SHORT_VERSION else Commit, sealed)


def root_of(secret: bytes, note: bytes) -> Root:
    """Raises as `unseal`."""
    return unseal(secret, Root, note) if note else Root()


def to_records(sealed: bytes, record_bytes_max: int) -> list[bytes]:
    step = record_bytes_max - 1
    return [
        bytes([_FIRST * (at == 0) | _LAST * (at + step >= len(sealed))]) + sealed[at : at + step]
        for at in range(0, len(sealed), step)
    ]


def from_records(records: Iterable[bytes]) -> Iterator[bytes]:
    """Reassemble encrypted commits. One that lacks its last record (a crash) is omitted; one that lacks its first is empty."""
    parts: list[bytes] = []
    for record in records:
        flags = record[0] if record else _LAST
        if flags & _FIRST:
            parts = [record[1:]]
        elif parts:
            parts.append(record[1:])
        if flags & _LAST:
            yield b"".join(parts)
            parts = []


def owner_of(seed: bytes) -> bytes:
    """An identity's canonical user ID. Anonymous listings show it, so it does not reveal the account."""
    return tagged_hash(b"dds/s3-owner/v1", seed)


def piece_cipher(secret: bytes, piece: bytes, offset: int = 0) -> CipherContext:
    """Encrypts or decrypts a piece from `offset` on. It needs no tag: the authenticated index names the ciphertext's hash."""
    counter, skipped = divmod(offset, _AES_BLOCK_BYTES)
    key = tagged_hash(b"dds/bucket-piece/v1", secret, piece)
    cipher = Cipher(algorithms.AES(key), modes.CTR(counter.to_bytes(_AES_BLOCK_BYTES))).encryptor()
    cipher.update(bytes(skipped))
    return cipher


def _cipher(secret: bytes, header: bytes, kind: type) -> ChaCha20Poly1305:
    return ChaCha20Poly1305(tagged_hash(b"dds/bucket-root/v1" if kind is Root else b"dds/bucket-commit/v1", secret, header))
