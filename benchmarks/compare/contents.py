"""Random test data, and the check that it was read back unchanged."""

from __future__ import annotations

import filecmp
import os
from pathlib import Path
from typing import Final

from benchmarks.compare.results import Invalid

PIECE_BYTES: Final = 2**24


def random_file(path: Path, size: int) -> Path:
    with path.open("wb") as file:
        for at in range(0, size, PIECE_BYTES):
            file.write(os.urandom(min(PIECE_BYTES, size - at)))
        if size > PIECE_BYTES:
            os.fsync(file.fileno())  # or the system under test would wait for it at its first sync
    return path


def random_directory(path: Path, files: int, size: int) -> Path:
    path.mkdir()
    for number in range(files):
        random_file(path / f"{number:04}", size)
    return path


def size_of(path: Path) -> int:
    return sum(map(size_of, path.iterdir())) if path.is_dir() else path.stat().st_size


def require_same(source: Path, copy: Path) -> None:
    if source.is_dir() and copy.is_dir() and set(os.listdir(source)) == set(os.listdir(copy)):
        for file in source.iterdir():
            require_same(file, copy / file.name)
    elif not (copy.is_file() and filecmp.cmp(source, copy, shallow=False)):
        raise Invalid(f"{copy} is not what was put")
