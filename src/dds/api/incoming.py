"""What a program gives to be stored, as a path: bytes and streams are written to a file of the home first.

So the price is known before anything is paid, an interrupted put can be resumed, and memory does not grow with a stream. The
file is gone when the put is over (storage/scratch.py).
"""

from __future__ import annotations

import asyncio
import errno
import inspect
import os
import shutil
from collections.abc import AsyncIterable, AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, BinaryIO, Final, Protocol, cast

from dds.primitives.errors import DiskFullError, InputError, StorageError
from dds.primitives.units import MIB
from dds.storage.scratch import make_scratch

NAME: Final = "bytes"


class AsyncReadable(Protocol):
    """As an aiohttp.StreamReader."""

    async def read(self, size: int, /) -> bytes: ...


Source = str | os.PathLike[str] | bytes | bytearray | memoryview | BinaryIO | AsyncReadable | AsyncIterable[bytes]


@asynccontextmanager
async def as_path(source: Source, directory: Path, name: str) -> AsyncIterator[Path]:
    """`source` as a path; a file made for it is called `name` and lies in `directory`.

    Raises:
        InputError: it is nothing that can be stored. DiskFullError, StorageError: there is no room for it.
    """
    if isinstance(source, str | os.PathLike):
        if name:
            raise InputError("a path has a name already", hint="name= is for bytes and streams")
        if source == "":
            raise InputError("a path is empty", hint='the present directory is "."')
        yield Path(source)
        return
    if name and (os.path.basename(name) != name or name in (".", "..") or "\0" in name):
        raise InputError(f"not a name of a file: {name[:80]!r}")
    read = _reader_of(source)
    made = await asyncio.to_thread(make_scratch, directory)
    try:
        path = made / (name or NAME)
        await _write(path, read)
        yield path
    finally:
        await asyncio.to_thread(shutil.rmtree, made, ignore_errors=True)


def _reader_of(source: object) -> Callable[[], Any]:
    """What gives the next bytes, at once or as an awaitable; none at the end."""
    if isinstance(source, bytes | bytearray | memoryview):
        rest = [bytes(source)]
        return lambda: rest.pop() if rest else b""
    if isinstance(source, AsyncIterable) and not hasattr(source, "read"):
        pieces = aiter(cast("AsyncIterable[bytes]", source))

        async def following() -> bytes:
            async for piece in pieces:
                if piece:
                    return piece
            return b""

        return following
    read = getattr(source, "read", None)
    if read is None:
        raise InputError(
            f"{type(source).__name__} cannot be stored",
            hint="a path, bytes, an open binary file or an asynchronous stream of bytes can",
        )
    if inspect.iscoroutinefunction(read):
        return lambda: read(MIB)
    return lambda: asyncio.to_thread(read, MIB)


async def _write(path: Path, read: Callable[[], Any]) -> None:
    with path.open("xb") as file:
        while True:
            data = read()
            if inspect.isawaitable(data):
                data = await data
            if not data:
                return
            if not isinstance(data, bytes | bytearray | memoryview):
                raise InputError("the stream gives text, not bytes", hint='open the file with mode "rb"')
            try:
                await asyncio.to_thread(file.write, data)
            except OSError as error:
                kind = DiskFullError if error.errno in (errno.ENOSPC, errno.EDQUOT) else StorageError
                raise kind(f"cannot write {path}: {error.strerror}", hint="a stream is written to the home first") from None
