"""Ties a storing node to its store, so that an unmounted or swapped disk is not mistaken for it.

A store is named by the random salt in its FORMAT file. The node records it in `store.id`, beside its key and so outside the
store's disk. Source: docs/spec/fragment-store.md, "Identity".
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from dds.primitives.errors import ConfigError
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.fragments._disks import abandon_missing, require_disks
from dds.storage.fragments.store_home import read_salt
from dds.storage.homes.home import NodeHome

FILE_NAME: Final = "store.id"
ANY_STORE: Final = "any"
HINT: Final = (
    "mount the disk and restart the node. If the data is permanently lost, run: dds node lost --rebuild (or --report to give "
    "it up)"
)
_LEFT_BY_EARLIER_RUNS: Final = ("announce.sqlite", "announce.state")  # older releases made these after their store


def check_store(files: NodeHome) -> None:
    """Check that the directory holds this node's store, without creating anything.

    Raises:
        ConfigError: the node has had a store, and its directory now holds none or another.
        StorageError: the disk failed.
    """
    with disk_errors(f"identifying the store {files.store_dir}"):
        noted = _noted(files)
        if noted == ANY_STORE:
            return
        salt = read_salt(files.store_dir)
    if salt is None and (noted is not None or any((files.root / name).exists() for name in _LEFT_BY_EARLIER_RUNS)):
        raise ConfigError(f"this node's store is not at {files.store_dir}: is its disk mounted?", hint=HINT)
    if salt is not None and noted not in (None, salt.hex()):
        raise ConfigError(
            f"{files.store_dir} holds store {salt.hex()}, but this node's store is {noted}: is the wrong disk mounted?",
            hint=HINT,
        )
    if salt is not None:
        require_disks(files.store_dir, salt)


def note_store(files: NodeHome, salt: bytes) -> None:
    """Bind the node to the store that it has opened. Raises like `check_store`."""
    with disk_errors(f"reading {files.root / FILE_NAME}"):
        noted = _noted(files)
    if noted != salt.hex():
        write_atomic(files.root / FILE_NAME, f"{salt.hex()}\n".encode())


def accept_next_store(files: NodeHome) -> None:
    """Give up a lost store: at its next start the node adopts the store that it finds, or creates one.

    Raises:
        ConfigError: the change cannot be recorded.
    """
    with disk_errors(f"giving up the store {files.store_dir}"):
        if (salt := read_salt(files.store_dir)) is not None:
            abandon_missing(files.store_dir, salt)
    write_atomic(files.root / FILE_NAME, f"{ANY_STORE}\n".encode())


def own_salt(files: NodeHome) -> bytes | None:
    """The name of the store that the node is bound to, if any."""
    with suppress(ValueError):
        return bytes.fromhex(_noted(files) or ANY_STORE)
    return None


def _noted(files: NodeHome) -> str | None:
    with suppress(FileNotFoundError):
        return (files.root / FILE_NAME).read_bytes()[:64].decode("ascii", "replace").strip()
    return None
