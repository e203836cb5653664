"""Writes downloaded content to local files.

The content is untrusted. It is written under a temporary name, and moved to its destination only when complete. If overwriting
is allowed, a file or link may replace one of the same name; an existing directory keeps its other entries (overlay.py). A
file takes over the owner and mode of the one that it replaces, or else corrects that one in place (patching.py). Entries that
the destination cannot take are found before they get here (screening.py).

The target itself is followed if it is a symbolic link. Below it, nothing is written through a link or outside the target: names
are checked, every step is relative to an open directory, files are created exclusively, and a directory's symbolic links are
created last. Links are created as stored, even if they point outside. content/events.py defines the events.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Final

from dds import platforms
from dds.content.events import Close, Data, Event, KeptFile, Missing, OpenDirectory, OpenFile, Symlink, TreeEntry
from dds.content.names import name_text, spellings
from dds.content.unixfs import NO_METADATA, Metadata
from dds.primitives.errors import InputError, StorageError
from dds.primitives.units import KIB
from dds.storage.disk.fileops import FileOps
from dds.storage.disk.parts import hold, new_part, old_of, sweep
from dds.storage.disk.removal import remove, remove_at
from dds.storage.trees.named_path import takes_stream
from dds.storage.trees.output_file import OutputFile
from dds.storage.trees.overlay import (
    OPEN_DIRECTORY,
    READ_ONLY_HINT,
    ConflictChecker,
    entries_of,
    mode_at,
    path_text,
    writable,
)
from dds.storage.trees.patching import Patch
from dds.storage.trees.restoring import Restorer
from dds.storage.trees.scratch import Scratch
from dds.storage.trees.screening import KEEP_GOING_HINT, Screen, unwritable
from dds.storage.trees.staging import DATA, SCRATCH, Staging, open_staging, remove_abandoned
from dds.storage.trees.stream_output import disk_error
from dds.storage.trees.target import Target

if TYPE_CHECKING:
    from dds.storage.trees.local_blocks import LocalBlocks

KEPT_BYTES_MIN: Final = 256 * KIB  # less is not worth leaving behind for the next run
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | platforms.O_NOFOLLOW
_TAKEN: Final = "this file system cannot tell its name from another entry's"
_Entry = OpenDirectory | OpenFile | KeptFile | Symlink


class _EntryError(OSError):
    """One entry cannot be written. The others can."""


@contextmanager
def _creating() -> Iterator[None]:
    """No trial shows that a whole path is too long for a file server, or that a name is another's short form on FAT."""
    try:
        yield
    except OSError as error:
        if error.errno == errno.EEXIST:
            raise _EntryError(error.errno, _TAKEN) from error
        if error.errno in (errno.ENAMETOOLONG, errno.EBADMSG):  # sshfs reports the second
            raise _EntryError(error.errno, "its path is too long for this file system") from error
        if error.errno in (errno.EILSEQ, errno.EINVAL):
            raise _EntryError(error.errno, error.strerror) from error
        raise


@dataclass(frozen=True, slots=True)
class Room:
    """The free space on a file system; None where it is not reported."""

    free_bytes: int | None
    free_entries: int | None


