"""Backs up and restores a home's keys as a passphrase-encrypted tar archive (age.py).

Restoring replaces a key only on request, and keeps the old one next to it, because a lost key loses its funds, node reputation
or name. Without dds: `age --decrypt FILE | tar -x`.

The network's configuration and known nodes are the archive's pax comment, since every entry is a key.
"""

from __future__ import annotations

import dataclasses
import io
import os
import re
import tarfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from dds.primitives.errors import ConfigError, DDSError, FormatError, InputError
from dds.primitives.keys import SigningKey
from dds.storage.disk.fileops import FILE_MODE, FileOps, disk_errors, write_atomic
from dds.storage.homes.age import FILE_BYTES_MAX, decrypt, encrypt
from dds.storage.homes.backup_note import read_backup_note
from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode, set_catalog_mode
from dds.storage.homes.home import ClientConfig, Home, private_directory, write_client_config
from dds.storage.homes.keyfile import create_key, load_key, parse_seed
from dds.storage.homes.known_nodes import load_known_nodes, save_known_nodes
from dds.storage.homes.working_key import working_key_of

KEYS_MAX: Final = 1_000
KEY_FILE_BYTES_MAX: Final = 256  # more than a key file has
IDENTITY: Final = "identity.key"
COVERED_FILE: Final = "backed-up-keys"  # in the home: the public keys that some backup holds
_PATTERNS: Final = (IDENTITY, "node.key", "ledger.key", "node/node.key", "ledger/ledger.key", "wallets/*.key")
KEY_NAME: Final = re.compile(r"(identity|(node/)?node|(ledger/)?ledger|wallets/[A-Za-z0-9][A-Za-z0-9._-]{0,62})\.key", re.ASCII)


@dataclass(frozen=True, slots=True)
class KeyOf:
    """A key of a home."""

    name: str  # its path relative to the home
    public: bytes
    state: str = ""  # after restoring: "new", "same", "replaced"


class _Network(msgspec.Struct, frozen=True):
    config: ClientConfig
    known_nodes: list[bytes]  # the bootstrap nodes may be gone by then, or were on the lost machine


@dataclass(frozen=True, slots=True, repr=False)
class Backup:
    seeds: dict[str, bytes]  # by path relative to the home
    network: _Network | None
    passphrase: str  # the encoding that fitted

    @property
    def identity(self) -> SigningKey | None:
        return SigningKey(self.seeds[IDENTITY]) if IDENTITY in self.seeds else None

    def connect(self, home: Home) -> None:
        """Give its configuration to a home that has none."""
        if self.network is not None and not home.config_file.exists():
            private_directory(home.root)
            save_known_nodes(home.known_nodes_file, self.network.known_nodes)
            write_client_config(home.config_file, self.network.config)


def open_backup(source: Path, passphrases: Sequence[str]) -> Backup:
    """Raises InputError if no passphrase fits, or FormatError."""
    with disk_errors(f"reading {source}"), source.open("rb") as file:
        raw = file.read(2 * FILE_BYTES_MAX)
    packed, fitting = _opened(raw, passphrases)
    return Backup(unpack(packed), _network_of(packed), fitting)


def key_files(home: Path) -> list[Path]:
    return [path for pattern in _PATTERNS for path in sorted(home.glob(pattern))]


def require_root(home: Home) -> None:
    """Raises InputError for a working key, whose backup could be mistaken for the root's, and replace that."""
    if working_key_of(home) is not None:
        file = "that file" if (note := read_backup_note(home)) is None else note.file
        raise InputError("this home has a working key, so your root's backup covers it", hint=f"to have another, copy {file}")


def back_up_keys(home: Path, target: Path, passphrase: str) -> list[KeyOf]:
    """Write every key of `home` to the new file `target`.

    Raises:
        ConfigError: there is no key, or one that others can read.
        InputError: `target` exists.
        StorageError, DiskFullError: a disk error.
    """
    require_root(Home(home))
    keys = [(str(path.relative_to(home)), load_key(path)) for path in key_files(home)]
    if not keys:
        raise ConfigError(f"there is no key in {home}")
    if len(keys) > KEYS_MAX:
        raise ConfigError(
            f"{home} has {len(keys)} keys, but a backup holds at most {KEYS_MAX}", hint="copy the key files instead"
        )
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", pax_headers=_comment(Home(home))) as archive:
        for name, key in keys:
            entry = tarfile.TarInfo(name)
            content = key.seed.hex().encode() + b"\n"
            entry.size, entry.mode = len(content), FILE_MODE
            archive.addfile(entry, io.BytesIO(content))
    if os.path.lexists(target):
        raise InputError(f"{target} already exists", hint="choose another file name")
    _write_new(target, encrypt(packed.getvalue(), passphrase))
    _note_covered(Home(home), [key.public for _, key in keys])
    return [KeyOf(name, key.public) for name, key in keys]


def restore_keys(
    home: Path,
    source: Path,
    passphrase: str,
    *,
    replace: bool = False,
    former: Sequence[str] = (),
    on_opened: Callable[[str], None] = lambda passphrase: None,
) -> list[KeyOf]:
    """Restore a backup's keys into `home`. If any would replace a different key, none is restored unless `replace` is set.
    `former` lists other encodings of the passphrase; `on_opened` is told which one fits. A home that has no configuration gets
    the backup's.

    Raises:
        InputError: the passphrase is wrong, or different keys exist.
        FormatError: not a backup.
        ConfigError, StorageError, DiskFullError: the home cannot be used.
    """
    backup = open_backup(source, [passphrase, *former])
    on_opened(backup.passphrase)
    return write_keys(home, backup, replace=replace)


