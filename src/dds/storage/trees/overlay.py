"""Merges a tree into a directory that is not empty.

Directories are merged. If overwriting is allowed, a file or link may replace a file, and a link may replace a link; any other
conflict is an error that names the path. Other existing files are never touched. Symbolic links are never followed: every step
is relative to an open directory. A failed step rolls back the earlier ones.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from dds import platforms
from dds.content.names import name_text, spellings
from dds.platforms.mounts import file_system
from dds.primitives.errors import InputError
from dds.storage.trees.named_path import kind_text
from dds.storage.trees.portable_names import folded

FORCE_HINT: Final = "choose another path, or replace files of the same names with --force (in Python: overwrite=True)"
READ_ONLY_HINT: Final = "--force (in Python: overwrite=True) writes into read-only directories that you own"
OPEN_DIRECTORY: Final = os.O_RDONLY | platforms.O_DIRECTORY | platforms.O_NOFOLLOW
_NO_LINKS: Final = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOTSUP, errno.ENOSYS, errno.EMLINK)  # where there are no hard links


def check_place(where: str, there: int | None, new: int, *, overwrite: bool) -> None:
    """Check that an entry of mode `new` may replace the one of mode `there`, if any.

    Raises:
        InputError: it may not; the message names `where`.
    """
    if there is None or (stat.S_ISDIR(there) and stat.S_ISDIR(new)):
        return
    if stat.S_ISDIR(there):
        raise InputError(f"{where} is a directory and cannot be replaced by a file or link", path=where)
    if stat.S_ISLNK(there) and not stat.S_ISLNK(new):
        raise InputError(f"{where} is a symbolic link and will not be followed or replaced", hint="remove it first", path=where)
    if not (stat.S_ISREG(there) or stat.S_ISLNK(there)):
        raise InputError(f"{where} is {kind_text(there)} and will not be replaced", path=where)
    if stat.S_ISDIR(new):
        raise InputError(f"{where} is a file and cannot be replaced by a directory", hint="remove it first", path=where)
    if not overwrite:
        raise InputError(f"{where} already exists", hint=FORCE_HINT, path=where)


def mode_at(name: bytes, directory_fd: int) -> int | None:
    """Return an entry's mode without following links, or None if it is missing."""
    try:
        return platforms.lstat(name, dir_fd=directory_fd).st_mode
    except FileNotFoundError:
        return None


@contextmanager
def writable(directory_fd: int, *, overwrite: bool) -> Iterator[None]:
    """With `overwrite`, let the owner write to a read-only directory. Keep it brief: a killed process leaves that mode."""
    mode = stat.S_IMODE(os.fstat(directory_fd).st_mode)
    with ExitStack() as undo:
        if overwrite and not mode & stat.S_IWUSR and not platforms.access(".", os.W_OK, dir_fd=directory_fd):
            with suppress(OSError):  # it is another user's, and the write itself will say so
                platforms.set_mode(directory_fd, mode | stat.S_IWUSR)
                undo.callback(platforms.set_mode, directory_fd, mode)
        yield


def appear(source: bytes, source_fd: int, name: bytes, directory_fd: int) -> bool:
    """Move an entry to a new name without ever replacing anything: a hard link refuses an existing name, where a rename would
    not. A directory's rename refuses everything but an empty directory.

    Returns False if the name is taken. Another writer may have done that since the caller looked, so the caller checks again.
    """
    if not stat.S_ISDIR(platforms.lstat(source, dir_fd=source_fd).st_mode):
        try:
            platforms.link(source, name, src_dir_fd=source_fd, dst_dir_fd=directory_fd)
        except OSError as error:
            if error.errno not in (errno.EEXIST, *_NO_LINKS):
                raise
            if error.errno == errno.EEXIST or mode_at(name, directory_fd) is not None:
                return False
        else:
            platforms.unlink(source, dir_fd=source_fd)
            return True
    try:
        platforms.replace(source, name, src_dir_fd=source_fd, dst_dir_fd=directory_fd)
    except OSError:  # each system has its own codes for a name that is taken
        if mode_at(name, directory_fd) is None:
            raise
        return False
    return True


def sync_replacement(name: bytes, directory_fd: int) -> None:
    """Flush a file that is about to replace another. Otherwise a power cut could leave neither of the two."""
    if stat.S_ISREG(platforms.lstat(name, dir_fd=directory_fd).st_mode):
        with suppress(PermissionError):  # its own mode forbids opening it
            flags = os.O_RDWR if platforms.IS_WINDOWS else os.O_RDONLY
            fd = platforms.open(name, flags | platforms.O_NOFOLLOW, dir_fd=directory_fd)
            try:
                platforms.sync_file(fd)
            finally:
                os.close(fd)


