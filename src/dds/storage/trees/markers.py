"""Recognizes the directories that private content skips, by the contents of a file in them. A name alone never suffices.

Functions take an open directory. What cannot be read marks nothing, so the directory is stored.
Source: docs/manual/backups.md, "What is stored"; the Cache Directory Tagging Specification.
"""

from __future__ import annotations

import os
import re
import stat
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from dds import platforms
from dds.primitives.encoding import decode_list
from dds.primitives.errors import DDSError
from dds.primitives.units import KIB
from dds.storage.disk.config_file import parse_config
from dds.storage.homes.home import BACKED_UP_NAME, WORKING_KEY_NAME, ClientConfig, NodeConfig

HEAD_BYTES: Final = 64 * KIB  # of a marker
CACHE_TAG: Final = b"CACHEDIR.TAG"
STORE_ENTRIES: Final = re.compile(rb"packs|frags|quarantine|disks|LOCK|FORMAT|index\.db.*|announce\.(sqlite|state).*")
_CACHE_SIGNATURE: Final = b"Signature: 8a477f597d28d172789f06886806bc55"


def is_cache(directory_fd: int) -> bool:
    return _head(directory_fd, CACHE_TAG).startswith(_CACHE_SIGNATURE)


def is_store(directory_fd: int) -> bool:
    """Whether a node keeps fragments here. The directory may be a disk's root, so only STORE_ENTRIES are the node's."""
    return _head(directory_fd, b"FORMAT").startswith(b"dds fragment store, format ")


def is_home(directory_fd: int) -> bool:
    """Whether all of it belongs to DDS: a user's or a node's home (storage/homes/home.py), or a store's further disk."""
    has = partial(platforms.access, mode=os.F_OK, dir_fd=directory_fd)
    if has(b"identity.key") and _is_config(_head(directory_fd, b"config.toml"), ClientConfig, is_used=has(b"catalog.sqlite")):
        return True
    if has(b"node.key") and _is_config(_head(directory_fd, b"node.toml"), NodeConfig, is_used=has(b"store.id")):
        return True
    return re.fullmatch(rb"dds-store-[0-9a-f]+-disk-\d+", _head(directory_fd, b"DISK")) is not None


def lacks_key_backup(home_fd: int) -> bool:
    has = partial(platforms.access, mode=os.F_OK, dir_fd=home_fd)
    return has(b"identity.key") and not any(has(each.encode()) for each in (WORKING_KEY_NAME, BACKED_UP_NAME))


def _is_config(raw: bytes, kind: type[ClientConfig | NodeConfig], *, is_used: bool) -> bool:
    """Other programs have files of these names. That of a home in use may be from another release, with unknown keys."""
    text = decode_list(raw)
    if is_used:
        return re.search(r"(?m)^\s*network\s*=", text) is not None
    try:
        parse_config(Path(), text, kind)
    except DDSError:
        return False
    return True


def _head(directory_fd: int, name: bytes) -> bytes:
    with suppress(OSError):
        if stat.S_ISREG(platforms.lstat(name, dir_fd=directory_fd).st_mode):  # a device is never opened
            fd = platforms.open(name, os.O_RDONLY | platforms.O_NOWAIT, dir_fd=directory_fd)
            try:
                return os.read(fd, HEAD_BYTES)
            finally:
                os.close(fd)
    return b""
