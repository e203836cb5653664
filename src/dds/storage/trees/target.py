"""The path that a get was given: where the root of its output goes, whether it may, and the move that puts it there.

sink.py writes that output, and overlay.py merges a directory into another. Source: docs/manual/storing.md.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from dds import platforms
from dds.primitives.errors import InputError, StorageError
from dds.storage.trees.named_path import check_local_name, followed
from dds.storage.trees.overlay import (
    FORCE_HINT,
    OPEN_DIRECTORY,
    DirectoryCursor,
    Overlay,
    appear,
    check_place,
    mode_at,
    path_text,
    sync_replacement,
)
from dds.storage.trees.scratch import Scratch


class Target:
    """The arguments and errors are those of `TreeWriter`. Methods also raise OSError. The caller closes `base_fd`."""

    def __init__(self, path: Path, name: str, *, overwrite: bool, fsync: bool, into: bool) -> None:
        self.path = followed(path)
        self.is_directory = self.path.is_dir()
        self.base = self.path if self.is_directory else self.path.parent  # the existing directory that gets new entries
        self.base_fd = -1
        self._own_name = platforms.fsencode(name)
        self.name = self._own_name if self.is_directory else os.fsencode(self.path.name)  # of the root in the base
        self.is_old_needed = False  # a merge has failed, and could not put back what it had replaced
        self._was_link = path.is_symlink()
        self._is_new_directory = into and not self.is_directory
        self._is_wrapped = False  # a file or link, in a directory that is made for it
        self._overwrite = overwrite
        self._fsync = fsync
        if self._is_new_directory and os.path.lexists(self.path):
            raise InputError(f"{self.path} is not a directory", hint="remove the trailing slash to write a file")
        if not overwrite and not self.is_directory and os.path.lexists(self.path):
            raise self.exists()

    def open(self) -> None:
        try:
            self.base_fd = platforms.open(self.base, OPEN_DIRECTORY & ~platforms.O_NOFOLLOW)
        except FileNotFoundError:
            raise InputError(f"no such directory: {self.base}") from None
        except OSError as error:
            raise InputError(f"cannot write to {self.base}: {error.strerror}") from error

    def check(self, mode: int, scratch: Scratch, why_not: str) -> None:
        """Check a root that is not merged, before its bytes are fetched. `why_not`: a reason against its size or kind."""
        if self._is_new_directory and not stat.S_ISDIR(mode):
            check_local_name(self._own_name)
            self._is_wrapped = True
            mode = stat.S_IFDIR
        if not self.name:
            raise InputError(f"{self.path} is a directory, but the content is not", hint="give the path of a file inside it")
        check_local_name(self.name)
        if self._was_link and not self.is_directory and stat.S_ISLNK(mode):
            raise InputError(
                f"cannot replace the target of a link with a symbolic link: {self.path}", hint="remove the link first"
            )
        where = str(self.path / platforms.fsdecode(self._own_name) if self.is_directory or self._is_wrapped else self.path)
        if why_not := why_not or scratch.why_not_name(self._own_name if self._is_wrapped else self.name):
            raise StorageError(f"cannot write {where}: {why_not}", hint="choose another name or disk with -o", path=where)
        if self.is_directory and mode_at(self.name, self.base_fd) is not None:
            with closing(DirectoryCursor(self.base_fd)) as cursor:
                cursor.check_spelling(self.name, where)
        self._check_place(self.base, self.name, self.base_fd, mode)

    def _check_place(self, directory: Path, name: bytes, directory_fd: int, mode: int) -> None:
        check_place(path_text(str(directory), name), mode_at(name, directory_fd), mode, overwrite=self._overwrite)

    def settle(self, made: bytes, directory_fd: int, old: Path) -> None:
        """Move the root into place in one step. What another writer has put there meanwhile is treated as if it had been there
        from the start: a directory is merged into, and a file is replaced only with `overwrite`. `old`: as for `merge`.
        """
        is_directory = stat.S_ISDIR(platforms.lstat(made, dir_fd=directory_fd).st_mode)
        if self._is_wrapped:
            self._settle_wrapped(made, directory_fd)
        elif not is_directory:
            self._move_file(made, directory_fd, self.base, self.name, self.base_fd)
        elif not appear(made, directory_fd, self.name, self.base_fd):
            with self._root_directory() as root_fd:
                self.merge(made, directory_fd, old, root_fd)

    def _move_file(self, made: bytes, made_fd: int, directory: Path, name: bytes, directory_fd: int) -> None:
        if not appear(made, made_fd, name, directory_fd):
            self._check_place(directory, name, directory_fd, platforms.lstat(made, dir_fd=made_fd).st_mode)
            sync_replacement(made, made_fd)
            platforms.replace(made, name, src_dir_fd=made_fd, dst_dir_fd=directory_fd)

    @contextmanager
    def _root_directory(self) -> Iterator[int]:
        self._check_place(self.base, self.name, self.base_fd, stat.S_IFDIR)
        fd = platforms.open(self.name, OPEN_DIRECTORY, dir_fd=self.base_fd)
        try:
            yield fd
        finally:
            os.close(fd)

    def _settle_wrapped(self, made: bytes, directory_fd: int) -> None:
        with ExitStack() as undo:
            with suppress(FileExistsError):
                platforms.mkdir(self.name, dir_fd=self.base_fd)
                undo.callback(self._remove_empty_root)
            with self._root_directory() as root_fd:
                self._move_file(made, directory_fd, self.path, self._own_name, root_fd)
                if self._fsync:
                    platforms.sync_file(root_fd)
            undo.pop_all()

    def _remove_empty_root(self) -> None:
        with suppress(OSError):  # another writer has filled it
            platforms.rmdir(self.name, dir_fd=self.base_fd)

    def merge(self, made: bytes, directory_fd: int, old: Path, target_fd: int) -> None:
        """Move the root's entries into the target. `old`: an unused path in the base, for those that they replace."""
        platforms.mkdir(old.name, 0o700, dir_fd=self.base_fd)
        tree_fd = platforms.open(made, OPEN_DIRECTORY, dir_fd=directory_fd)
        old_fd = platforms.open(old.name, OPEN_DIRECTORY, dir_fd=self.base_fd)
        overlay = Overlay(tree_fd, target_fd, old_fd, str(self.path), overwrite=self._overwrite, fsync=self._fsync)
        try:
            overlay.run()
        except (OSError, InputError) as error:
            if overlay.is_undone:
                raise
            raise StorageError(
                f"{self.path} is only partly written: {error}", hint=f"the replaced files are in {old}"
            ) from error
        finally:
            self.is_old_needed = not overlay.is_undone
            os.close(tree_fd)
            os.close(old_fd)

    def exists(self) -> InputError:
        return InputError(f"{self.path} already exists", hint=FORCE_HINT)
