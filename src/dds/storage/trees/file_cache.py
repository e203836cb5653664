"""The file cache: the chunks of files that puts have read, so that an unchanged file is not read again.

A file counts as unchanged while its path, size, inode, modification time and change time are, on a file system where
those show changes. A backup also reads it when its turn has come (rereading.py), and in every run where a write through a
memory map may not show. The cache says nothing about what is stored: if a put needs a chunk's bytes after all, they are read
then, and checked against their CID. No put fails for want of the cache.
Source: docs/spec/deduplication.md, "Unchanged files".
"""

from __future__ import annotations

import logging
import os
import struct
import time
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, Self, TypeVar

from dds import platforms
from dds.content.block import Built, Output, UnreadBlock
from dds.content.builder import FileBuilder, PostOrder
from dds.content.leaves import leaf_bytes, leaf_metadata
from dds.content.unixfs import SECOND_NS, Metadata, encode_metadata
from dds.platforms.mounts import file_system
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, SourceChangedError
from dds.primitives.hashing import tagged_hash
from dds.primitives.units import MIB
from dds.storage.disk.database import Database, Layout
from dds.storage.disk.sqlite_file import Durability
from dds.storage.trees.large_file import LARGE_FILE_BYTES_MIN, reread_chunk
from dds.storage.trees.rereading import WRITEBACK_MS, is_due, next_reading_ms

T = TypeVar("T")
# The digest, the chunks, whether its use was recorded lately, and when a backup must read the files again (None: it has none).
Row = tuple[bytes, bytes, bool, int | None]
log = logging.getLogger(__name__)

CACHE_NAME: Final = "file-cache.db"
CHUNK: Final = struct.Struct(">36sI")  # its CID and size
HALF_KEY_BYTES: Final = 16  # a file's key is the hash of its directory, then that of its name
RACY_NS: Final = SECOND_NS // 4  # a file this young could change again and keep its times
RACY_COARSE_NS: Final = 3 * SECOND_NS  # the same where times are whole seconds; FAT's are even ones
REAL_TIME_NS_MIN: Final = 10**9 * SECOND_NS  # 2001. Reproducible images give all versions of a file one earlier time
PATH_BYTES_MAX: Final = 259 if platforms.IS_WINDOWS else 1023  # a longer path may not open in one call
UNUSED_DAYS_MAX: Final = 400
TOUCH_DAYS: Final = 30  # a row's use is recorded this seldom
PENDING_BYTES_MAX: Final = MIB // 4  # of chunk lists, for one transaction
DIRECTORY_ROWS_MAX: Final = 20_000  # in memory at once; further files are looked up one by one

_RUNS: Final = tagged_hash(b"dds/file-cache-runs/v1")[:HALF_KEY_BYTES]  # starts the key of a run (file_runs.py)
_LAST: Final = b"\xff" * HALF_KEY_BYTES
_SEPARATOR: Final = os.sep.encode()


def _add_due_times(db: Database) -> None:
    if "due_ms" not in {row[1] for row in db.execute("PRAGMA table_info(files)")}:
        db.execute("ALTER TABLE files ADD COLUMN due_ms INT DEFAULT 0")


_LAYOUT: Final = Layout(
    "the file cache",
    "Nothing is lost: files are read again",
    Durability.LOSABLE,
    2,
    "CREATE TABLE IF NOT EXISTS files(key BLOB PRIMARY KEY, digest BLOB, chunks BLOB, day INT, due_ms INT DEFAULT 0); "
    "CREATE INDEX IF NOT EXISTS files_day ON files(day)",
    migrate=_add_due_times,
    is_shared=True,
    is_derived=True,
    is_salvaged=False,
)


def is_settled(times_ns: tuple[int, int], now_ns: int) -> bool:
    """Whether any later change will give a file other times than these."""
    racy_ns = RACY_NS if all(each % SECOND_NS for each in times_ns) else RACY_COARSE_NS
    return REAL_TIME_NS_MIN < max(times_ns) < now_ns - racy_ns


class FileState(NamedTuple):
    """What the file system says about a file, and the part of that which is stored with it."""

    device: int
    inode: int
    size_bytes: int
    times_ns: tuple[int, int]  # of the last modification and the last change
    is_generated: bool  # it occupies no blocks, as in /sys
    metadata: Metadata | None

    def encode(self) -> bytes:
        state = b"%d %d %d %d;" % (self.size_bytes, self.inode, *self.times_ns)
        return state if self.metadata is None else state + encode_metadata(self.metadata)  # a lone leaf's CID depends on it


