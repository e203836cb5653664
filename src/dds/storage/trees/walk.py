"""One walk over a local source, which builds or measures its DAG. source.py says what becomes content.

Directories are walked relative to an open descriptor, one at a time, without recursion: neither depth nor path length nor the
number of open files limits the tree.
"""

from __future__ import annotations

import errno
import os
import shlex
import stat
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dds import platforms
from dds.content.block import Built, Output
from dds.content.builder import (
    DirectoryBuilder,
    PostOrder,
    SizeOnly,
    build_symlink,
    measure_directory,
    measure_fixed_file,
    needs_shards,
    needs_shards_by_names,
)
from dds.content.chunking import FIXED, make_chunker
from dds.content.expand import DIRECTORY_DEPTH_MAX
from dds.content.names import name_text
from dds.content.redirect_rules import RULES_BYTES_MAX, RULES_NAME
from dds.content.unixfs import NO_METADATA, SYMLINK_TARGET_BYTES_MAX, Metadata
from dds.platforms.mounts import is_mount_point
from dds.primitives.errors import DDSError, InputError, LimitError, SourceChangedError
from dds.primitives.text import printable
from dds.storage.homes.key_texts import SEARCHED_BYTES_MAX, has_key
from dds.storage.homes.keyfile import KEY_SUFFIX
from dds.storage.trees.caveats import HEADERS_FILE, Caveats, leaves_content
from dds.storage.trees.file_cache import PATH_BYTES_MAX, FileCache
from dds.storage.trees.file_reader import FileReader
from dds.storage.trees.file_runs import RUN_FILES_MIN, Run, singles
from dds.storage.trees.ignoring import Ignoring
from dds.storage.trees.large_file import LARGE_FILE_BYTES_MIN
from dds.storage.trees.markers import is_home, lacks_key_backup
from dds.storage.trees.named_path import kind_text, status_of
from dds.storage.trees.selecting import Selector, is_entrys_fault, reason_of, unreadable
from dds.storage.trees.source_types import BuiltTree, NotKept, SourceOptions
from dds.storage.trees.stopping import check_stopped
from dds.storage.trees.typed_patterns import as_meant
from dds.storage.trees.walk_frame import Frame

if TYPE_CHECKING:
    from dds.storage.trees.pattern_check import PatternUse

FOLLOWED_DEPTH_MAX: Final = 40  # symbolic links to directories on the way to one entry, as in the kernel's own limit
_KEY_SUFFIX: Final = KEY_SUFFIX.encode()
_ALL_MAY_READ: Final = stat.S_IRUSR | stat.S_IRGRP | stat.S_IROTH
_ANY_MAY_RUN: Final = stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH
_OPEN = os.O_RDONLY | platforms.O_NOWAIT  # not blocking: a pipe must not hang us before we can refuse it
_OPEN_DIRECTORY = _OPEN | platforms.O_DIRECTORY


class _Gone(Exception):
    """A listed entry no longer exists, or is now of another kind."""


class _Unreadable(_Gone):
    """A backup leaves out a listed entry. The argument says why."""


class _Skipped(_Gone):
    """A listed entry is left out on purpose, and that is noted."""


