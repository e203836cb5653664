"""The further disks of a store. They hold whole directories of large fragments; the journal and the index stay on the first.

    disks/N         a link to a directory on another disk, whose file DISK names this store and N
    frags/DDDDDDD   a link to ../disks/N/DDDDDDD, for the directories that are there

Source: docs/spec/fragment-store.md, "Several disks".
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.errors import ConfigError, InputError
from dds.storage.disk.fileops import FileOps, write_file_durably

DISKS: Final = "disks"
MARKER: Final = "DISK"
DISKS_MAX: Final = 64


def added_disks(store: Path) -> list[Path]:
    """The links, whether or not their disks are mounted. Like all functions here, it raises OSError."""
    with suppress(FileNotFoundError, NotADirectoryError):
        return [store / DISKS / name for name in sorted(filter(str.isdecimal, os.listdir(store / DISKS)), key=int)]
    return []


def directory_name(salt: bytes, link: Path | None = None) -> str:
    """The name of the directory that a store, or its disk behind `link`, gets in a place that its operator has chosen."""
    return f"dds-store-{salt.hex()}" + ("" if link is None else f"-disk-{link.name}")


def missing_disks(store: Path, salt: bytes) -> list[Path]:
    def is_mounted(link: Path) -> bool:
        with suppress(OSError):
            return (link / MARKER).read_bytes() == directory_name(salt, link).encode()
        return False

    return [link for link in added_disks(store) if not is_mounted(link)]


def require_disks(store: Path, salt: bytes) -> None:
    """Raises ConfigError, so that an unmounted disk is not taken for lost data."""
    for link in missing_disks(store, salt):
        raise ConfigError(
            f"a part of this node's store is not at {os.readlink(link)}: is its disk mounted?",
            hint="mount it and restart the node. If it is elsewhere: dds node move DIR. If it is lost: dds node lost --rebuild",
        )


def add_disk(store: Path, salt: bytes, place: Path) -> bool:
    """Give the store a directory in `place`, also while it is open. Returns False if it has one there already."""
    ops, links = FileOps(), added_disks(store)
    if any(link.resolve().parent == place for link in links):
        return False
    if len(links) >= DISKS_MAX:
        raise InputError(f"a store has at most {DISKS_MAX} further disks")
    ops.make_directory(store / DISKS)
    ops.sync_directory(store)
    used = (name.removesuffix(".lost") for name in os.listdir(store / DISKS))
    link = store / DISKS / str(1 + max(map(int, filter(str.isdecimal, used)), default=1))
    ops.make_directory(target := place / directory_name(salt, link))
    ops.sync_directory(place)
    write_file_durably(ops, target / MARKER, target.name.encode())
    set_link(link, target)
    return True


def abandon_missing(store: Path, salt: bytes) -> None:
    """Let a closed store open without the disks that are gone. Their numbers are not used again."""
    ops = FileOps()
    for link in missing_disks(store, salt):
        for each in (store / "frags").iterdir():
            if each.is_symlink() and Path(os.readlink(each)).parent.name == link.name:
                each.unlink()
        ops.sync_directory(store / "frags")
        ops.rename(link, link.with_suffix(".lost"))
        ops.sync_directory(link.parent)


def set_link(link: Path, target: Path) -> None:
    """Atomic and durable."""
    new, ops = link.with_name(f"{link.name}.new"), FileOps()
    ops.unlink(new)
    new.symlink_to(target)
    ops.rename(new, link)
    ops.sync_directory(link.parent)
