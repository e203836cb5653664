"""Object data: cuts a stream into encrypted pieces, reads ranges back, and packs small pieces together.

A small piece waits in memory for its commit, which carries it into the log. A larger one is a pack of its own, and is stored
while the next is received. Source: docs/spec/buckets.md, "Pieces and packs".
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable, Sequence
from contextlib import ExitStack, aclosing
from dataclasses import dataclass, field
from typing import Final

from dds.client.buckets.packs import BucketPacks, Draft
from dds.primitives.cid import cid_of
from dds.primitives.errors import InputError
from dds.primitives.units import CHUNK_BYTES, MIB
from dds.protocol.buckets.changes import Data, Transaction, cut, misplaced
from dds.protocol.buckets.errors import Damaged, NoSuchKey
from dds.protocol.buckets.view import View
from dds.runtime.tasks import cancel_all, gather_all
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire.buckets import ID_BYTES, PIECE, Extent, Piece, piece_cipher
from dds.wire.buckets import PIECE_BYTES_MAX as PIECE_BYTES_MAX

PACK_BYTES_MAX: Final = 16 * MIB  # for a pack of small pieces
READS_AT_ONCE: Final = 8
LOST_DATA: Final = "the data of an object"

Change = Callable[[Transaction], None]


@dataclass(slots=True)
class Received:
    """Received data. Its packs are not released while this object is referenced."""

    data: Data = field(default_factory=Data)
    drafts: list[Draft] = field(default_factory=list)
    unfinished: set[bytes] = field(default_factory=set)  # the packs that need `BucketPacks.finish`


class Body:
    """Data that belongs to no object yet. Use it once, or drop it."""

    def __init__(self, received: Received, md5: bytes) -> None:
        self.size, self.md5 = received.data.size, md5
        self._received: Received | None = received

    def take(self) -> Received:
        received, self._received = self._received, None
        if received is None:
            raise InputError("this body was used before", hint="copy the object instead")
        return received


class Bodies:
    def __init__(self, secret: bytes, index: BucketIndex, packs: BucketPacks, logged_bytes_max: int) -> None:
        self._secret, self._index, self._packs, self._logged_bytes_max = secret, index, packs, logged_bytes_max
        self._view = View(index)

    async def receive(self, chunks: AsyncIterable[bytes], *, is_part: bool = False) -> Body:
        received, md5 = Received(), hashlib.md5(usedforsecurity=False)
        storing: list[asyncio.Task[None]] = []
        with ExitStack() as drafts:
            piece = _NewPiece(self._secret, self._logged_bytes_max, lambda: drafts.enter_context(self._packs.draft()))
            try:
                async for chunk in chunks:
                    md5.update(chunk)
                    rest = memoryview(chunk)
                    while rest := piece.fill(rest):
                        await asyncio.gather(*storing)
                        storing, piece = [asyncio.create_task(self._keep(piece, received, is_part=True))], piece.next()
                await asyncio.gather(*storing)
                await self._keep(piece, received, is_part=is_part or bool(storing))
            except BaseException:
                await cancel_all(storing)
                self._packs.give_up(received.drafts)  # the error's traceback may keep them referenced for long
                raise
        return Body(received, md5.digest())

    async def _keep(self, new: _NewPiece, received: Received, *, is_part: bool) -> None:
        data = received.data
        if not new.size:
            return
        if new.draft is None:
            data.pieces[new.id], data.bodies[new.id] = Piece(new.size), b"".join(new.held)
        else:
            with new.draft as draft:
                pack = await self._packs.store(draft, is_part=is_part)
            if is_part:
                received.unfinished.add(draft.content)
            data.packs[draft.content] = pack
            received.drafts.append(draft)
            data.pieces[new.id] = Piece(new.size, 0, draft.content, draft.content if new.size <= CHUNK_BYTES else b"")
        data.extents.append(Extent(new.id, 0, new.size))

    def open(self, extents: Sequence[Extent], start: int, stop: int) -> Callable[[int, int], AsyncGenerator[bytes]]:
        """Return a function that reads any range within [start, stop). The pieces are looked up now, so later changes do not
        affect it.

        Raises:
            NoSuchKey: the pieces are gone. NotLoaded.
        """
        sources: dict[bytes, tuple[bytes, Piece | bytes]] = {}  # each with its secret
        needed = cut(extents, start, stop)
        self._index.require(PIECE + extent.piece for extent in needed)
        for extent in needed:
            if extent.piece not in sources:  # copied parts may name a piece many times
                if (piece := self._view.piece(extent.piece)) is None:
                    raise NoSuchKey("the object was deleted or replaced")
                sources[extent.piece] = piece.secret or self._secret, piece if piece.pack else self.logged(extent.piece)
        return lambda at, until: self._stream([(each, *sources[each.piece]) for each in cut(extents, at, until)])

    def logged(self, piece: bytes) -> bytes:
        if not (body := self._index.body(piece)):
            raise Damaged([LOST_DATA])
        return body

    async def _stream(self, sources: Sequence[tuple[Extent, bytes, Piece | bytes]]) -> AsyncGenerator[bytes]:
        for extent, secret, source in sources:
            cipher, stop = piece_cipher(secret, extent.piece, extent.offset), extent.offset + extent.size
            if isinstance(source, bytes) or source.block:
                whole = source if isinstance(source, bytes) else await self._packs.block(source)
                yield cipher.update(whole[extent.offset : stop])
                continue
            async with aclosing(
                self._packs.read(source.pack, source.position + extent.offset, source.position + stop)
            ) as chunks:
                async for chunk in chunks:
                    yield cipher.update(chunk)

    async def pack(self, pieces: AsyncIterable[tuple[bytes, bytes]], until_ms: int = 0) -> Change:
        """Store these pieces, each an id and ciphertext, as one pack that is paid at least until `until_ms`.
        Returns the change that moves them there."""
        blocks = {}
        with self._packs.draft() as draft:
            draft.add_block(os.urandom(ID_BYTES))  # so it differs from any pack that is being released
            async for piece_id, body in pieces:
                blocks[piece_id] = cid_of(body)
                draft.add_block(body)
            pack = await self._packs.store(draft, until_ms, is_urgent=True)
        places = dict(zip(blocks, draft.places[1:], strict=True))
        if any(places[each][0] != block for each, block in blocks.items()):  # the log's copies go without a notice period
            raise misplaced()
        return lambda change: change.move_pieces(draft.content, pack, places)

    async def move(self, pieces: Sequence[tuple[bytes, Piece]], pieces_max: int, log_end_ms: int = 0) -> AsyncIterator[Change]:
        """Copy these pieces into new packs, each paid as long as its sources, and yield the change for each pack."""
        small = []
        for piece_id, piece in pieces:
            if piece.pack and not piece.block:
                yield await self.repack(piece_id, piece)
            else:
                small.append((piece_id, piece))
        small.sort(key=lambda each: (each[1].pack, each[1].position))
        start = size = 0
        for end, (_, piece) in enumerate(small, 1):
            size += piece.size
            if size >= PACK_BYTES_MAX or end - start == pieces_max or end == len(small):
                sources = {each.pack for _, each in small[start:end]}
                until_ms = max(await self._packs.end_ms(sources - {b""}), log_end_ms if b"" in sources else 0)
                yield await self.pack(self._read_small(small[start:end]), until_ms)
                start, size = end, 0

    async def _read_small(self, pieces: Sequence[tuple[bytes, Piece]]) -> AsyncIterator[tuple[bytes, bytes]]:
        async def read(piece_id: bytes, piece: Piece) -> tuple[bytes, bytes]:
            return piece_id, await self._packs.block(piece) if piece.pack else self.logged(piece_id)

        for at in range(0, len(pieces), READS_AT_ONCE):
            for each in await gather_all([read(*each) for each in pieces[at : at + READS_AT_ONCE]]):
                yield each

    async def repack(self, piece_id: bytes, piece: Piece) -> Change:
        """As `pack`, for one piece that is larger than a block."""
        with self._packs.draft() as draft:
            draft.write(os.urandom(ID_BYTES))  # shifts every block, so that no segment equals one of the old pack
            async with aclosing(self._packs.read(piece.pack, piece.position, piece.position + piece.size)) as chunks:
                async for chunk in chunks:
                    draft.write(chunk)
            pack = await self._packs.store(draft, await self._packs.end_ms({piece.pack}))
        return lambda change: change.move_pieces(draft.content, pack, {piece_id: (b"", ID_BYTES)})


class _NewPiece:
    """A piece being received. It stays in memory while it is small enough for the log."""

    def __init__(self, secret: bytes, held_bytes_max: int, make_draft: Callable[[], Draft]) -> None:
        self._secret, self._held_bytes_max, self._make_draft = secret, held_bytes_max, make_draft
        self.id, self.size = os.urandom(ID_BYTES), 0
        self.held: list[bytes] = []
        self.draft: Draft | None = None
        self._cipher = piece_cipher(secret, self.id)

    def fill(self, plain: memoryview) -> memoryview:
        """Add plaintext, and return the part that did not fit."""
        room = PIECE_BYTES_MAX - self.size
        self.held.append(self._cipher.update(plain[:room]))
        self.size += len(self.held[-1])
        if self.size > self._held_bytes_max:
            self.draft = self.draft or self._make_draft()
            self.draft.write(b"".join(self.held))
            self.held.clear()
        return plain[room:]

    def next(self) -> _NewPiece:
        return _NewPiece(self._secret, self._held_bytes_max, self._make_draft)
