"""A read-only fsspec file system: `dds://CONTENTID/path` for pandas, pyarrow, duckdb, zarr and others.

    pandas.read_csv("dds://CONTENTID/table.csv")
    fsspec.filesystem("dds", home="...")

The address of a site, `k51...`, may replace the ContentID, and so may a name of the home's, whose version `at` selects.
Paths are exact, and symbolic links inside the content are followed. A missing path raises FileNotFoundError. A network failure
raises a DDSError instead, because zarr treats a missing file as data that was never written.

The client always runs on fsspec's I/O loop. fsspec caches file system instances, so one can outlive its caller's event loop.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Coroutine, Iterable
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, TypeVar

from cachetools import FIFOCache
from fsspec.asyn import AsyncFileSystem, get_loop, sync
from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.spec import AbstractBufferedFile

from dds.api.checking import argument
from dds.api.client import Client
from dds.api.file import File
from dds.api.names import is_name, require_link
from dds.api.reading import Opening
from dds.api.shutdown import at_end
from dds.client.links import link_text, parse_path
from dds.client.named_links import find_name
from dds.client.target_links import to_look_up
from dds.platforms.shielding import shielded
from dds.primitives.errors import InputError, NoEntryError
from dds.primitives.time_span import When
from dds.primitives.units import CHUNK_BYTES

T = TypeVar("T")

FILES_KNOWN_MAX: Final = 4096  # cached path lookups; content never changes
CLOSING_S: Final = 10.0  # at program exit
NEVER: Final = datetime.fromtimestamp(0, UTC)
TYPES: Final = {"file": "file", "directory": "directory", "symlink": "link"}


class ReadOnlyError(InputError, NotImplementedError):
    """fsspec raises NotImplementedError for what a file system cannot do."""


class _Session:
    """One client, connected on first use. Every method runs on `loop`."""

    def __init__(self, client: Client, max_cost: str | int | None, at: When | None) -> None:
        self._at = at
        self._max_cost = None if max_cost is None else argument("max_cost", max_cost)
        self.loop: asyncio.AbstractEventLoop = get_loop()
        self._client = client
        self._connected: asyncio.Task[Client] | None = None
        self._files = FIFOCache[str, File](FILES_KNOWN_MAX)  # most recently used last

    async def _connect(self) -> Client:
        if self._connected is None:
            self._connected = asyncio.create_task(self._client.__aenter__())
            _open.add(self)
        try:
            return await shielded(self._connected)
        except Exception:
            self._connected = None  # the network may answer next time
            raise

    async def close(self) -> None:
        connected, self._connected = self._connected, None
        _open.discard(self)
        self._files.clear()
        if connected is not None:
            await (await connected).__aexit__()

    async def open(self, path: str) -> File:
        """A file with a position of its own."""
        if not path:
            raise FileNotFoundError(errno.ENOENT, "a path must start with a ContentID", path)
        try:
            return await Opening(await self._connect(), await self._resolve(path), max_cost=self._max_cost, finds_type=False)
        except NoEntryError as error:
            raise FileNotFoundError(errno.ENOENT, error.message, path) from error

    async def _resolve(self, path: str) -> str:
        if path and self._at is None:
            require_link(path)
        return await (await self._connect()).resolve(path, at=self._at) if _may_change(path) else path

    async def lookup(self, path: str) -> File:
        path = await self._resolve(path)
        file = self._files[path] = self._files.pop(path) if path in self._files else await self.open(path)
        return file

    async def ls(self, path: str) -> list[dict[str, Any]]:
        file = await self.lookup(path)
        if file.kind != "directory":
            return [_row(path, file.kind, file.size, file.content)]
        rows = []
        async with aclosing(file.entries()) as entries:
            async for entry in entries:
                name = f"{path}/{entry.name}"
                shown = (await self._target(name) if entry.kind == "symlink" else None) or entry
                rows.append(_row(name, shown.kind, shown.size, shown.content))
        return rows

    async def _target(self, path: str) -> File | None:
        """Return a symbolic link's target. None for a parent directory, which would make a recursive listing endless."""
        target = await self.lookup(path)
        if target.kind == "directory":
            link = parse_path(await self._resolve(path))
            names = [link_text(link.cid, link.key), *link.path.split("/")]
            for depth in range(1, len(names)):
                if (await self.lookup("/".join(names[:depth]))).content == target.content:
                    return None
        return target

    async def cat(self, path: str, start: int | None, end: int | None) -> bytes:
        file = await self.lookup(path)
        _check_file(file, path)
        begin, stop = slice(start, end).indices(file.size)[:2]
        async with aclosing(file.read_range(begin, max(begin, stop))) as pieces:
            return b"".join([piece async for piece in pieces])

    async def get(self, path: str, out: Path, callback: Any) -> None:
        file = await self.lookup(path)
        if file.kind == "directory":
            out.mkdir(parents=True, exist_ok=True)
            return
        callback.set_size(file.size)
        out.parent.mkdir(parents=True, exist_ok=True)
        if file.kind == "file" and file.size <= CHUNK_BYTES:  # a resumable download would locate the content again
            await asyncio.to_thread(out.write_bytes, await self.cat(path, None, None))
            callback.absolute_update(file.size)
        else:
            await self._client.get(
                await self._resolve(path),
                out,
                overwrite=True,
                follow_symlinks=True,
                max_cost=self._max_cost,
                progress=lambda now: callback.absolute_update(now.done_bytes),
            )


