"""Group commit: concurrent requests share one write and one sync of the journal.

A request is a function that reads the index and returns a draft of what to write, or raises. Drafts are prepared in order
inside one index transaction, so each sees the earlier ones. Then all records are written, the journal and the directories of
new files are synced, and the transaction is committed. Only then do the callers return. If the disk fails, the transaction is
rolled back and the journal is truncated, so nothing is acknowledged or changed.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Generic, TypeVar, cast

from dds.primitives.errors import DDSError, DiskFullError, StorageError
from dds.primitives.hashing import Buffer
from dds.storage.fragments.image import Image
from dds.storage.fragments.index import Index
from dds.storage.fragments.journal import Op, Put
from dds.storage.fragments.packs import Framed, PackLog
from dds.storage.fragments.recovery import Recovery, replay

T = TypeVar("T")
_BATCH_BYTES_MAX = 32 << 20  # per shared write


@dataclass(slots=True)
class Draft(Generic[T]):
    """A request's operations and its result. An empty draft is answered once the earlier ones are durable."""

    result: T
    operations: list[Op] = field(default_factory=list)
    blobs: list[Buffer] = field(default_factory=list)
    directories: set[Path] = field(default_factory=set)  # hold new files which the operations name; to be synced first
    body_bytes: int = 0
    noted: bool = False  # `prepare` changed only the index, and the change must be kept

    def add_blob(self, blob: Buffer) -> int:
        """Append a blob, and return its offset in the record's body."""
        at = self.body_bytes
        self.blobs.append(blob)
        self.body_bytes += len(blob)
        return at

    def add_images(self, images: list[Image]) -> None:
        for image in images:
            at = self.add_blob(image.tables)
            self.add_blob(image.data)
            self.operations.append(Put(image.root, len(image.data), at, image.length))


Prepare = Callable[[Index], Draft[T]]


@dataclass(slots=True)
class _Request:
    prepare: Prepare[Any]
    done: bool = False
    noted: bool = False
    result: Any = None
    error: BaseException | None = None


class GroupWriter:
    """Owns the writing side of index and journal."""

    def __init__(self, index: Index, log: PackLog) -> None:
        self._index, self._log = index, log
        self._turn = threading.Lock()  # held by the caller who writes for all
        self._queue: list[_Request] = []
        self._queue_lock = threading.Lock()
        self.broken: StorageError | None = None
        self._behind = False
        self.closed = False

    def submit(self, prepare: Prepare[T]) -> T:
        """Run a request; returns its result when everything it wrote is durable.

        Raises:
            OSError, sqlite3.Error: the disk failed; nothing of this request was kept.
            StorageError: the journal may have it, but the index failed afterwards; or an earlier failure left the journal's
                end unknown; or the store is closed.
            DDSError: what `prepare` raised.
        """
        request = _Request(prepare)
        with self._queue_lock:
            self._queue.append(request)
        with self._turn:
            if not request.done:
                self._run(self._take(request))
        if request.error is not None:
            raise request.error
        return cast(T, request.result)

    @contextmanager
    def quiet(self) -> Iterator[None]:
        """Pause all writers."""
        with self._turn:
            yield

    def shut(self) -> None:
        with self._turn:
            self.closed = True

    def _take(self, own: _Request) -> list[_Request]:
        with self._queue_lock:
            batch, self._queue = self._queue, []
        assert own in batch
        return batch

    def _run(self, batch: list[_Request]) -> None:
        """Serve a batch. A disk failure fails every request in it."""
        waiting = batch
        while waiting:
            try:
                waiting = self._serve(waiting)
            except BaseException as error:
                self._index.rollback()
                for request in waiting:
                    request.done, request.error = True, request.error or error
                return

    def _serve(self, batch: list[_Request]) -> list[_Request]:
        """Prepare, write, sync and commit as many as fit one write; returns the rest."""
        self._check_usable()
        self._log.rotate_if_full()
        self._index.begin()
        end, records, directories, taken = self._log.end, [], set[Path](), 0
        for request in batch:
            taken += 1
            framed = self._prepare(request, end)
            if framed is not None:
                record, wanted = framed
                records.append(record)
                directories |= wanted
                end = record.end
            if end - self._log.end > _BATCH_BYTES_MAX:
                break
        if records:
            self._make_durable(records, directories)
            self._commit_index(end)
        elif any(request.noted for request in batch[:taken]):
            self._index.commit()
        else:
            self._index.rollback()
        for request in batch[:taken]:
            request.done = True
        return batch[taken:]

    def _check_usable(self) -> None:
        if self.closed:
            raise StorageError("the store is closed")
        if self.broken is not None:
            raise StorageError(f"the store no longer accepts writes: {self.broken.message}", hint="restart the node")
        if self._behind:
            self._catch_up()

    def _prepare(self, request: _Request, at: int) -> tuple[Framed, set[Path]] | None:
        """Build a request's record and apply it to the index; None if it has nothing to write or is refused."""
        try:
            with self._index.undone_if_refused():  # or compaction would skip what it could not write, and then drop it
                draft = request.prepare(self._index)
                request.result, request.noted = draft.result, draft.noted
                if not draft.operations:
                    return None
                record = self._log.frame(at, draft.operations, draft.blobs)
        except DDSError as error:
            request.error = error
            return None
        self._index.apply(draft.operations, self._log.current, record.body_at)
        return record, draft.directories

    def _make_durable(self, records: list[Framed], directories: set[Path]) -> None:
        try:
            self._log.append(records, directories)
        except StorageError as error:
            self.broken = error
            raise
        self._behind = True

    def _commit_index(self, end: int) -> None:
        try:
            self._index.set_applied(self._log.current, end)
            self._index.commit()
        except sqlite3.Error as error:
            kind = DiskFullError if "disk is full" in str(error) else StorageError
            raise kind(
                f"updating the index failed after the journal was written: {error}", hint="free space on the device"
            ) from error
        self._behind = False

    def _catch_up(self) -> None:
        found = Recovery()
        if replay(self._index, self._log, found, (self._log.current, self._log.end)) or found.damage:
            raise StorageError("the journal cannot be read back", hint="restart the node")
        self._behind = False
