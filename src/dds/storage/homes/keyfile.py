"""Key files: the 32-byte Ed25519 seed of a node or publisher, as 64 hex digits and a newline, mode 0600.

A file is made atomically (temporary file, sync, rename, sync of the directory) and never replaces one that exists. A file that
others can read is refused, because the key may have been copied. No seed appears in an error, a log or a repr.
"""

from __future__ import annotations

import os
import secrets
import stat
from pathlib import Path
from typing import Final

from dds import platforms
from dds.primitives.encoding import decode_text
from dds.primitives.errors import ConfigError
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.storage.disk.fileops import FileOps, disk_errors

KEY_SUFFIX: Final = ".key"
_FILE_BYTES_MAX: Final = 8 * SEED_BYTES  # an editor may have saved it as UTF-16, with a BOM and CRLF


def create_key(path: Path, seed: bytes | None = None) -> SigningKey:
    """Make a key file with a fresh seed (or the given one) and load it.

    Raises:
        ConfigError: the file exists already.
        StorageError, DiskFullError: a disk error.
    """
    key = SigningKey(secrets.token_bytes(SEED_BYTES) if seed is None else seed)
    ops = FileOps()
    with disk_errors(f"writing the key file {path}"):
        path.parent.mkdir(parents=True, exist_ok=True)
        temporary = path.with_name(f".{path.name}.{secrets.token_hex(8)}")
        fd = ops.create(temporary)
        try:
            ops.write(fd, [key.seed.hex().encode() + b"\n"], 0)
            ops.sync(fd)
            os.link(temporary, path)  # fails if the file exists, where a rename would replace a key
        except FileExistsError:
            raise ConfigError(f"the key file {path} already exists") from None
        finally:
            ops.close(fd)
            ops.unlink(temporary)
        ops.sync_directory(path.parent)
    return key


def load_key(path: Path) -> SigningKey:
    """Load a key file.

    Raises:
        ConfigError: missing, readable by others, owned by another user, or not a key file.
        StorageError: the disk failed.
    """
    with disk_errors(f"reading the key file {path}"):
        try:
            fd = platforms.open(path, os.O_RDONLY | platforms.O_NOFOLLOW)
        except FileNotFoundError:
            raise ConfigError(f"there is no key file {path}") from None
        except PermissionError:
            raise ConfigError(f"the key file {path} cannot be read by this user") from None
        try:
            _check_private(path, os.fstat(fd))
            raw = platforms.pread(fd, _FILE_BYTES_MAX, 0)
        finally:
            os.close(fd)
    return SigningKey(parse_seed(path, raw))


def load_or_create_key(path: Path, filled: Path | None = None) -> SigningKey:
    """Load a home's key, creating it at the first start. Two processes that start at once get the same key.

    `filled` is a path that is created after the key. If it exists, a missing key was lost and is not replaced.

    Raises:
        ConfigError, StorageError: like `load_key` and `create_key`, or the key was lost.
    """
    was_used = filled is not None and filled.exists()  # checked first: another process may create both meanwhile
    if not path.exists():
        if was_used:
            raise ConfigError(
                f"the key file {path} is missing, but {filled} belongs to that key",
                hint="restore it with 'dds key restore FILE'; a new key would be a different identity on the network",
            )
        try:
            return create_key(path)
        except ConfigError:
            if not path.exists():
                raise
    return load_key(path)


def _check_private(path: Path, status: os.stat_result) -> None:
    if not stat.S_ISREG(status.st_mode):
        raise ConfigError(f"the key file {path} is not a regular file")
    if (exposed := platforms.exposure(path, status)) is not None:
        problem, remedy = exposed
        hint = f"if nobody can have copied it, run: {remedy}; otherwise create a new key" if remedy else None
        raise ConfigError(f"the key file {path} {problem}", hint=hint)


def parse_seed(path: Path, raw: bytes) -> bytes:
    """Parse the content of a key file.

    Raises:
        ConfigError: it is not a key; the message names `path`.
    """
    try:
        seed = bytes.fromhex(decode_text(raw, str(path), ConfigError).strip())
    except ConfigError, ValueError:  # neither message may be shown: it could quote the file
        seed = b""
    if len(seed) != SEED_BYTES:
        raise ConfigError(f"{path} is not a key file: it should hold {2 * SEED_BYTES} hex digits")
    return seed
