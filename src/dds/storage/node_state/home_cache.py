"""A home's disk cache: an edge's block cache (block_cache.py) that several processes share.

    HOME/cache/GENERATION/XX/CID    GENERATION is fixed; earlier releases had one for each denylist
    HOME/cache/GENERATION/lock      held by flock(2) by the one process that writes

Every process reads. Only the holder of the lock adds and evicts blocks, so its index bounds the size. Any other process takes
over once the lock is free, also after `kill -9`. Denied blocks, and those that they link to, are
deleted. No failure of the disk is an error: it costs only the block.

Source: docs/spec/reading.md, "The disk cache".
"""

from __future__ import annotations

import logging
import os
import secrets
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dds import platforms
from dds.primitives.cid import CID
from dds.primitives.errors import StorageError
from dds.primitives.units import MIB
from dds.protocol.erasure import CACHE_IDLE_MS
from dds.storage.disk.fileops import FileOps, close_locked, disk_errors
from dds.storage.disk.removal import remove
from dds.storage.node_state.block_cache import BlockCache, block_path
from dds.storage.node_state.denied_blocks import DeniedBlocks
from dds.storage.node_state.denylist import DenylistFile

TTL_S: Final = CACHE_IDLE_MS // 1000  # since the last read
EXPIRE_EVERY_S: Final = 3600.0
FREE_BYTES_MIN: Final = 256 * MIB  # left on the disk for the catalog and downloads
GENERATION: Final = "e3b0c44298fc1c14"
LOCK_NAME: Final = "lock"
CLEAR_PASSES_MAX: Final = 3  # a write that began before the rename may still add a file

_log: Final = logging.getLogger(__name__)


class HomeCache:
    """Every method may block on the disk. `get` may be called from any thread, `put` and `close` from one at a time."""

    def __init__(self, root: Path, bytes_max: int, denylist: DenylistFile, ops: FileOps | None = None) -> None:
        self._root, self._bytes_max, self._denylist, self._ops = root, bytes_max, denylist, ops or FileOps()
        self._denied = DeniedBlocks(denylist, lambda cid: self._current.blocks.get_unindexed(cid))
        self._switching = threading.Lock()
        self._listed: frozenset[CID] = frozenset()
        self._current = self._generation()
        self._writing: _Generation | None = None
        self._lock_fd, self._expired_s = -1, 0.0

    def get(self, cids: Sequence[CID]) -> dict[CID, bytes]:
        """Return the cached blocks among these, verified."""
        generation = self._follow_denylist()
        read = generation.blocks.get if generation is self._writing else generation.blocks.get_unindexed
        return {cid: block for cid in cids if (block := read(cid)) is not None}

    def put(self, content: CID, blocks: Mapping[CID, bytes]) -> None:
        """Offer verified blocks of `content`, parents before their children."""
        self._follow_denylist()
        denied = self._denied.current()
        for cid, block in blocks.items():
            self._denied.note(cid, block)
        allowed = {cid: block for cid, block in blocks.items() if cid not in denied and content not in denied}
        try:
            if allowed and (cache := self._writable()) is not None:
                room_bytes = self._ops.free_bytes(self._root) - FREE_BYTES_MIN
                for cid, block in allowed.items():
                    if len(block) <= room_bytes and cache.put(cid, block, is_verified=True):
                        room_bytes -= len(block)
                if (latest := self._denied.current()) is not denied:  # the list has changed during a long batch
                    cache.drop({cid for cid in allowed if cid in latest or content in latest})
        except (OSError, StorageError) as error:
            _log.debug("cannot write to the disk cache: %s", error)
            self.close()

    def path_of(self, cid: CID) -> str:
        """Where the block is, if it is cached. Whoever reads it there must check it, and call `note_read`."""
        return block_path(self._current.directory, cid)

    def note_read(self, cid: CID) -> None:
        self._current.blocks.note_read(cid)

    def tidy(self) -> None:
        """Delete denied and expired blocks. As `put`, from one thread at a time."""
        with suppress(OSError, StorageError):
            if self._follow_denylist().directory.exists():
                self._writable()

    def close(self) -> None:
        """Let another process write."""
        if self._lock_fd >= 0:
            close_locked(self._lock_fd)
        with self._switching:
            if self._writing is self._current:
                self._current = self._generation()  # its index would be stale when this process writes again
            self._writing, self._lock_fd = None, -1

    def _generation(self) -> _Generation:
        directory = self._root / GENERATION
        return _Generation(directory, BlockCache(directory, self._bytes_max, TTL_S, secrets.token_bytes(32), ops=self._ops))

    def _follow_denylist(self) -> _Generation:
        with self._switching:
            if (listed := self._denylist.look().contents) is not self._listed:
                self._listed = listed
                self._current.blocks.drop(set(self._denied.current()))
            return self._current

    def _writable(self) -> BlockCache | None:
        """Return None while another process is the writer."""
        is_cleared = self._writing is not None and not os.fstat(self._lock_fd).st_nlink
        if is_cleared or self._writing is not self._follow_denylist():
            self.close()
            self._take_over(self._current)
        if self._writing is None:
            return None
        if time.monotonic() > self._expired_s + EXPIRE_EVERY_S:
            self._expired_s = time.monotonic()
            self._writing.blocks.expire()
        return self._writing.blocks

    def _take_over(self, generation: _Generation) -> None:
        for directory in (self._root, generation.directory):
            self._ops.make_directory(directory)
        self._lock_fd = platforms.open(generation.directory / LOCK_NAME, os.O_CREAT | os.O_RDWR, 0o600)
        try:
            platforms.lock(self._lock_fd)
        except BlockingIOError:
            self.close()
            return
        for other in self._root.iterdir():
            if other != generation.directory:
                remove(other)
        generation.blocks.load()
        self._writing = generation


@dataclass(frozen=True, slots=True)
class _Generation:
    directory: Path
    blocks: BlockCache


@dataclass(frozen=True, slots=True)
class CacheUsage:
    blocks: int
    size_bytes: int


def cache_usage(root: Path) -> CacheUsage:
    """Measure the cache on disk, whichever process is using it."""
    blocks = size_bytes = 0
    for directory, _, names in os.walk(root):
        for name in names:
            if name != LOCK_NAME:
                with suppress(OSError):  # evicted meanwhile
                    size_bytes += Path(directory, name).lstat().st_size
                    blocks += 1
    return CacheUsage(blocks, size_bytes)


def clear_cache(root: Path) -> None:
    """Delete every block. Processes that use the cache continue with an empty one.

    Raises:
        StorageError: something could not be deleted.
    """
    with disk_errors(f"clearing {root}"):
        for generation in list(root.iterdir()) if root.is_dir() else ():
            doomed = root / f"cleared-{secrets.token_hex(8)}"  # out of the writer's way
            try:
                generation.rename(doomed)
            except FileNotFoundError:  # a writer that takes over deletes them too
                continue
            except PermissionError:  # Windows renames no directory with an open file, such as the writer's lock
                doomed = generation
            if not any(remove(doomed) for _ in range(CLEAR_PASSES_MAX)) and os.listdir(doomed) != [LOCK_NAME]:
                raise StorageError(f"cannot delete {doomed}", hint="check its permissions, then try again")
