"""Private content: an ordinary DAG, encrypted block by block into one file, the only entry of an ordinary directory.

    directory -> "dds-private-1-SALT":  piece  piece  ...  table  length of the table
    piece:  nonce, AES-256-GCM of one block, tag      in post-order, so that a position (block.py) says which piece it is

Nodes and gateways store and check the directory like any other. Decides keys and bytes; how they are stored and fetched is
client/write/private.py's and client/read/private.py's. Browsers read the same in gateway/page/web/content.js.
Source: docs/spec/private.md.
"""

from __future__ import annotations

import hmac
import re
import struct
from array import array
from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

from dds.content.block import Block, Ref
from dds.content.nodes import DirectoryNode, parse_node
from dds.primitives.cid import CID, DAG_PB, RAW, cid_from_digest, cid_of, codec_of, digest_of
from dds.primitives.errors import FormatError, InputError, IntegrityError, LimitError, PrivateError
from dds.primitives.units import BLOCK_BYTES_MAX, KIB

VERSION: Final = 1
NONCE_BYTES: Final = 12
PIECE_EXTRA_BYTES: Final = NONCE_BYTES + 16
PADDED_TO_BYTES: Final = KIB
BLOCKS_MAX: Final = 1 << 24  # 16 TiB, or as many small files
TAIL: Final = struct.Struct(">I")  # a length: of the table at the file's end, of a block in the table
TABLE_BYTES_MAX: Final = TAIL.size * BLOCKS_MAX + 128 * KIB
ROOT_BYTES_MAX: Final = 256  # a longer block is no private content's root
_HEAD: Final = struct.Struct(">36sIH")  # the root's CID, how many blocks, bytes of the name
_ENTRY: Final = re.compile(rb"dds-private-([1-9][0-9]{0,3})-([0-9a-f]{48})")
_SALT_OWN_BYTES: Final = 16  # and 8 by which a home knows it again


def _derive(secret: bytes, purpose: bytes, data: bytes = b"") -> bytes:
    return hmac.digest(secret, b"dds/private/v1/" + purpose + b"\0" + data, "sha256")


class Keys:
    """All keys of one home. They follow from its secret and each content's public salt: no backup is too old for one."""

    def __init__(self, secret: bytes) -> None:
        self._secret = secret

    def salt_for(self, what: bytes) -> bytes:
        """The same for the same, and without meaning to others."""
        return self._marked(_derive(self._secret, b"salt", what))

    def key_of(self, salt: bytes) -> bytes:
        """Empty: the salt is another home's."""
        return _derive(self._secret, b"key", salt) if hmac.compare_digest(salt, self._marked(salt)) else b""

    def _marked(self, salt: bytes) -> bytes:
        own = salt[:_SALT_OWN_BYTES]
        return own + _derive(self._secret, b"mark", own)[:8]


@dataclass(frozen=True, slots=True)
class Envelope:
    """What everybody can see of a private content."""

    salt: bytes
    file: Ref


def entry_name(salt: bytes) -> bytes:
    return b"dds-private-%d-%s" % (VERSION, salt.hex().encode())


def envelope_of(cid: CID, block: bytes) -> Envelope | None:
    """From a content's root block; None: the content is public.

    Raises:
        InputError: a newer dds has encrypted it. FormatError: the block is malformed.
    """
    node = parse_node(cid, block) if len(block) <= ROOT_BYTES_MAX else None
    if not isinstance(node, DirectoryNode) or len(node.links) != 1:
        return None
    link = node.links[0]
    named = _ENTRY.fullmatch(link.name or b"")
    if named is None:
        return None
    if int(named[1]) != VERSION:
        raise InputError(f"this private content is of version {int(named[1])}, which a newer dds wrote", hint="upgrade dds")
    return Envelope(bytes.fromhex(named[2].decode()), Ref(link.cid, 0, link.tsize))


class Cipher:
    """A nonce follows from key and block: the same block gives the same piece, and no two others share a nonce."""

    def __init__(self, key: bytes) -> None:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # here: nodes and most commands never need it

        self._key, self._aes = key, AESGCM(_derive(key, b"cipher"))

    def encrypt(self, block: Block) -> bytes:
        nonce = _derive(self._key, b"nonce", digest_of(block.cid))[:NONCE_BYTES]
        return nonce + self._aes.encrypt(nonce, block.data, None)

    def decrypt(self, piece: bytes) -> bytes | None:
        """None: it was not made with this key."""
        from cryptography.exceptions import InvalidTag

        try:
            return self._aes.decrypt(piece[:NONCE_BYTES], piece[NONCE_BYTES:], None)
        except (InvalidTag, ValueError):
            return None


