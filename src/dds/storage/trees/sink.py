"""Writes downloaded content to local files.

The content is untrusted. It is written under a temporary name, and moved to its destination only when complete. If overwriting
is allowed, a file or link may replace one of the same name; an existing directory keeps its other entries (overlay.py).

The target itself is followed if it is a symbolic link. Below it, nothing is written through a link or outside the target: names
are checked, every step is relative to an open directory, files are created exclusively, and a directory's symbolic links are
created last. Links are created as stored, even if they point outside. content/events.py defines the events.
"""

from __future__ import annotations

import errno
import os
import stat
from dataclasses import dataclass, replace
from pathlib import Path
from types import TracebackType
from typing import BinaryIO, Final

from dds import platforms
from dds.content.block import Ref
from dds.content.events import CLOSE, Close, Data, Event, OpenDirectory, OpenFile, Symlink, TreeEntry
from dds.content.names import name_text
from dds.primitives.cid import CID
from dds.primitives.errors import DiskFullError, FormatError, InputError, StorageError
from dds.storage.disk.fileops import FileOps
from dds.storage.disk.parts import hold, new_part, old_of, sweep
from dds.storage.disk.removal import remove
from dds.storage.trees.named_path import check_local_name, followed, takes_stream
from dds.storage.trees.output_file import OutputFile
from dds.storage.trees.overlay import (
    FORCE_HINT,
    OPEN_DIRECTORY,
    ConflictChecker,
    Overlay,
    appear,
    check_place,
    mode_at,
    path_text,
)

_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | platforms.O_NOFOLLOW
_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
_WRAPPING: Final = OpenDirectory(b"", Ref(CID(b"")))


@dataclass(frozen=True, slots=True)
class Room:
    """The free space on a file system; None where it is not reported."""

    free_bytes: int | None
    free_entries: int | None


