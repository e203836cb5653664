"""A store's directory: its ownership, its format, and the lock that admits one process at a time.

    FORMAT      two lines: "dds fragment store, format 1" (2 once anything is sealed, 3 with a room), then its salt in hex
    LOCK        held by flock(2) while a process uses the store; names that process
    packs/      the journal and small fragments    (packs)
    frags/      large fragments, one file each     (fragment_files)
    disks/      links to further disks, if any     (_disks)
    quarantine/ damaged bytes, kept for inspection
    index.db    an index that can be rebuilt       (index)

Source: lifecycle of a fragment store, docs/spec/fragment-store.md.
"""

from __future__ import annotations

import fcntl
import os
import secrets
import stat
from contextlib import suppress
from pathlib import Path

from dds.primitives.errors import ConfigError, UnsupportedVersion
from dds.storage.disk.fileops import DIRECTORY_MODE, FILE_MODE, FileOps, write_file_durably
from dds.storage.fragments.disks import Former, added_disks, disk_limits, formers, is_mounted
from dds.storage.fragments.packs import SALT_BYTES
from dds.wire.codec import UPGRADE_HINT, newer

FORMAT_VERSION = 1
SEALED_FORMAT_VERSION = 2
ROOMS_FORMAT_VERSION = 3
_FORMAT_LINE = "dds fragment store, format "
_DIRECTORIES = ("packs", "frags", "quarantine")
INDEX_FILES = ("index.db", "index.db-wal", "index.db-shm")


class StoreHome:
    """An opened, locked store directory."""

    def __init__(self, path: Path, ops: FileOps, *, create: bool = True) -> None:
        """Lock the directory, creating it if needed.

        Raises:
            ConfigError: owned by another user, open to others, in use, or not a store.
            UnsupportedVersion: made by a newer release.
            OSError: a disk error.
        """
        self.path, self._ops = path, ops
        self._index_files = [path / name for name in INDEX_FILES]
        if create:
            _make_directories(path, ops)
        _check_owner(path)
        self._lock = _lock(path)
        try:
            self._lock_path, self._locked = str(path / "LOCK"), os.fstat(self._lock)
            self.version, self.salt = self._read_format(create)
            self.disks: list[Path] = []
            self.limits: dict[str, int] = {}
            self.find_disks()
        except BaseException:
            self.close()
            raise

    @property
    def packs(self) -> Path:
        return self.path / "packs"

    @property
    def frags(self) -> Path:
        return self.path / "frags"

    @property
    def quarantine(self) -> Path:
        return self.path / "quarantine"

    @property
    def index(self) -> Path:
        return self.path / INDEX_FILES[0]

    def find_disks(self) -> None:
        """Notice the disks that were added, limited or given up. `disks` includes those that are missing."""
        self.limits = disk_limits(self.path)
        self.disks[:] = added_disks(self.path)

    def mounted_disks(self) -> list[Path]:
        return [link for link in self.disks if is_mounted(link, self.salt)]

    def former_stores(self) -> list[Former]:
        """Those that can be read now."""
        found = []
        for former in formers(self.path):
            with suppress(OSError, ConfigError, UnsupportedVersion):
                if read_salt(former.link) == former.salt and not former.link.samefile(self.path):
                    found.append(former)
        return found

    def index_bytes(self) -> int:
        return sum(map(_size, self._index_files))

    def other_bytes(self) -> int:
        """Return the size of FORMAT, LOCK and the quarantine."""
        return _size(self.path / "FORMAT") + _size(self.path / "LOCK") + quarantine_bytes(self.quarantine)

    def allow_sealed(self) -> None:
        """Raise the format before the first sealed image is journaled, which an older release would mistake for damage."""
        self.raise_format(SEALED_FORMAT_VERSION)

    def allow_rooms(self) -> None:
        """Raise the format before the first room is journaled."""
        self.raise_format(ROOMS_FORMAT_VERSION)

    def raise_format(self, version: int) -> None:
        if self.version < version:
            write_file_durably(self._ops, self.path / "FORMAT", f"{_FORMAT_LINE}{version}\n{self.salt.hex()}\n".encode())
            self.version = version

    def is_in_place(self) -> bool:
        """Return whether the path still leads to the locked directory; False once its disk is unmounted or swapped."""
        try:
            return os.path.samestat(os.stat(self._lock_path), self._locked)
        except OSError:
            return False

    def remove_index(self) -> None:
        for file in self._index_files:
            file.unlink(missing_ok=True)

    def close(self) -> None:
        os.close(self._lock)

    def _read_format(self, create: bool) -> tuple[int, bytes]:
        file = self.path / "FORMAT"
        if not file.exists():
            if not create or any((self.path / "packs").iterdir()):
                raise ConfigError(f"{self.path} is not a fragment store: it has no FORMAT file")
            salt = secrets.token_bytes(SALT_BYTES)
            write_file_durably(self._ops, file, f"{_FORMAT_LINE}{FORMAT_VERSION}\n{salt.hex()}\n".encode())
        return _parse_format(file)