class DirectoryCursor:
    """A directory cursor that moves down by name and up again, with one descriptor at any depth. The caller closes it."""

    def __init__(self, directory_fd: int) -> None:
        self.fd = os.dup(directory_fd)
        self.names: tuple[bytes, ...] = ()
        self._above: list[os.stat_result] = []
        self._listings: dict[int, dict[str, list[bytes]]] = {}  # by depth: the entries, by their folded names

    def check_spelling(self, name: bytes, where: str) -> None:
        """Check that an existing entry has this very name, and is not another that a file system without case takes for it.

        Raises:
            InputError: it is another; the message names `where`.
        """
        form = folded(platforms.fsdecode(name))
        listing = self._listings.get(len(self.names), {})
        if form not in listing:
            listing = self._listings[len(self.names)] = {}
            with suppress(PermissionError), platforms.scandir(self.fd) as entries:
                for entry in entries:
                    listing.setdefault(folded(entry.name), []).append(platforms.fsencode(entry.name))
        listed = listing.get(form, [name])
        if not any(each in listed for each in spellings(name)):
            raise InputError(
                f"{where} would replace {name_text(listed[0])!r}, which this file system cannot tell from it",
                hint="rename or remove that file first",
                path=where,
            )

    def down(self, name: bytes) -> None:
        here, below = os.fstat(self.fd), platforms.open(name, OPEN_DIRECTORY, dir_fd=self.fd)
        self._move(below)
        self._above.append(here)
        self.names = (*self.names, name)

    def up(self) -> None:
        """
        Raises:
            OSError: the directory was moved elsewhere meanwhile.
        """
        above = platforms.open("..", OPEN_DIRECTORY, dir_fd=self.fd)
        if not os.path.samestat(os.fstat(above), self._above[-1]):
            os.close(above)
            raise OSError(errno.ESTALE, "a directory was moved during the operation")
        self._move(above)
        self._above.pop()
        self._listings.pop(len(self.names), None)
        self.names = self.names[:-1]

    def go(self, names: tuple[bytes, ...]) -> None:
        while self.names != names[: len(self.names)]:
            self.up()
        for name in names[len(self.names) :]:
            self.down(name)

    def close(self) -> None:
        os.close(self.fd)

    def _move(self, fd: int) -> None:
        os.close(self.fd)
        self.fd = fd


def _check_entry(cursor: DirectoryCursor, where: str, name: bytes, mode: int, *, overwrite: bool) -> int | None:
    """Raises as `check_place`. Returns the mode of what is there."""
    there = mode_at(name, cursor.fd)
    if there is not None:
        where = path_text(where, *cursor.names, name)
        if not stat.S_ISDIR(there):
            cursor.check_spelling(name, where)
        check_place(where, there, mode, overwrite=overwrite)
    return there


class ConflictChecker:
    """Checks the destination for conflicts while the tree is being written, so that a long download fails early."""

    def __init__(self, directory_fd: int, where: str, *, overwrite: bool) -> None:
        self._steps = DirectoryCursor(directory_fd)
        self._where, self._overwrite = where, overwrite
        self._new = 0  # the depth inside a directory that does not exist yet

    @property
    def directory_fd(self) -> int | None:
        """The destination's directory that it is in, if that exists."""
        return None if self._new else self._steps.fd

    def check(self, name: bytes, mode: int) -> None:
        """
        Raises:
            InputError: see `check_place`; or this user may not write there.
        """
        if not self._new:
            there = _check_entry(self._steps, self._where, name, mode, overwrite=self._overwrite)
            if there is not None and stat.S_ISREG(there) and there & stat.S_IWUSR:  # it may be another user's, or immutable
                self._check_access(name, os.W_OK)
            if self._steps.names and (there is None or not stat.S_ISDIR(there)):
                with writable(self._steps.fd, overwrite=self._overwrite):
                    self._check_access(b".", os.W_OK)

    def has(self, name: bytes, target: bytes | None) -> bool:
        """Whether the destination has a link to `target` or, for None, an empty file."""
        if self._new or (mode := mode_at(name, self._steps.fd)) is None:
            return False
        if target is None:
            return stat.S_ISREG(mode) and not platforms.lstat(name, dir_fd=self._steps.fd).st_size
        return stat.S_ISLNK(mode) and platforms.readlink(name, dir_fd=self._steps.fd) == target

    def enter(self, name: bytes) -> None:
        """After an InputError it is where it was."""
        self.check(name, stat.S_IFDIR)
        if self._new or mode_at(name, self._steps.fd) is None:
            self._new += 1
            return
        mount = self._mount()
        self._check_access(name, os.R_OK | os.X_OK)  # a get may have nothing to add to a read-only directory
        self._steps.down(name)
        where = path_text(self._where, *self._steps.names)
        if self._mount() != mount:
            self._steps.up()
            raise InputError(f"{where} is on a different file system", hint="get that part separately with --path", path=where)

    def skip(self) -> None:
        """Like `enter`, for a directory whose entries are not to be checked."""
        self._new += 1

    def _check_access(self, name: bytes, needed: int) -> None:
        if not platforms.access(name, needed, dir_fd=self._steps.fd):
            where = os.path.normpath(path_text(self._where, *self._steps.names, name))
            hint = READ_ONLY_HINT if name == b"." and not self._overwrite else "change its mode or owner"
            raise InputError(f"cannot write to {where}: Permission denied", hint=hint, path=where)

    def _mount(self) -> tuple[int, str]:
        """A rename crosses neither into a subvolume, which has its own device, nor into a bind mount, which has not."""
        return os.fstat(self._steps.fd).st_dev, file_system(self._steps.fd).mount_point

    def leave(self) -> None:
        if self._new:
            self._new -= 1
        else:
            self._steps.up()

    def close(self) -> None:
        self._steps.close()