class TreeWriter:
    """Writes one tree to `target`; a context manager. `commit` moves it into place; otherwise it is removed.

    If `target` is a directory, a directory is merged into it, and a file or link is placed in it as `name`. With `into`,
    `target` must be a directory, and is created if missing.

    Raises (from any method):
        InputError: something is in the way and `overwrite` is not set or does not extend to it, the parent is missing, or
            Windows cannot use a name.
        FormatError: two entries that this file system cannot tell apart, or a name that escapes the target.
        DiskFullError: no space.
        StorageError: any other disk error.
    """

    def __init__(
        self, target: Path, *, name: str = "", overwrite: bool = False, fsync: bool = False, into: bool = False
    ) -> None:
        self._target = followed(target)
        self._was_link = target.is_symlink()
        self._is_into = self._target.is_dir()
        self._own_name = platforms.fsencode(name)
        self._name = self._own_name if self._is_into else os.fsencode(self._target.name)
        self._is_new_directory = into and not self._is_into
        self._is_wrapped = False  # a file or link, in a directory that is made for it
        self._overwrite = overwrite
        self._fsync = fsync
        self._base = self._target if self._is_into else self._target.parent
        self._temporary = new_part(self._base)
        self._old = old_of(self._temporary)
        self._is_old_needed = False
        self._base_fd = self._cwd = -1
        self._held = -1  # the lock that marks the temporary name as in use
        self._file: OutputFile | None = None
        self._file_name = b""
        self._directories: list[bytes] = []  # names of the open directories, root first
        self._conflicts: ConflictChecker | None = None
        self._links: list[list[tuple[bytes, bytes]]] = []  # per open directory: the symbolic links still to be created
        if self._is_new_directory and os.path.lexists(self._target):
            raise InputError(f"{self._target} is not a directory", hint="remove the trailing slash to write a file")
        if not overwrite and not self._is_into and os.path.lexists(self._target):
            raise self._exists()

    def __enter__(self) -> TreeWriter:
        try:
            self._base_fd = platforms.open(self._base, OPEN_DIRECTORY & ~platforms.O_NOFOLLOW)
        except FileNotFoundError:
            raise InputError(f"no such directory: {self._base}") from None
        except OSError as error:
            raise InputError(f"cannot write to {self._base}: {error.strerror}") from error
        self._cwd = os.dup(self._base_fd)
        sweep(self._base)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._close_file()
        if self._conflicts is not None:
            self._conflicts.close()
        os.close(self._cwd)
        os.close(self._base_fd)
        remove(self._temporary)
        if not self._is_old_needed:
            remove(self._old)
        if self._held >= 0:
            os.close(self._held)

    def room(self) -> Room:
        """Return the free space at the target."""
        return Room(*platforms.free_space(self._base_fd))

    def write(self, event: Event) -> None:
        """Take the next event."""
        if self._is_new_directory and not self._links and isinstance(event, OpenFile | Symlink):
            self.write(_WRAPPING)
            self._is_wrapped = True
            event = replace(event, name=self._own_name)
        name = self._name_of(event)
        try:
            match event:
                case Data():
                    assert self._file is not None
                    self._file.write(event.data)
                case OpenFile():
                    self._check_entry(event.name, stat.S_IFREG)
                    self._file = OutputFile(FileOps(), platforms.open(name, _CREATE, 0o666, dir_fd=self._cwd), event.size)
                    self._file_name = name
                    self._hold(self._file.fd)
                case OpenDirectory():
                    self._check_entry(event.name, stat.S_IFDIR)
                    self._enter(name)
                case Symlink():
                    self._check_entry(event.name, stat.S_IFLNK)
                    self._symlink(name, event.target)
                case Close():
                    self._leave() if self._file is None else self._finish_file(self._file)
                case TreeEntry():
                    raise AssertionError("a listing is not written")
        except OSError as error:
            name = name if self._file is None else self._file_name
            raise self._failed(name if self._links else b"", error) from error  # the root still has its temporary name

    def commit(self) -> None:
        """Move the finished tree into place."""
        assert self._file is None, "commit comes after the last event"
        if self._is_wrapped:
            self.write(CLOSE)
        assert not self._links, "commit comes after the last event"
        try:
            if self._conflicts is None:
                self._settle()
            else:
                self._merge_into_target()
            if self._fsync:
                platforms.sync_file(self._base_fd)
        except OSError as error:
            raise self._failed(b"", error) from error

    # --- entries ----------------------------------------------------------------------------------------------------------

    def _name_of(self, event: Event) -> bytes:
        """The entry's name where it is created: the root goes under the temporary name."""
        if isinstance(event, Data | Close | TreeEntry):
            return b""
        if not self._links:
            return os.fsencode(self._temporary.name)
        check_local_name(event.name)
        return event.name

    def _finish_file(self, file: OutputFile) -> None:
        file.finish()
        if self._fsync:
            platforms.sync_file(file.fd)
        self._close_file()

    def _hold(self, descriptor: int) -> None:
        if self._held < 0:
            self._held = hold(descriptor)

    def _close_file(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            os.close(file.fd)

    def _enter(self, name: bytes) -> None:
        platforms.mkdir(name, dir_fd=self._cwd)
        self._move(platforms.open(name, OPEN_DIRECTORY, dir_fd=self._cwd))
        self._hold(self._cwd)
        self._links.append([])
        self._directories.append(name)

    def _leave(self) -> None:
        for name, target in self._links[-1]:
            try:
                platforms.symlink(target, name, dir_fd=self._cwd)
            except OSError as error:
                raise self._failed(name, error) from error
        self._links.pop()
        self._directories.pop()
        if self._fsync:
            platforms.sync_file(self._cwd)
        self._move(platforms.open("..", OPEN_DIRECTORY, dir_fd=self._cwd))
        if self._conflicts is not None and self._links:
            self._conflicts.leave()

    def _symlink(self, name: bytes, target: bytes) -> None:
        if self._links:
            self._links[-1].append((name, target))
        else:
            platforms.symlink(target, name, dir_fd=self._cwd)

    def _move(self, fd: int) -> None:
        os.close(self._cwd)
        self._cwd = fd

    # --- the target -------------------------------------------------------------------------------------------------------

    def _check_entry(self, name: bytes, mode: int) -> None:
        """Check an entry for conflicts before its bytes are fetched."""
        if not self._links:
            self._check_target(mode)
        elif self._conflicts is not None:
            self._conflicts.enter(name) if stat.S_ISDIR(mode) else self._conflicts.check(name, mode)

    def _check_target(self, mode: int) -> None:
        if self._is_into and stat.S_ISDIR(mode):
            self._conflicts = ConflictChecker(self._base_fd, str(self._target), overwrite=self._overwrite)
            return
        if not self._name:
            raise InputError(f"{self._target} is a directory, but the content is not", hint="give the path of a file inside it")
        check_local_name(self._name)
        if self._was_link and not self._is_into and stat.S_ISLNK(mode):
            raise InputError(
                f"cannot replace the target of a link with a symbolic link: {self._target}", hint="remove the link first"
            )
        self._check_root(mode)

    def _check_root(self, mode: int) -> int | None:
        """Check that the target may be replaced, and return its mode."""
        there = mode_at(self._name, self._base_fd)
        check_place(path_text(str(self._base), self._name), there, mode, overwrite=self._overwrite)
        return there

    def _settle(self) -> None:
        """Move the root into place in one step."""
        made = os.fsencode(self._temporary.name)
        if self._check_root(platforms.lstat(made, dir_fd=self._base_fd).st_mode) is None:
            appear(made, self._base_fd, self._name, self._base_fd)
        else:
            platforms.replace(made, self._name, src_dir_fd=self._base_fd, dst_dir_fd=self._base_fd)

    def _merge_into_target(self) -> None:
        platforms.mkdir(self._old.name, 0o700, dir_fd=self._base_fd)
        tree_fd, old_fd = (
            platforms.open(path.name, OPEN_DIRECTORY, dir_fd=self._base_fd) for path in (self._temporary, self._old)
        )
        overlay = Overlay(tree_fd, self._base_fd, old_fd, str(self._target), overwrite=self._overwrite, fsync=self._fsync)
        try:
            overlay.run()
        except (OSError, InputError) as error:
            if overlay.is_undone:
                raise
            raise StorageError(
                f"{self._target} is only partly written: {error}", hint=f"the replaced files are in {self._old}"
            ) from error
        finally:
            self._is_old_needed = not overlay.is_undone
            os.close(tree_fd)
            os.close(old_fd)

    def _exists(self) -> InputError:
        return InputError(f"{self._target} already exists", hint=FORCE_HINT)

    def _failed(self, name: bytes, error: OSError) -> FormatError | InputError | StorageError:
        if error.errno == errno.EEXIST:
            if self._links:
                return FormatError(
                    f"the entry {name_text(name)!r} exists twice on this file system",
                    hint="it may differ from another name only by case; get it separately with --path and -o",
                )
            return self._exists()
        path = "/".join(map(name_text, [*self._directories[1:], name]))
        return _disk_error(f"cannot write {path} of {self._target}" if name else f"cannot write {self._target}", error)


def check_output(target: Path, *, overwrite: bool, into: bool = False) -> None:
    """Validate an output path before anything is fetched.

    Raises:
        InputError: nothing could be written to it.
    """
    if into or not takes_stream(target, overwrite=overwrite):
        with TreeWriter(target, overwrite=overwrite, into=into):
            pass


class StreamWriter:
    """Writes one file's bytes to a stream, for example standard output."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream

    def write(self, event: Event) -> None:
        """Take the next event.

        Raises:
            InputError: the content is a directory or a symbolic link.
            StorageError: the stream was closed, or is full.
        """
        match event:
            case Data():
                rest = event.data
                try:
                    while rest:
                        taken = self._stream.write(rest)
                        rest = rest[taken:] if taken else b""  # an unbuffered stream may have taken a part
                except OSError as error:
                    raise _disk_error("cannot write to the output", error) from error
            case OpenFile() | Close():
                pass
            case _:
                raise InputError(
                    "a directory cannot be written to a stream",
                    hint="give an output path, or select a file inside the directory",
                )


def _disk_error(what: str, error: OSError) -> StorageError:
    return (DiskFullError if error.errno in _FULL else StorageError)(f"{what}: {error.strerror}")