def read_salt(path: Path) -> bytes | None:
    """Read a store's salt without opening the store; None if there is no store.

    Raises:
        ConfigError, UnsupportedVersion, OSError: as `StoreHome`.
    """
    try:
        return _parse_format(path / "FORMAT")[1]
    except FileNotFoundError, NotADirectoryError:
        return None


def _parse_format(file: Path) -> tuple[int, bytes]:
    lines = file.read_bytes()[:256].decode("ascii", "replace").split("\n")
    if not lines[0].startswith(_FORMAT_LINE) or len(lines) < 2:
        raise ConfigError(f"{file} is damaged", hint="its second line must be the salt: bytes 8 to 16 of any pack file, in hex")
    found = lines[0].removeprefix(_FORMAT_LINE)
    if found not in map(str, (FORMAT_VERSION, SEALED_FORMAT_VERSION, ROOMS_FORMAT_VERSION)):
        if found.isascii() and found.isdigit() and int(found) > ROOMS_FORMAT_VERSION:
            raise UnsupportedVersion(newer(f"the store {file.parent}", int(found), ROOMS_FORMAT_VERSION), hint=UPGRADE_HINT)
        raise UnsupportedVersion(f"{file.parent} is a store in an unknown format: {lines[0]!r}", hint=UPGRADE_HINT)
    try:
        salt = bytes.fromhex(lines[1])
    except ValueError:
        salt = b""
    if len(salt) != SALT_BYTES:
        raise ConfigError(f"{file} is damaged", hint="its second line must be the salt: bytes 8 to 16 of any pack file, in hex")
    return int(found), salt


def _make_directories(path: Path, ops: FileOps) -> None:
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        ops.make_directory(path)
        ops.sync_directory(path.parent)
    _check_owner(path)
    missing = [name for name in _DIRECTORIES if not (path / name).is_dir()]
    for name in missing:
        ops.make_directory(path / name)
    if missing:
        ops.sync_directory(path)


def _check_owner(path: Path) -> None:
    try:
        status = path.stat()
    except OSError as error:
        raise ConfigError(f"the store {path} cannot be opened: {error.strerror}") from None
    if not stat.S_ISDIR(status.st_mode):
        raise ConfigError(f"the store {path} is not a directory")
    if status.st_uid != os.geteuid():
        raise ConfigError(
            f"the store {path} belongs to user {status.st_uid}, but this process runs as user {os.geteuid()}",
            hint="run the node as the store's owner, or change the owner of the whole directory",
        )
    if status.st_mode & 0o022:
        raise ConfigError(f"the store {path} is writable by other users", hint=f"chmod {DIRECTORY_MODE:o} {path}")
    if os.statvfs(path).f_flag & os.ST_RDONLY:
        raise ConfigError(f"the store {path} is on a read-only disk", hint="check the disk, and mount it for writing")
    if not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        raise ConfigError(f"the store {path} is not writable", hint=f"chmod {DIRECTORY_MODE:o} {path}")


def _lock(path: Path) -> int:
    fd = os.open(path / "LOCK", os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, FILE_MODE)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        holder = os.pread(fd, 32, 0).decode("ascii", "replace").strip() or "unknown"
        os.close(fd)
        raise ConfigError(
            f"the store {path} is in use by process {holder}",
            hint="stop that process first; only one process can use a store at a time",
            in_use=True,
        ) from None
    text = f"{os.getpid():<16}\n".encode()
    os.pwrite(fd, text, 0)
    return fd


def quarantine_bytes(directory: Path) -> int:
    return sum(_size(Path(entry.path)) for entry in os.scandir(directory))


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
