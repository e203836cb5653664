"""Keeps a copy of a store's journal on a further disk, so that the store outlives its first disk.

The copy is a store without an index and without large fragments. It gets its FORMAT once it is complete. A copy that has
records which the journal lacks is never overwritten: it becomes a former store (former_stores.py).
Source: docs/spec/fragment-store.md, "Several disks".
"""

from __future__ import annotations

import errno
import os
import shutil
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.units import MIB
from dds.storage.disk.fileops import FileOps, write_file_durably
from dds.storage.fragments.blanking import Span, blank
from dds.storage.fragments.disks import COPY, DISKS, REMOVING, detach, set_aside, set_link
from dds.storage.fragments.packs import PackLog
from dds.storage.fragments.store_home import StoreHome

STEP_BYTES: Final = 4 * MIB


class JournalCopy:
    """Thread-safe. A failure of the copy's disk fails no request; `failed` then names that disk."""

    def __init__(self, home: StoreHome, log: PackLog, ops: FileOps) -> None:
        self._home = home
        self._log = log
        self._ops = ops
        self._turn = threading.Lock()
        self._compared: list[Path] = []  # the disks whose copy, if any, is a beginning of the journal
        self.failed: Path | None = None

    def compare(self) -> bool:
        """Set aside the copies that are newer than the journal. Returns whether every disk could be examined."""
        with self._turn:
            compared = []
            for disk in self._home.mounted_disks():
                with suppress(OSError):
                    if disk not in self._compared and self._differs(disk / COPY):
                        if (disk / COPY / "FORMAT").exists():
                            set_aside(self._home.path, self._home.salt, disk.resolve())
                        else:
                            _delete(disk / COPY)
                    compared.append(disk)
            self._compared = compared
            return compared == self._home.disks

    def step(self) -> bool:
        """Copy up to STEP_BYTES. Returns whether more is waiting."""
        if not self._home.disks:
            self.failed = None
            return False
        self.compare()
        with self._turn:
            self.failed = None
            if not self._compared:
                return False
            chosen, *others = sorted(self._compared, key=lambda disk: (self._tightness(disk), self._nearness(disk)))
            try:
                if self._extend(chosen / COPY, dict(self._log.sizes)):
                    return True
                for disk in others:  # an abandoned copy would keep erased fragments
                    _delete(disk / COPY)
            except FileNotFoundError:
                pass  # compaction has dropped the pack, or the disk has just gone
            except OSError as error:
                self.failed = chosen
                if error.errno in (errno.ENOSPC, errno.EDQUOT):  # any other error may be of the journal's own disk
                    self._drop_outdated()
            return False

    def release(self, disk: Path) -> bool:
        """Take an emptied disk out of the store, unless its copy is still needed. Raises OSError."""
        with self._turn:  # or a commit could begin a new copy there
            has_successor = any(self._home.limits.get(each.name) != REMOVING for each in self._compared)
            if disk not in self._compared or (has_successor and (disk / COPY).exists()):
                return False
            _delete(disk / COPY)
            detach(self._home.path, disk, ".removed")
            self._compared.remove(disk)
            self._home.find_disks()
            return True

    def _tightness(self, disk: Path) -> tuple[bool, bool]:
        limit = self._home.limits.get(disk.name)
        return limit == REMOVING, limit is not None and limit < self._log.bytes_total

    def _drop_outdated(self) -> None:
        """A copy that has no room to follow a rewrite would keep erased fragments. It begins again."""
        for copy in (disk / COPY for disk in self._compared):
            with suppress(OSError):
                oldest = min(self._log.sizes)
                if any(number < oldest for number in PackLog(self._ops, copy / "packs", self._home.salt).sizes):
                    _delete(copy)

    def blank(self, pack: int, spans: Sequence[Span]) -> None:
        """Erase what was blanked in the journal. A copy that ends in that pack would look torn, so it begins again."""
        with self._turn:
            for copy in (disk / COPY for disk in self._compared):
                with suppress(OSError):
                    theirs = PackLog(self._ops, copy / "packs", self._home.salt)
                    if pack in theirs.sizes and pack < theirs.current:
                        blank(self._ops, theirs.path(pack), spans)
                    elif pack in theirs.sizes and spans:
                        _delete(copy)

    def _nearness(self, disk: Path) -> tuple[bool, bool]:
        """A disk that would be lost together with the journal comes last."""
        store = self._home.path
        with suppress(OSError):
            return disk.stat().st_dev == store.stat().st_dev, disk.resolve().parent == store.resolve().parent
        return True, True

    def _differs(self, copy: Path) -> bool:
        if not (copy / "packs").is_dir():
            return False
        theirs = PackLog(self._ops, copy / "packs", self._home.salt)
        sizes = dict(self._log.sizes)
        if not theirs.sizes or theirs.current < min(sizes):
            return False
        if theirs.end > sizes.get(theirs.current, 0):
            return True
        pieces = ((theirs.current, min(STEP_BYTES, theirs.end - at), at) for at in range(0, theirs.end, STEP_BYTES))
        return any(theirs.read(*piece) != self._log.read(*piece) for piece in pieces)

    def _extend(self, copy: Path, sizes: Mapping[int, int]) -> bool:
        ops = self._ops
        for directory in (copy / name for name in ("", "packs", "frags", "quarantine", DISKS)):
            if not directory.is_dir():
                ops.make_directory(directory)
                ops.sync_directory(directory.parent)
        theirs = PackLog(ops, copy / "packs", self._home.salt)
        if theirs.sizes and theirs.current < min(sizes):  # the records that would continue it are gone
            _delete(copy)
            return True
        left = STEP_BYTES
        for number, size in sorted(sizes.items()):
            if (at := theirs.sizes.get(number, 0)) < size:
                self._append(theirs.path(number), self._log.read(number, min(left, size - at), at), at)
                left -= size - at
                if left <= 0:
                    return True
        for number in theirs.numbers:  # only now does the copy have what compaction rewrote
            if number < min(sizes):
                ops.unlink(theirs.path(number))
                ops.sync_directory(theirs.directory)
        self._describe(copy)
        return False

    def _append(self, pack: Path, piece: bytes, at: int) -> None:
        ops = self._ops
        fd = ops.open(pack, write=True) if pack.exists() else ops.create(pack)
        try:
            ops.write(fd, [piece], at)
            ops.sync(fd)
        finally:
            ops.close(fd)
        if not at:
            ops.sync_directory(pack.parent)

    def _describe(self, copy: Path) -> None:
        """Give the copy the store's links to its disks, and its FORMAT."""
        ours = _links(self._home.path)
        theirs = _links(copy)
        for name, target in sorted(ours.items() - theirs.items()):
            set_link(copy / DISKS / name, Path(target))
        for name in theirs.keys() - ours.keys():
            self._ops.unlink(copy / DISKS / name)
        text = (self._home.path / "FORMAT").read_bytes()
        if not (copy / "FORMAT").exists() or (copy / "FORMAT").read_bytes() != text:
            write_file_durably(self._ops, copy / "FORMAT", text)


def _links(store: Path) -> dict[str, str]:
    return {each.name: os.readlink(each) for each in (store / DISKS).iterdir() if each.is_symlink() and each.suffix != ".new"}


def _delete(copy: Path) -> None:
    if copy.exists():
        (copy / "FORMAT").unlink(missing_ok=True)
        shutil.rmtree(copy)
