"""Ties a storing node to its store, so that an unmounted or swapped disk is not mistaken for it.

A store is named by the random salt in its FORMAT file. The node records it in `store.id`, beside its key and so outside the
store's disk. Source: docs/spec/fragment-store.md, "Identity".
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.errors import ConfigError
from dds.storage.disk.fileops import FileOps, disk_errors, write_atomic
from dds.storage.fragments.disks import (
    COPY,
    DISKS,
    FIRST,
    abandon_missing,
    add_former,
    added_disks,
    directory_name,
    disk_limits,
    is_mounted,
    link_directories,
    next_link,
    require_disks,
    set_limit,
    set_link,
)
from dds.storage.fragments.packs import PackLog
from dds.storage.fragments.store_home import read_salt
from dds.storage.homes.home import NodeHome
from dds.storage.homes.keyfile import load_key

FILE_NAME: Final = "store.id"
DISKS_FILE: Final = "store.disks"  # the further disks, each followed by a NUL, for when the first cannot tell
GIVEN_UP_FILE: Final = "store.lost"  # the names of the stores that were given up, one a line
ANY_STORE: Final = "any"
HINT: Final = (
    "mount the disk and restart the node. If the data is permanently lost, run: dds node lost --rebuild (or --report to give "
    "it up)"
)
_RETURNED_HINT: Final = "this disk was given up. Mount it elsewhere, and take its shares back with: dds node add-disk DIR"
_LEFT_BY_EARLIER_RUNS: Final = ("announce.sqlite", "announce.state")  # releases that noted no store made these after it


def check_store(files: NodeHome, *, all_disks: bool = True) -> None:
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
            hint=_RETURNED_HINT if salt.hex() in _given_up(files) else HINT,
        )
    if salt is not None and all_disks:
        require_disks(files.store_dir, salt)


def note_store(files: NodeHome, salt: bytes) -> None:
    """Bind the node to the store that it has opened. Raises like `check_store`."""
    with disk_errors(f"reading {files.root / FILE_NAME}"):
        noted = _noted(files)
    if noted != salt.hex():
        write_atomic(files.root / FILE_NAME, f"{salt.hex()}\n".encode())
    note_disks(files)


def note_disks(files: NodeHome) -> None:
    """Record where the further disks are, and whose they are. Raises like `check_store`."""
    with disk_errors("recording the store's disks"):
        if (disks := [link.readlink() for link in added_disks(files.store_dir)]) != _noted_disks(files):
            write_atomic(files.root / DISKS_FILE, b"".join(os.fsencode(each) + b"\0" for each in disks))
        if (disks or files.store_link.is_symlink()) and not (label := files.store_dir / _label(files)).is_symlink():
            FileOps().make_directory(label.parent)
            set_link(label, Path("..", "FORMAT"))


def _label(files: NodeHome) -> Path:
    """A link, so that a move and the journal's copy carry it along with the others."""
    return Path(DISKS, f"node-{load_key(files.key_file).public.hex()}")


def _noted_disks(files: NodeHome) -> list[Path]:
    with suppress(FileNotFoundError):
        return [Path(os.fsdecode(each)) for each in (files.root / DISKS_FILE).read_bytes().split(b"\0")[:-1]]
    return []


def journal_copies(files: NodeHome) -> dict[Path, tuple[int, int]]:
    """The complete copies of the store's journal that can be read, and the (pack, offset) at which each ends."""
    found = {}
    with suppress(OSError):
        for copy in (disk / COPY for disk in _noted_disks(files)):
            with suppress(OSError, ConfigError):
                salt = read_salt(copy)
                if salt and salt == own_salt(files) and (log := PackLog(FileOps(), copy / "packs", salt)).sizes:
                    found[copy] = log.current, log.end
    return found


def fail_over(files: NodeHome) -> None:
    """If the first disk is missing, make the journal's copy the store, and that disk a further one. Raises StorageError."""
    if not (copies := journal_copies(files)) or (salt := own_salt(files)) is None:
        return
    with suppress(OSError):
        if read_salt(files.store_dir) == salt:
            return
    ops = FileOps()
    copy = max(copies, key=copies.__getitem__)
    with disk_errors(f"going on without {files.store_dir}"):
        first = Path(os.path.realpath(files.store_dir))
        target = copy.parent.with_name(directory_name(salt))
        while target.exists():
            target = target.with_name(f"{target.name}+")
        if first != target:  # or else a crash has interrupted the last two steps
            add_former(copy, first, salt, copies[copy])
            if not any(link.readlink().parent == first and not os.path.isdir(link) for link in added_disks(copy)):
                set_limit(copy, (link := next_link(copy)).name, disk_limits(copy).get(FIRST))
                set_link(link, first / directory_name(salt, link))
            # The store now shares a place with the copy's disk, and must not get round that disk's limit.
            is_limited = copy.parent.name.rpartition("-")[2] in disk_limits(copy)
            set_limit(copy, FIRST, 0 if is_limited else None)
        for link in added_disks(copy):
            if is_mounted(link, salt):
                link_directories(copy, link)
        set_link(files.store_link, target)
        ops.rename(copy, target)
        ops.sync_directory(target.parent)
        ops.sync_directory(copy.parent)


def find_given_up(files: NodeHome, place: Path) -> list[Path]:
    """Have the store take shares back from the stores in `place` that this node gave up or forgot. Raises StorageError."""
    found = []
    with disk_errors(f"looking for a former store in {place}"):
        for path in (place, place / "store", *sorted(place.glob("dds-store-*")), *sorted(place.glob(f"dds-store-*/{COPY}"))):
            with suppress(ConfigError, PermissionError):  # it is somebody else's
                salt = read_salt(path)
                if salt and salt != own_salt(files) and (salt.hex() in _given_up(files) or (path / _label(files)).is_symlink()):
                    add_former(files.store_dir, path, salt)
                    found.append(path)
    return found


def _given_up(files: NodeHome) -> list[str]:
    with suppress(FileNotFoundError):
        return re.findall("[0-9a-f]{16}", (files.root / GIVEN_UP_FILE).read_text("ascii", "replace"))
    return []


def accept_next_store(files: NodeHome) -> None:
    """Give up the missing disks. If no store is left, the node adopts the one that it finds at its next start, or creates one.

    Raises:
        ConfigError: the change cannot be recorded.
    """
    fail_over(files)
    with disk_errors(f"giving up the store {files.store_dir}"):
        if (salt := read_salt(files.store_dir)) is not None:
            abandon_missing(files.store_dir, salt)
        if (own := own_salt(files)) is not None:
            if own == salt:
                return
            write_atomic(files.root / GIVEN_UP_FILE, "\n".join([*_given_up(files), own.hex(), ""]).encode())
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