@dataclass(frozen=True, slots=True)
class _Done:
    """One completed step: the entry that was moved in, and the location of the one that it replaced."""

    directory: tuple[bytes, ...]
    name: bytes
    old: bytes | None


class Overlay:
    """Moves the entries of `tree_fd` into `directory_fd`. Replaced entries go to `old_fd`, an empty directory on the same file
    system, until the merge is done. They stay there if a rollback fails.
    """

    def __init__(self, tree_fd: int, directory_fd: int, old_fd: int, where: str, *, overwrite: bool, fsync: bool) -> None:
        self._tree, self._target = DirectoryCursor(tree_fd), DirectoryCursor(directory_fd)
        self._directory_fd, self._old_fd = directory_fd, old_fd
        self._where, self._overwrite, self._fsync = where, overwrite, fsync
        self._tree_fd = tree_fd
        self._done: list[_Done] = []
        self.is_undone = True  # false if a rollback failed: `old_fd` may then hold the only copy of some entries

    def run(self) -> None:
        """
        Raises:
            InputError: an entry conflicts. OSError: a disk error. In both cases the merge is rolled back.
        """
        try:
            self._merge()
        except BaseException:
            self._undo()
            raise
        finally:
            self._tree.close()
            self._target.close()

    def _merge(self) -> None:
        waiting = [entries_of(self._tree.fd)]
        while waiting:
            entry = next(waiting[-1], None)
            if entry is not None and self._place(*entry):
                self._tree.down(entry[0])
                self._target.down(entry[0])
                waiting.append(entries_of(self._tree.fd))
            elif entry is None:
                if self._fsync:
                    platforms.sync_file(self._target.fd)
                waiting.pop()
                if waiting:
                    self._tree.up()
                    self._target.up()

    def _place(self, name: bytes, mode: int) -> bool:
        """Move an entry into place. Returns True if it is a directory that exists on both sides and must be merged."""
        if mode_at(name, self._target.fd) is None:
            with writable(self._target.fd, overwrite=self._overwrite):
                if appear(name, self._tree.fd, name, self._target.fd):
                    self._done.append(_Done(self._target.names, name, None))
                    return False
        _check_entry(self._target, self._where, name, mode, overwrite=self._overwrite)
        if stat.S_ISDIR(mode):
            return True
        sync_replacement(name, self._tree.fd)
        with writable(self._target.fd, overwrite=self._overwrite):
            self._replace(name)
        return False

    def _replace(self, name: bytes) -> None:
        old = b"%d" % len(self._done)
        step = _Done(self._target.names, name, old)
        try:
            platforms.link(name, old, src_dir_fd=self._target.fd, dst_dir_fd=self._old_fd)
        except OSError as error:
            if error.errno not in _NO_LINKS:
                raise
            platforms.replace(name, old, src_dir_fd=self._target.fd, dst_dir_fd=self._old_fd)
        self._done.append(step)
        platforms.replace(name, name, src_dir_fd=self._tree.fd, dst_dir_fd=self._target.fd)

    def _undo(self) -> None:
        """Undo the steps in reverse order, as far as the disk allows. New entries go back, so that the get can resume."""
        self.is_undone, failed = False, 0
        for step in reversed(self._done):
            try:
                with ExitStack() as stack:
                    target = stack.enter_context(closing(DirectoryCursor(self._directory_fd)))
                    tree = stack.enter_context(closing(DirectoryCursor(self._tree_fd)))
                    target.go(step.directory)
                    stack.enter_context(writable(target.fd, overwrite=self._overwrite))
                    if step.old is None:
                        tree.go(step.directory)
                        platforms.replace(step.name, step.name, src_dir_fd=target.fd, dst_dir_fd=tree.fd)
                        continue
                    with suppress(OSError):
                        tree.go(step.directory)
                        platforms.link(step.name, step.name, src_dir_fd=target.fd, dst_dir_fd=tree.fd)
                    platforms.replace(step.old, step.name, src_dir_fd=self._old_fd, dst_dir_fd=target.fd)
            except OSError:
                failed += 1
        self.is_undone = not failed


def path_text(where: str, *names: bytes) -> str:
    """An entry's path, for messages."""
    return os.path.join(where, *map(platforms.fsdecode, names))


def entries_of(directory_fd: int) -> Iterator[tuple[bytes, int]]:
    """Read all names and modes up front, because the entries are moved during the walk."""
    with platforms.scandir(directory_fd) as listing:
        names = [os.fsencode(entry.name) for entry in listing]
    return iter([(name, platforms.lstat(name, dir_fd=directory_fd).st_mode) for name in names])
