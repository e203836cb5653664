"""Temporary directories in memory, where syncs cost nothing. What survives a kill is in the page cache, on a disk or not."""

import copy
import os
import re
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, suppress
from pathlib import Path

import psutil
import pytest

MEMORY = Path("/dev/shm")
ROOM_BYTES_MIN = 8 << 30  # a container's has 64 MiB
ABANDONED_S = 3600  # a process of another container may own it, whose ID means nothing here


def has_room() -> bool:
    """Some tests run programs, or load libraries, from their directories."""
    if not os.access(MEMORY, os.W_OK) or os.statvfs(MEMORY).f_flag & os.ST_NOEXEC:
        return False
    return min(shutil.disk_usage(MEMORY).free, psutil.virtual_memory().available) > ROOM_BYTES_MIN


def fast_directory(fallback: Path) -> AbstractContextManager[str]:
    place = MEMORY if has_room() else fallback
    return tempfile.TemporaryDirectory(dir=place, prefix=f"dds-t{os.getpid()}-", ignore_cleanup_errors=True)


def remove_abandoned() -> None:
    """What a killed run has left would take memory until the machine restarts."""
    for path in MEMORY.glob("dds-t*"):
        with suppress(OSError):
            owner = re.fullmatch(r"dds-t(\d+)-\w+", path.name)
            if owner and not psutil.pid_exists(int(owner[1])) and path.stat().st_mtime < time.time() - ABANDONED_S:
                shutil.rmtree(path)


def factory_in_memory(on_disk: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[pytest.TempPathFactory]:
    """A module's `tmp_path_factory`, and with that its `tmp_path`. After a failure, the files are kept on the disk."""
    if not has_room():
        yield on_disk
        return
    failed_before = request.session.testsfailed
    with fast_directory(on_disk.getbasetemp()) as name:
        factory = copy.copy(on_disk)
        factory._basetemp = Path(name).resolve()
        yield factory
        if request.session.testsfailed > failed_before:
            with suppress(shutil.Error):  # sockets are left out
                shutil.copytree(name, on_disk.getbasetemp() / Path(name).name, symlinks=True)