class DDSFileSystem(AsyncFileSystem):  # type: ignore[misc]  # fsspec has no types
    """Takes the options of `Client`, and connects on first use. `max_cost` applies to each file, as in `Client.open`.
    `at` selects the version of every name and site.
    """

    protocol = "dds"
    root_marker = ""

    def __init__(
        self,
        home: str | Path | None = None,
        region: str | None = None,
        *,
        grant: bytes = b"",
        limit_rate: str | float = 0,
        max_cost: str | int | None = None,
        at: When | None = None,
        **options: Any,
    ) -> None:
        super().__init__(**options)
        self._process = os.getpid()
        self._session = _Session(Client(home, region=region, grant=grant, limit_rate=limit_rate), max_cost, at)

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        """fsspec passes every path, or list of paths, through this."""
        return super()._strip_protocol(path if isinstance(path, list) else argument("content", path))

    async def _expand_path(self, path: Any, *args: Any, **options: Any) -> Any:
        """fsspec takes anything but a string for a list of paths."""
        is_several = isinstance(path, Iterable) and not isinstance(path, str | bytes)
        return await super()._expand_path(path if is_several else argument("content", path), *args, **options)

    async def _refuse_writing(self, *_: Any, **__: Any) -> None:
        raise ReadOnlyError("this file system is read-only", hint="store and remove content with SyncClient or Client")

    _pipe_file = _put_file = _cp_file = _rm_file = _refuse_writing

    async def _run(self, work: Coroutine[Any, Any, T]) -> T:
        """Await `work` on the session's loop, from any loop."""
        if os.getpid() != self._process:
            work.close()
            raise RuntimeError("this file system was created before a fork; call fsspec.filesystem('dds') again")
        if asyncio.get_running_loop() is self._session.loop:
            return await work
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._session.loop))

    async def close(self) -> None:
        """Disconnect. This also happens at program exit; a later call connects again."""
        await self._run(self._session.close())

    async def _info(self, path: str, **_: Any) -> dict[str, Any]:
        path = self._strip_protocol(path)
        file = await self._run(self._session.lookup(path))
        return _row(path, file.kind, file.size, file.content)

    async def _isfile(self, path: str) -> bool:
        """Unlike fsspec's default, a network failure is raised and not reported as a missing file."""
        try:
            return bool((await self._info(path))["type"] == "file")
        except FileNotFoundError:
            return False

    def modified(self, path: str) -> datetime:
        """duckdb uses it to validate its cache: constant for content, which never changes, and now for a name, which may."""
        return datetime.now(UTC) if _may_change(self._strip_protocol(path)) else NEVER

    created = modified

    async def _ls(self, path: str, detail: bool = True, **_: Any) -> list[Any]:
        rows = await self._run(self._session.ls(self._strip_protocol(path)))
        return rows if detail else [row["name"] for row in rows]

    async def _cat_file(self, path: str, start: int | None = None, end: int | None = None, **_: Any) -> bytes:
        start, end = (None if each is None else argument("offset", each) for each in (start, end))
        return await self._run(self._session.cat(self._strip_protocol(path), start, end))

    async def _get_file(self, rpath: str, lpath: str, callback: Any = DEFAULT_CALLBACK, **_: Any) -> None:
        path, out = self._strip_protocol(rpath), Path(argument("out", lpath))
        await self._run(self._session.get(path, out, callback))

    def _open(
        self, path: str, mode: str = "rb", block_size: int | None = None, cache_options: Any = None, **options: Any
    ) -> OpenFile:
        if mode != "rb":
            raise OSError(errno.EROFS, "content does not change: store a new version with `dds put`", path)
        file = sync(self.loop or self._session.loop, self._run, self._session.open(self._strip_protocol(path)))
        _check_file(file, path)
        options["size"] = file.size  # caches and unpickling pass their own
        return OpenFile(file, self, path, mode, block_size or CHUNK_BYTES, cache_options=cache_options, **options)


class OpenFile(AbstractBufferedFile):  # type: ignore[misc]  # fsspec has no types
    """Consecutive ranges continue one stream, so the client reads ahead."""

    def __init__(self, file: File, system: DDSFileSystem, *args: Any, **options: Any) -> None:
        self._file, self._loop, self._process = file, system._session.loop, os.getpid()
        self._turn = asyncio.Lock()  # the background cache fetches from a second thread
        super().__init__(system, *args, **options)

    def _fetch_range(self, start: int, end: int) -> bytes:
        data: bytes = sync(self.fs.loop or self._loop, self.fs._run, self._read(start, end - start))
        return data

    def close(self) -> None:
        if not self.closed and self._loop.is_running() and os.getpid() == self._process:
            asyncio.run_coroutine_threadsafe(self._close(), self._loop)
        super().close()

    async def _read(self, start: int, size: int) -> bytes:
        async with self._turn:
            await self._file.seek(start)
            return await self._file.read(max(0, size))

    async def _close(self) -> None:
        async with self._turn:
            await self._file.close()


def _may_change(path: str) -> bool:
    if (link := to_look_up(path)) is not None and link.digest:
        return False
    return find_name(path) is not None or (bool(path) and is_name(path))


def _row(path: str, kind: str, size: int, content: str) -> dict[str, Any]:
    return {"name": path, "size": size, "type": TYPES.get(kind, "other"), "content": content}


def _check_file(file: File, path: str) -> None:
    if file.kind == "directory":
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
    if file.kind == "symlink":
        raise FileNotFoundError(errno.ENOENT, "the target of this symbolic link is not in the content", path)


_open: set[_Session] = set()


def _close_all() -> None:
    for session in list(_open):
        if session.loop.is_running():
            with suppress(Exception):
                asyncio.run_coroutine_threadsafe(session.close(), session.loop).result(CLOSING_S)


at_end(_close_all, _open)
