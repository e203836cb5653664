"""Turns the source of a put into a path: bytes, streams and dicts of files are first written to the home.

That makes the price known before anything is paid, and keeps memory use constant. The copy is deleted after the put
(storage/disk/scratch.py). A stream that was not stored can be given again (unstored.py).
"""

from __future__ import annotations

import asyncio
import errno
import inspect
import io
import os
import shutil
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path, PurePath
from typing import Any, BinaryIO, Final, Protocol, cast

from dds.api import unstored
from dds.api.arguments import Options
from dds.api.checking import PATH, RULES, ArgumentError, argument, wrong_type
from dds.primitives.errors import DiskFullError, InputError, StorageError
from dds.primitives.text import valid_name
from dds.primitives.units import MIB
from dds.runtime.tasks import finished
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.scratch import make_scratch

NAME: Final = "bytes"
FILES_NAME: Final = "files"
NAME_BYTES_MAX: Final = 255
REOPEN_HINT: Final = 'call seek(0) or open it again; to store an empty file, pass b""'


class ClosedStream(InputError, ValueError):
    """Reading it would raise ValueError, so programs may be catching that."""


class AsyncReadable(Protocol):
    """For example, an aiohttp.StreamReader."""

    async def read(self, size: int, /) -> bytes: ...


Files = Mapping[str, bytes | str]  # by path, with "/" between folders; a string is text, and is stored as UTF-8
Stream = BinaryIO | AsyncReadable | AsyncIterable[bytes] | Iterator[bytes]
Source = str | os.PathLike[str] | bytes | bytearray | memoryview | Stream | Files


def local_path(given: str | os.PathLike[str]) -> Path:
    """Expand a leading `~`, unless the current directory has an entry of that exact name."""
    path = Path(argument("the source", given, PATH))
    return path if path.parts and os.path.lexists(path.parts[0]) else Path(os.path.expanduser(path))


def file_name(name: str) -> str:
    """The name under which bytes or a stream are listed. Raises InputError if no file could have it."""
    if os.path.basename(name) != name or name in (".", "..") or "\0" in name:
        raise InputError(f"invalid file name: {name[:80]!r}")
    if len(name.encode(errors="replace")) > NAME_BYTES_MAX:
        raise InputError(f"the file name {name[:80]!r}... is longer than {NAME_BYTES_MAX} bytes")
    return name or NAME


def history_name(source: Source, name: str) -> str:
    """Other sources than paths may have any name that a file could have."""
    return name if isinstance(source, str | os.PathLike) else valid_name(name)


def options_for(source: Source, options: Options) -> Options:
    """The options, corrected for a source that is written to the home first."""
    if isinstance(source, str | os.PathLike):
        return options
    corrected: Options = {**options, "preserve_mode": False, "preserve_mtime": False}  # those of a temporary file
    if isinstance(source, Mapping):
        corrected.setdefault("hidden", True)  # the caller has named each file
    return corrected


@asynccontextmanager
async def as_path(source: Source, directory: Path, name: str, *, consume: bool = True) -> AsyncIterator[Path]:
    """`source` as a path. A temporary file is called `name` and is created under `directory`. A stream is used up only with
    `consume`, and only if the block succeeds.

    Raises:
        InputError: this kind of source cannot be stored, or the stream has been read already.
        StorageError: the temporary file cannot be written.
    """
    if isinstance(source, str | os.PathLike):
        if source == "":
            raise InputError("the path is empty", hint='use "." for the current directory')
        try:
            yield local_path(source)
        except InputError as error:
            if isinstance(source, str) and not os.path.lexists(local_path(source)):
                error.hint = error.hint or "a string is a path; to store text, pass text.encode()"
            raise
        return
    name = file_name(name or (FILES_NAME if isinstance(source, Mapping) else ""))
    path = await asyncio.to_thread(make_scratch, directory) / name
    try:
        if isinstance(source, Mapping):
            await finished(asyncio.to_thread(_write_files, path, dict(source)))
            yield path
        elif isinstance(source, bytes | bytearray | memoryview):
            await _write(path, _reader_of(source))
            yield path
        else:
            async with _copied(source, _reader_of(source), path, consume=consume):
                yield path
    finally:
        if (kept := unstored.earlier_read(source)) is None or kept.copy != path:
            await asyncio.to_thread(shutil.rmtree, path.parent, ignore_errors=True)