def write_keys(home: Path, backup: Backup, *, replace: bool) -> list[KeyOf]:
    """See `restore_keys`."""
    seeds = backup.seeds
    target = Home(home)
    present = {name: load_key(home / name).seed for name in seeds if os.path.lexists(home / name)}
    others = [name for name, seed in present.items() if seed != seeds[name]]
    if others and not replace:
        raise InputError(
            f"{home} already has different keys: {', '.join(others)}",
            hint="restore into another home, or pass --replace, which keeps the current keys next to the restored ones",
        )
    identity = target.identity_file.name
    if identity in seeds and present.get(identity) != seeds[identity] and catalog_mode(target) != CatalogMode.OFF:
        private_directory(home)
        set_catalog_mode(target, CatalogMode.RESTORING)  # before the key, so that no interruption leaves an empty list
    backup.connect(target)
    restored = []
    for name, seed in seeds.items():
        path = home / name
        state = "new" if name not in present else "replaced" if name in others else "same"
        if state == "replaced":
            set_aside(path)
        if state != "same":
            private_directory(path.parent)
            create_key(path, seed)
        restored.append(KeyOf(name, SigningKey(seed).public, state))
    _note_covered(target, [key.public for key in restored])
    return restored


def keys_without_backup(home: Home) -> list[str]:
    """Name the keys that were never written to a backup, and came from none. For a home whose identity is a root.

    Gifts are left out: their invitations have the keys. Raises ConfigError or StorageError.
    """
    names = {path.relative_to(home.root).as_posix(): path for path in key_files(home.root)}
    keys = {name: path for name, path in names.items() if not name.startswith("wallets/gift-")}
    with disk_errors(f"reading {home.root / COVERED_FILE}"):
        if covered := covered_keys(home):
            return [name for name, path in keys.items() if load_key(path).public.hex().encode() not in covered]
        if not home.is_backed_up():
            return list(keys)
        # Earlier releases recorded only the identity, and so the time.
        backed_up_ns = (home.root / "backed-up").stat().st_mtime_ns
        return [name for name, path in keys.items() if name != IDENTITY and path.stat().st_mtime_ns > backed_up_ns]


def covered_keys(home: Home) -> set[bytes]:
    """The public keys, in hex, that this home has written to a backup or read from one. Raises OSError."""
    path = home.root / COVERED_FILE
    return set(path.read_bytes().split()) if path.exists() else set()


def _note_covered(home: Home, publics: Sequence[bytes]) -> None:
    """Only advice depends on it, so a failure is ignored."""
    with suppress(OSError, DDSError):
        covered = covered_keys(home) | {each.hex().encode() for each in publics}
        write_atomic(home.root / COVERED_FILE, b"\n".join(sorted(covered)))


def _comment(home: Home) -> dict[str, str]:
    """Encode the network settings, without this machine's addresses. An unreadable configuration must not stop the backup."""
    try:
        config = home.client_config()
    except ConfigError:
        return {}
    default = ClientConfig(config.network)
    config = dataclasses.replace(config, host=default.host, lan_host=default.lan_host, directory="")
    return {"comment": msgspec.json.encode(_Network(config, load_known_nodes(home.known_nodes_file))).decode()}


def _network_of(packed: bytes) -> _Network | None:
    """Read the network settings of a valid archive; None if the backup is older or they cannot be parsed."""
    with tarfile.open(fileobj=io.BytesIO(packed), mode="r:") as archive, suppress(msgspec.DecodeError):
        return msgspec.json.decode(archive.pax_headers.get("comment", ""), type=_Network)
    return None


def _opened(raw: bytes, passphrases: Sequence[str]) -> tuple[bytes, str]:
    for each in passphrases[:-1]:
        with suppress(InputError):
            return decrypt(raw, each), each
    return decrypt(raw, passphrases[-1]), passphrases[-1]


def unpack(packed: bytes) -> dict[str, bytes]:
    """Return the seeds by name. Only keys are accepted, whoever made the archive."""
    seeds: dict[str, bytes] = {}
    try:
        with tarfile.open(fileobj=io.BytesIO(packed), mode="r:") as archive:
            for entry in archive:
                content = archive.extractfile(entry) if entry.isfile() and KEY_NAME.fullmatch(entry.name) else None
                if content is None or len(seeds) == KEYS_MAX:
                    raise FormatError(f"unexpected entry in the key backup: {entry.name[:80]!r}")
                seeds[entry.name] = parse_seed(Path(entry.name), content.read(KEY_FILE_BYTES_MAX))
    except tarfile.TarError as error:
        raise FormatError(f"not a key backup: {error}") from None
    if not seeds:
        raise FormatError("the backup contains no keys")
    return seeds


def set_aside(path: Path) -> Path:
    """Give a key's file an unused name beside it that cannot be mistaken for a key's, and return that."""
    number = 1
    while os.path.lexists(kept := path.with_name(f"{path.name}.replaced-{number}")):
        number += 1
    with disk_errors(f"preserving {path}"):
        return path.rename(kept)


def _write_new(path: Path, content: bytes) -> None:
    """Create the file atomically and durably."""
    ops = FileOps()
    with disk_errors(f"writing {path}"):
        descriptor = ops.create(path)
        try:
            ops.write(descriptor, [content], 0)
            ops.sync(descriptor)
        except BaseException:
            ops.unlink(path)
            raise
        finally:
            ops.close(descriptor)
        ops.sync_directory(path.absolute().parent)
