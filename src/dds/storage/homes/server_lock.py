"""Tells whether an S3 server that writes is running in a home. The lock is on the directory of its access keys."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from dds import platforms
from dds.storage.disk.fileops import close_locked, disk_errors
from dds.storage.homes.home import Home, private_directory

KEYS_DIRECTORY: Final = "s3-keys"
PAGE_KEY_FILE: Final = "gateway.key"  # the gateway's credential, for its own page


def is_served(home: Home) -> bool:
    with server_lock(home, shared=False) as is_free:
        return not is_free


@contextmanager
def server_lock(home: Home, *, shared: bool) -> Iterator[bool]:
    """Servers share it, and wait for it. Yields whether it was taken."""
    directory = home.root / KEYS_DIRECTORY
    with disk_errors(f"opening {directory}"):
        fd = platforms.open(private_directory(directory), os.O_RDONLY)
    try:
        try:
            platforms.lock(fd, shared=shared, wait=shared)
        except OSError:
            is_locked = False
        else:
            is_locked = True
        yield is_locked
    finally:
        close_locked(fd)
