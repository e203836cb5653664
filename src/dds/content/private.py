"""Private content: an ordinary DAG, encrypted block by block into one file, the only entry of an ordinary directory.

    directory -> "dds-private-2-SALT":  piece  piece  ...  padding  table  footer
    piece:  nonce, AES-256-GCM of one block, tag      in post-order, so that a position (block.py) identifies a piece
    footer: a piece that holds the table's length     format 1, which is only read, has that length in clear and no padding

Nodes and gateways store and verify the directory like any other. This module defines the keys and the format;
client/write/private.py and client/read/private.py do the I/O. The reader for browsers is gateway/page/web/content.js.
Source: docs/spec/private.md.
"""

from __future__ import annotations

import hmac
import re
import struct
from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate
from typing import Final

from dds.content.block import Block, Leaves, Ref
from dds.content.nodes import DirectoryNode, parse_node
from dds.primitives.cid import CID, DAG_PB, RAW, cid_from_digest, cid_of, codec_of, digest_of
from dds.primitives.errors import FormatError, InputError, IntegrityError, LimitError, PrivateError
from dds.primitives.units import BLOCK_BYTES_MAX, CHUNK_BYTES, KIB, MIB

VERSION: Final = 2
NONCE_BYTES: Final = 12
PIECE_EXTRA_BYTES: Final = NONCE_BYTES + 16
PADDED_TO_BYTES: Final = 4 * KIB  # the smallest step between two file sizes
BLOCKS_MAX: Final = 1 << 24  # 16 TiB, or as many small files
TAIL: Final = struct.Struct(">I")  # a length: of the table in the footer, of a block in the table
FOOTER_BYTES: Final = {1: TAIL.size, 2: TAIL.size + 32 + PIECE_EXTRA_BYTES}  # by format
TABLE_BYTES_MAX: Final = TAIL.size * BLOCKS_MAX + 128 * KIB
ROOT_BYTES_MAX: Final = 256  # a longer block cannot be the root of private content
SECRET_PREFIX: Final = b"private/"  # then a salt: its inherited key in the catalog, after a byte that says if it is exposed
REVOKED_SECRETS: Final = b"revoked"  # in the catalog: the seeds of earlier working keys, concatenated
_HEAD: Final = struct.Struct(">36sIH")  # the root's CID, the number of blocks, the name's length
_ENTRY: Final = re.compile(rb"dds-private-([1-9][0-9]{0,3})-([0-9a-f]{48})")
_SALT_OWN_BYTES: Final = 16  # followed by an 8-byte tag by which a home recognizes its own salt
_BACKUP: Final = b"bak\x00"  # begins the salt of a key that a backup has started; the next byte is its scale
_BACKUP_SCALES: Final = 4  # each doubles the size of small chunks
_FINE_SCALE: Final = 4  # half the size of scale 0, which only older keys have, and content-defined inner nodes
# Smaller folders get _FINE_SCALE. Chunks grow with the folder, since each costs time every night.
_BACKUP_BYTES: Final = 64 * MIB
_SMALL_CHUNKS: Final = {256 * KIB: 32 * KIB, MIB: 128 * KIB}  # at scale 0
_FINE_CHUNKS: Final = {256 * KIB: 16 * KIB, MIB: 128 * KIB}


def _derive(secret: bytes, purpose: bytes, data: bytes = b"") -> bytes:
    return hmac.digest(secret, b"dds/private/v1/" + purpose + b"\0" + data, "sha256")


