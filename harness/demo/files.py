"""Selects the files that the demonstration stores, and checks that they come back byte for byte."""

from __future__ import annotations

import os
import shutil
import sysconfig
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from dds.primitives.errors import InputError
from harness.demo.stage import claim

PIECE_BYTES: Final = 1 << 20
LEFT_OUT: Final = ("site-packages", "dist-packages", "__pycache__", "test", "tests", "config-*")  # the last is for C programs


def checked(path: Path) -> Path:
    """
    Raises:
        InputError: there is nothing at `path`.
    """
    if not path.exists():
        raise InputError(f"no such directory: {path}", hint="make demo DIR=path")
    return path.resolve()


def copy_standard_library(target: Path) -> Path:
    """This Python's library sources, as they are installed."""
    shutil.copytree(sysconfig.get_path("stdlib"), target, symlinks=True, ignore=shutil.ignore_patterns(*LEFT_OUT))
    return target


def entries(root: Path) -> Iterator[Path]:
    """List the relative paths below `root` that a put includes. A file lists only itself."""
    if not root.is_dir():
        yield Path()
    for directory, names, files in os.walk(root):
        names[:] = [name for name in names if not name.startswith(".")]
        for name in (*names, *files):
            if not name.startswith("."):
                yield (Path(directory) / name).relative_to(root)


def compare(source: Path, target: Path) -> int:
    """Compare two trees: the same names, kinds, links and bytes.

    Returns:
        how many files were compared.

    Raises:
        ClaimFailed: naming the first difference.
    """
    wanted, found = set(entries(source)), set(entries(target))
    claim(wanted == found, f"{len(wanted ^ found)} names differ, for example {next(iter(wanted ^ found), None)}")
    files = 0
    for path in sorted(wanted):
        ours, theirs = source / path, target / path
        if ours.is_symlink():
            claim(theirs.is_symlink() and ours.readlink() == theirs.readlink(), f"the link {path} differs")
        elif ours.is_dir():
            claim(theirs.is_dir() and not theirs.is_symlink(), f"{path} is not a directory")
        else:
            claim(same_bytes(ours, theirs), f"{path} differs")
            files += 1
    return files


def same_bytes(ours: Path, theirs: Path) -> bool:
    with ours.open("rb") as left, theirs.open("rb") as right:
        while True:
            piece = left.read(PIECE_BYTES)
            if piece != right.read(PIECE_BYTES):
                return False
            if not piece:
                return True


def largest_file(root: Path) -> Path:
    """
    Raises:
        InputError: there is no file.
    """
    files = [root / path for path in entries(root) if (root / path).is_file() and not (root / path).is_symlink()]
    if not files:
        raise InputError(f"there is no file in {root}")
    return max(files, key=lambda path: path.stat().st_size)
