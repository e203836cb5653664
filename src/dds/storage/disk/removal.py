"""Removes a file or a tree of any depth, without following symbolic links.

`shutil.rmtree` recurses and holds a descriptor for each level, so a tree of a thousand levels defeats it; this walks with one.
Another process may remove the same tree at the same time.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path

from dds import platforms

_DIRECTORY = os.O_RDONLY | platforms.O_DIRECTORY | platforms.O_NOFOLLOW


def remove(path: Path) -> bool:
    """Remove `path` if it exists, and return whether it is gone. Disk errors are not raised, because this is cleanup."""
    try:
        remove_at(path, None)
    except FileNotFoundError:
        return not os.path.lexists(path)
    except OSError:
        return False
    return True


def remove_at(name: Path | bytes, directory_fd: int | None) -> None:
    """Remove an entry of an open directory. Raises OSError."""
    if stat.S_ISDIR(platforms.lstat(name, dir_fd=directory_fd).st_mode):
        _empty(platforms.open(name, _DIRECTORY, dir_fd=directory_fd))
        platforms.rmdir(name, dir_fd=directory_fd)
    else:
        platforms.unlink(name, dir_fd=directory_fd)


def _empty(cwd: int) -> None:
    """Closes `cwd`."""
    try:
        levels = [_unlink_files(cwd)]
        names: list[str] = []
        while levels:
            if levels[-1]:
                name = levels[-1].pop()
                with suppress(FileNotFoundError):
                    cwd = _move(cwd, name)
                    names.append(name)
                    levels.append(_unlink_files(cwd))
                continue
            levels.pop()
            if levels:
                cwd = _move(cwd, "..")
                with suppress(FileNotFoundError):
                    platforms.rmdir(names.pop(), dir_fd=cwd)
    finally:
        os.close(cwd)


def _unlink_files(cwd: int) -> list[str]:
    """Unlink everything but directories, and return the directories."""
    entries: list[tuple[str, bool]] = []
    with platforms.scandir(cwd) as listing:
        for entry in listing:
            with suppress(FileNotFoundError):
                entries.append((entry.name, stat.S_ISDIR(platforms.entry_mode(entry))))
    for name, is_directory in entries:
        if not is_directory:
            with suppress(FileNotFoundError):
                platforms.unlink(name, dir_fd=cwd)
    return [name for name, is_directory in entries if is_directory]


def _move(cwd: int, name: str) -> int:
    """Open `name` relative to `cwd` and close the latter."""
    fd = platforms.open(name, _DIRECTORY, dir_fd=cwd)
    os.close(cwd)
    return fd
