"""Cuts the encrypted file of private content into chunks, without reading or encrypting what an earlier put has cut already.

Encryption is deterministic, and a chunk depends only on the FASTCDC_BYTES_MAX bytes from its start. So the key, the CIDs of the
plain blocks in that window and the offset in the first one identify the chunk. The file cache keeps it under their hash.

A change costs the chunks that it touches. So a backup has smaller ones where several small pieces follow each other. A single
small piece never makes one, or chunks would show where large files end. Source: docs/spec/private.md, "Backups".
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from dds.content.block import Block, Built, UnreadBlock
from dds.content.builder import FileBuilder, PostOrder
from dds.content.chunking import FASTCDC_BYTES_MAX, first_chunk
from dds.content.private import VERSION
from dds.primitives.cid import CID, cid_of
from dds.primitives.errors import SourceChangedError
from dds.primitives.hashing import tagged_hash
from dds.storage.trees._file_cache import CHUNK, FileCache


@dataclass(slots=True)
class _Piece:
    name: bytes  # the same only for the same bytes
    size_bytes: int
    data: bytes | Callable[[], bytes]


class Ciphertext:
    """`write` and `defer` are for `Encrypting`. `limits`: from `small_chunks`."""

    def __init__(self, key: bytes, cache: FileCache, out: PostOrder, limits: Mapping[int, int] | None = None) -> None:
        self._limits = limits or {}
        self._large = {limit: deque[range]() for limit in self._limits}  # the places of the pieces that exceed each
        self._added_bytes = 0
        self._key, self._cache, self._out, self._file = key, cache, out, FileBuilder(out)
        self._pieces = deque[_Piece]()
        self._offset = self._uncut_bytes = 0  # the offset is in the first piece

    def defer(self, plain: CID, size_bytes: int, encrypt: Callable[[], bytes]) -> None:
        self._add(_Piece(b"p" + plain, size_bytes, encrypt))

    def write(self, data: bytes) -> None:
        self._add(_Piece(b"c" + cid_of(data), len(data), data))

    def finish(self) -> Built:
        while self._uncut_bytes:
            self._cut()
        return self._file.finish()

    def _add(self, piece: _Piece) -> None:
        self._pieces.append(piece)
        for limit, places in self._large.items():
            if piece.size_bytes > limit:
                places.append(range(self._added_bytes, self._added_bytes + piece.size_bytes))
        self._added_bytes += piece.size_bytes
        self._uncut_bytes += piece.size_bytes
        while self._uncut_bytes >= FASTCDC_BYTES_MAX:
            self._cut()

    def _cut(self) -> None:
        block = self._next_chunk(*self._window())
        self._file.add_emitted(self._out.take(block), block.size_bytes)
        self._uncut_bytes -= block.size_bytes
        self._offset += block.size_bytes
        while self._pieces and self._offset >= self._pieces[0].size_bytes:
            self._offset -= self._pieces.popleft().size_bytes

    def _window(self) -> tuple[Sequence[_Piece], int]:
        """The pieces that decide the next chunk, and its maximum size."""
        at = self._added_bytes - self._uncut_bytes
        for places in self._large.values():
            while places and places[0].stop <= at:
                places.popleft()
        for limit, bytes_max in self._limits.items():
            if not self._large[limit] or self._large[limit][0].start >= at + limit:
                return _first_pieces(self._pieces, self._offset + bytes_max), bytes_max
        return tuple(self._pieces), FASTCDC_BYTES_MAX

    def _next_chunk(self, window: Sequence[_Piece], bytes_max: int) -> Block:
        names = b"".join(each.name for each in window)
        limit = b"" if bytes_max == FASTCDC_BYTES_MAX else b" %d" % bytes_max
        row = tagged_hash(b"dds/ciphertext-chunk/v1", self._key, b"%d %d%s;" % (VERSION, self._offset, limit), names)
        if found := self._cache.find(row, b""):
            cid, size_bytes = CHUNK.unpack(found)
            return UnreadBlock(cid, size_bytes, partial(_load, window, self._offset, size_bytes, cid))
        data = first_chunk(_bytes_of(window, self._offset, bytes_max), bytes_max)
        block = Block(cid_of(data), data)
        self._cache.note(row, b"", CHUNK.pack(block.cid, len(data)))
        return block


def _first_pieces(pieces: Iterable[_Piece], size_bytes: int) -> list[_Piece]:
    first = []
    for piece in pieces:
        first.append(piece)
        size_bytes -= piece.size_bytes
        if size_bytes <= 0:
            break
    return first


def _load(pieces: Sequence[_Piece], offset: int, size_bytes: int, cid: CID) -> bytes:
    data = _bytes_of(pieces, offset, size_bytes)
    if cid_of(data) != cid:
        raise SourceChangedError("the file cache does not match the source", hint="run the put again with --reread")
    return data


def _bytes_of(pieces: Sequence[_Piece], offset: int, bytes_max: int) -> bytes:
    parts = []
    for piece in pieces:
        if callable(piece.data):
            piece.data = piece.data()
        parts.append(memoryview(piece.data)[offset : offset + bytes_max])
        offset, bytes_max = 0, bytes_max - len(parts[-1])
        if not bytes_max:
            break
    return b"".join(parts)
