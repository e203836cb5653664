"""Moves large fragments off the disks that are above their limits, and takes an emptied disk out of the store.

A fragment is checked, copied to a new file, synced and read back. Then the journal names the copy, and only then is the old
file deleted. So a crash or a full disk leaves a named, intact file at every instant, and the limit is all the state there is.
Source: docs/spec/fragment-store.md, "Limits and removal".
"""

from __future__ import annotations

import os
from collections.abc import Generator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.errors import DiskFullError, StorageError
from dds.primitives.text import counted
from dds.primitives.units import MIB
from dds.storage.disk.fileops import disk_errors
from dds.storage.fragments.disk_space import DiskUse
from dds.storage.fragments.disks import DISKS, FIRST, MARKER, REMOVING, is_mounted, removed_disks, set_limit
from dds.storage.fragments.fragment_files import FILES_PER_DIRECTORY
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.image import Image, identify
from dds.storage.fragments.index import OWN_FILE, Index
from dds.storage.fragments.journal import PutFile
from dds.storage.fragments.recovery import forget_files
from dds.storage.fragments.returning_disks import use_returned_disks
from dds.storage.fragments.unlisted import UnlistedSearch
from dds.storage.fragments.writer import Draft

STEP_BYTES: Final = 16 * MIB
FILE_COST_BYTES: Final = MIB // 2  # at least: the syncs of one file take as long
NO_ROOM: Final = "the other disks have no room"
OBSTACLE_HINT: Final = (
    "free some space or add a disk, and it goes on. To keep the data there: dds node resize-disk DIR SIZE. "
    "To give up the rest of a faulty disk, unmount it and run: dds node lost --rebuild"
)


def drain_alone(store: FragmentStore) -> Iterator[list[DiskUse]]:
    """Do a stopped node's work, endlessly, and yield the disks before each step. Raises OSError or StorageError."""
    use_returned_disks(store)
    search = UnlistedSearch(store)
    drain = Drain(store)
    while True:
        yield store.disk_uses()
        if not search.step():
            drain.step()


class Drain:
    """Not thread-safe."""

    def __init__(self, store: FragmentStore) -> None:
        self._store = store
        self._pass: Iterator[int] = self._all_disks()

    def step(self) -> bool:
        """Returns whether more is waiting. What a pass could not do is in the meter's `obstacles`. Raises StorageError."""
        store = self._store
        left = STEP_BYTES
        with disk_errors("emptying a disk"):
            store.meter.refresh(store.time.wall_ms)
            for cost in self._pass:
                left -= max(cost, FILE_COST_BYTES)
                if left <= 0:
                    return True
        self._pass = self._all_disks()
        return False

    def _all_disks(self) -> Iterator[int]:
        """Yields the bytes of each piece of work."""
        store = self._store
        for disk in sorted(store.home.limits):
            held = store.files.bytes_on[disk]
            try:
                with disk_errors("moving a fragment"):
                    obstacle = yield from self._drain(disk)
            except DiskFullError:
                obstacle = NO_ROOM
            except StorageError as error:
                obstacle = error.message
            # After any progress, the next pass decides: a write may have been under way.
            store.meter.obstacles[disk] = obstacle if store.files.bytes_on[disk] >= held else ""
            self._clean_up()

    def _clean_up(self) -> None:
        store = self._store
        for link in removed_disks(store.home.path):
            if link.stem in store.home.limits:
                with suppress(OSError):  # unplugged already, or somebody else's files are there
                    if is_mounted(link, store.home.salt):
                        store.ops.unlink(link / MARKER)
                    link.readlink().rmdir()
                set_limit(store.home.path, link.stem, None)

    def _is_over(self, disk: str) -> bool:
        """False for a missing disk."""
        return any(each.name == disk and each.is_draining for each in self._store.meter.disks(0))

    def _drain(self, disk: str) -> Generator[int, None, str]:
        """Returns the obstacle, if any."""
        store = self._store
        stuck = 0
        for number, length in self._files(disk) if self._is_over(disk) else ():
            if not self._is_over(disk):
                break
            stuck += not self._move(number, length)
            yield length
        while self._is_over(disk) and store.journal_copy.step():
            yield STEP_BYTES
        if not self._is_over(disk):
            return ""
        if stuck:
            return f"{counted(stuck, 'file')} cannot be read or deleted"
        if disk != FIRST and store.home.limits.get(disk) == REMOVING:
            return self._remove(store.home.path / DISKS / disk)
        return "some of its files are missing"

    def _files(self, disk: str) -> Iterator[tuple[int, int]]:
        files = self._store.files
        query = "SELECT id, length FROM files WHERE id >= ? AND id < ?"
        for first in files.directories():
            if files.disk_of(first) == disk:
                yield from self._store.query(query, (first, first + FILES_PER_DIRECTORY))

    def _move(self, number: int, length: int) -> bool:
        """Returns False if the file stays because of its own disk. A failure of the others raises."""
        store = self._store
        if not self._is_doomed(number):
            try:
                raw = self._read(number, length)
            except OSError as error:
                return isinstance(error, FileNotFoundError)
            if (found := identify(raw)) is None:
                return False
            self._copy(number, Image(found[0], b"", raw), found[1])
        if not self._is_doomed(number):  # the journal still names it
            return False
        try:
            store.files.unlink([number])
        except OSError:  # a failing disk is often read-only, and the other files must still be copied
            return False

        def forget(index: Index) -> Draft[None]:
            forget_files(index, [] if store.files.is_away(number) else [number])
            return Draft(None, noted=True)

        store.writer.submit(forget)
        store.meter.obstacles.pop(store.files.disk_of(number), None)
        return True

    def _is_doomed(self, number: int) -> bool:
        return not self._store.query("SELECT 1 FROM files WHERE id = ? AND NOT doomed", (number,))

    def _copy(self, number: int, image: Image, size: int) -> None:
        """The image is copied as it is, so a sealed one stays sealed. The quota is not asked: a full node must move too."""
        store = self._store
        if store.device_free_bytes() < image.length:
            raise DiskFullError(NO_ROOM)
        (copy,) = store.files.write([image])
        try:
            if self._read(copy, image.length) != image.data:
                raise StorageError(f"{store.files.path(copy).resolve()} reads back differently")
        except OSError, StorageError:
            store.files.discard([copy])
            raise

        def prepare(index: Index) -> Draft[bool]:
            place = index.place_of(image.root)
            if place is None or (place.home, place.place) != (OWN_FILE, number):  # deleted or sealed meanwhile
                return Draft(False)
            return Draft(True, [PutFile(image.root, size, copy, image.length)], directories={store.files.directory_of(copy)})

        store.submit_with_files(prepare, {image.root: copy})

    def _read(self, number: int, length: int) -> bytes:
        """From the disk itself."""
        ops = self._store.ops
        fd = ops.open(self._store.files.path(number))
        try:
            ops.forget_cached(fd, length, 0)
            return ops.read(fd, length, 0)
        finally:
            ops.close(fd)

    def _remove(self, link: Path) -> str:
        """Returns the obstacle, if any."""
        store = self._store
        if any(each.link.resolve().is_relative_to(link.resolve().parent) for each in store.home.former_stores()):
            return "the node has yet to take shares back from a former store there"
        for directory in (link / name for name in os.listdir(link) if name.isdecimal()):
            if os.listdir(directory):
                return f"{directory.resolve()} has files that the node examines at its next start, or that are not its own"
            directory.rmdir()  # never a whole tree: this fails if a write has just arrived
        if not store.journal_copy.release(link):
            return "the journal cannot be copied to another disk"
        store.journal_copy.step()
        return ""
