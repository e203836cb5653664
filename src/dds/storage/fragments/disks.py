"""The further disks of a store. They hold whole directories of large fragments; the journal and the index stay on the first.

    disks/N         a link to a directory on another disk, whose file DISK names this store and N
    frags/DDDDDDD   a link to ../disks/N/DDDDDDD, for the directories that are there
    disks/N.lost    a disk that was given up, and is used again if it returns
    disks/N.limit   not a path: the most that disk N may hold, or that it is being removed. The first disk is 1
    disks/N.removed a disk that was emptied; its number is not used again
    disks/node-ID   names the node, which can then recognize the store after it has lost its home
    disks/former-*  a link to a former store (former_stores.py)

Source: docs/spec/fragment-store.md, "Several disks".
"""

from __future__ import annotations

import os
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from dds.primitives.errors import ConfigError, InputError, StorageError
from dds.storage.disk.fileops import FileOps, write_file_durably

DISKS: Final = "disks"
MARKER: Final = "DISK"
DISKS_MAX: Final = 64
FIRST: Final = "1"  # the name of the disk with the journal; the others have their links' names
REMOVING: Final = -1  # instead of a limit
COPY: Final = "journal"  # on a further disk (journal_copy.py)
MISSING_HINT: Final = "mount it. If it is elsewhere: dds node move DIR. If it is lost: dds node lost --rebuild"


class DiskMissingError(StorageError):
    """A fragment is on a disk that may return, so it counts as neither lost nor damaged."""


class Former(NamedTuple):
    link: Path
    salt: bytes
    since: tuple[int, int]  # (pack, offset) up to which its journal is also the store's


def added_disks(store: Path) -> list[Path]:
    """The links, whether or not their disks are mounted. Like all functions here, it raises OSError."""
    with suppress(FileNotFoundError, NotADirectoryError):
        return [store / DISKS / name for name in sorted(filter(str.isdecimal, os.listdir(store / DISKS)), key=int)]
    return []


def directory_name(salt: bytes, link: Path | None = None) -> str:
    """The name of the directory that a store, or its disk behind `link`, gets in a place that its operator has chosen."""
    return f"dds-store-{salt.hex()}" + ("" if link is None else f"-disk-{link.stem}")


def is_mounted(link: Path, salt: bytes) -> bool:
    with suppress(OSError):
        return (link / MARKER).read_bytes() == directory_name(salt, link).encode()
    return False


def missing_disks(store: Path, salt: bytes) -> list[Path]:
    return [link for link in added_disks(store) if not is_mounted(link, salt)]


def lost_disks(store: Path) -> list[Path]:
    return _links(store, "*.lost")


def removed_disks(store: Path) -> list[Path]:
    return _links(store, "*.removed")


def disk_limits(store: Path) -> dict[str, int]:
    """Bytes by the disk's name."""
    limits = {}
    for link in _links(store, "*.limit"):
        with suppress(FileNotFoundError):  # it has just been lifted
            limits[link.stem] = int(os.readlink(link).removesuffix(" bytes"))
    return limits


def set_limit(store: Path, disk: str, limit_bytes: int | None) -> None:
    """Also while the store is open. It is a link, so that a move and the journal's copy carry it along with the others."""
    ops = FileOps()
    link = store / DISKS / f"{disk}.limit"
    if limit_bytes is not None:
        ops.make_directory(link.parent)
        ops.sync_directory(store)
        set_link(link, Path(f"{limit_bytes} bytes"))
    elif link.is_symlink():
        ops.unlink(link)
        ops.sync_directory(link.parent)


def _links(store: Path, pattern: str) -> list[Path]:
    with suppress(FileNotFoundError, NotADirectoryError):
        return sorted(each for each in (store / DISKS).iterdir() if each.match(pattern) and each.suffix != ".new")
    return []


def require_disks(store: Path, salt: bytes) -> None:
    """Raises ConfigError, so that an unmounted disk is not taken for lost data."""
    if places := " nor at ".join(map(os.readlink, missing_disks(store, salt))):
        raise ConfigError(f"a part of this node's store is not at {places}: is its disk mounted?", hint=MISSING_HINT)


