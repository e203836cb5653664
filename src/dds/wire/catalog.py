"""The catalog's format on the network: listings, packs of changes, and the root in a head's note. All of it is encrypted.

A *change* maps a key to its new value, or to None for a removal. Keys of an unknown kind are preserved.
Source: docs/spec/catalog.md, "Format".
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Annotated, Final, TypeVar

import msgspec
import zstandard

from dds.primitives.errors import FormatError, IntegrityError, LimitError, UnsupportedVersion
from dds.primitives.hashing import tagged_hash
from dds.primitives.units import GIB
from dds.wire.codec import UPGRADE_HINT, building_lock, newer
from dds.wire.histories import VersionNote

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

T = TypeVar("T")
VERSION: Final = 2
SALT_BYTES: Final = 16
PACK_BYTES_MAX: Final = GIB  # before compression: about four million entries
OBJECT_KEY: Final = b"o"  # then a ContentID; the value is a Listing
REMOVED_KEY: Final = b"x"  # then the id of a removed reference; the value is empty, and the key is never deleted
VERSION_1_KEY: Final = b"c"  # then a ContentID; the value is an Entry. Readers convert it (protocol/listings.py)
PRIVATE_NAME_KEY: Final = b"n"  # then a name that was put privately; the value is empty
PINS_KEY: Final = b"p"  # then a SegmentID; the value is its known pins, concatenated
TOMBSTONE_KEY: Final = b"r"  # then a ContentID and a name; the value is a Tombstone
SECRET_KEY: Final = b"s"  # then a name; the value is a secret that the identity cannot derive
SITE_LABEL: Final = b"site/"  # then a site's name: the name of the secret that is its label
NEED: Final = struct.Struct("<32sQBB")  # an item of an entry's `needs`: segment, stripes, k, n
_NONCE: Final = bytes(12)  # every message has its own key

Changes = dict[bytes, bytes | None]
Several = tuple[tuple[str, str, str], ...]  # role, owner and name of each reference; empty if the name is the only one
Promises = tuple[tuple[str, int, int], ...]  # for each of those: its name, when it was put, and until when it is promised
Former = tuple[tuple[bytes, int | None], ...]  # segments that held an object before, and until when nodes may keep each
Time = Annotated[int, msgspec.Meta(ge=-(1 << 62), le=1 << 62)]  # in ms; SQLite must take it
PackPointers = tuple[tuple[bytes, bytes], ...]  # a restore point: the ContentID and a holder of each pack


class ReferenceRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a user wants: one put, version of a site, or other reason to keep an object (protocol/references.py)."""

    id: bytes
    role: str
    owner: str
    name: str
    put_ms: Time
    until_ms: Time  # the date that the user was told; 0: none
    revision: int = 0  # counts the changes that have made a time earlier


