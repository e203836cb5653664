"""Which file system and disk a path is on, and what may be assumed of them. Nothing is assumed of an unknown one.

A device number cannot tell: the subvolumes of one Btrfs disk have several, and a bind mount has that of its original.
Source: proc_pid_mountinfo(5), proc_pid_fdinfo(5).
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

# On these, this machine's clock stamps every write with a change time that restoring a file's dates does not undo. FAT and
# most of FUSE have no such time, and a file server may export any file system, under any clock.
_WITH_CHANGE_TIMES: Final = frozenset({
    "apfs", "bcachefs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "hfs", "jfs", "nilfs2", "ntfs", "overlay", "refs", "reiserfs",
    "tmpfs", "xfs", "zfs",
})  # fmt: skip
# These also stamp the first write through a memory map after each writeback. tmpfs has none, overlayfs passes none on, and
# Windows, macOS and ZFS promise no time for such a write.
_WITH_MAPPED_TIMES: Final = frozenset({"bcachefs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "jfs", "nilfs2", "reiserfs", "xfs"})
_REMOTE: Final = frozenset({
    "9p", "afpfs", "afs", "ceph", "cifs", "gcsfuse", "glusterfs", "gvfsd-fuse", "lustre", "nfs", "nfs4", "rclone", "s3fs",
    "smb", "smb3", "smbfs", "sshfs", "vboxsf", "webdav",
})  # fmt: skip
_IN_MEMORY: Final = frozenset({"ramfs", "tmpfs"})
_MACOS_DATA: Final = "/System/Volumes/Data"  # holds /Users, without being on its path


class FileSystem(NamedTuple):
    kind: str  # such as "ext4" or "sshfs"; empty if it is unknown
    mount_point: str
    disk: str  # the same for file systems that share their free space

    @property
    def shows_changes(self) -> bool:
        """Whether a file with the same size, inode and times has the same bytes, unless a memory map has changed them."""
        return self.kind in _WITH_CHANGE_TIMES

    @property
    def shows_mapped_writes(self) -> bool:
        return self.kind in _WITH_MAPPED_TIMES

    def may_skip_files(self, *, is_backup: bool) -> bool:
        """Whether the times may spare a reading. Without `shows_mapped_writes`, they do so only within one backup."""
        return self.shows_mapped_writes or (is_backup and self.shows_changes)

    @property
    def hazard(self) -> str:
        """Why a home or a store should not be here, to follow "PATH is"; empty if no reason is known."""
        if self.kind in _IN_MEMORY:
            return f"in memory ({self.kind}), so a restart of the machine erases it"
        if self.kind in _REMOTE:
            return f"on a network file system ({self.kind}), where locks and synced writes are not reliable"
        return ""


def file_system(where: Path | int) -> FileSystem:
    """Identify the file system of a path, following links, or of an open file (not on macOS). Raises OSError if it is gone."""
    device = os.stat(where).st_dev
    found = None
    with suppress(OSError):  # a sandbox may hide the table
        if sys.platform == "win32":
            from dds.platforms.windows import volume_of

            found = FileSystem(*volume_of(where), str(device))
        else:
            found = _by_mount_id(where) or _by_path(where, device)
    return found or FileSystem("", "", str(device))


def is_mount_point(path: str) -> bool:
    """By the table of mounts, without touching the path itself, whose server may be gone."""
    import psutil

    above, name = os.path.split(os.path.abspath(path))
    with suppress(OSError):
        return os.path.join(os.path.realpath(above), name) in {each.mountpoint for each in psutil.disk_partitions(all=True)}
    return False


def parse_mount(line: str) -> FileSystem:
    """Parse a line of /proc/self/mountinfo."""
    words = [re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), word) for word in line.split(" ")]
    kind, source = words[words.index("-") + 1 :][:2]
    return _identified(kind, source, words[4], words[2])


def _identified(kind: str, source: str, mount_point: str, device: str) -> FileSystem:
    kind = kind.removeprefix("fuse.")
    if kind == "zfs":
        return FileSystem(kind, mount_point, source.partition("/")[0])  # the pool
    return FileSystem(kind, mount_point, source if kind in _REMOTE else device)


def _by_mount_id(where: Path | int) -> FileSystem | None:
    """The kernel names the mount, so one that covers another is not mistaken for it."""
    if sys.platform == "linux" and hasattr(os, "O_PATH"):
        fd = os.dup(where) if isinstance(where, int) else os.open(where, os.O_PATH)
        try:
            mount_id = re.search(rb"mnt_id:\s*(\d+)", Path(f"/proc/self/fdinfo/{fd}").read_bytes())
        finally:
            os.close(fd)
        for line in Path("/proc/self/mountinfo").read_bytes().split(b"\n"):
            if mount_id and line.startswith(mount_id[1] + b" "):
                return parse_mount(os.fsdecode(line))
    return None


def _by_path(where: Path | int, device: int) -> FileSystem | None:
    if isinstance(where, int):
        return None
    import psutil

    path = where.resolve()
    mounts = {each.mountpoint: each for each in psutil.disk_partitions(all=True)}
    for point in map(str, (path, *path.parents, _MACOS_DATA)):  # no other is touched: a dead server's mount would hang
        if point in mounts and os.stat(point).st_dev == device:
            return _identified(mounts[point].fstype, mounts[point].device, point, str(device))
    return None
