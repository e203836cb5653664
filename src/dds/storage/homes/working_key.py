"""What a home knows of its working key besides the seed: the file `working-key.json`. Source: docs/spec/keys.md."""

from __future__ import annotations

from typing import Final

import msgspec

from dds.primitives.errors import ConfigError
from dds.primitives.hashing import tagged_hash
from dds.primitives.keys import SigningKey
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import WORKING_KEY_NAME, Home

INFO_FILE: Final = WORKING_KEY_NAME


class KeyInfo(msgspec.Struct, frozen=True):
    root: bytes  # its public key
    name: str
    salt: bytes
    account: bytes


def derive_working_key(root: SigningKey, name: str, salt: bytes) -> SigningKey:
    """The tag is that of build keys, so those of earlier releases are working keys too."""
    return SigningKey(tagged_hash(b"dds/build-key/v1", root.seed, salt, name.encode()))


def working_key_of(home: Home) -> KeyInfo | None:
    """None if the home's identity is a root. Raises ConfigError or StorageError."""
    info = read_key_info(home)
    return info if info is not None and info.account == home.identity().public else None


def read_key_info(home: Home) -> KeyInfo | None:
    """It is written before the key, so after a kill it describes the key that the home was about to get."""
    path = home.root / INFO_FILE
    with disk_errors(f"reading {path}"):
        if not (path.exists() and home.identity_file.exists()):
            return None
        try:
            return msgspec.json.decode(path.read_bytes(), type=KeyInfo)
        except msgspec.DecodeError:
            raise ConfigError(f"{path} is damaged", hint="delete it, and run: dds key restore FILE") from None


def write_key_info(home: Home, info: KeyInfo) -> None:
    write_atomic(home.root / INFO_FILE, msgspec.json.encode(info))