class Layout(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Where an object's bytes are. The fields are as in `Entry`."""

    size_bytes: int
    class_name: str
    kind: str
    put_ms: int
    holders: bytes = b""
    needs: bytes | None = None
    private: tuple[bytes, str, int] | None = None
    is_partial: bool = False
    tier: tuple[int | None, int | None, int | None, str | None, int | None, int | None] = (None,) * 6
    move: tuple[str, int] | None = None
    former: Former = ()


class Listing(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An object in the catalog. It has nothing that the ledger says."""

    references: Annotated[tuple[ReferenceRecord, ...], msgspec.Meta(min_length=1)]
    layout: Layout
    keep_term: str | None = None
    versions: tuple[VersionNote, ...] = ()
    lacks_references: bool = False  # converted from an entry of a release that dropped them


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An object without the ids of its references: in a tombstone, a root or a store's log, and in version 1."""

    name: str
    size_bytes: int
    class_name: str
    kind: str
    put_ms: int
    holders: bytes = b""  # NodeIDs of a few holders of its manifest
    needs: bytes | None = None  # the stripes that hold it; None: read them from the manifest
    ends_ms: int | None = None  # only with `needs`, which are required to check the date on the ledger
    keep_term: str | None = None
    private: tuple[bytes, str, int] | None = None  # salt, and kind and size of the plaintext
    is_partial: bool = False
    tier: tuple[int | None, int | None, int | None, str | None, int | None, int | None] = (None,) * 6
    move: tuple[str, int] | None = None
    references: Several | None = None  # None: written by a release that drops this field and the next
    promised_ms: int = 0  # if that is later than `ends_ms`
    promises: Promises | None = None  # None: written by a release in which a put replaces the name of an earlier one
    former: Former = ()  # for an erasure; never merged, and no reason for an update
    versions: tuple[VersionNote, ...] = ()  # what it is in histories; older releases drop them


class Tombstone(msgspec.Struct, frozen=True, array_like=True):
    """One removed reference."""

    content: bytes
    removed_ms: int
    entry: Entry  # as it was, with only this reference and its promise
    is_erased: bool = False
    published_ms: tuple[int, ...] = ()  # when rollbacks published this version of a site again
    erased_from: tuple[bytes, ...] = ()  # the segments that held it when it was erased, also those from before a repack

    @property
    def key(self) -> bytes:
        return TOMBSTONE_KEY + self.content + self.entry.name.encode()


class Pack(msgspec.Struct, frozen=True, array_like=True):
    content: bytes
    changes: int
    entry: Entry


class Root(msgspec.Struct, frozen=True, array_like=True):
    """The catalog is its packs, oldest first, and then `tail`. Later changes override earlier ones."""

    generation: bytes  # random, chosen when the catalog is created or rebuilt
    writers: list[tuple[bytes, int]] = []  # the latest homes, each with the number of its last update; the newest last
    packs: list[Pack] = []
    tail: Changes = {}
    anchor: Entry | None = None


with building_lock:
    _ENTRY: Final = msgspec.msgpack.Decoder(Entry)
    _LISTING: Final = msgspec.msgpack.Decoder(Listing)
    _RECORDS: Final = msgspec.msgpack.Decoder(tuple[ReferenceRecord, ...])
    _SEVERAL: Final = msgspec.msgpack.Decoder(Several)
    _PROMISES: Final = msgspec.msgpack.Decoder(Promises)
    _TOMBSTONE: Final = msgspec.msgpack.Decoder(Tombstone)
    _NOTE: Final = msgspec.msgpack.Decoder(VersionNote)
    _POINTERS: Final = msgspec.msgpack.Decoder(PackPointers)
    _ROOT: Final = msgspec.msgpack.Decoder(Root)
    _CHANGES: Final = msgspec.msgpack.Decoder(Changes)


def encode(value: msgspec.Struct | Changes | tuple[object, ...]) -> bytes:
    return msgspec.msgpack.encode(value)


def decode_entry(raw: bytes) -> Entry:
    return _decode(_ENTRY, raw)


def decode_listing(raw: bytes) -> Listing:
    return _decode(_LISTING, raw)


def decode_records(raw: bytes) -> tuple[ReferenceRecord, ...]:
    return _decode(_RECORDS, raw)


def decode_several(raw: bytes | None) -> Several:
    return _decode(_SEVERAL, raw) if raw else ()


def decode_promises(raw: bytes | None) -> Promises:
    return _decode(_PROMISES, raw) if raw else ()


def decode_tombstone(raw: bytes) -> Tombstone:
    return _decode(_TOMBSTONE, raw)


def decode_note(raw: bytes) -> VersionNote:
    return _decode(_NOTE, raw)


def decode_pointers(raw: bytes) -> PackPointers:
    return _decode(_POINTERS, raw)


def decode_root(raw: bytes) -> Root:
    return _decode(_ROOT, raw)


def seal(secret: bytes, salt: bytes, value: Root | Changes) -> bytes:
    """Compress and encrypt. `salt`: SALT_BYTES random bytes.

    Raises:
        LimitError: the value is too large for readers.
    """
    plain, header = encode(value), bytes([VERSION]) + salt
    if len(plain) > PACK_BYTES_MAX:
        raise LimitError(f"the catalog takes {len(plain):,} bytes, but the network stores at most {PACK_BYTES_MAX:,}")
    return header + _cipher(secret, header, isinstance(value, Root)).encrypt(_NONCE, zstandard.compress(plain), None)


def open_root(secret: bytes, sealed: bytes) -> Root:
    """
    Raises:
        UnsupportedVersion, IntegrityError, FormatError
    """
    return decode_root(_open(secret, sealed, is_root=True))


def open_pack(secret: bytes, sealed: bytes) -> Changes:
    """Raises as `open_root`."""
    return _decode(_CHANGES, _open(secret, sealed, is_root=False))


def _cipher(secret: bytes, header: bytes, is_root: bool) -> ChaCha20Poly1305:
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305  # every read loads this module, but not that

    return ChaCha20Poly1305(tagged_hash(b"dds/catalog-root/v1" if is_root else b"dds/catalog-pack/v1", secret, header))


def _open(secret: bytes, sealed: bytes, *, is_root: bool) -> bytes:
    from cryptography.exceptions import InvalidTag

    header, body = sealed[: 1 + SALT_BYTES], sealed[1 + SALT_BYTES :]
    if header and header[0] > VERSION:
        raise UnsupportedVersion(newer("the catalog on the network", header[0], VERSION), hint=UPGRADE_HINT)
    try:
        frame = _cipher(secret, header, is_root).decrypt(_NONCE, body, None)
        if not 0 <= zstandard.frame_content_size(frame) <= PACK_BYTES_MAX:
            raise FormatError("a part of the catalog on the network is too large")
        return zstandard.decompress(frame)
    except InvalidTag, zstandard.ZstdError:
        raise IntegrityError("the catalog on the network is damaged, or was encrypted with another key") from None


def _decode(decoder: msgspec.msgpack.Decoder[T], raw: bytes) -> T:
    try:
        return decoder.decode(raw)
    except msgspec.DecodeError as error:
        raise FormatError(f"invalid catalog record: {error}") from None