class Unread:
    """What a put took from the cache on trust, over all its readings of the source."""

    def __init__(self) -> None:
        # Hashes of paths, by their last byte: a set of all would take 100 bytes a file. A collision only miscounts.
        self._trusted: dict[int, array[int]] = defaultdict(lambda: array("q"))
        self._read: dict[int, array[int]] = defaultdict(lambda: array("q"))
        self._left_bytes: dict[bytes, int] = {}  # of files that were read in part

    def trust(self, paths: Iterable[bytes]) -> None:
        for each in map(hash, paths):
            self._trusted[each & 0xFF].append(each)

    def read(self, path: bytes, size_bytes: int, file_bytes: int) -> None:
        if (left_bytes := self._left_bytes.pop(path, file_bytes) - size_bytes) > 0:
            self._left_bytes[path] = left_bytes
        else:
            self._read[hash(path) & 0xFF].append(hash(path))

    @property
    def files(self) -> int:
        return sum(len(set(keys).difference(self._read[last])) for last, keys in self._trusted.items())


class FileCache:
    """For one reading of a source. Without a `path` it is empty and stays so; with `reread` it only learns.

    `backup_ms`: when the backup began that reads it. That is the same for all its readings, so only the first finds a file due.
    `trust_times`: the user accepts that a backup finds a write through a memory map only when the file is due.
    """

    def __init__(
        self,
        path: Path | None,
        *,
        reread: bool = False,
        unread: Unread | None = None,
        backup_ms: int = 0,
        trust_times: bool = False,
    ) -> None:
        self._path, self._reread, self._backup_ms, self._trust_times = path, reread, backup_ms, trust_times
        self._drops_runs = reread  # a file may have other chunks for the same state, and its run would hide them
        self.unread = unread or Unread()
        self._is_sound: dict[int, bool] = {}  # by device: a tree may span several file systems
        self._scopes: dict[int, bytes] = {}  # by device
        self._db: Database | None = None
        self._day = time.time_ns() // (86_400 * SECOND_NS)
        self._pending: dict[bytes, tuple[bytes, bytes, bytes, int, int | None]] = {}
        self._pending_bytes = 0
        self._family: tuple[bytes, dict[bytes, Row]] = b"", {}
        self._directories: dict[bytes, tuple[bytes, dict[bytes, Row]]] = {}  # the current one and its parents

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._flush()
        if self._db is not None:
            self._db.close()

    def now_ns(self) -> int:
        return time.time_ns()

    def knows(self, directory: bytes) -> bool:
        """Whether any file in this directory, a path with a final slash, may be unchanged."""
        return bool(self._rows(_prefix(directory.replace(_SEPARATOR, b"/")), 1))

    def chunks_of(self, path: bytes, chunker: str, state: FileState) -> tuple[bytes, int]:
        """Those of the file at this absolute path, and when it is due; nothing if it must be read."""
        key, row = self._file_row(path, chunker, state)
        if row is None or self._is_due(row):
            return b"", 0
        return self._checked(key, self._encoded(state), row), row[3] or 0

    def _is_due(self, row: Row) -> bool:
        return bool(self._backup_ms) and row[3] is not None and is_due(row[3], self._backup_ms)

    def replay(self, path: bytes, chunker: str, state: FileState, out: Output, on_found: Callable[[], None]) -> Built | None:
        """Build the file at this absolute path if it is unchanged. `on_found` is called before its first block is emitted."""
        if not (chunks := self.chunks_of(path, chunker, state)[0]):
            return None
        on_found()
        self.unread.trust((path,))
        if len(chunks) == CHUNK.size and isinstance(out, PostOrder):  # most files: the leaf is the root
            cid, size_bytes = CHUNK.unpack(chunks)
            tsize = leaf_bytes(size_bytes, state.metadata)
            out.take(UnreadBlock(cid, tsize, partial(self.load, path, chunker, size_bytes, 0, size_bytes, cid, state.metadata)))
            return Built(cid, tsize, size_bytes)
        builder = FileBuilder(out, state.metadata)
        metadata = leaf_metadata(state.metadata, len(chunks) // CHUNK.size)
        is_large = state.size_bytes >= LARGE_FILE_BYTES_MIN
        offset = 0
        for cid, size_bytes in CHUNK.iter_unpack(chunks):
            load = partial(self.load, path, chunker, state.size_bytes, offset, size_bytes, cid, metadata)
            builder.take(UnreadBlock(cid, leaf_bytes(size_bytes, metadata), load, may_reread=is_large), size_bytes)
            offset += size_bytes
        return builder.finish()

    def prepare(self, fd: int, state: FileState, began_ns: int) -> None:
        """Call it before a reading. While a mapped page is unsaved, further writes to it leave the file's times alone."""
        is_recent = began_ns - max(state.times_ns) < WRITEBACK_MS * 1_000_000
        if self._path is not None and is_recent and is_settled(state.times_ns, began_ns):
            platforms.start_writeback(fd)

    def learn(self, path: bytes, chunker: str, state: FileState, chunks: bytes, began_ns: int) -> None:
        """Record a reading that began at that time. `chunks` is empty if they cannot be trusted."""
        key, row = self._file_row(path, chunker, state)
        if not key:
            return
        self.unread.read(path, state.size_bytes, state.size_bytes)
        if not chunks or state.is_generated or not is_settled(state.times_ns, began_ns):
            return
        known = self._checked(key, self._encoded(state), row)
        self._drops_runs |= known not in (b"", chunks)
        due_ms = 0  # after a put, the next backup reads it
        if self._backup_ms:
            is_confirmed = row is not None and known == chunks and self._is_due(row)
            due_ms = next_reading_ms(path, state.times_ns[1] // 1_000_000, self._backup_ms, is_confirmed=is_confirmed)
        self.note(key, self._encoded(state), chunks, due_ms)

    def _file_row(self, path: bytes, chunker: str, state: FileState) -> tuple[bytes, Row | None]:
        """The key is empty if the cache does not apply. No lookup is made then: earlier releases recorded such files."""
        if not self.applies(path, state.device):
            return b"", None
        directory, _, name = path.replace(_SEPARATOR, b"/").rpartition(b"/")
        prefix, rows = self._directory(directory + b"/")
        key = _key(prefix, name, chunker, state.metadata)
        if len(rows) == DIRECTORY_ROWS_MAX and key not in rows:
            rows = self._rows(key)
        return key, rows.get(key)

    def applies(self, path: bytes, device: int) -> bool:
        if self._path is None or len(path) > PATH_BYTES_MAX:
            return False
        if device not in self._is_sound:
            try:
                found = file_system(Path(os.fsdecode(path)))
            except OSError:  # the open file cannot be reached by its whole path
                return False
            self._is_sound[device] = found.may_skip_files(is_backup=bool(self._backup_ms))
            if not (found.shows_mapped_writes or self._trust_times):
                self._scopes[device] = b" backup %d" % self._backup_ms
        return self._is_sound[device]

    def scope(self, device: int) -> bytes:
        """After `applies`: a suffix for a state. Where times cannot be trusted, it ends the row with this backup."""
        return self._scopes.get(device, b"")

    def _encoded(self, state: FileState) -> bytes:
        return state.encode() + self.scope(state.device)

    def find(self, key: bytes, state: bytes) -> bytes:
        """The chunks that were noted with this state, or nothing."""
        family, rows = self._family
        if not (family and key.startswith(family)) or (len(rows) == DIRECTORY_ROWS_MAX and key not in rows):
            rows = self._rows(key)
        return self._checked(key, state, rows.get(key))

    def read_family(self, name: bytes) -> bytes:
        """Prepare for many calls of `find`, and return the first half of their keys."""
        prefix = tagged_hash(b"dds/file-cache-family/v1", name)[:HALF_KEY_BYTES]
        self._family = prefix, self._rows(prefix)
        return prefix

    def note(self, key: bytes, state: bytes, chunks: bytes, due_ms: int | None = None) -> None:
        self._pending[key] = key, _digest(key, state, chunks), chunks, self._day, due_ms
        self._pending_bytes += len(chunks)
        if self._pending_bytes >= PENDING_BYTES_MAX:
            self._flush()

    def find_run(self, label: bytes, state: bytes) -> bytes:
        """Like `find`. An old row is made again from those of its files, or these would expire."""
        row = self._rows(key := _run_key(label)).get(key)
        return self._checked(key, state, row) if row is not None and row[2] and not self._is_due(row) else b""

    def note_run(self, label: bytes, state: bytes, blocks: bytes, due_ms: int | None = None) -> None:
        self.note(_run_key(label), state, blocks, due_ms)

    def _directory(self, path: bytes) -> tuple[bytes, dict[bytes, Row]]:
        """The common start of its files' keys, and their rows."""
        if path not in self._directories:
            prefix = _prefix(path)
            self._directories = {each: known for each, known in self._directories.items() if path.startswith(each)}
            self._directories[path] = prefix, self._rows(prefix)
        return self._directories[path]

    def _rows(self, prefix: bytes, limit: int = 0) -> dict[bytes, Row]:
        query = (
            "SELECT key, CAST(digest AS BLOB), CAST(chunks AS BLOB), day > ?, CAST(due_ms AS INT) FROM files "
            "WHERE key BETWEEN ? AND ? LIMIT ?"
        )
        values = self._day - TOUCH_DAYS, prefix, prefix + _LAST, limit or DIRECTORY_ROWS_MAX
        found = None if self._reread else self._use(lambda db: db.run("reading", lambda: db.execute(query, values).fetchall()))
        return {row[0]: row[1:] for row in found or ()}

    def _checked(self, key: bytes, state: bytes, row: Row | None) -> bytes:
        """The digest reveals both another state and a damaged row."""
        digest, chunks, is_recent, due_ms = row or (b"", b"", False, None)
        if not chunks or digest != _digest(key, state, chunks):
            return b""
        if not is_recent:
            self.note(key, state, chunks, due_ms)
        return chunks

    def load(
        self, path: bytes, chunker: str, file_bytes: int, offset: int, size_bytes: int, cid: CID, metadata: Metadata | None
    ) -> bytes:
        """Read a block that was taken on trust. May be called in any thread, also after the reading has ended."""
        self.unread.read(path, size_bytes, file_bytes)
        try:
            return reread_chunk(path, path.decode("utf-8", "backslashreplace"), offset, size_bytes, cid, metadata)
        except SourceChangedError:
            directory, _, name = path.replace(_SEPARATOR, b"/").rpartition(b"/")
            key = _key(_prefix(directory + b"/"), name, chunker, metadata)
            for each in list(self._pending):
                if each == key or each.startswith(_RUNS):
                    self._pending.pop(each, None)
            with FileCache(self._path, reread=True) as again:  # or a change that kept the times would fail every put
                again.note(key, b"", b"")
            raise

    def _flush(self) -> None:
        rows, self._pending, self._pending_bytes = list(self._pending.values()), {}, 0

        def write(db: Database) -> None:
            db.executemany("INSERT OR REPLACE INTO files VALUES (?, ?, ?, ?, ?)", rows)
            if self._drops_runs:
                db.execute("DELETE FROM files WHERE key BETWEEN ? AND ?", (_RUNS, _RUNS + _LAST))
            db.execute("DELETE FROM files WHERE day < ?", (self._day - UNUSED_DAYS_MAX,))

        if rows:
            self._use(lambda db: db.write("writing", partial(write, db)))
            self._drops_runs = self._reread

    def _use(self, action: Callable[[Database], T]) -> T | None:
        if self._path is None:
            return None
        try:
            self._db = self._db or Database(self._path, _LAYOUT)
            return action(self._db)
        except DDSError as error:
            log.info("the file cache is not used: %s", error)
            self._path = None
            return None


def _prefix(directory: bytes) -> bytes:
    return tagged_hash(b"dds/file-cache-directory/v1", directory)[:HALF_KEY_BYTES]


def _key(prefix: bytes, name: bytes, chunker: str, metadata: Metadata | None) -> bytes:
    leaves = b"/" if metadata is None else b" dag-pb/"
    return prefix + tagged_hash(b"dds/file-cache-name/v1", chunker.encode() + leaves + name)[:HALF_KEY_BYTES]


def _run_key(label: bytes) -> bytes:
    return _RUNS + tagged_hash(b"dds/file-cache-run/v1", label)[:HALF_KEY_BYTES]


def _digest(key: bytes, state: bytes, chunks: bytes) -> bytes:
    """Rows of version 1 were recorded without a writeback, so they may have missed a write through a memory map."""
    return tagged_hash(b"dds/file-cache-row/v2", key + state + chunks)
