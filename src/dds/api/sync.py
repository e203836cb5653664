"""The blocking client, for scripts and notebooks. It also works where an event loop is already running.

    with SyncClient() as client:
        stored = client.put("hello-folder")
        print(client.read(f"{stored.content}/index.html"))

It runs a `Client` on an event loop in a background thread. Any thread may call its methods, and Ctrl-C cancels a call.
"""

from __future__ import annotations

import asyncio
import io
import os
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar, Unpack
from weakref import WeakSet

from dds.api.arguments import Options
from dds.api.backups import BackedUp, BackupOptions
from dds.api.checking import checked, checking
from dds.api.client import Client
from dds.api.editing import Edited, EditSource
from dds.api.loop_thread import LoopThread
from dds.api.names import Update, Version
from dds.api.reading import Opening
from dds.api.results import (
    Audited,
    Compacted,
    Endowed,
    Entry,
    Erased,
    HomeContent,
    Moved,
    Published,
    Quote,
    Renewed,
    Repaired,
    Sponsorship,
    Stat,
    Stored,
)
from dds.api.shares import Shared
from dds.api.shutdown import abandon, at_end
from dds.api.undo import Removed, RemovedContent, Restored
from dds.client.read.tree_changes import Change
from dds.client.results import UnfinishedPut
from dds.primitives.errors import InputError
from dds.primitives.time_span import When
from dds.primitives.units import KIB
from dds.runtime.tasks import cancel_all
from dds.storage.homes.home import home_path

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

    from dds.api.file import File
    from dds.api.incoming import Source
    from dds.client.results import Progress

T = TypeVar("T")

BUFFER_BYTES: Final = 256 * KIB  # per open file, so that reading a line rarely involves the loop


