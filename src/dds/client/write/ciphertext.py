"""Cuts the encrypted file of private content into chunks, without reading or encrypting what an earlier put has cut already.

Encryption is deterministic, and a chunk depends only on the FASTCDC_BYTES_MAX bytes from its start. So the key, the CIDs of the
plain blocks in that window and the offset in the first one identify the chunk. The file cache keeps it under their hash.

A change costs the chunks that it touches. So a backup has smaller ones where several small pieces follow each other. A single
small piece never makes one, or chunks would show where large files end. Source: docs/spec/private.md, "Backups".
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate

from dds.content.block import Block, Built, UnreadBlock
from dds.content.builder import ContentDefinedBuilder, FileBuilder, PostOrder
from dds.content.chunking import FASTCDC_BYTES_MAX, first_chunk
from dds.content.private import VERSION, is_fine, small_chunks
from dds.primitives.cid import CID, cid_of
from dds.primitives.errors import SourceChangedError
from dds.primitives.hashing import tagged_hash
from dds.storage.trees.file_cache import CHUNK, FileCache


@dataclass(slots=True)
class _Piece:
    data: bytes | Callable[[], bytes]  # encrypted at its first use, for all chunks that have a part of it


class Ciphertext:
    """`write`, `defer` and `defer_all` are for `Encrypting`. `salt`: selects the layout of a backup."""

    def __init__(self, key: bytes, cache: FileCache, out: PostOrder, salt: bytes = b"") -> None:
        self._limits = small_chunks(salt)
        self._key, self._cache, self._out = key, cache, out
        self._file = ContentDefinedBuilder(out) if is_fine(salt) else FileBuilder(out)
        self._family = cache.read_family(key) if self._limits else b""  # small chunks are too many to look up one by one
        # The pieces that are not cut to their end yet. Separate lists let a folder of small files pass without a loop.
        self._pieces = list[_Piece]()
        self._names = list[bytes]()  # the same only for the same bytes
        self._sizes = list[int]()
        self._edges = [0]  # where each begins in the file, and where the last ends
        self._at = 0  # where the next chunk begins

    def defer(self, plain: CID, size_bytes: int, encrypt: Callable[[], bytes]) -> None:
        self._add((b"p" + plain,), (size_bytes,), (encrypt,))

    def defer_all(self, plain: Sequence[CID], sizes: Sequence[int], encrypt: Callable[[int], bytes]) -> None:
        self._add([b"p" + each for each in plain], sizes, [partial(encrypt, at) for at in range(len(sizes))])

    def write(self, data: bytes) -> None:
        self._add((b"c" + cid_of(data),), (len(data),), (data,))

    def add_stored(self, built: Built, level: int, emit: Callable[[], object]) -> None:
        """As `FileBuilder.add_subtree`, for a part of an earlier version. A chunk ended there, so that shows no file's end."""
        self._flush()
        self._file.add_subtree(built, level, emit)

    def finish(self) -> Built:
        self._flush()
        return self._file.finish()

    def _flush(self) -> None:
        while self._at < self._edges[-1]:
            self._cut()

    def _add(self, names: Iterable[bytes], sizes: Sequence[int], data: Iterable[bytes | Callable[[], bytes]]) -> None:
        self._pieces += map(_Piece, data)
        self._names += names
        self._sizes += sizes
        self._edges += accumulate(sizes, initial=self._edges.pop())
        while self._edges[-1] - self._at >= FASTCDC_BYTES_MAX:
            self._cut()

    def _cut(self) -> None:
        block = self._next_chunk(self._chunk_bytes_max())
        self._file.add_emitted(self._out.take(block), block.size_bytes)
        self._at += block.size_bytes
        done = bisect_right(self._edges, self._at) - 1
        del self._pieces[:done], self._names[:done], self._sizes[:done], self._edges[:done]

    def _pieces_within(self, size_bytes: int) -> int:
        return bisect_left(self._edges, self._at + size_bytes)

    def _chunk_bytes_max(self) -> int:
        for limit, bytes_max in self._limits.items():
            if max(self._sizes[: self._pieces_within(limit)]) <= limit:
                return bytes_max
        return FASTCDC_BYTES_MAX

    def _next_chunk(self, bytes_max: int) -> Block:
        count = self._pieces_within(bytes_max)
        window = self._pieces[:count]
        names = b"".join(self._names[:count])
        offset = self._at - self._edges[0]
        limit = b"" if bytes_max == FASTCDC_BYTES_MAX else b" %d" % bytes_max
        is_repeating = bool(self._limits) and count > 1 and names == self._names[0] * count
        limit += b" repeating" * is_repeating
        row = tagged_hash(b"dds/ciphertext-chunk/v1", self._key, b"%d %d%s;" % (VERSION, offset, limit), names)
        row = self._family + row[len(self._family) :]
        if found := self._cache.find(row, b""):
            cid, size_bytes = CHUNK.unpack(found)
            return UnreadBlock(cid, size_bytes, partial(_load, window, offset, size_bytes, cid))
        data = first_chunk(_bytes_of(window, offset, bytes_max), bytes_max)
        if is_repeating and len(data) == bytes_max:
            # Equal pieces, as of a run of zeros, may have no cut point. Every chunk would then be new, as its offset drifts.
            data = data[: self._edges[count - 1] - self._at]
        block = Block(cid_of(data), data)
        self._cache.note(row, b"", CHUNK.pack(block.cid, len(data)))
        return block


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
