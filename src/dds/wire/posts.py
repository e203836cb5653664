"""The encrypted note that a record in the log of posts carries for its owner's homes. Source: docs/spec/log.md, "Posts"."""

from __future__ import annotations

from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from dds.primitives.errors import IntegrityError, UnsupportedVersion
from dds.primitives.hashing import tagged_hash
from dds.wire.codec import UPGRADE_HINT, decode, newer

VERSION: Final = 1
SALT_BYTES: Final = 16
_NONCE: Final = bytes(12)  # every note has its own key


class Tree(msgspec.Struct, frozen=True, array_like=True):
    """The shape of a post's DAG."""

    positions: list[int]  # of its distinct blocks
    dag_bytes: int
    files: int
    directories: int
    symlinks: int
    content_bytes: int


class QuotedTerm(msgspec.Struct, frozen=True, array_like=True):
    """What a post's put has agreed to pay when it is packed."""

    epochs: int
    cost_max: int | None  # base units; None: the put had no spending limit


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """A post's catalog entry, and the options for packing it."""

    name: str
    kind: str
    put_ms: int
    ends_ms: int  # of the term that its put promised
    tree: Tree
    class_name: str
    k: int | None
    m: int | None
    chunker: str
    archive_after_days: int | None
    private: tuple[bytes, str, int] | None  # salt, and kind and size of the plaintext
    term: QuotedTerm | None = None  # None: from an older release, which promised the anchor's term
    role: tuple[str, str] | None = None  # and owner. None: from an older release, where the name implies them
    history: bytes = b""  # of named bytes, which every home that reads this notes as a version


class Note(msgspec.Struct, frozen=True, array_like=True):
    content: bytes
    entry: Entry | None = None  # None: it is removed
    removed: tuple[str, ...] = ()  # only these names are; an entry then repeats the post under another


def seal_note(secret: bytes, salt: bytes, note: Note) -> bytes:
    """`salt`: SALT_BYTES random bytes."""
    header = bytes([VERSION]) + salt
    return header + _cipher(secret, header).encrypt(_NONCE, msgspec.msgpack.encode(note), None)


def open_note(secret: bytes, sealed: bytes) -> Note:
    """
    Raises:
        UnsupportedVersion, IntegrityError, FormatError
    """
    header, body = sealed[: 1 + SALT_BYTES], sealed[1 + SALT_BYTES :]
    if header and header[0] > VERSION:
        raise UnsupportedVersion(newer("a record in the log of posts", header[0], VERSION), hint=UPGRADE_HINT)
    try:
        return decode(_cipher(secret, header).decrypt(_NONCE, body, None), Note)
    except InvalidTag:
        raise IntegrityError("a record in the log of posts was encrypted with another key") from None


def _cipher(secret: bytes, header: bytes) -> ChaCha20Poly1305:
    return ChaCha20Poly1305(tagged_hash(b"dds/post-note/v1", secret, header))