@checking
class SyncClient:
    """Connects when it is created, and disconnects at `close`, at the end of `with`, or at program exit.

    A forked child can keep using it: the child opens its own connections at its first call.
    """

    @checked
    def __init__(
        self,
        home: str | Path | None = None,
        *,
        region: str | None = None,
        grant: bytes = b"",
        limit_rate: str | float = 0,
        wait: str = "0",
    ) -> None:
        """Takes the arguments of `Client`.

        Raises:
            ConfigError: the home is not set up.
            UnavailableError: the network is unreachable.
        """
        root = home_path(None if home is None else Path(home))
        self._new_client = partial(Client, root, region=region, grant=grant, limit_rate=limit_rate, wait=wait)
        self._is_closed = False
        self._connecting: dict[int, threading.Lock] = {}  # by process, since an inherited lock may be held forever
        self._connect()

    def _connect(self) -> None:
        client, thread = self._new_client(), LoopThread()
        try:
            thread.run(client.__aenter__())
        except BaseException:
            thread.close()
            raise
        self._session, self._watches = (client, thread), WeakSet[SyncWatch]()
        self._process = os.getpid()
        _open.add(self)

    def _own_session(self) -> tuple[Client, LoopThread]:
        if self._process != os.getpid():
            with self._connecting.setdefault(os.getpid(), threading.Lock()):
                if self._is_closed:
                    raise InputError("this client is closed", hint="create another one: SyncClient()")
                if self._process != os.getpid():
                    abandon(self._session)
                    self._connect()
        return self._session

    @property
    def _client(self) -> Client:
        return self._own_session()[0]

    @property
    def _thread(self) -> LoopThread:
        return self._own_session()[1]

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        return self._thread.run(work)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: object = None, *_: object) -> None:
        self._close(failure)

    def close(self) -> None:
        """Disconnect. Open files become unreadable.

        Raises:
            UnavailableError: the catalog on the network still lacks a change of this client. The change stands.
        """
        self._close(None)

    def _close(self, failure: object) -> None:
        self._is_closed = True
        if self in _open:
            _open.discard(self)
            try:
                for watch in list(self._watches):
                    watch.close()
                self._run(self._client.__aexit__(failure))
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
        allow_empty: bool = False,
        **options: Unpack[Options],
    ) -> Stored:
        """As `Client.put`; `progress` is called in another thread."""
        return self._run(
            self._client.put(source, name=name, max_cost=max_cost, progress=progress, allow_empty=allow_empty, **options)
        )

    def import_car(
        self,
        *files: str | os.PathLike[str],
        class_name: str = "auto",
        k: int | None = None,
        m: int | None = None,
        dedup: str = "network",
        term: str = "",
        partial: bool = False,
        allow_degraded: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = lambda progress: None,
    ) -> Sequence[Stored]:
        """As `Client.import_car`; `progress` is called in another thread."""
        work = self._client.import_car(
            *files,
            class_name=class_name,
            k=k,
            m=m,
            dedup=dedup,
            term=term,
            partial=partial,
            allow_degraded=allow_degraded,
            max_cost=max_cost,
            progress=progress,
        )
        return self._run(work)

    def backup(
        self,
        source: str | os.PathLike[str],
        *,
        name: str = "",
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = lambda _: None,
        **options: Unpack[BackupOptions],
    ) -> BackedUp:
        """As `Client.backup`; `progress` is called in another thread."""
        return self._run(self._client.backup(source, name=name, max_cost=max_cost, progress=progress, **options))

    def accept_backup(self, name: str | os.PathLike[str], *, at: When | None = None, until: When | None = None) -> int:
        """As `Client.accept_backup`."""
        return self._run(self._client.accept_backup(name, at=at, until=until))

    def end_backup(self, name: str | os.PathLike[str]) -> None:
        """As `Client.end_backup`."""
        self._run(self._client.end_backup(name))

    def publish(
        self,
        source: Source,
        name: str,
        *,
        keep: int | None = None,
        ttl: str | int | timedelta | None = None,
        ttl_s: int | None = None,
        allow_empty: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = lambda _: None,
        **options: Unpack[Options],
    ) -> Published:
        """As `Client.publish`; `progress` is called in another thread."""
        return self._run(
            self._client.publish(
                source,
                name,
                keep=keep,
                ttl=ttl,
                ttl_s=ttl_s,
                allow_empty=allow_empty,
                max_cost=max_cost,
                progress=progress,
                **options,
            )
        )

    def edit(
        self,
        name: str,
        *,
        put: Mapping[str, EditSource] | None = None,
        remove: Iterable[str] = (),
        erase: bool = False,
        expected: str | None = None,
        private: bool | None = None,
        term: str = "",
        allow_degraded: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = lambda _: None,
    ) -> Edited:
        """As `Client.edit`; `progress` is called in another thread."""
        editing = partial(self._client.edit, name, put=put, remove=remove, erase=erase, expected=expected, private=private)
        return self._run(editing(term=term, allow_degraded=allow_degraded, max_cost=max_cost, progress=progress))

    def share(
        self,
        content: str,
        *,
        at: When | None = None,
        term: str = "",
        allow_degraded: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = lambda _: None,
    ) -> Shared:
        """As `Client.share`; `progress` is called in another thread."""
        return self._run(
            self._client.share(content, at=at, term=term, allow_degraded=allow_degraded, max_cost=max_cost, progress=progress)
        )

    def shares(self, source: str = "") -> list[Shared]:
        """As `Client.shares`."""
        return self._run(self._client.shares(source))

    def quote(self, source: Source, *, name: str = "", **options: Unpack[Options]) -> Quote:
        """As `Client.quote`."""
        return self._run(self._client.quote(source, name=name, **options))

    def jobs(self) -> list[UnfinishedPut]:
        """See `Client.jobs`."""
        return self._run(self._client.jobs())

    def abandon(self, source: str | os.PathLike[str]) -> None:
        """See `Client.abandon`."""
        self._run(self._client.abandon(source))

    def renew(self, *contents: str, term: str = "", max_cost: str | int | None = None) -> list[Renewed]:
        """As `Client.renew`."""
        return self._run(self._client.renew(*contents, term=term, max_cost=max_cost))

    def remove(
        self,
        *contents: str,
        force: bool = False,
        max_cost: str | int | None = None,
        erase: bool = False,
        name: str | None = None,
        at: When | None = None,
        all_versions: bool = False,
    ) -> Erased | Removed:
        """As `Client.remove`."""
        return self._run(
            self._client.remove(
                *contents, force=force, max_cost=max_cost, erase=erase, name=name, at=at, all_versions=all_versions
            )
        )

    def removed(self, name: str | None = None, *, pattern: str | None = None, limit: int | None = None) -> list[RemovedContent]:
        """As `Client.removed`."""
        return self._run(self._client.removed(name=name, pattern=pattern, limit=limit))

    def restore(
        self,
        *names: str,
        at: When | None = None,
        erased: bool = False,
        term: str = "",
        dry_run: bool = False,
        max_cost: str | int | None = None,
    ) -> Restored:
        """As `Client.restore`."""
        return self._run(self._client.restore(*names, at=at, erased=erased, term=term, dry_run=dry_run, max_cost=max_cost))

    def restore_bucket(
        self,
        path: str,
        *,
        at: When | None = None,
        public: bool = False,
        dry_run: bool = False,
        max_cost: str | int | None = None,
    ) -> Restored:
        """As `Client.restore_bucket`."""
        return self._run(self._client.restore_bucket(path, at=at, public=public, dry_run=dry_run, max_cost=max_cost))

    def compact(
        self, *, purge: bool = False, max_cost: str | int | None = None, progress: Callable[[Progress], None] = lambda _: None
    ) -> Compacted:
        """As `Client.compact`; `progress` is called in another thread."""
        return self._run(self._client.compact(purge=purge, max_cost=max_cost, progress=progress))

    # -- paying for anybody's content -------------------------------------------------------------------------------------

    def sponsor(
        self,
        content: str,
        amount: str | int,
        *,
        over: str = "",
        max_price: int | None = None,
        edges: Sequence[str] = (),
        edge_share: int = 50,
    ) -> Sponsorship:
        """As `Client.sponsor`."""
        return self._run(
            self._client.sponsor(content, amount, over=over, max_price=max_price, edges=edges, edge_share=edge_share)
        )

    def sponsorship(self, content: str) -> Sponsorship:
        """As `Client.sponsorship`."""
        return self._run(self._client.sponsorship(content))

    def stop_sponsoring(self, content: str) -> Sponsorship:
        """As `Client.stop_sponsoring`."""
        return self._run(self._client.stop_sponsoring(content))

    def endow(self, content: str, amount: str | int) -> Endowed:
        """As `Client.endow`."""
        return self._run(self._client.endow(content, amount))

    # -- maintenance ------------------------------------------------------------------------------------------------------

    def audit(
        self,
        content: str,
        *,
        read: bool = False,
        at: When | None = None,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = lambda _: None,
    ) -> Audited:
        """As `Client.audit`; `progress` is called in another thread."""
        return self._run(self._client.audit(content, read=read, at=at, max_cost=max_cost, progress=progress))

    def repair(
        self, *contents: str, max_cost: str | int | None = None, progress: Callable[[Progress], None] = lambda _: None
    ) -> list[Repaired]:
        """As `Client.repair`; `progress` is called in another thread."""
        return self._run(self._client.repair(*contents, max_cost=max_cost, progress=progress))

    def move(
        self,
        content: str,
        class_name: str,
        *,
        k: int | None = None,
        m: int | None = None,
        term: str = "",
        allow_degraded: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = lambda _: None,
    ) -> Moved:
        """As `Client.move`; `progress` is called in another thread."""
        return self._run(
            self._client.move(
                content, class_name, k=k, m=m, term=term, allow_degraded=allow_degraded, max_cost=max_cost, progress=progress
            )
        )

    # -- reading ----------------------------------------------------------------------------------------------------------

    def resolve(self, content: str, *, at: When | None = None) -> str:
        """As `Client.resolve`."""
        return self._run(self._client.resolve(content, at=at))

    def versions(self, name: str, *, limit: int | None = None) -> Sequence[Version]:
        """As `Client.versions`."""
        return self._run(self._client.versions(name, limit=limit))

    def changes(self, name: str, *, at: When | None = None, since: When | None = None) -> Sequence[Change]:
        """As `Client.changes`."""
        return self._run(self._client.changes(name, at=at, since=since))

    def open(self, content: str, *, at: When | None = None, max_cost: str | int | None = None) -> SyncFile:
        """A buffered binary file, like the one from Python's `open(path, "rb")`. Symbolic links are followed.

        Raises:
            InputError: it is not a file. Otherwise as `Client.open`.
        """
        file = self._run(_opened(self._client, content, at, max_cost))
        if file.kind != "file":
            raise InputError(f"{file.path or file.content} is a {file.kind}, not a file", hint="use ls() to list a directory")
        return SyncFile(RawFile(file, self._thread))

    def read(
        self,
        content: str,
        start: int = 0,
        stop: int | None = None,
        *,
        at: When | None = None,
        max_cost: str | int | None = None,
    ) -> bytes:
        """As `Client.read`."""
        return self._run(self._client.read(content, start, stop, at=at, max_cost=max_cost))

    def get(
        self,
        content: str,
        out: str | Path | None = None,
        *,
        at: When | None = None,
        overwrite: bool = False,
        follow_symlinks: bool = False,
        keep_going: bool = False,
        exclude: str | Sequence[str] = (),
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = lambda progress: None,
    ) -> Path:
        """As `Client.get`; `progress` is called in another thread."""
        work = self._client.get(
            content,
            out,
            at=at,
            overwrite=overwrite,
            follow_symlinks=follow_symlinks,
            keep_going=keep_going,
            exclude=exclude,
            max_cost=max_cost,
            progress=progress,
        )
        return self._run(work)

    def export_car(
        self,
        content: str,
        out: str | Path | None = None,
        *,
        at: When | None = None,
        overwrite: bool = False,
        partial: bool = False,
        max_cost: str | int | None = None,
        progress: Callable[[Progress], None] = lambda progress: None,
    ) -> Path:
        """As `Client.export_car`; `progress` is called in another thread."""
        work = self._client.export_car(
            content, out, at=at, overwrite=overwrite, partial=partial, max_cost=max_cost, progress=progress
        )
        return self._run(work)

    def watch(self, address: str, *, since: str | None = None) -> SyncWatch:
        """As `Client.watch`: `for update in client.watch(address)`. The result's `close` ends that loop, from any thread."""
        self._watches.add(watch := SyncWatch(self._client.watch(address, since=since), self._thread))
        return watch

    def ls(
        self,
        content: str,
        *,
        at: When | None = None,
        after: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Iterator[Entry]:
        """As `Client.ls`."""
        entries = self._client.ls(content, at=at, after=after, limit=limit, reverse=reverse)
        try:
            while (entry := self._run(_next(entries))) is not None:
                yield entry
        finally:
            self._thread.later(entries.aclose())

    def block(self, cid: str, *, within: str | None = None) -> bytes:
        """As `Client.block`."""
        return self._run(self._client.block(cid, within=within))

    def stat(self, content: str, *, at: When | None = None, measure: bool = False) -> Stat:
        """As `Client.stat`."""
        return self._run(self._client.stat(content, at=at, measure=measure))

    def link(self, content: str, *, at: When | None = None) -> str:
        """As `Client.link`."""
        return self._run(self._client.link(content, at=at))

    def list(self, name: str | None = None, *, pattern: str | None = None, limit: int | None = None) -> list[HomeContent]:
        """As `Client.list`."""
        return self._run(self._client.list(name, pattern=pattern, limit=limit))


class RawFile(io.RawIOBase):
    """The unbuffered layer under `SyncFile`."""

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
    """The file returned by `SyncClient.open`. `size` is in bytes; `content` is the file's own ContentID."""

    def __init__(self, raw: RawFile) -> None:
        super().__init__(raw, BUFFER_BYTES)
        self.size, self.content = raw.file.size, raw.file.content
        self._raw = raw

    @cached_property
    def media_type(self) -> str:
        """As `File.media_type`."""
        return self._raw._thread.run(self._raw.file._find_type())


class SyncWatch(Iterator[Update]):
    """The iterator returned by `SyncClient.watch`. It ends at `close`, at the end of `with`, or with its client."""

    def __init__(self, updates: AsyncGenerator[Update], thread: LoopThread) -> None:
        self._updates, self._thread, self._is_closed = updates, thread, False
        self._waiting: set[asyncio.Task[Any]] = set()

    def __next__(self) -> Update:
        with suppress(asyncio.CancelledError):
            if not self._is_closed and (update := self._thread.run(self._next())) is not None:
                return update
        raise StopIteration

    async def _next(self) -> Update | None:
        self._waiting = set(filter(None, [asyncio.current_task()]))
        return None if self._is_closed else await anext(self._updates, None)

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._thread.run(self._end())

    async def _end(self) -> None:
        await cancel_all(self._waiting)
        await self._updates.aclose()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


async def _opened(client: Client, content: str, at: When | None, max_cost: str | int | None) -> File:
    return await Opening(client, content, at=at, max_cost=max_cost, finds_type=False)


async def _next(entries: AsyncGenerator[Entry]) -> Entry | None:
    return await anext(entries, None)


_open: set[SyncClient] = set()


def _close_all() -> None:
    for client in list(_open):
        with suppress(Exception):
            client.close()


at_end(_close_all, _open)
