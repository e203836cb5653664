"""All keys of a home in one encrypted file, and back: a tar archive of the key files under a passphrase (age.py).

Decides which files are keys, and that restoring replaces none unasked: whoever loses a key loses the money, the node's standing
or the name that it stands for. One that is replaced stays beside the new one. Without dds: `age --decrypt FILE | tar -x`.
"""

from __future__ import annotations

import io
import os
import re
import tarfile
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dds.primitives.errors import ConfigError, FormatError, InputError
from dds.primitives.keys import SigningKey
from dds.storage.age import FILE_BYTES_MAX, decrypt, encrypt
from dds.storage.fileops import FILE_MODE, FileOps, disk_errors
from dds.storage.home import private_directory
from dds.storage.keyfile import create_key, load_key, parse_seed

KEYS_MAX: Final = 1_000
KEY_FILE_BYTES_MAX: Final = 256  # more than a key file has
_PATTERNS: Final = ("identity.key", "node.key", "ledger.key", "node/node.key", "ledger/ledger.key", "wallets/*.key")
_NAME: Final = re.compile(r"(identity|(node/)?node|(ledger/)?ledger|wallets/[A-Za-z0-9][A-Za-z0-9._-]{0,62})\.key", re.ASCII)


@dataclass(frozen=True, slots=True)
class KeyOf:
    """A key of a home."""

    name: str  # its file below the home
    public: bytes
    state: str = ""  # after restoring: "new", "same", "replaced"


def back_up_keys(home: Path, target: Path, passphrase: str) -> list[KeyOf]:
    """Write every key of `home` to the new file `target`.

    Raises:
        ConfigError: there is no key, or one that others can read.
        InputError: `target` exists.
        StorageError, DiskFullError: the disk refused.
    """
    paths = [path for pattern in _PATTERNS for path in sorted(home.glob(pattern))]
    keys = [(str(path.relative_to(home)), load_key(path)) for path in paths]
    if not keys:
        raise ConfigError(f"there is no key in {home}")
    if len(keys) > KEYS_MAX:
        raise ConfigError(f"{home} has {len(keys)} keys, and a backup holds {KEYS_MAX}", hint="copy the files themselves")
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, key in keys:
            entry = tarfile.TarInfo(name)
            content = key.seed.hex().encode() + b"\n"
            entry.size, entry.mode = len(content), FILE_MODE
            archive.addfile(entry, io.BytesIO(content))
    if os.path.lexists(target):
        raise InputError(f"{target} exists already", hint="name another file")
    _write_new(target, encrypt(packed.getvalue(), passphrase))
    return [KeyOf(name, key.public) for name, key in keys]


def restore_keys(
    home: Path, source: Path, passphrase: str, *, replace: bool = False, former: Sequence[str] = ()
) -> list[KeyOf]:
    """Put the keys of a backup into `home`; either all or, where one would replace another and `replace` is not said, none.
    `former`: other spellings of the passphrase.

    Raises:
        InputError: another passphrase; keys that are there and differ.
        FormatError: not a backup.
        ConfigError, StorageError, DiskFullError: the home cannot be used.
    """
    with disk_errors(f"reading {source}"), source.open("rb") as file:
        raw = file.read(2 * FILE_BYTES_MAX)
    seeds = unpack(_opened(raw, [passphrase, *former]))
    present = {name: load_key(home / name).seed for name in seeds if os.path.lexists(home / name)}
    others = [name for name, seed in present.items() if seed != seeds[name]]
    if others and not replace:
        raise InputError(
            f"{home} has other keys already: {', '.join(others)}",
            hint="restore into another home, or say --replace: the present ones are kept beside the new ones",
        )
    restored = []
    for name, seed in seeds.items():
        path = home / name
        state = "new" if name not in present else "replaced" if name in others else "same"
        if state == "replaced":
            with disk_errors(f"keeping {path}"):
                path.rename(_free_name(path))
        if state != "same":
            private_directory(path.parent)
            create_key(path, seed)
        restored.append(KeyOf(name, SigningKey(seed).public, state))
    return restored


def _opened(raw: bytes, passphrases: Sequence[str]) -> bytes:
    for each in passphrases[:-1]:
        with suppress(InputError):
            return decrypt(raw, each)
    return decrypt(raw, passphrases[-1])


def unpack(packed: bytes) -> dict[str, bytes]:
    """Seeds by name; nothing but keys, whoever made the archive."""
    seeds: dict[str, bytes] = {}
    try:
        with tarfile.open(fileobj=io.BytesIO(packed), mode="r:") as archive:
            for entry in archive:
                content = archive.extractfile(entry) if entry.isfile() and _NAME.fullmatch(entry.name) else None
                if content is None or len(seeds) == KEYS_MAX:
                    raise FormatError(f"a backup of keys does not hold {entry.name[:80]!r}")
                seeds[entry.name] = parse_seed(Path(entry.name), content.read(KEY_FILE_BYTES_MAX))
    except tarfile.TarError as error:
        raise FormatError(f"not a backup of keys: {error}") from None
    if not seeds:
        raise FormatError("a backup without keys")
    return seeds


def _free_name(path: Path) -> Path:
    """Beside `path`, and no key's name, so that nothing takes it for one."""
    number = 1
    while os.path.lexists(kept := path.with_name(f"{path.name}.replaced-{number}")):
        number += 1
    return kept


def _write_new(path: Path, content: bytes) -> None:
    """Whole and on the disk, or not there at all."""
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
