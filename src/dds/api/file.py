"""An open file for asyncio programs: read, seek, tell, and streaming of ranges."""

from __future__ import annotations

import io
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext
from typing import Final

from dds.api.checking import checking
from dds.api.results import Entry, entry_of
from dds.client.payment.read_quoter import ReadQuoter
from dds.client.read.opened import OpenedContent
from dds.client.read.sniffing import media_type
from dds.content.media_types import UNKNOWN, type_by_name
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError

WHENCE: Final = (io.SEEK_SET, io.SEEK_CUR, io.SEEK_END)


def refuse_directory(opened: OpenedContent) -> None:
    """Raises InputError with a hint for programs; the layer below has one for commands."""
    if opened.kind == "directory":
        hint = 'add a file\'s path, such as "/index.html" for the front page of a site; ls() lists the entries'
        raise InputError(f"{opened.path or 'this'} is a directory, not a file", hint=hint)


@checking
class File:
    """The file returned by `Client.open`. Calls of `read_range` may run concurrently; `read` and `seek` share one position.

    Attributes:
        kind: "file", "directory" or "symlink".
        size: in bytes.
        content: its own ContentID.
        path: its path inside the content that was opened.
        media_type: as a gateway would send it: by its name, or else by its first bytes.
    """

    def __init__(self, opened: OpenedContent, quoter: ReadQuoter | None = None, name: str = "") -> None:
        self.kind, self.size, self.path = opened.kind, opened.size, opened.path
        self.content = cid_text(opened.cid)
        self.media_type = (type_by_name(name) or UNKNOWN) if opened.kind == "file" else f"inode/{opened.kind}"
        self._opened, self._name = opened, name
        self._quoter = quoter
        self._at = 0
        self._rest = memoryview(b"")  # the unread part of the current piece
        self._pieces: AsyncGenerator[bytes] | None = None

    async def _find_type(self) -> str:
        if self.kind == "file":
            async with self._paying():
                self.media_type = await media_type(self._opened, self._name)
        return self.media_type

    def _paying(self) -> AbstractAsyncContextManager[object]:
        return nullcontext() if self._quoter is None else self._quoter.paying(settle=False)

    async def read_range(self, start: int = 0, stop: int | None = None) -> AsyncGenerator[bytes]:
        """Stream the verified bytes [start, stop); `start=-500` gives the last 500. Read-ahead follows the consumer's pace.

        Raises:
            InputError: this is not a file.
            UnavailableError: the next block cannot be fetched.
        """
        refuse_directory(self._opened)
        async with aclosing(self._opened.read_range(start, stop)) as pieces:
            while piece := await self._next_of(pieces):
                yield piece

    async def _next_of(self, pieces: AsyncIterator[bytes]) -> bytes:
        """The budget applies piece by piece, so that it does not cover what the consumer reads in between."""
        async with self._paying():
            return await anext(pieces, b"")

    async def entries(self) -> AsyncGenerator[Entry]:
        """A directory's entries; anything else is listed as itself."""
        async with aclosing(self._opened.entries()) as entries:
            async for entry in entries:
                yield entry_of(entry)

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self.read_range(self._at)

    async def read(self, size: int = -1) -> bytes:
        """The next `size` bytes, or fewer at the end of the file. By default, all that remain."""
        try:
            return await self._read(max(0, self.size - self._at) if size < 0 else size)
        except BaseException:  # a failed generator yields nothing more, which would look like the end of the file
            await self._forget(keep=False)
            raise

    async def _read(self, size: int) -> bytes:
        parts: list[bytes | memoryview] = []
        wanted = size
        while wanted > 0:
            if not self._rest and not await self._next_piece(wanted):
                break
            part = self._rest[:wanted]
            self._rest = self._rest[len(part) :]
            wanted -= len(part)
            parts.append(part)
        self._at += size - wanted
        return b"".join(parts)

    async def _next_piece(self, size: int) -> bool:
        if self._pieces is None:
            refuse_directory(self._opened)
            self._pieces = self._opened.read_range(self._at, sure=size)
        piece = await self._next_of(self._pieces)
        self._rest = memoryview(piece)
        return bool(piece)

    async def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        """Set the position, like `io.IOBase.seek`, and return it."""
        if whence not in WHENCE:
            raise InputError(f"invalid whence: {whence}", hint="use io.SEEK_SET, io.SEEK_CUR or io.SEEK_END")
        at = offset + (0, self._at, self.size)[whence]
        if at < 0:
            raise InputError(f"cannot seek before the beginning of the file: {at}")
        if at != self._at:
            ahead = at - self._at
            await self._forget(keep=0 <= ahead <= len(self._rest))
            self._rest = self._rest[ahead:] if self._rest else self._rest
            self._at = at
        return at

    def tell(self) -> int:
        """The position of the next `read`, in bytes."""
        return self._at

    async def close(self) -> None:
        """Stop the read-ahead that `read` started."""
        await self._forget(keep=False)

    async def _forget(self, *, keep: bool) -> None:
        if keep:
            return
        pieces, self._pieces, self._rest = self._pieces, None, memoryview(b"")
        if pieces is not None:
            await pieces.aclose()
