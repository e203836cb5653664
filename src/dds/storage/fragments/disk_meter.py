"""Measures what each disk of an open store holds, and applies the disks' limits to its writes.

Source: docs/spec/fragment-store.md, "Limits and removal".
"""

from __future__ import annotations

import os
import threading
from collections import Counter
from functools import cache
from pathlib import Path

from dds.platforms.mounts import file_system
from dds.protocol.erasure import DAY_MS
from dds.storage.fragments.disk_space import DiskUse
from dds.storage.fragments.disks import COPY, DISKS, FIRST
from dds.storage.fragments.fragment_files import FILES_PER_DIRECTORY
from dds.storage.fragments.reader import FragmentReader
from dds.storage.fragments.store_home import StoreHome


class DiskMeter:
    """Thread-safe. Its methods raise OSError."""

    def __init__(self, home: StoreHome, store: FragmentReader) -> None:
        self._home = home
        self._store = store
        self._device_of = cache(lambda directory: file_system(directory).disk)  # every write asks
        self._turn = threading.Lock()
        self._counted: object = None  # the disks, their limits and the day of the last count
        self._journal_bytes: dict[str, int] = {}
        self.obstacles: dict[str, str] = {}  # by disk (draining.py)

    def refresh(self, now_ms: int, *, is_asked: bool = False) -> None:
        """Notice changed disks and limits. The files of a store without limits are counted only if somebody asks."""
        home = self._home
        with self._turn:
            home.find_disks()
            limits = home.limits
            mounted = home.mounted_disks()
            asked_ns = (home.path / DISKS).stat().st_mtime_ns if limits else 0  # a repeated command gets a new attempt
            state = mounted, limits, asked_ns, now_ms // DAY_MS  # daily, for the files that were found or lost
            if state != self._counted and (limits or is_asked or self.obstacles):
                self._store.files.bytes_on = self._count()
                self._counted = state
                self.obstacles = {}
            journal = self._store.log.bytes_total
            copies = {disk.name: journal for disk in mounted if os.path.isdir(disk / COPY)}
            self._journal_bytes = {FIRST: journal + home.index_bytes(), **copies}
            self._store.files.allow({disk: limit - self._journal_bytes.get(disk, 0) for disk, limit in limits.items()})

    def _count(self) -> Counter[str]:
        """A directory at a time, so that readers do not wait."""
        files = self._store.files
        counted: Counter[str] = Counter()
        query = "SELECT ifnull(sum(length), 0) FROM files WHERE id >= ? AND id < ?"
        for first in files.directories():
            if os.path.isdir(files.directory_of(first)):
                counted[files.disk_of(first)] += self._store.query(query, (first, first + FILES_PER_DIRECTORY))[0][0]
        return counted

    def disks(self, reserve_bytes: int) -> list[DiskUse]:
        """The mounted ones, beginning with the first."""

        def use(name: str, path: Path) -> DiskUse:
            kept_bytes = self.rewrite_bytes() if self._device_of(path) == self._device_of(self._home.path) else 0
            used = max(0, self._store.files.bytes_on[name]), self._journal_bytes.get(name, 0)
            free = self._store.ops.free_bytes(path) - kept_bytes
            limit = self._home.limits.get(name)
            return DiskUse(name, self._device_of(path), *used, free, reserve_bytes, limit, self.obstacles.get(name, ""))

        return [use(FIRST, self._home.path), *(use(each.name, each) for each in self._home.mounted_disks())]

    def rewrite_bytes(self) -> int:
        """Erasing a small fragment needs room to copy its pack."""
        return max(self._store.log.sizes.values(), default=0)