class Walk:
    """One run over one source. `SizeOnly` as output: nothing is hashed, and files of the fixed chunker are not read."""

    def __init__(
        self,
        path: Path,
        options: SourceOptions,
        out: Output,
        on_file: Callable[[bytes, int], None] | None = None,
        use: PatternUse | None = None,
        cache: FileCache | None = None,
    ) -> None:
        self._reader = FileReader(
            out, options.chunker, cache or FileCache(None), options.metadata_of, LARGE_FILE_BYTES_MIN, bool(options.failed)
        )
        self._real_path = b"" if cache is None else os.fsencode(os.path.realpath(path))
        self._path = path
        self._options = options
        self._out = out
        self._on_file = on_file
        self._caveats = Caveats(reads_ignore_files=options.reads_ignore_files)
        self._selector = Selector(
            options, Ignoring((*options.file_patterns, *as_meant(options.exclude, path))), self._caveats, use
        )
        self._measuring = isinstance(out, SizeOnly)
        self._may_change = options.may_change or self._measuring
        self._cwd = -1  # descriptor of the innermost frame's directory; -1 also if a backup can no longer open that
        self._above = b""  # the path from the root to the first frame
        self._is_emitting = False  # the current entry can no longer be left out
        self._frames: list[Frame] = []
        self._files = self._directories = self._symlinks = self._content_bytes = 0
        self._executables = 0
        self._looked_at: dict[bytes, os.stat_result] = {}  # the next files, until a run or `_read` takes them

    def run(self) -> BuiltTree:
        make_chunker(self._options.chunker)  # reject an invalid name before any work
        try:
            root = self._run_at(None, os.fsencode(self._path), stat.S_IFMT(status_of(self._path).st_mode))
        except _Gone:
            raise self._changed() from None
        finally:
            self._close_all()
        not_kept = NotKept(self._caveats.hidden.count, self._selector.ignored, self._executables, self._caveats)
        return BuiltTree(root, self._files, self._directories, self._symlinks, self._content_bytes, not_kept)

    def tsizes_here(self, directory_fd: int, frame: Frame, above: bytes, ignoring: Ignoring) -> list[tuple[bytes, int]]:
        """Measure the entries of a directory that another walk is about to read."""
        self._selector.ignoring, self._above = ignoring, above
        self._cwd = os.dup(directory_fd)
        self._frames = [frame]
        try:
            while (name := next(frame.todo, None)) is not None:
                with suppress(_Gone):
                    frame.built[name] = self._run_at(self._cwd, name, frame.entries[name])
        finally:
            self._close_all()
        return [(name, built.tsize) for name, built in frame.built.items()]

    def _run_at(self, directory_fd: int | None, name: bytes, mode: int) -> Built:
        """Build one entry and everything below it."""
        floor = len(self._frames)
        built = self._entry(directory_fd, name, mode)
        while len(self._frames) > floor:
            frame = self._frames[-1]
            below = next(frame.todo, None)
            if below is None:
                built = self._leave()
                if len(self._frames) > floor:
                    self._add(self._frames[-1], frame.name, built)
            else:
                self._visit(frame, below)
        assert built is not None
        return built

    def _visit(self, frame: Frame, name: bytes) -> None:
        try:
            if (leaf := self._entry(self._cwd, name, frame.entries[name])) is not None:
                self._add(frame, name, leaf)
        except _Gone as why:
            if isinstance(why, _Unreadable):
                self._caveats.unreadable[self._inside(name)] = str(why)
            elif not isinstance(why, _Skipped):
                if not self._may_change:
                    raise self._changed(name) from None
                self._caveats.vanished.append(self._inside(name))
            if frame.builder is not None:
                frame.builder.drop(name)

    def _exists(self) -> None:
        """The current entry will be stored."""
        self._is_emitting = True
        if self._frames:
            self._frames[-1].add_last()

    def _add(self, frame: Frame, name: bytes, built: Built) -> None:
        if frame.builder is None:
            frame.built[name] = built
        else:
            frame.last = name, built

    def _entry(self, directory_fd: int | None, name: bytes, mode: int) -> Built | None:
        """Build a file or link; enter a directory and return None."""
        check_stopped()
        self._is_emitting = False
        if directory_fd == -1:
            raise _Unreadable("its directory was moved or became unreadable during the backup")
        if stat.S_ISREG(mode):
            return self._file(directory_fd, name)
        if stat.S_ISLNK(mode):
            return self._symlink(directory_fd, name)
        if stat.S_ISDIR(mode):
            self._enter(directory_fd, name)
            return None
        raise InputError(
            f"{self._where(name)} is {kind_text(mode)}: only files, directories and symbolic links can be stored",
            hint=self._how_to_leave_out(name),
        )

    def _how_to_leave_out(self, name: bytes) -> str:
        """Empty for the root."""
        from dds.storage.trees.pattern_check import literal_pattern

        if not self._frames:
            return ""
        pattern = printable(shlex.quote(literal_pattern("/" + os.fsdecode(self._inside(name)))))
        return f"leave it out with --exclude {pattern}"

    # --- leaves -----------------------------------------------------------------------------------------------------------

    def _symlink(self, directory_fd: int | None, name: bytes) -> Built:
        try:
            target = platforms.readlink(name, dir_fd=directory_fd)
            status = platforms.lstat(name, dir_fd=directory_fd)
        except OSError as error:
            raise _Gone if error.errno in (errno.ENOENT, errno.EINVAL) else self._refused(name, error) from error
        if self._options.is_backup and not 0 < len(target) <= SYMLINK_TARGET_BYTES_MAX:
            raise _Unreadable(f"the link's target has {len(target):,} bytes")
        self._exists()
        self._symlinks += 1
        is_outside = leaves_content(self._inside(b""), target, has_hidden=self._options.hidden)
        if is_outside or not platforms.access(name, os.F_OK, dir_fd=directory_fd):
            self._caveats.broken_links.add(self._inside(name))
        return build_symlink(self._out, target, self._metadata(status))

    def _file(self, directory_fd: int | None, name: bytes) -> Built:
        path = self._frames[-1].path + name if self._frames else self._real_path
        try:
            built, status = self._read(directory_fd, name, path)
        except OSError as error:
            raise self._refused(name, error) from error
        self._files += 1
        self._executables += bool(status.st_mode & _ANY_MAY_RUN) and not self._options.keeps_executables
        self._content_bytes += built.filesize
        if self._on_file is not None:
            self._on_file(name if self._frames else os.path.basename(name), built.filesize)
        return built

    def _read(self, directory_fd: int | None, name: bytes, path: bytes) -> tuple[Built, os.stat_result]:
        is_special = self._is_special(name)
        may_skip = self._measuring or not self._frames or self._frames[-1].is_cached
        known = self._looked_at.pop(name, None)
        status = (known or _readable_status(directory_fd, name)) if may_skip and not is_special else None
        if status is not None and (built := self._reader.without_reading(path, status, self._exists)):
            return built, status
        fd = self._open(directory_fd, name)
        try:
            status = os.fstat(fd)
            if not stat.S_ISREG(status.st_mode):
                raise _Gone
            if is_inspected := is_special or not self._frames:
                self._inspect(fd, name, status.st_size)
            if may_skip and (built := self._reader.without_reading(path, status, self._exists, fd)):
                return built, status
            if not is_inspected:  # the size is known without opening a file, so only now is the search cheap
                self._inspect(fd, name, status.st_size)
            if (limit := self._options.file_bytes_max) is not None and status.st_size > limit:
                raise LimitError(f"{self._where(name)} has more than {limit} bytes")
            built, is_intact = self._reader.read(
                fd, status, path, lambda: self._where(name), self._exists, waits=bool(self._frames)
            )
        finally:
            with suppress(OSError):  # a network file system reports its failure here too
                os.close(fd)
        if not is_intact:
            if not (self._may_change and self._frames):  # a lone torn file is not worth storing
                raise self._changed(name)
            self._caveats.changed.append(self._inside(name))
        return built, status

    def _file_status(self, name: bytes) -> os.stat_result | None:
        is_file = self._frames[-1].entries[name] == stat.S_IFREG
        status = _readable_status(self._cwd, name) if is_file and not self._is_special(name) else None
        if status is not None:
            self._looked_at[name] = status
        return status

    def _take_run(self, run: Run) -> bool:
        """Add these files to the innermost directory, unless one of them must be read."""
        check_stopped()
        frame, out, options = self._frames[-1], self._out, self._options
        sizes = [each.st_size for each in run.statuses]
        if not isinstance(out, PostOrder):
            for name, size_bytes, status in zip(run.names, sizes, run.statuses, strict=True):
                frame.built[name] = measure_fixed_file(out, size_bytes, options.metadata_of(status))
        elif not frame.add_run(out, self._reader.cache, run, options):
            return False
        for name in run.names:
            del self._looked_at[name]
        self._files += len(sizes)
        self._content_bytes += sum(sizes)
        if not options.keeps_executables:
            self._executables += sum(bool(each.st_mode & _ANY_MAY_RUN) for each in run.statuses)
        if self._on_file is not None:
            for name, size_bytes in zip(run.names, sizes, strict=True):
                self._on_file(name, size_bytes)
        return True

    def _is_special(self, name: bytes) -> bool:
        """Whether such a file is inspected in every walk. A backup is never published."""
        if self._options.is_backup:
            return False
        may_be_key = name.startswith(b".env") or name.lower().find(_KEY_SUFFIX) >= 0  # `in` is slow for bytes
        return may_be_key or name in (RULES_NAME, HEADERS_FILE)

    def _inspect(self, fd: int, name: bytes, size_bytes: int) -> None:
        if self._options.is_backup:
            return
        is_small = 0 < size_bytes <= SEARCHED_BYTES_MAX
        if is_small and has_key(os.path.basename(os.fsdecode(name)), platforms.pread(fd, size_bytes, 0)):
            raise InputError(
                f"{self._where(name)} is a private key, or contains one: anyone who reads it gains control of its account",
                hint=", or ".join(filter(None, (self._how_to_leave_out(name), "store it privately with: dds backup"))),
            )
        if name in (RULES_NAME, HEADERS_FILE) and len(self._frames) == 1:
            self._caveats.check_site_rules(name, platforms.pread(fd, RULES_BYTES_MAX + 1, 0))

    # --- directories ------------------------------------------------------------------------------------------------------

    def _enter(self, directory_fd: int | None, name: bytes) -> None:
        if len(self._frames) > DIRECTORY_DEPTH_MAX:
            raise self._unstorable(name, f"is nested deeper than {DIRECTORY_DEPTH_MAX} directories")
        try:
            fd, before, entries, return_fd = self._open_directory(directory_fd, name)
        except _Unreadable:
            if self._options.one_file_system and is_mount_point(os.fsdecode(self._whole(name))):  # such as a dead one
                self._caveats.mounts.add(self._inside(name + b"/"))
                raise _Skipped from None
            raise
        try:
            self._exists()
        except BaseException:
            os.close(fd)
            raise
        if self._cwd >= 0 and return_fd is None:
            os.close(self._cwd)
        self._cwd = fd
        frame = Frame(name, before, entries, return_fd)
        frame.path = (self._frames[-1].path + name if self._frames else self._real_path)[: PATH_BYTES_MAX + 1] + b"/"
        self._frames.append(frame)
        self._directories += 1
        if not self._measuring:
            frame.is_cached = self._reader.cache.knows(frame.path)
            frame.builder = DirectoryBuilder(
                self._out, entries, sharded=self._is_sharded(frame), metadata=self._metadata(before)
            )
            frame.todo = iter(list(frame.builder.order))
        if len(entries) >= RUN_FILES_MIN and (self._options.chunker == FIXED if self._measuring else frame.is_cached):
            is_sharded = frame.builder is not None and frame.builder.is_sharded
            frame.todo = singles(
                list(frame.todo), self._options.chunker, self._file_status, self._take_run, is_sharded=is_sharded
            )

    def _open_directory(
        self, directory_fd: int | None, name: bytes
    ) -> tuple[int, os.stat_result, dict[bytes, int], int | None]:
        """Return its descriptor, status and entries, and the way back. Nothing is emitted, so it can still be left out."""
        fd = self._open(directory_fd, name, platforms.O_DIRECTORY)
        try:
            before = os.fstat(fd)
            if self._may_leave_out() and not platforms.access(name, os.X_OK, dir_fd=directory_fd):
                raise _Unreadable("permission denied")  # its names can be listed, but nothing in it can be opened
            if self._options.skips_machinery and self._frames and is_home(fd):
                self._caveats.homes.add(self._inside(name + b"/"))
                if lacks_key_backup(fd):
                    self._caveats.only_keys.add(self._inside(name + b"/"))
                raise _Skipped
            return_fd = self._way_back(directory_fd, name, before)
            return fd, before, self._list(fd, name, before), return_fd
        except BaseException as error:
            os.close(fd)
            if isinstance(error, OSError):
                raise self._refused(name, error) from error
            raise

    def _list(self, fd: int, name: bytes, status: os.stat_result) -> dict[bytes, int]:
        inside = self._inside(name + b"/")
        is_mount = self._options.one_file_system and bool(self._frames) and status.st_dev != self._frames[-1].before.st_dev
        if is_mount:
            self._caveats.mounts.add(inside)
        return self._selector.enter(fd, name, inside, self._whole(name), is_skipped=is_mount)

    def _way_back(self, directory_fd: int | None, name: bytes, entered: os.stat_result) -> int | None:
        """The parent's descriptor when the entry is a symbolic link that is being followed, None when ".." will do."""
        if directory_fd is None or not self._options.follow_symlinks:
            return None
        if not stat.S_ISLNK(platforms.lstat(name, dir_fd=directory_fd).st_mode):
            return None
        here = (entered.st_dev, entered.st_ino)
        if any((frame.before.st_dev, frame.before.st_ino) == here for frame in self._frames):
            raise self._unstorable(name, "is a symbolic link to one of its parent directories and cannot be followed")
        if sum(frame.return_fd is not None for frame in self._frames) >= FOLLOWED_DEPTH_MAX:
            raise self._unstorable(name, f"is behind more than {FOLLOWED_DEPTH_MAX} levels of symbolic links")
        return self._cwd

    def _is_sharded(self, frame: Frame) -> bool:
        """Decide on sharding before the entries are read, because it fixes their order. In the narrow band where it depends on
        their sizes, measure them first.
        """
        decided = needs_shards_by_names(frame.entries, self._metadata(frame.before))
        if decided is not None:
            return decided
        ahead = Walk(self._path, self._options, SizeOnly())
        here = Frame(frame.name, frame.before, frame.entries, None)
        sizes = ahead.tsizes_here(self._cwd, here, self._inside(b""), self._selector.ignoring.copy())
        return needs_shards(sizes, self._metadata(frame.before))

    def _leave(self) -> Built:
        frame = self._frames[-1]
        if self._has_changed(frame):
            if not self._may_change:
                raise SourceChangedError(f"the directory {self._where()} changed while it was read", path=self._where())
            self._caveats.outdated.add(self._inside(b"") or b"./")
        frame.add_last()
        if frame.builder is None:
            built = measure_directory(self._out, frame.built, self._metadata(frame.before))
        else:
            try:
                built = frame.builder.finish()
            except SourceChangedError as error:  # the next walk decides on sharding without the unreadable entries
                self._options.failed.update(self._caveats.unreadable)
                raise SourceChangedError(f"{self._where()}: {error.message}", path=self._where()) from None
        self._frames.pop()
        self._selector.leave()
        self._go_back(frame)
        return built

    def _has_changed(self, frame: Frame) -> bool:
        try:
            return _state(frame.before) != _state(os.fstat(self._cwd))
        except OSError:  # its file system has failed
            return True

    def _go_back(self, frame: Frame) -> None:
        if not self._frames:
            return
        here = self._cwd
        if frame.return_fd is None:
            self._cwd = _open_same("..", here, self._frames[-1].before)
        else:
            self._cwd = frame.return_fd
        if here >= 0:
            os.close(here)
        if self._cwd < 0 and not self._options.is_backup:
            raise SourceChangedError(f"the directory {self._where(frame.name)} was moved while it was read")
        if self._cwd < 0:  # come down from the root again
            self._cwd = _open_same(os.fsencode(self._path) + b"/" + self._above, None, self._frames[0].before)
            for each in self._frames[1:]:
                if (above := self._cwd) >= 0:
                    self._cwd = _open_same(each.name, above, each.before)
                    os.close(above)

    # --- shared -----------------------------------------------------------------------------------------------------------

    def _open(self, directory_fd: int | None, name: bytes, flags: int = 0) -> int:
        nofollow = 0 if self._options.follow_symlinks or directory_fd is None else platforms.O_NOFOLLOW
        try:
            return platforms.open(name, _OPEN | nofollow | flags, dir_fd=directory_fd)
        except OSError as error:
            if error.errno in (errno.ELOOP, errno.ENOENT, errno.ENOTDIR) and directory_fd is not None:
                raise _Gone from error
            raise self._refused(name, error) from error

    def _may_leave_out(self) -> bool:
        """Never the root."""
        return self._options.is_backup and bool(self._frames)

    def _inside(self, name: bytes) -> bytes:
        """The path from the root to `name` in the innermost directory. Before the root is entered, `name` starts with it."""
        if not self._frames:
            return os.path.basename(name)
        return self._above + b"/".join([*(frame.name for frame in self._frames[1:]), name])

    def _where(self, name: bytes | None = None) -> str:
        return name_text(self._whole(name))

    def _whole(self, name: bytes | None = None) -> bytes:
        """The path of an entry of the innermost directory, as the user would write it."""
        parts = [os.fsencode(self._path), *(frame.name for frame in self._frames[1:])]
        if name is not None and self._frames:
            parts.append(name)
        return os.path.join(*parts)

    def _metadata(self, status: os.stat_result) -> Metadata:
        return self._options.metadata_of(status) or NO_METADATA

    def _changed(self, name: bytes | None = None) -> DDSError:
        return SourceChangedError(f"{self._where(name)} changed while it was read", path=self._where(name))

    def _refused(self, name: bytes, error: OSError) -> Exception:
        if not (self._may_leave_out() and is_entrys_fault(error)):
            return unreadable(self._whole(name), error)
        if self._measuring or not self._is_emitting:
            return _Unreadable(reason_of(error))
        self._options.failed[self._inside(name)] = reason_of(error)  # blocks that were passed on cannot be taken back
        return SourceChangedError(unreadable(self._whole(name), error).message, path=self._where(name))

    def _unstorable(self, name: bytes, what: str) -> Exception:
        return _Unreadable(f"it {what}") if self._may_leave_out() else InputError(f"{self._where(name)} {what}")

    def _close_all(self) -> None:
        for frame in self._frames:
            if frame.return_fd is not None:
                os.close(frame.return_fd)
        if self._cwd >= 0:
            os.close(self._cwd)
        self._frames, self._cwd = [], -1