@asynccontextmanager
async def _copied(stream: object, read: Callable[[], Any], path: Path, *, consume: bool) -> AsyncIterator[None]:
    """Write a stream to `path`, and afterwards leave it fit for another put unless it was stored."""
    start, earlier = await unstored.position(stream), unstored.earlier_read(stream)
    if earlier is not None and not earlier.is_complete and (start is None or start not in (0, earlier.start)):
        raise InputError("an earlier call stopped in the middle of this stream", hint=REOPEN_HINT)
    try:
        await _write(path, read)
    except BaseException:
        unstored.remember(stream, unstored.EarlierRead(start, False, None))
        raise
    if not path.stat().st_size:
        if earlier is not None and earlier.copy is not None:
            with disk_errors("reading the copy of a stream"):
                await asyncio.to_thread(shutil.move, earlier.copy, path)
            start = earlier.start
        elif start or (start is None and unstored.may_be_consumed(stream)):
            raise InputError("the stream is at its end: there is nothing left to store", hint=REOPEN_HINT)
    is_stored = False
    try:
        yield
        is_stored = consume
    finally:
        unstored.remember(stream, read_once := unstored.EarlierRead(start, True, None if is_stored else path))
        if not is_stored and await unstored.rewind(stream, start):
            read_once.copy = None  # `as_path` deletes it in a thread
            unstored.remember(stream, None)


def _reader_of(source: object) -> Callable[[], Any]:
    """A function that returns the next bytes or an awaitable of them; empty at the end."""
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
    if read is None and isinstance(source, Iterator):
        return lambda: asyncio.to_thread(next, (piece for piece in source if piece != b""), b"")
    if getattr(source, "closed", False) is True and unstored.earlier_read(source) is None:
        raise ClosedStream("the file is closed", hint="store it inside its `with` block, or pass its path")
    if isinstance(source, io.IOBase) and not source.closed and not source.readable():
        raise ClosedStream("the file is not open for reading", hint='open it with mode "rb"')
    if read is None:
        raise ArgumentError(
            f"{type(source).__name__} cannot be stored",
            hint="pass a path, bytes, a dict of files, an open binary file, or an iterator or asynchronous stream of bytes",
        )
    if inspect.iscoroutinefunction(read):
        return lambda: read(MIB)
    return lambda: asyncio.to_thread(read, MIB)


def _write_files(root: Path, files: Mapping[str, bytes | str]) -> None:
    """Raises InputError if a key is no relative path or a value no content, and StorageError."""
    with disk_errors("writing the files to the home"):
        root.mkdir()
        for key, data in files.items():
            name = argument("each key of the dict", key, RULES["path"])
            parts = name.split("/")
            if not all(parts) or any(PurePath(part).drive for part in parts):
                raise InputError(f"invalid file name: {name[:80]!r}", hint='use relative paths, such as "css/site.css"')
            if not isinstance(data, bytes | bytearray | memoryview | str):
                raise wrong_type(
                    f"the content of {name[:80]!r}", "bytes or text", data, 'for a folder, use keys such as "a/b.txt"'
                )
            path = root.joinpath(*map(file_name, parts))
            try:
                path.parent.mkdir(parents=True, exist_ok=True)
                with path.open("xb") as file:
                    file.write(data.encode() if isinstance(data, str) else data)
            except FileExistsError, NotADirectoryError:
                raise InputError(f"{name[:80]!r} collides with another file or folder of the dict") from None
            except UnicodeError:
                raise InputError(f"the name or the text of {name[:80]!r} is not valid Unicode") from None


async def _write(path: Path, read: Callable[[], Any]) -> None:
    with path.open("xb") as file:
        while True:
            data = read()
            if inspect.isawaitable(data):
                data = await data
            if data is None:
                raise InputError(
                    "the stream has no data ready, but has not ended", hint="pass a blocking or asynchronous stream"
                )
            if not data:
                return
            if not isinstance(data, bytes | bytearray | memoryview):
                raise InputError("the stream returns text, not bytes", hint='open the file with mode "rb"')
            try:
                await asyncio.to_thread(file.write, data)
            except OSError as error:
                kind = DiskFullError if error.errno in (errno.ENOSPC, errno.EDQUOT) else StorageError
                raise kind(f"cannot write {path}: {error.strerror}", hint="a stream is written to the home first") from None
