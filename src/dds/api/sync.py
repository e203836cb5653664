"""The client without asyncio: for scripts and notebooks, where an event loop may run already.

    with SyncClient() as client:
        stored = client.put("site")
        print(client.read(f"{stored.content}/index.html"))

Its methods are those of `Client`, which runs on a loop in a thread of its own; any thread may call them. Decides how work is
handed over and broken off (Ctrl-C cancels it), and nothing of what is done.
"""

from __future__ import annotations

import asyncio
import io
import os
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Generic, Self, TypeVar, Unpack

import uvloop

from dds.api.client import Client, Options
from dds.api.ending import at_end
from dds.api.results import Entry, HomeContent, Quote, Renewed, Stat, Stored
from dds.primitives.errors import InputError
from dds.primitives.units import KIB

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

    from dds.api.file import File
    from dds.api.incoming import Source
    from dds.client.results import Progress

T = TypeVar("T")

BUFFER_BYTES: Final = 256 * KIB  # of an open file, so that lines cost no trip to the loop


class _Call(Generic[T]):
    """Work that one thread waits for while another does it. An interrupt may come between any two steps of the first."""

    WAKE_S: Final = 0.1  # a signal that comes just before a wait begins does not end it

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._work, self._has_ended = work, False
        self._task: asyncio.Task[T] | None = None
        self._bell = threading.Lock()  # not an Event: an interrupt can leave that one's own lock held
        self._bell.acquire()

    def start(self) -> None:
        self._task = asyncio.create_task(self._work)
        self._task.add_done_callback(self._end)

    def cancel(self) -> None:
        if self._task is None:
            self._work.close()
            self._end()
        else:
            self._task.cancel()

    def _end(self, *_: object) -> None:
        self._has_ended = True
        self._bell.release()

    def wait(self) -> None:
        while not self._has_ended:
            self._bell.acquire(timeout=self.WAKE_S)

    def result(self) -> T:
        assert self._task is not None
        return self._task.result()


class LoopThread:
    """An event loop that runs until `close`."""

    def __init__(self) -> None:
        self._process = os.getpid()
        self._loop = uvloop.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="dds", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._loop.run_forever()
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        self._loop.close()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """What `work` gives. An interrupt cancels it, and is raised when it has ended."""
        if os.getpid() != self._process:
            work.close()
            raise InputError("this client belongs to another process", hint="make one in each process, after it was forked")
        if self._loop.is_closed() or threading.current_thread() is self._thread:
            work.close()
            if self._loop.is_closed():
                raise InputError("this client is closed", hint="make another one: SyncClient()")
            raise InputError("a function that reports progress cannot use the client that calls it")
        call = _Call(work)
        try:
            self._loop.call_soon_threadsafe(call.start)
            call.wait()
        except BaseException:
            self._loop.call_soon_threadsafe(call.cancel)
            call.wait()
            raise
        return call.result()

    def later(self, work: Coroutine[Any, Any, None]) -> None:
        """Clean up without waiting for it: the garbage collector may call from any thread, the loop's own too."""
        if self._loop.is_closed() or os.getpid() != self._process:
            work.close()
        else:
            asyncio.run_coroutine_threadsafe(work, self._loop)

    def close(self) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()


