"""The disk cache of an edge or a home: blocks are verified when stored and when read, and the size limit is never exceeded.

    NODEHOME/edge/XX/CID      one file for each block; XX are the first two hexadecimal digits of its digest

Defines the layout, handles damaged blocks, and applies the evictions chosen by protocol/edge_cache.py. Files are written
atomically but not synced, and their modification time records the last read or, in a cache with a maximum age, the fetch.
The index is rebuilt from the directories at startup, and files that no longer fit are removed.
A full or failing disk costs only the block.

Every method may be called from any thread; changes to the disk happen one at a time. Source: docs/spec/retrieval.md.
"""

from __future__ import annotations

import errno
import math
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dds import platforms
from dds.primitives.cid import CID, cid_text, digest_of, matches, parse_cid
from dds.primitives.errors import InputError, StorageError
from dds.primitives.units import BLOCK_BYTES_MAX
from dds.protocol.edge_cache import ENTRIES_MAX, EdgeCache
from dds.storage.disk.fileops import FileOps, disk_errors

FILES_LOOKED_AT_MAX: Final = 4 * ENTRIES_MAX  # scanned at startup; any others must be removed by hand
_FANOUT: Final = 256
_TEMPORARY: Final = ".new"


@dataclass(slots=True)
class CacheCounters:
    """Counts since startup."""

    hits: int = 0
    misses: int = 0
    hit_bytes: int = 0
    kept: int = 0  # blocks admitted
    evicted: int = 0  # to make space for others
    expired: int = 0
    damaged: int = 0  # found on reading
    failed: int = 0  # not written: the disk is full or failing


@dataclass(frozen=True, slots=True)
class _Found:
    read_s: float
    size: int
    cid: CID


