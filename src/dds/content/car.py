"""CAR files: a DAG as one stream (CARv1), optionally wrapped with an index (CARv2).

    CARv1    header length | header: dag-cbor {roots: [links], version: 1} | sections
    section  length of what follows | CID in its original form | the block's bytes               (lengths are varints)
    CARv2    pragma 11 bytes | characteristics 16 | offset, size of a CARv1 and offset of an index: three u64, little endian

Encodes and parses the format, and verifies each block against its CID. A CARv2's index is ignored. The caller decides which
blocks make up a DAG, and their order.
Source: the CARv1 and CARv2 specifications (ipld.io/specs/transport/car).
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from dds.primitives.errors import FormatError, IntegrityError, LimitError
from dds.primitives.foreign_cid import HASH_IDENTITY, hash_name, split_cid
from dds.primitives.units import BLOCK_BYTES_MAX, MIB
from dds.primitives.varint import VARINT_BYTES_MAX, decode_varint, encode_varint
from dds.wire.dagcbor import link_target, peek_dag_cbor

CAR_HEADER_BYTES_MAX: Final = MIB
CAR_ROOTS_MAX: Final = 4096
CAR_CID_BYTES_MAX: Final = 4096  # an identity CID contains its small block
CAR_SECTION_BYTES_MAX: Final = BLOCK_BYTES_MAX + CAR_CID_BYTES_MAX

_V2_PRAGMA: Final = bytes.fromhex("0aa16776657273696f6e02")  # a header that says {version: 2}
_V2_HEADER: Final = struct.Struct("<16x3Q")
_LINK_HEAD: Final = b"\xd8\x2a"  # CBOR tag 42
_DIGESTS: Final[dict[int, Callable[[bytes], Any]]] = {  # by multihash code
    0x11: partial(hashlib.sha1, usedforsecurity=False),
    0x12: hashlib.sha256,
    0x13: hashlib.sha512,
    0x14: hashlib.sha3_512,
    0x16: hashlib.sha3_256,
    0xB220: partial(hashlib.blake2b, digest_size=32),
}


class Section(NamedTuple):
    """A verified block, and its CID in the original form, which may be version 0."""

    cid: bytes
    block: bytes


def car_header(roots: Sequence[bytes]) -> bytes:
    """The header of a CARv1. `roots` are binary CIDs."""
    assert 0 < len(roots) <= CAR_ROOTS_MAX
    links = b"".join(_LINK_HEAD + _cbor_head(2, len(cid) + 1) + b"\x00" + cid for cid in roots)
    header = b"\xa2\x65roots" + _cbor_head(4, len(roots)) + links + b"\x67version\x01"
    return encode_varint(len(header)) + header


def car_section(cid_bytes: bytes, block: bytes) -> bytes:
    """One block of a CARv1."""
    return encode_varint(len(cid_bytes) + len(block)) + cid_bytes + block


class CarReader:
    """An incremental CAR parser that yields verified blocks in order.

    `roots` is None until the header has been read. Buffers one section plus the last input.
    """

    def __init__(self) -> None:
        self.roots: tuple[bytes, ...] | None = None
        self._held = bytearray()
        self._skip = 0  # bytes of a CARv2 before its inner CARv1
        self._left: int | None = None  # bytes left of a CARv2's inner CARv1; None for a plain CARv1
        self._at = 0  # the buffer's offset in the file
        self._is_padding = False

    @property
    def position(self) -> int:
        """The file offset just after the last block returned."""
        return self._at

    def feed(self, data: bytes) -> Iterator[Section]:
        """Yield the blocks that `data` completes. Consume all of them before the next call.

        Raises:
            FormatError: this is not a CAR, or it is damaged.
            IntegrityError: a block does not match its CID.
            LimitError: a header or block is larger than DDS supports.
        """
        self._held += data
        if self.roots is None and not self._begin():
            return
        while (body := self._next("section", CAR_SECTION_BYTES_MAX)) is not None:
            yield self._section(body)

    def finish(self) -> None:
        """Signal the end of the input; raises FormatError if the file is truncated."""
        if self.roots is None:
            raise FormatError("not a CAR file: it ends inside its header")
        if self._held or self._left:
            raise FormatError(f"this CAR file is truncated: it ends inside the block that begins at byte {self._at}")

    def _begin(self) -> bool:
        """Try to parse the header; return whether it is complete."""
        if self._at == 0 and self._left is None and self._held.startswith(_V2_PRAGMA):
            if len(self._held) < len(_V2_PRAGMA) + _V2_HEADER.size:
                return False
            offset, self._left, _index = _V2_HEADER.unpack_from(self._held, len(_V2_PRAGMA))
            if offset < len(_V2_PRAGMA) + _V2_HEADER.size:
                raise FormatError("invalid CARv2 file: its data offset points into its header")
            self._skip = offset
        if self._skip:
            passed = min(self._skip, len(self._held))
            self._skip -= passed
            self._drop(passed)
            if self._skip:
                return False
        header = self._next("header", CAR_HEADER_BYTES_MAX)
        if header is None:
            return False
        self.roots = _roots(header)
        return True

    def _next(self, what: str, bytes_max: int) -> bytes | None:
        """The next length-prefixed item; None if it is incomplete or there is none."""
        if self._left == 0 or self._is_padding:
            self._pass_over()
            return None
        length_bytes = next((at for at, byte in enumerate(self._held[:VARINT_BYTES_MAX], 1) if byte < 0x80), None)
        if length_bytes is None:
            if len(self._held) >= VARINT_BYTES_MAX:
                raise FormatError(f"not a CAR file, or a damaged one: no {what} begins at byte {self._at}")
            return None
        length, start = decode_varint(bytes(self._held[:length_bytes]), 0)
        if not length:
            if self.roots is None:
                raise FormatError("not a CAR file: its header is empty")
            self._is_padding = True
            self._pass_over()
            return None
        if self.roots is None and length > bytes_max:
            raise FormatError(f"not a CAR file: its header declares {length} bytes; the limit is {bytes_max}")
        if length > bytes_max:
            raise LimitError(
                f"the block at byte {self._at} of this CAR file has {length} bytes; the limit is {BLOCK_BYTES_MAX}",
                hint="build the DAG with smaller chunks, for example: ipfs add --chunker size-1048576",
            )
        if self._left is not None and start + length > self._left:
            raise FormatError(f"invalid CARv2 file: its data ends inside the {what} at byte {self._at}")
        if len(self._held) < start + length:
            return None
        body = bytes(memoryview(self._held)[start : start + length])
        self._drop(start + length)
        if self._left is not None:
            self._left -= start + length
        return body

    def _pass_over(self) -> None:
        """Skip the trailer: the index of a CARv2, or the zeros with which some writers pad a CARv1."""
        if self._left is None and any(self._held):
            raise FormatError(f"damaged CAR file: unexpected data at byte {self._at}")
        if self._left:
            filler = min(self._left, len(self._held))
            if any(memoryview(self._held)[:filler]):
                raise FormatError(f"damaged CAR file: unexpected data at byte {self._at}")
            self._left -= filler
        self._drop(len(self._held))

    def _drop(self, count: int) -> None:
        del self._held[:count]
        self._at += count

    def _section(self, body: bytes) -> Section:
        where = f"the block before byte {self._at} of this CAR file"
        try:
            parts = split_cid(body)
        except FormatError:
            raise FormatError(f"{where} does not start with a CID") from None
        cid, block = body[: parts.end], body[parts.end :]
        if len(cid) > CAR_CID_BYTES_MAX:
            raise LimitError(f"{where} has a CID of {len(cid)} bytes; the limit is {CAR_CID_BYTES_MAX}")
        if len(block) > BLOCK_BYTES_MAX:
            raise LimitError(f"{where} has {len(block)} bytes; the limit is {BLOCK_BYTES_MAX}")
        if parts.hash_code != HASH_IDENTITY and parts.hash_code not in _DIGESTS:
            raise FormatError(f"{where} cannot be verified: its CID uses the hash {hash_name(parts.hash_code)}")
        if parts.digest != (_DIGESTS[parts.hash_code](block).digest() if parts.hash_code in _DIGESTS else block):
            raise IntegrityError(f"{where} is damaged: it does not match its CID", cid=cid)
        return Section(cid, block)


def _roots(header: bytes) -> tuple[bytes, ...]:
    plain = peek_dag_cbor(header)
    version = plain.get("version") if isinstance(plain, dict) else None
    if type(version) is int and version not in (1, 2):
        raise FormatError(f"unsupported CAR version {version}; dds reads versions 1 and 2")
    roots = plain.get("roots") if isinstance(plain, dict) else None
    if version != 1 or type(roots) is not list:
        raise FormatError("not a CAR file: its header has no list of roots")
    if len(roots) > CAR_ROOTS_MAX:
        raise LimitError(f"this CAR file has {len(roots)} roots; the limit is {CAR_ROOTS_MAX}")
    cids = tuple(cid for cid in map(link_target, roots) if cid is not None and split_cid(cid).end == len(cid))
    if len(cids) < len(roots):
        raise FormatError("damaged CAR file: one of its roots is not a valid CID")
    return cids


def _cbor_head(major: int, number: int) -> bytes:
    if number < 24:
        return bytes((major << 5 | number,))
    width = 1 if number < 0x100 else 2
    assert number < 0x1_0000
    return bytes((major << 5 | 23 + width,)) + number.to_bytes(width, "big")