def add_disk(store: Path, salt: bytes, place: Path, limit_bytes: int | None = None) -> bool:
    """Give the store a directory in `place`, also while it is open. Returns False if it has one there already."""
    ops, links = FileOps(), added_disks(store)
    for link in links:
        if link.resolve().parent == place:
            _renew_limit(store, link, limit_bytes)
            return False
    if len(links) >= DISKS_MAX:
        raise InputError(f"a store has at most {DISKS_MAX} further disks")
    for link in lost_disks(store):
        if (place / directory_name(salt, link) / MARKER).exists():
            _renew_limit(store, link, limit_bytes)
            set_link(link, place / directory_name(salt, link))
            return True
    ops.make_directory(store / DISKS)
    ops.sync_directory(store)
    link = next_link(store)
    # A store that was restored from a backup may have forgotten this disk. Without a journal its files stay untouched.
    while (
        any((place / directory_name(salt, link)).glob("*/*.frag")) and not (place / directory_name(salt, link) / COPY).exists()
    ):
        link = link.with_name(str(int(link.name) + 1))
    for copy in sorted(place.glob(f"{directory_name(salt)}-disk-*/{COPY}/FORMAT")):
        set_aside(store, salt, copy.parent.parent)
    ops.make_directory(target := place / directory_name(salt, link))
    ops.sync_directory(place)
    write_file_durably(ops, target / MARKER, target.name.encode())
    set_limit(store, link.name, limit_bytes)
    set_link(link, target)
    return True


def _renew_limit(store: Path, link: Path, limit_bytes: int | None) -> None:
    """A disk that is added again keeps its limit, but is no longer removed."""
    if limit_bytes is not None or disk_limits(store).get(link.stem) == REMOVING:
        set_limit(store, link.stem, limit_bytes)


def next_link(store: Path) -> Path:
    used = (int(link.stem) for link in (*added_disks(store), *lost_disks(store), *removed_disks(store)))
    return store / DISKS / str(1 + max(used, default=1))


def link_directories(store: Path, link: Path) -> None:
    """Link the directories of a mounted disk that `frags` lacks."""
    frags = store / "frags"
    if names := set(filter(str.isdecimal, os.listdir(link))) - set(os.listdir(frags)):
        for name in sorted(names):
            with suppress(FileExistsError):  # a write has just made both
                (frags / name).symlink_to(Path("..", DISKS, link.name, name))
        FileOps().sync_directory(frags)


def formers(store: Path) -> list[Former]:
    """The former stores, whether or not their disks are mounted."""
    found = []
    for link in _links(store, "former-*"):
        _, salt, pack, offset, _ = link.name.split("-")
        found.append(Former(link, bytes.fromhex(salt), (int(pack), int(offset))))
    return found


def add_former(store: Path, former: Path, salt: bytes, since: tuple[int, int] = (0, 0)) -> None:
    """Have `store` take back the shares of `former`, whose name is `salt`."""
    FileOps().make_directory(store / DISKS)
    FileOps().sync_directory(store)
    earlier = [each.link for each in formers(store) if each.link.readlink() == former]
    set_link(store / DISKS / f"former-{salt.hex()}-{since[0]}-{since[1]}-{secrets.token_hex(4)}", former)
    for link in earlier:
        link.unlink()


def set_aside(store: Path, salt: bytes, disk: Path) -> None:
    """Make the journal's copy on `disk` a former store."""
    aside = disk / f"{COPY}-{secrets.token_hex(4)}"
    add_former(store, aside, salt)  # first, or a crash would leave its files looking like leftovers
    FileOps().rename(disk / COPY, aside)
    FileOps().sync_directory(disk)


def abandon_missing(store: Path, salt: bytes) -> None:
    """Give up the disks that are gone, so that their fragments count as lost. Their numbers are not used again."""
    for link in missing_disks(store, salt):
        detach(store, link, ".lost")


def detach(store: Path, link: Path, suffix: str) -> None:
    """Take a disk out of the store. No file on it is touched."""
    ops = FileOps()
    for each in (store / "frags").iterdir():
        if each.is_symlink() and Path(os.readlink(each)).parent.name == link.name:
            each.unlink()
    ops.sync_directory(store / "frags")
    ops.rename(link, link.with_suffix(suffix))
    ops.sync_directory(link.parent)


def set_link(link: Path, target: Path) -> None:
    """Atomic and durable."""
    new, ops = link.with_name(f"{link.name}.new"), FileOps()
    ops.unlink(new)
    new.symlink_to(target)
    ops.rename(new, link)
    ops.sync_directory(link.parent)