class BlockCache:
    """Use `load` once, then `get`, `put`, `expire`.

    Args:
        ttl_s: a block expires after this many seconds without a read.
        age_s_max: it is not served this long after it was fetched, however often it is read.
    """

    def __init__(
        self,
        root: Path,
        bytes_max: int,
        ttl_s: float,
        seed: bytes,
        *,
        ops: FileOps | None = None,
        clock: Callable[[], float] = lambda: time.time(),  # looked up late, for the simulator
        age_s_max: float = math.inf,
    ) -> None:
        self.counters = CacheCounters()
        self._root, self._ttl_s, self._age_s_max = root, min(ttl_s, age_s_max), age_s_max
        self._ops, self._clock = ops or FileOps(), clock
        self._index = EdgeCache(bytes_max, seed)
        self._looking = threading.Lock()  # guards the index; held briefly
        self._changing = threading.Lock()  # serializes disk changes; taken before the index lock

    def load(self) -> list[CID]:
        """Build the index from the disk, dropping expired, surplus and invalid files. Returns the blocks kept.

        Raises:
            StorageError: the directory cannot be made or read.
        """
        with self._changing, disk_errors("opening the edge cache"):
            for number in range(_FANOUT):
                (self._root / f"{number:02x}").mkdir(mode=0o700, parents=True, exist_ok=True)
            found = sorted(self._found(), key=lambda each: (-each.read_s, each.cid))
            kept, room = [], self._index.main_bytes_max
            for each in found[:ENTRIES_MAX]:  # most recently read first
                room -= each.size
                kept += [each] if room >= 0 and each.read_s >= self._clock() - self._ttl_s else []
            with self._looking:
                taken = [each.cid for each in reversed(kept) if self._index.restore(each.cid, each.size, each.read_s)]
            self._remove({each.cid for each in found}.difference(taken))
        return taken

    def _found(self) -> Iterator[_Found]:
        looked_at = 0
        for number in range(_FANOUT):
            with os.scandir(self._root / f"{number:02x}") as entries:
                for entry in entries:
                    looked_at += 1
                    if looked_at > FILES_LOOKED_AT_MAX:
                        raise StorageError(f"there are more than {FILES_LOOKED_AT_MAX} files in {self._root}", hint="remove it")
                    cid, about = _cid_of_name(entry.name), entry.stat(follow_symlinks=False)
                    if cid is not None and self._path(cid) == Path(entry.path) and about.st_size <= BLOCK_BYTES_MAX:
                        yield _Found(min(about.st_mtime, self._clock()), about.st_size, cid)
                    elif entry.is_file(follow_symlinks=False):
                        os.unlink(entry.path)

    # -- blocks -----------------------------------------------------------------------------------------------------------

    def get(self, cid: CID) -> bytes | None:
        """Return the verified block. A miss also counts as demand."""
        now = self._clock()
        with self._looking:
            is_kept = self._index.asked(cid, now)
        block = self._read(cid, now) if is_kept else None
        if block is None:
            self.counters.misses += 1
        else:
            self.counters.hits += 1
            self.counters.hit_bytes += len(block)
        return block

    def get_unindexed(self, cid: CID) -> bytes | None:
        """Like `get`, but before `load`, while another process may own the directory. The owner copes with a deleted file."""
        now, path = self._clock(), self._path(cid)
        with self._looking:
            self._index.asked(cid, now)
        block = _read_file(path, now)
        if block is None or matches(cid, block):
            return block
        with suppress(OSError):
            self._ops.unlink(path)
        return None

    def peek(self, cid: CID) -> bytes | None:
        """Like `get`, without counting demand; for the cache's own host."""
        return self._read(cid, self._clock()) if cid in self else None

    def _read(self, cid: CID, now: float) -> bytes | None:
        with suppress(OSError):
            if self._age_s_max < math.inf and abs(now - self._path(cid).stat().st_mtime) > self._age_s_max:
                self.counters.expired += 1
                self.drop({cid})
                return None
        block = _read_file(self._path(cid), None if self._age_s_max < math.inf else now)
        if block is not None and matches(cid, block):
            return block
        self._drop_if_damaged(cid)
        return None

    def _drop_if_damaged(self, cid: CID) -> None:
        """Recheck a bad block under the lock: it may have been evicted and cached again in between."""
        with self._changing:
            try:
                if matches(cid, self._path(cid).read_bytes()):
                    return
            except OSError:
                pass
            with self._looking:
                was_kept = self._index.drop(cid)
            if was_kept:
                self.counters.damaged += 1
                self._remove({cid})

    def wants(self, cid: CID, size: int) -> bool:
        """Return whether a missing block of about `size` bytes is worth fetching."""
        with self._looking:
            return cid not in self._index and self._index.would_keep(cid, size)

    def put(self, cid: CID, block: bytes, *, is_verified: bool = False) -> bool:
        """Cache a block if it matches its CID and is in demand. Returns whether it is cached now."""
        if len(block) > BLOCK_BYTES_MAX or not (is_verified or matches(cid, block)):
            return False
        with self._changing:
            with self._looking:
                known = cid in self._index
                change = self._index.offer(cid, len(block), self._clock())
            self.counters.evicted += len(change.evicted)
            self._remove({CID(key) for key in change.evicted})
            if known or not change.kept:
                return known
            if self._write(cid, block):
                self.counters.kept += 1
                return True
            with self._looking:
                self._index.drop(cid)
            self.counters.failed += 1
            return False

    def expire(self) -> None:
        """Remove what nobody has read within the time to live."""
        with self._changing:
            with self._looking:
                old = self._index.expire(self._clock() - self._ttl_s)
            self.counters.expired += len(old)
            self._remove({CID(key) for key in old})

    def drop(self, cids: set[CID]) -> None:
        with self._changing:
            with self._looking:
                for cid in cids:
                    self._index.drop(cid)
            self._remove(cids)

    def note_read(self, cid: CID) -> None:
        """Count a read that went straight to the block's file."""
        with self._looking:
            self._index.asked(cid, self._clock())

    def __contains__(self, cid: CID) -> bool:
        with self._looking:
            return cid in self._index

    @property
    def size(self) -> int:
        """The total size of the blocks, in bytes."""
        with self._looking:
            return self._index.size

    @property
    def count(self) -> int:
        with self._looking:
            return len(self._index)

    # -- files ------------------------------------------------------------------------------------------------------------

    def _path(self, cid: CID) -> Path:
        return Path(block_path(self._root, cid))

    def _write(self, cid: CID, block: bytes) -> bool:
        path = self._path(cid)
        temporary = path.with_name(path.name + _TEMPORARY)
        try:
            fd = platforms.open(temporary, os.O_CREAT | os.O_TRUNC | os.O_RDWR, 0o600)
            try:
                self._ops.write(fd, [block], 0)
            finally:
                self._ops.close(fd)
            os.utime(temporary, (now := self._clock(), now))
            self._ops.rename(temporary, path)
        except OSError as error:
            if error.errno == errno.ENOENT:  # the directory was removed; the next block recreates it
                with suppress(OSError):
                    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with suppress(OSError):
                self._ops.unlink(temporary)
            return False
        return True

    def _remove(self, cids: set[CID]) -> None:
        for cid in sorted(cids):
            with suppress(OSError):
                self._ops.unlink(self._path(cid))


def block_path(root: Path, cid: CID) -> str:
    return f"{root}/{digest_of(cid)[0]:02x}/{cid_text(cid)}"


def _read_file(path: Path, now: float | None) -> bytes | None:
    """Read a block without verifying it, and record the read. None if it was just evicted, removed or is unreadable."""
    try:
        with path.open("rb") as file:
            block = file.read(min(os.fstat(file.fileno()).st_size, BLOCK_BYTES_MAX))
    except OSError:
        return None
    if now is not None:
        with suppress(OSError):
            os.utime(path, (now, now))
    return block


def _cid_of_name(name: str) -> CID | None:
    try:
        return parse_cid(name)
    except InputError:
        return None