class TreeWriter:
    """Writes one tree to `target`; a context manager. `commit` moves it into place; otherwise it is removed.

    If `target` is a directory, a directory is merged into it, and a file or link is placed in it as `name`. With `into`,
    `target` must be a directory, and is created if missing.

    With a `resume_key`, unfinished output stays (staging.py), and the next writer with that key continues in it. Only what that
    writer's own events name is committed.

    With `keep_going`, entries that cannot be written are left out, and listed in `screen.refusals`. Otherwise one error names
    them all at the end of the tree. `is_range`: only a part of a file follows.

    Raises (from any method):
        InputError: something is in the way and `overwrite` is not set or does not extend to it, the parent is missing, or
            Windows cannot use a name.
        FormatError: a directory has one name twice, or a name that escapes the target.
        DiskFullError: no space.
        StorageError: the file system cannot hold an entry, or any other disk error.
    """

    def __init__(
        self,
        target: Path,
        *,
        name: str = "",
        overwrite: bool = False,
        fsync: bool = False,
        into: bool = False,
        resume_key: bytes = b"",
        keep_going: bool = False,
        is_range: bool = False,
    ) -> None:
        self._keep_going = keep_going
        self._is_range = is_range
        self._target = Target(target, name, overwrite=overwrite, fsync=fsync, into=into)
        self._overwrite = overwrite
        self._fsync = fsync
        self._temporary = new_part(self._target.base)
        self._old = old_of(self._temporary)
        self._resume_key = resume_key
        self._staging: Staging | None = None
        self._earlier: list[dict[bytes, int]] = [{}]  # above the root, then per open directory: modes of unclaimed entries
        self._incomplete: set[int] = set()  # depths of the open directories that lack an entry
        self._written_bytes = 0
        self._is_committed = False
        self._is_present = False  # the root is a file that the destination has already
        self._closing = ExitStack()
        self._cwd = -1
        self._held = -1  # the lock that marks the temporary name as in use
        self._file: OutputFile | Patch | None = None
        self._patched = NO_METADATA  # of the open file, if it is corrected in place
        self._patches: list[Patch] = []
        self._file_name = b""
        self.restorer = Restorer()
        self._directories: list[bytes] = []  # names of the open directories, root first
        self._links: list[list[Symlink]] = []  # per open directory: the symbolic links still to be created

    def __enter__(self) -> TreeWriter:
        self._target.open()
        self._closing.callback(os.close, self._target.base_fd)
        if self._resume_key:
            key = self._resume_key + b"/" + (b"" if self._target.is_directory else self._target.name)
            with self._writable():
                self._staging = open_staging(self._target.base, key)
        if self._staging is None:
            self._closing.enter_context(self._writable())
        self._cwd = os.dup(self._target.base_fd if self._staging is None else self._staging.fd)
        if self._staging is not None:
            self._temporary = self._staging.path / os.fsdecode(DATA)
            if (mode := mode_at(DATA, self._cwd)) is not None:
                self._earlier = [{DATA: mode}]
        self._scratch = Scratch(new_part(self._target.base) if self._staging is None else self._staging.path / SCRATCH)
        self.screen = Screen(str(self._target.path), self._scratch, keep_going=self._keep_going)
        sweep(self._target.base)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._close_file()
        self._scratch.close()
        if self.screen.checker is not None:
            self.screen.checker.close()
        os.close(self._cwd)
        with self._closing, self._writable():
            self._clean_up()

    def _writable(self) -> AbstractContextManager[None]:
        return writable(self._target.base_fd, overwrite=self._overwrite)

    def _clean_up(self) -> None:
        if self._staging is None:
            remove(self._temporary)
        else:
            self._staging.close(keep=self.kept_path is not None)
            if self._is_committed:
                remove_abandoned(self._target.base)
        if not self._target.is_old_needed:
            remove(self._old)
        if self._held >= 0:
            os.close(self._held)

    @property
    def kept_path(self) -> Path | None:
        """Where the output stays if the writer is closed now."""
        if self._staging is None or self._is_committed:
            return None
        return self._staging.path if self._staging.has_data or self._written_bytes >= KEPT_BYTES_MIN else None

    def local_blocks(self) -> list[LocalBlocks]:
        """The trees that may have some of the content, while the writer is open: the destination, then earlier output."""
        staging = self._staging if self._staging is not None and self._staging.has_data else None
        file_name = self._replaced_file()
        if staging is None and not self._target.is_directory and not file_name:
            return []
        from dds.storage.trees.local_blocks import LocalBlocks  # most gets have neither

        found = []
        if self._target.is_directory and any(not name.startswith(".dds-") for name in os.listdir(self._target.base)):
            found.append(LocalBlocks(self._target.base_fd, (), is_staged=False, file_name=file_name))
        elif file_name:
            found.append(LocalBlocks(self._target.base_fd, (file_name,), is_staged=False))
        if staging is not None:
            found.append(LocalBlocks(staging.fd, (DATA,), is_staged=True))
        return found

    def _replaced_file(self) -> bytes:
        """The name of the file that a single file would replace."""
        with suppress(OSError, ValueError):
            if self._target.name and self._replaced(self._target.name) is not None:
                return self._target.name
        return b""

    def is_refused(self) -> bool:
        """Whether an entry cannot be written, and nothing will be. Further events only serve to name the others."""
        return self.screen.has_failed

    def stores_modes(self) -> bool:
        return self._scratch.stores_modes()

    def room(self) -> Room:
        """Return the free space at the target."""
        return Room(*platforms.free_space(self._target.base_fd))

    def write(self, event: Event) -> None:
        """Take the next event."""
        try:
            if (passed := self.screen.see(event)) is not None:
                self._write(passed)
        except OSError as error:
            self._refuse(event, error)

    def _refuse(self, event: Event, error: OSError) -> None:
        """Leave out an entry that has failed although it passed the screen, if the reason concerns no other entry."""
        name = event.name if isinstance(event, _Entry) else b""
        name = name if self._file is None else self._file_name
        is_too_large = error.errno == errno.EFBIG and isinstance(event, Data) and self._keep_going
        if not self._links or not (is_too_large or isinstance(error, _EntryError)):
            raise self._failed(name if self._links else b"", error) from error  # the root still has its temporary name
        if self._file is not None:
            self._give_up_file(self._file)
        self.screen.refuse(
            event, unwritable(path_text(str(self._target.path), *self._directories[1:], name), error.strerror or "")
        )

    def _write(self, event: Event) -> None:
        name = b""
        if isinstance(event, _Entry):
            name = event.name if self._links else os.fsencode(self._temporary.name)  # the root goes under a temporary name
            if not self._links:
                self._check_root(event)
        match event:
            case Data():
                assert self._file is not None
                self._file.write(event.data)
                self._written_bytes += 0 if isinstance(self._file, Patch) else len(event.data)
            case OpenFile():
                self._start_file(name, event)
            case OpenDirectory():
                self._enter(name, event.metadata)
            case KeptFile(is_staged=True):
                self._take_over_file(name, event.metadata)
            case KeptFile():
                self._is_present = not self._links
                if self._overwrite:
                    self.restorer.stays(self._path_of(name), event.metadata)
            case Missing(is_part=False):
                self._incomplete.add(len(self._links))
            case Missing() if self._file is not None:
                self._give_up_file(self._file)
            case Symlink():
                self._claim(name, None)
                self._symlink(name, event)
            case Close():
                self._leave() if self._file is None else self._finish_file(self._file)
            case TreeEntry():
                raise AssertionError("a listing is not written")

    def commit(self) -> None:
        """Move the finished tree into place."""
        assert self._file is None, "commit comes after the last event"
        assert not self._links, "commit comes after the last event"
        try:
            with self._writable():
                made = os.fsencode(self._temporary.name)
                if self.screen.checker is not None:
                    self._target.merge(made, self._cwd, self._old, self._target.base_fd)
                elif not self._is_present:
                    self._target.settle(made, self._cwd, self._old)
            self._is_committed = True
            self._apply_patches()
            self.restorer.finish(
                self._target.base_fd, () if self._target.is_directory else (self._target.name,), overwrite=self._overwrite
            )
            if self._fsync:
                platforms.sync_file(self._target.base_fd)
        except OSError as error:
            raise self._failed(b"", error) from error

    def _apply_patches(self) -> None:
        """Last, because it cannot be undone."""
        for patch in self._patches:
            try:
                patch.apply(self._target.base_fd)
            except OSError as error:
                failure = disk_error(f"cannot correct {path_text(str(self._target.base), *patch.path)}", error)
                failure.hint = "the output is only partly written; run the same command again"
                raise failure from error

    # --- entries ----------------------------------------------------------------------------------------------------------

    def _claim(self, name: bytes, kind: int | None) -> bool:
        """Take over an earlier run's entry if it is of this kind, and otherwise remove it."""
        earlier = self._earlier[-1]
        if not earlier or mode_at(name, self._cwd) is None:
            return False
        listed = next((each for each in spellings(name) if each in earlier), None)  # HFS+ changes the Unicode form
        if listed is None:
            return False
        if stat.S_IFMT(earlier.pop(listed)) == kind:
            return True
        remove_at(name, self._cwd)
        return False

    def _drop_unclaimed(self) -> None:
        """What is left of an earlier run in this directory is unverified, so it must not reach the destination."""
        names = self._earlier.pop()
        if names and self._staging is not None and len(self._links) in self._incomplete:
            self._staging.set_aside(names, self._cwd)
        else:
            for name in names:
                remove_at(name, self._cwd)
        self._incomplete.discard(len(self._links))

    def _path_of(self, name: bytes) -> tuple[bytes, ...]:
        """From the base to an entry's place in the destination."""
        return (*self._directories[1:], name) if self._links else (self._target.name,)

    def _replaced(self, name: bytes) -> tuple[bytes, int] | None:
        """The name and directory of the destination's file that an entry will replace."""
        if self._links:
            directory_fd = None if self.screen.checker is None else self.screen.checker.directory_fd
        else:
            name, directory_fd = self._target.name, self._target.base_fd
        if not self._overwrite or directory_fd is None or not stat.S_ISREG(mode_at(name, directory_fd) or 0):
            return None
        return name, directory_fd

    def _start_file(self, name: bytes, event: OpenFile) -> None:
        self._file_name = name
        metadata = event.metadata
        replaced = self._replaced(name)
        if replaced is None or not (event.is_in_place or (not event.size and _is_empty(*replaced))):
            self._file = self._open_file(name, event.size, 0o666 if replaced is None else 0o600)
            self._hold(self._file.fd)
            if replaced is None or platforms.copy_access(replaced[0], self._file.fd, dir_fd=replaced[1]):
                if replaced is not None and metadata.mode is None:  # until it is complete, its owner must be able to resume it
                    metadata = metadata._replace(mode=stat.S_IMODE(os.fstat(self._file.fd).st_mode))
                self.restorer.opened(self._file.fd, metadata)
                return
            self._close_file()
            platforms.unlink(name, dir_fd=self._cwd)
        self._claim(name, None)
        store_fd = self._scratch.file_fd
        try:
            self._file = Patch(self._path_of(name), replaced[1], store_fd)
        except PermissionError as error:
            why = "no second copy fits" if event.is_in_place else "a new file could not keep its owner and group"
            raise _EntryError(error.errno, f"{why}, and it cannot be changed in place: {error.strerror}") from error
        self._patched = metadata

    def _open_file(self, name: bytes, size_bytes: int, mode: int) -> OutputFile:
        if self._claim(name, stat.S_IFREG):
            status = platforms.lstat(name, dir_fd=self._cwd)
            if status.st_nlink == 1:  # a get that was killed while it committed may have linked it into the destination
                with suppress(PermissionError):
                    fd = platforms.open(name, os.O_RDWR | platforms.O_NOFOLLOW, dir_fd=self._cwd)
                    return OutputFile(FileOps(), fd, size_bytes, status.st_size)
            platforms.unlink(name, dir_fd=self._cwd)
        with _creating():
            return OutputFile(FileOps(), platforms.open(name, _CREATE, mode, dir_fd=self._cwd), size_bytes)

    def _take_over_file(self, name: bytes, metadata: Metadata) -> None:
        """An earlier run has completed it, but the file that it replaces may have another owner or mode by now."""
        if not self._claim(name, stat.S_IFREG):  # an entry with another spelling has claimed it
            raise _EntryError(errno.EEXIST, _TAKEN)
        if (replaced := self._replaced(name)) is None:
            return
        fd = platforms.open(name, os.O_RDONLY | platforms.O_NOFOLLOW, dir_fd=self._cwd)
        try:
            is_alike = platforms.copy_access(replaced[0], fd, dir_fd=replaced[1])
            self.restorer.opened(fd, metadata)
            self.restorer.closing_file(fd)
        finally:
            os.close(fd)
        if not is_alike:
            platforms.unlink(name, dir_fd=self._cwd)
            raise _EntryError(errno.EPERM, "its owner has changed since the last run; run the same command again")

    def _finish_file(self, file: OutputFile | Patch) -> None:
        if isinstance(file, Patch):
            self._close_file()
            self._patches.append(file)
            self._is_present = not self._links
            self.restorer.stays(file.path, self._patched)
            return
        file.finish()
        metadata = self.restorer.closing_file(file.fd)
        if self._fsync:
            platforms.sync_file(file.fd)
        self._close_file()
        self.restorer.set_date(self._file_name, self._cwd, metadata)

    def _give_up_file(self, file: OutputFile | Patch) -> None:
        if isinstance(file, Patch):
            self._close_file()
            return
        self.restorer.closing_file(file.fd)
        self._close_file()
        if file.earlier_bytes and self._staging is not None:  # the network may have lost those bytes since
            self._staging.set_aside([self._file_name], self._cwd)
        else:
            platforms.unlink(self._file_name, dir_fd=self._cwd)

    def _hold(self, descriptor: int) -> None:
        if self._held < 0 and self._staging is None:
            self._held = hold(descriptor)

    def _close_file(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            os.close(file.fd)

    def _enter(self, name: bytes, metadata: Metadata) -> None:
        existing_fd = None if self.screen.checker is None else self.screen.checker.directory_fd
        is_earlier = self._claim(name, stat.S_IFDIR)
        if not is_earlier:
            # A merged root is never moved. It stands in for the directories that will keep others from its files.
            is_private = existing_fd is not None and not self._links and not platforms.IS_WINDOWS
            with _creating():
                platforms.mkdir(name, 0o700 if is_private else 0o777, dir_fd=self._cwd)
        self._move(platforms.open(name, OPEN_DIRECTORY, dir_fd=self._cwd))
        self._hold(self._cwd)
        self._earlier.append(dict(entries_of(self._cwd)) if is_earlier else {})
        self._links.append([])
        self._directories.append(name)
        if existing_fd is None:
            self.restorer.opened(self._cwd, metadata)
        else:
            platforms.copy_inheritance(existing_fd, self._cwd)
            self.restorer.opened_again(metadata)

    def _leave(self) -> None:
        self._drop_unclaimed()
        for link in self._links[-1]:
            try:
                self._make_link(link.name, link)
            except OSError as error:
                raise self._failed(link.name, error) from error
        self.restorer.closing_directory(self._cwd, self._directories[1:])
        self._links.pop()
        self._directories.pop()
        if self._fsync:
            platforms.sync_file(self._cwd)
        self._move(platforms.open("..", OPEN_DIRECTORY, dir_fd=self._cwd))

    def _symlink(self, name: bytes, link: Symlink) -> None:
        if self._links:
            self._links[-1].append(link)
        else:
            self._make_link(name, link)

    def _make_link(self, name: bytes, link: Symlink) -> None:
        platforms.symlink(link.target, name, dir_fd=self._cwd)
        self.restorer.set_date(name, self._cwd, link.metadata)

    def _move(self, fd: int) -> None:
        os.close(self._cwd)
        self._cwd = fd

    def _check_root(self, event: _Entry) -> None:
        if isinstance(event, OpenDirectory) and self._target.is_directory:
            self.screen.checker = ConflictChecker(self._target.base_fd, str(self._target.path), overwrite=self._overwrite)
        elif isinstance(event, OpenDirectory):
            self._target.check(stat.S_IFDIR, self._scratch, "")
        elif isinstance(event, Symlink):
            self._target.check(stat.S_IFLNK, self._scratch, self._scratch.why_not_link(event.target))
        elif isinstance(event, OpenFile) or event.is_staged:
            self._target.check(stat.S_IFREG, self._scratch, self._scratch.why_not_size(0 if self._is_range else event.size))

    def _failed(self, name: bytes, error: OSError) -> InputError | StorageError:
        if error.errno == errno.EEXIST and not self._links:
            return self._target.exists()
        path = "/".join(map(name_text, [*self._directories[1:], name]))
        failure = disk_error(
            f"cannot write {path} of {self._target.path}" if name else f"cannot write {self._target.path}", error
        )
        if error.errno == errno.EACCES and not self._overwrite and not os.fstat(self._target.base_fd).st_mode & stat.S_IWUSR:
            failure.hint = READ_ONLY_HINT
        if error.errno == errno.EFBIG and name:
            failure.hint = KEEP_GOING_HINT
        return failure


def _is_empty(name: bytes, directory_fd: int) -> bool:
    status = platforms.lstat(name, dir_fd=directory_fd)
    return not status.st_size and status.st_nlink == 1


def check_output(target: Path, *, overwrite: bool, into: bool = False) -> None:
    """Validate an output path before anything is fetched.

    Raises:
        InputError: nothing could be written to it.
    """
    if into or not takes_stream(target, overwrite=overwrite):
        with TreeWriter(target, overwrite=overwrite, into=into):
            pass
