"""A home's access keys, one file each.

Commands change the files and the server checks them for every request, so a change applies at once and no command has to
write to the store, which would fence the server. The server mirrors them into the store, so that they outlive the disk.
A revoked key stays, without its secret, and wins over any other copy. An empty file marks a revocation until the store has it.
"""

from __future__ import annotations

import base64
import os
import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from dds.primitives.errors import CorruptError, InputError, LimitError
from dds.s3.core.request import is_bucket_name
from dds.s3.core.rights import AccessKey, Rights
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import Home, private_directory
from dds.storage.homes.server_lock import KEYS_DIRECTORY, is_served, server_lock
from dds.wire.buckets import ACCESS_KEY_SETTING

if TYPE_CHECKING:
    from dds.client.buckets.store import Store

DEFAULT_NAME: Final = "default"
KEYS_MAX: Final = 1000
BUCKETS_PER_KEY_MAX: Final = 100

_UNSAVED: Final = "unsaved-"  # and the key's ID
_ID: Final = re.compile(r"DDS[A-Z2-7]{17}")
_ID_LENGTH: Final = 20
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_DECODER: Final = msgspec.json.Decoder(AccessKey)


class Keys:
    def __init__(self, home: Home) -> None:
        self._home = home
        self._directory = home.root / KEYS_DIRECTORY
        self._found: dict[str, tuple[object, AccessKey | None]] = {}  # by ID, with the state of its file before it was read

    def find(self, key_id: str) -> AccessKey | None:
        """None if it is unknown or revoked."""
        key = self._current(key_id) if _ID.fullmatch(key_id) else None
        return key if key is not None and key.secret else None

    def _current(self, key_id: str) -> AccessKey | None:
        """The file is read again when it has changed. A revocation always changes its size."""
        try:
            info = os.stat(f"{self._directory}/{key_id}")
        except OSError:
            return _read(self._directory / key_id)
        state, known = (info.st_ino, info.st_ctime_ns, info.st_size), self._found.get(key_id)
        if known is None or known[0] != state:
            known = self._found[key_id] = state, _read(self._directory / key_id)
        return known[1]

    def _all(self) -> list[AccessKey]:
        found = (_read(path) for path in self._directory.glob("DDS*") if _ID.fullmatch(path.name))
        return sorted(filter(None, found), key=lambda key: (key.created_ms, key.id))

    def active(self) -> list[AccessKey]:
        return [key for key in self._all() if key.secret]

    def named(self, name: str) -> AccessKey:
        """The key with this name or ID."""
        found = [key for key in self.active() if name in (key.name, key.id)]
        if len(found) != 1:
            problem = "several access keys are" if found else "no access key is"
            raise InputError(f"{problem} named {name}", hint="'dds s3 key list' shows their names and IDs")
        return found[0]

    def add(self, name: str, rights: Rights, buckets: Sequence[str], now_ms: int) -> AccessKey:
        if not _NAME.fullmatch(name):
            raise InputError(f"not a name for a key: {name[:100]!r}", hint="use up to 64 letters, digits, '.', '_' and '-'")
        for bucket in buckets:
            if not is_bucket_name(bucket):
                raise InputError(f"not a bucket name: {bucket[:100]!r}", hint="use 3 to 63 of a-z, 0-9, '.' and '-'")
        active = self.active()
        if any(key.name == name for key in active):
            raise InputError(f"an access key named {name} exists", hint=f"'dds s3 key show {name}' prints it")
        if len(active) >= KEYS_MAX or len(buckets) > BUCKETS_PER_KEY_MAX:
            raise LimitError(f"the limits are {KEYS_MAX} access keys and {BUCKETS_PER_KEY_MAX} named buckets for each")
        key_id = "DDS" + base64.b32encode(secrets.token_bytes(15)).decode()[:17]
        key = AccessKey(key_id, secrets.token_hex(20), name, rights, tuple(sorted(set(buckets))), now_ms)
        self._write(key)
        return key

    def revoke(self, name: str) -> AccessKey:
        key = msgspec.structs.replace(self.named(name), secret="")
        write_atomic(self._directory / (_UNSAVED + key.id), b"")
        self._write(key)
        return key

    def unsaved(self) -> set[str]:
        """The IDs of revoked keys that the network may still consider valid."""
        return {path.name.removeprefix(_UNSAVED) for path in self._directory.glob(f"{_UNSAVED}{'?' * _ID_LENGTH}")}

    @contextmanager
    def served(self) -> Iterator[None]:
        """Marks the home as having a running server."""
        with server_lock(self._home, shared=True):
            yield

    def is_served(self) -> bool:
        return is_served(self._home)

    def default(self, now_ms: int) -> AccessKey | None:
        """The key with full rights that is created once; None after it was revoked."""
        if not any(key.name == DEFAULT_NAME for key in self._all()):
            return self.add(DEFAULT_NAME, Rights.FULL, (), now_ms)
        return next((key for key in self.active() if key.name == DEFAULT_NAME), None)

    def _write(self, key: AccessKey) -> None:
        private_directory(self._directory)
        write_atomic(self._directory / key.id, msgspec.json.encode(key))

    def restore(self, store: Store) -> None:
        """Copies keys and revocations from the store to the files."""
        for key in _news(_stored(store), self._all()):
            self._write(key)

    async def mirror(self, store: Store) -> None:
        """Copies keys and revocations from the files to the store."""
        for key in _news(self._all(), _stored(store)):
            await store.set_setting(ACCESS_KEY_SETTING + key.id, msgspec.json.encode(key))
        if unsaved := self.unsaved():
            with disk_errors(f"writing to {self._directory}"):
                for key_id in unsaved & {key.id for key in _stored(store) if not key.secret}:
                    (self._directory / (_UNSAVED + key_id)).unlink(missing_ok=True)


def _stored(store: Store) -> list[AccessKey]:
    return [_DECODER.decode(value) for value in store.settings(ACCESS_KEY_SETTING).values()]


def _news(source: Sequence[AccessKey], target: Sequence[AccessKey]) -> list[AccessKey]:
    """The keys and revocations that `target` lacks."""
    known = {key.id: key for key in target}
    return [key for key in source if key.id not in known or (known[key.id].secret and not key.secret)]


def _read(path: Path) -> AccessKey | None:
    with disk_errors(f"reading {path}"):
        try:
            return _DECODER.decode(path.read_bytes())
        except FileNotFoundError:
            return None
        except msgspec.DecodeError:
            raise CorruptError(f"{path} is damaged", hint="delete it; 'dds s3 run' restores it from the network") from None