class SyncClient:
    """Connected when it is made, until `close` or the end of `with`."""

    def __init__(
        self, home: str | Path | None = None, *, region: str | None = None, grant: bytes = b"", limit_rate: str | float = 0
    ) -> None:
        """As of `Client`.

        Raises:
            ConfigError: the home is not set up. UnavailableError: the network does not answer.
        """
        client = Client(home, region=region, grant=grant, limit_rate=limit_rate)
        self._client, self._thread = client, LoopThread()
        try:
            self._run(client.__aenter__())
        except BaseException:
            self._thread.close()
            raise
        _open.add(self)

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        return self._thread.run(work)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Leave the network. Open files give nothing more."""
        if self in _open:
            _open.discard(self)
            try:
                self._run(self._client.__aexit__())
            finally:
                self._thread.close()

    # -- storing ----------------------------------------------------------------------------------------------------------

    def put(
        self,
        source: Source,
        *,
        name: str = "",
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = lambda progress: None,
        **options: Unpack[Options],
    ) -> Stored:
        """As `Client.put`; `progress` is called in another thread."""
        return self._run(self._client.put(source, name=name, max_cost=max_cost, progress=progress, **options))

    def quote(self, source: Source, **options: Unpack[Options]) -> Quote:
        """As `Client.quote`."""
        return self._run(self._client.quote(source, **options))

    def renew(self, *contents: str, term: str = "", max_cost: str | int | None = None) -> list[Renewed]:
        """As `Client.renew`."""
        return self._run(self._client.renew(*contents, term=term, max_cost=max_cost))

    def remove(self, *contents: str) -> None:
        """As `Client.remove`."""
        self._run(self._client.remove(*contents))

    # -- reading ----------------------------------------------------------------------------------------------------------

    def open(self, content: str) -> SyncFile:
        """A file, as Python's own `open(path, "rb")` gives it: with `read`, `seek` and lines, for whatever reads such a file.

        Raises:
            InputError: no such path, or it is a directory. NotFoundError, UnavailableError: nobody has it, or not now.
        """
        file = self._run(_opened(self._client, content))
        if file.kind != "file":
            raise InputError(f"{content} is a {file.kind}, not a file", hint="ls(...) gives what a directory has")
        return SyncFile(RawFile(file, self._thread))

    def read(self, content: str, start: int = 0, stop: int | None = None) -> bytes:
        """As `Client.read`."""
        return self._run(self._client.read(content, start, stop))

    def get(
        self,
        content: str,
        out: str | Path | None = None,
        *,
        overwrite: bool = False,
        progress: Callable[[Progress], None] = lambda progress: None,
    ) -> Path:
        """As `Client.get`; `progress` is called in another thread."""
        return self._run(self._client.get(content, out, overwrite=overwrite, progress=progress))

    def ls(self, content: str) -> Iterator[Entry]:
        """A directory's entries, as they come."""
        entries = self._client.ls(content)
        try:
            while (entry := self._run(_next(entries))) is not None:
                yield entry
        finally:
            self._thread.later(entries.aclose())

    def block(self, cid: str, *, within: str | None = None) -> bytes:
        """As `Client.block`."""
        return self._run(self._client.block(cid, within=within))

    def stat(self, content: str) -> Stat:
        """As `Client.stat`."""
        return self._run(self._client.stat(content))

    def link(self, content: str) -> str:
        """As `Client.link`."""
        return self._run(self._client.link(content))

    def list(self) -> list[HomeContent]:
        """As `Client.list`."""
        return self._run(self._client.list())


class RawFile(io.RawIOBase):
    """What Python's buffered files stand on."""

    def __init__(self, file: File, thread: LoopThread) -> None:
        self.file, self._thread = file, thread

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
        view = memoryview(buffer).cast("B")
        data = self._thread.run(self.file.read(len(view)))
        view[: len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        return self._thread.run(self.file.read())

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        return self._thread.run(self.file.seek(offset, whence))

    def tell(self) -> int:
        return self.file.tell()

    def close(self) -> None:
        if not self.closed:
            self._thread.later(self.file.close())
        super().close()


class SyncFile(io.BufferedReader):
    """An open file; `size` in bytes, `content` its own ContentID."""

    def __init__(self, raw: RawFile) -> None:
        super().__init__(raw, BUFFER_BYTES)
        self.size, self.content = raw.file.size, raw.file.content


async def _opened(client: Client, content: str) -> File:
    return await client.open(content)


async def _next(entries: AsyncGenerator[Entry, None]) -> Entry | None:
    return await anext(entries, None)


_open: set[SyncClient] = set()


def _close_all() -> None:
    for client in list(_open):
        with suppress(Exception):
            client.close()


at_end(_close_all)