class Listing(Walk):
    """Visits directories only."""

    def _list(self, fd: int, name: bytes, status: os.stat_result) -> dict[bytes, int]:
        return {each: mode for each, mode in super()._list(fd, name, status).items() if stat.S_ISDIR(mode)}


def _open_same(name: str | bytes, directory_fd: int | None, status: os.stat_result) -> int:
    """Open the directory that had this status. Returns -1 if it has moved, or cannot be opened."""
    fd = -1
    with suppress(OSError):
        fd = platforms.open(name, _OPEN_DIRECTORY, dir_fd=directory_fd)
        if os.path.samestat(os.fstat(fd), status):
            return fd
    if fd >= 0:
        os.close(fd)
    return -1


def _readable_status(directory_fd: int | None, name: bytes) -> os.stat_result | None:
    """The status of a readable regular file in a directory. Windows tells a change time only for an open file."""
    if platforms.IS_WINDOWS or directory_fd is None:
        return None
    try:
        status = platforms.lstat(name, dir_fd=directory_fd)
    except OSError:  # opening it tells why
        return None
    if not stat.S_ISREG(status.st_mode):
        return None
    is_readable = status.st_mode & _ALL_MAY_READ == _ALL_MAY_READ or platforms.access(name, os.R_OK, dir_fd=directory_fd)
    return status if is_readable else None


def _state(status: os.stat_result) -> tuple[int, ...]:
    """Return the metadata that changes when a directory does."""
    return (status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns)