class Keys:
    """A home's keys, derived from its secret and each object's public salt, so that a backup of any age has them all."""

    def __init__(self, secret: bytes, inherited: Callable[[bytes], bytes] = lambda name: b"") -> None:
        """`inherited` looks up what `bequest` has returned for an earlier identity."""
        self._secret = secret
        self._inherited = inherited

    def salt_for(self, what: bytes) -> bytes:
        """A deterministic salt that reveals nothing about `what` to others."""
        return self._marked(_derive(self._secret, b"salt", what))

    def backup_salt_for(self, what: bytes, size_bytes: int) -> bytes:
        """Like `salt_for`, for a key whose versions are to share as much as possible. `size_bytes`: of the first one."""
        scale = min((size_bytes // _BACKUP_BYTES).bit_length(), _BACKUP_SCALES - 1) or _FINE_SCALE
        return self._beginning(_BACKUP + bytes([scale]), what)

    def salt_after(self, salt: bytes) -> bytes:
        """The next salt of the same kind."""
        return self._beginning(salt[: len(_BACKUP) + 1] if small_chunks(salt) else b"", salt)

    def _beginning(self, prefix: bytes, what: bytes) -> bytes:
        return self._marked(prefix + self.salt_for(what))

    def key_of(self, salt: bytes) -> bytes:
        """The key for a salt; empty if the salt belongs to another home."""
        if self.is_own(salt):
            return _derive(self._secret, b"key", salt)
        revoked = self._inherited(REVOKED_SECRETS)
        formers = (Keys(revoked[at : at + len(self._secret)]) for at in range(0, len(revoked), len(self._secret)))
        return self._inherited(SECRET_PREFIX + salt)[1:] or next(
            (each.key_of(salt) for each in formers if each.is_own(salt)), b""
        )

    def is_own(self, salt: bytes) -> bool:
        return hmac.compare_digest(salt, self._marked(salt))

    def is_safe(self, salt: bytes) -> bool:
        """Whether new content may have this salt: no revoked identity knows its key."""
        return self.is_own(salt) or self._inherited(SECRET_PREFIX + salt)[:1] == b"\0"

    def _marked(self, salt: bytes) -> bytes:
        own = salt[:_SALT_OWN_BYTES]
        return own + _derive(self._secret, b"mark", own)[:8]


def is_fine(salt: bytes) -> bool:
    """Whether it belongs to the backup of a small folder, where what each version stores besides its changes weighs most."""
    return salt.startswith(_BACKUP + bytes([_FINE_SCALE]))


def small_chunks(salt: bytes) -> dict[int, int]:
    """Maps a size to the maximum of a chunk, where no piece within that many bytes is larger. The first that applies counts.

    It is empty unless a backup has started the key. The salt decides, so that every home cuts every version alike.
    """
    if is_fine(salt):
        return _FINE_CHUNKS
    if not salt.startswith(_BACKUP) or (scale := salt[len(_BACKUP)]) >= _BACKUP_SCALES:
        return {}
    return {piece_bytes: chunk_bytes << scale for piece_bytes, chunk_bytes in _SMALL_CHUNKS.items()}


def bequest(keys: Keys, salts: Iterable[bytes], *, is_exposed: bool) -> dict[bytes, bytes]:
    """The keys of these salts, for an heir, who must not get the root that they derive from."""
    return {SECRET_PREFIX + salt: bytes([is_exposed]) + key for salt in salts if (key := keys.key_of(salt))}


@dataclass(frozen=True, slots=True)
class Envelope:
    """The publicly visible part of a private object."""

    salt: bytes
    file: Ref
    version: int = VERSION


def entry_name(salt: bytes) -> bytes:
    return b"dds-private-%d-%s" % (VERSION, salt.hex().encode())


def envelope_of(cid: CID, block: bytes) -> Envelope | None:
    """Parse an object's root block; None if the object is public.

    Raises:
        InputError: a newer dds encrypted it.
        FormatError: the block is malformed.
    """
    node = parse_node(cid, block) if len(block) <= ROOT_BYTES_MAX else None
    if not isinstance(node, DirectoryNode) or len(node.links) != 1:
        return None
    link = node.links[0]
    named = _ENTRY.fullmatch(link.name or b"")
    if named is None:
        return None
    if int(named[1]) > VERSION:
        raise InputError(f"this private content has format version {int(named[1])}, written by a newer dds", hint="upgrade dds")
    return Envelope(bytes.fromhex(named[2].decode()), Ref(link.cid, 0, link.tsize), int(named[1]))


class Cipher:
    """Deterministic encryption: the nonce is derived from key and block, so only equal blocks share a nonce."""

    def __init__(self, key: bytes) -> None:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # imported late: nodes and most commands never need it

        self._key, self._aes = key, AESGCM(_derive(key, b"cipher"))

    def encrypt(self, block: Block) -> bytes:
        nonce = _derive(self._key, b"nonce", digest_of(block.cid))[:NONCE_BYTES]
        return nonce + self._aes.encrypt(nonce, block.data, None)

    def decrypt(self, piece: bytes) -> bytes | None:
        """None if the piece was not encrypted with this key."""
        from cryptography.exceptions import InvalidTag

        try:
            return self._aes.decrypt(piece[:NONCE_BYTES], piece[NONCE_BYTES:], None)
        except InvalidTag, ValueError:
            return None

    def padding(self, table_digest: bytes, size: int) -> Iterator[bytes]:
        """`size` bytes that look like ciphertext. They differ for each table, so versions that share a key share no padding."""
        from cryptography.hazmat.primitives import ciphers

        aes = ciphers.algorithms.AES(_derive(self._key, b"padding", table_digest))
        stream = ciphers.Cipher(aes, ciphers.modes.CTR(bytes(16))).encryptor()
        for at in range(0, size, CHUNK_BYTES):
            yield stream.update(bytes(min(CHUNK_BYTES, size - at)))


def padded_bytes(size: int) -> int:
    """The next allowed file size: a multiple of 4 KiB, and from 128 KiB on at most 1/32 more (the Padmé scheme)."""
    exponent = size.bit_length() - 1
    step = max(PADDED_TO_BYTES, 1 << max(0, exponent - exponent.bit_length()))
    return size + -size % step


def encrypted_bytes(tsize: int, blocks: int, name: bytes, salt: bytes = b"") -> int:
    """The size of the encrypted file for a DAG of `tsize` bytes in `blocks` non-empty blocks.

    A backup gets only the smallest step of padding. Its versions reveal their size anyway, and each would store its own.

    Raises:
        LimitError: there are too many blocks.
    """
    if blocks > BLOCKS_MAX:
        raise LimitError(f"private content may have at most {BLOCKS_MAX:,} blocks", hint="store it in several parts")
    table = _HEAD.size + len(name) + blocks * TAIL.size
    size = tsize + table + (blocks + 1) * PIECE_EXTRA_BYTES + FOOTER_BYTES[VERSION]
    return size + -size % PADDED_TO_BYTES if small_chunks(salt) else padded_bytes(size)


class Encrypting:
    """Encrypts a DAG's blocks in post-order (`add` is a builder's sink), and passes the file's bytes to `write`.

    With `defer`, each block's piece goes there instead, not yet encrypted: its block's CID, its size, and a function for it.
    `defer_all` does the same for `add_leaves`; its function takes an index.
    """

    def __init__(
        self,
        key: bytes,
        write: Callable[[bytes], object],
        defer: Callable[[CID, int, Callable[[], bytes]], object] | None = None,
        defer_all: Callable[[Sequence[CID], Sequence[int], Callable[[int], bytes]], object] | None = None,
    ) -> None:
        self._cipher, self._write, self._defer_all = Cipher(key), write, defer_all
        self._piece = defer or (lambda cid, size_bytes, encrypt: write(encrypt()))
        self._lengths, self._tsize = bytearray(), 0

    def add(self, block: Block, position: int) -> None:
        assert position == self._tsize, "every block, in order"
        if block.size_bytes:
            self._lengths += TAIL.pack(block.size_bytes)
            self._tsize += block.size_bytes
            self._piece(block.cid, block.size_bytes + PIECE_EXTRA_BYTES, partial(self._cipher.encrypt, block))

    def add_leaves(self, leaves: Leaves, position: int) -> None:
        if self._defer_all is None:
            for at in range(len(leaves.cids)):
                self.add(leaves.block(at), position)
                position += leaves.sizes[at]
            return
        assert position == self._tsize, "every block, in order"
        self._lengths += b"".join(map(TAIL.pack, leaves.sizes))
        self._tsize += sum(leaves.sizes)
        sizes = [each + PIECE_EXTRA_BYTES for each in leaves.sizes]
        self._defer_all(leaves.cids, sizes, lambda at: self._cipher.encrypt(leaves.block(at)))

    def skip(self, lengths: bytes, size_bytes: int) -> None:
        """Count blocks whose pieces the caller writes itself, from `Table.pieces`."""
        self._lengths += lengths
        self._tsize += size_bytes

    @property
    def position(self) -> int:
        return self._tsize

    def finish(self, root: CID, name: bytes, salt: bytes = b"") -> None:
        """Write the padding, table and footer. Browsers derive a single file's type from the root's `name`."""
        count = len(self._lengths) // TAIL.size
        size = encrypted_bytes(self._tsize, count, name, salt)
        table = _HEAD.pack(root, count, len(name)) + name + self._lengths
        table_cid = cid_of(table)
        piece = self._cipher.encrypt(Block(table_cid, table))
        footer = TAIL.pack(len(piece)) + digest_of(table_cid)  # the digest makes the footer differ between versions
        end = piece + self._cipher.encrypt(Block(cid_of(footer), footer))
        for padding in self._cipher.padding(digest_of(table_cid), size - self._tsize - count * PIECE_EXTRA_BYTES - len(end)):
            self._write(padding)
        self._write(end)


def table_bytes_in(footer: bytes, version: int, key: bytes) -> int:
    """The length of the table's piece, from the file's last FOOTER_BYTES.

    Raises:
        PrivateError: the key is wrong.
        FormatError: the length is invalid.
    """
    if version == 1:
        return table_bytes(footer)
    plain = Cipher(key).decrypt(footer)
    if plain is None:
        raise _wrong_key()
    return table_bytes(plain[: TAIL.size])


def table_bytes(tail: bytes) -> int:
    """The length of the table's piece, from its four bytes in the footer; raises FormatError if it is invalid."""
    size = int.from_bytes(tail, "big")
    if len(tail) != TAIL.size or not _HEAD.size + PIECE_EXTRA_BYTES <= size <= TABLE_BYTES_MAX:
        raise _malformed("it does not end with a table")
    return size


class Table:
    """Locates and verifies the blocks of the plaintext DAG in the file. Its author is not trusted."""

    def __init__(self, key: bytes, piece: bytes) -> None:
        """Decrypt the table; raises PrivateError if the key is wrong, FormatError if the table is malformed."""
        self._cipher = Cipher(key)
        table = self._cipher.decrypt(piece)
        if table is None:
            raise _wrong_key()
        if len(table) < _HEAD.size:
            raise _malformed("its table is truncated")
        root, count, name_bytes = _HEAD.unpack_from(table)
        lengths = table[_HEAD.size + name_bytes :][: count * TAIL.size]
        if len(lengths) != count * TAIL.size or root not in (cid_from_digest(root[-32:], codec) for codec in (RAW, DAG_PB)):
            raise _malformed("its table is truncated or has no root")
        self._ends = array("Q", accumulate((length for (length,) in TAIL.iter_unpack(lengths)), initial=0))
        self._lengths = lengths
        self.name = table[_HEAD.size : _HEAD.size + name_bytes]
        self.root = Ref(CID(root), 0, self._ends[-1])

    def span(self, ref: Ref) -> tuple[int, int]:
        """The byte range [start, stop) of this block's piece in the file.

        Raises:
            FormatError: no block ends where its link says.
        """
        ends = self._ends
        at = bisect_left(ends, ref.end or 0)
        if not 0 < at < len(ends) or ends[at] != ref.end or ends[at] - ends[at - 1] > min(ref.bytes_max, BLOCK_BYTES_MAX):
            raise _malformed("a link points to a missing block")
        return ends[at - 1] + (at - 1) * PIECE_EXTRA_BYTES, ends[at] + at * PIECE_EXTRA_BYTES

    def pieces(self, start: int, end: int) -> tuple[int, int, bytes]:
        """The byte range in the file of the blocks between two positions, and their part of the table. Raises FormatError."""
        first, stop = bisect_left(self._ends, start), bisect_left(self._ends, end)
        if stop == len(self._ends) or (self._ends[first], self._ends[stop]) != (start, end):
            raise _malformed("a link points to a missing block")
        lengths = self._lengths[first * TAIL.size : stop * TAIL.size]
        return start + first * PIECE_EXTRA_BYTES, end + stop * PIECE_EXTRA_BYTES, lengths

    def blocks_below(self, ref: Ref) -> int:
        """The number of non-empty blocks in this subtree, repeats included."""
        return bisect_left(self._ends, ref.end or 0) - bisect_left(self._ends, ref.start or 0)

    def block(self, ref: Ref, piece: bytes) -> bytes:
        """Decrypt a piece; raises IntegrityError unless it is the referenced block."""
        block = self._cipher.decrypt(piece)
        if block is None or cid_of(block, codec_of(ref.cid)) != ref.cid:
            raise IntegrityError("this private content is malformed: a piece does not match its link")
        return block


def _wrong_key() -> PrivateError:
    return PrivateError("this key does not open this content", hint="copy the whole link again")


def _malformed(why: str) -> FormatError:
    return FormatError(f"this private content is malformed: {why}")