def encrypted_bytes(tsize: int, blocks: int, name: bytes) -> int:
    """The size of the file for a DAG of `tsize` bytes in so many blocks that are not empty.

    Raises:
        LimitError: there are too many.
    """
    if blocks > BLOCKS_MAX:
        raise LimitError(f"a private content has at most {BLOCKS_MAX:,} blocks", hint="store it in several parts")
    bare = tsize + blocks * (PIECE_EXTRA_BYTES + TAIL.size) + _HEAD.size + len(name) + PIECE_EXTRA_BYTES + TAIL.size
    return bare + -bare % PADDED_TO_BYTES


class Encrypting:
    """Takes a DAG's blocks in post-order (`add` is a builder's sink), and hands the file's bytes to `write`."""

    def __init__(self, key: bytes, write: Callable[[bytes], object]) -> None:
        self._cipher, self._write = Cipher(key), write
        self._lengths, self._tsize = bytearray(), 0

    def add(self, block: Block, position: int) -> None:
        assert position == self._tsize, "every block, in order"
        if block.data:
            self._lengths += TAIL.pack(len(block.data))
            self._tsize += len(block.data)
            self._write(self._cipher.encrypt(block))

    def finish(self, root: CID, name: bytes) -> None:
        """`name`: what the root is called; a browser knows a single file's type by it."""
        count = len(self._lengths) // TAIL.size
        room = encrypted_bytes(self._tsize, count, name) - self._tsize - (count + 1) * PIECE_EXTRA_BYTES - TAIL.size
        table = (_HEAD.pack(root, count, len(name)) + name + self._lengths).ljust(room, b"\0")
        piece = self._cipher.encrypt(Block(cid_of(table), table))
        self._write(piece + TAIL.pack(len(piece)))


def table_bytes(tail: bytes) -> int:
    """How long the table's piece is, by the file's last bytes.

    Raises:
        FormatError: no table is like that.
    """
    size = int.from_bytes(tail, "big")
    if len(tail) != TAIL.size or not _HEAD.size + PIECE_EXTRA_BYTES <= size <= TABLE_BYTES_MAX:
        raise _malformed("it does not end with a table")
    return size


class Table:
    """Where the blocks of the plain DAG lie in the file, and what they are. Its author is trusted no more than any other."""

    def __init__(self, key: bytes, piece: bytes) -> None:
        """
        Raises:
            PrivateError: it is another key. FormatError: the table makes no sense.
        """
        self._cipher = Cipher(key)
        table = self._cipher.decrypt(piece)
        if table is None:
            raise PrivateError("this key does not open this content", hint="copy the whole link again")
        if len(table) < _HEAD.size:
            raise _malformed("its table is cut off")
        root, count, name_bytes = _HEAD.unpack_from(table)
        lengths = table[_HEAD.size + name_bytes :][: count * TAIL.size]
        if len(lengths) != count * TAIL.size or root not in (cid_from_digest(root[-32:], codec) for codec in (RAW, DAG_PB)):
            raise _malformed("its table is cut off, or names no root")
        self._ends = array("Q", accumulate((length for (length,) in TAIL.iter_unpack(lengths)), initial=0))
        self.name = table[_HEAD.size : _HEAD.size + name_bytes]
        self.root = Ref(CID(root), 0, self._ends[-1])

    def span(self, ref: Ref) -> tuple[int, int]:
        """Bytes [start, stop) of the file are this block's piece.

        Raises:
            FormatError: no block ends where its link says.
        """
        ends = self._ends
        at = bisect_left(ends, ref.end or 0)
        if not 0 < at < len(ends) or ends[at] != ref.end or ends[at] - ends[at - 1] > min(ref.bytes_max, BLOCK_BYTES_MAX):
            raise _malformed("a link leads to no block")
        return ends[at - 1] + (at - 1) * PIECE_EXTRA_BYTES, ends[at] + at * PIECE_EXTRA_BYTES

    def block(self, ref: Ref, piece: bytes) -> bytes:
        """
        Raises:
            IntegrityError: the piece is not that block.
        """
        block = self._cipher.decrypt(piece)
        if block is None or cid_of(block, codec_of(ref.cid)) != ref.cid:
            raise IntegrityError("this private content was made wrongly: a piece is not what its link says")
        return block


def _malformed(why: str) -> FormatError:
    return FormatError(f"this private content was made wrongly: {why}")
