"""Which of a home's wallet, node and ledger keys are saved on the ledger, and where they go when they come back.

Source: docs/spec/keys.md, "Further keys".
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import short_id
from dds.primitives.keys import SigningKey
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import Home, private_directory
from dds.storage.homes.key_backup import COVERED_FILE, IDENTITY, KEY_NAME, covered_keys, key_files
from dds.storage.homes.keyfile import create_key, load_key

SAVED_FILE: Final = "saved-keys"
RECOVERED_DIR: Final = "recovered"
UNVERIFIED: Final = "unverified"


class FurtherKey(NamedTuple):
    name: str  # its path in the home, below UNVERIFIED if a thief may have chosen it
    seed: bytes

    @property
    def claimed_name(self) -> str:
        """Empty if no further key can have that path."""
        name = self.name.removeprefix(f"{UNVERIFIED}/")
        return name if KEY_NAME.fullmatch(name) and Path(name).name != IDENTITY else ""

    @property
    def is_verified(self) -> bool:
        return bool(self.name) and self.name == self.claimed_name

    def as_unverified(self) -> FurtherKey:
        return self._replace(name=f"{UNVERIFIED}/{self.claimed_name}")


def unsaved_keys(home: Home) -> list[FurtherKey]:
    """Without gifts, of which there can be many: their invitations have the keys."""
    saved = _saved(home)
    keys = (FurtherKey(path.relative_to(home.root).as_posix(), load_key(path).seed) for path in key_files(home.root))
    return [each for each in keys if not each.name.startswith((IDENTITY, "wallets/gift-")) and _mark(home, each) not in saved]


def uncovered_keys(home: Home) -> list[FurtherKey]:
    """The unsaved keys that the backup file does not hold either, so that they would be lost with this machine."""
    with disk_errors(f"reading {home.root / COVERED_FILE}"):
        covered = covered_keys(home)
    return [each for each in unsaved_keys(home) if SigningKey(each.seed).public.hex().encode() not in covered]


def note_saved(home: Home, keys: Iterable[FurtherKey]) -> None:
    write_atomic(home.root / SAVED_FILE, b"\n".join(sorted(_saved(home) | {_mark(home, each) for each in keys})))


def place_keys(home: Home, keys: Iterable[FurtherKey]) -> dict[Path, FurtherKey]:
    """Write the keys that the home lacks, and return them by file. None is replaced.

    Only wallets get their former places: a node or ledger host may still be running elsewhere.
    """
    present = {load_key(path).seed for path in (*key_files(home.root), *home.root.glob(f"{RECOVERED_DIR}/*.key"))}
    written = {}
    for key in sorted(keys, key=lambda each: not each.is_verified):  # a key that its owner has moved into place is saved again
        path = home.root / (key.claimed_name or "key")
        if is_wallet := path.parent == home.wallets_dir:
            private_directory(path.parent)
        if not (is_wallet and key.is_verified) or path.exists():
            stem = path.stem if key.is_verified else f"{UNVERIFIED}-{path.stem}"
            path = home.root / RECOVERED_DIR / f"{stem}-{short_id(SigningKey(key.seed).public)}.key"
        if key.seed not in present and not path.exists():
            private_directory(path.parent)
            present.add(create_key(path, key.seed).seed)
            written[path] = key
    return written


def _saved(home: Home) -> set[bytes]:
    path = home.root / SAVED_FILE
    with disk_errors(f"reading {path}"):
        return set(path.read_bytes().split()) if path.exists() else set()


def _mark(home: Home, key: FurtherKey) -> bytes:
    return tagged_hash(b"dds/saved-key/v1", home.identity().public, key.seed, key.name.encode()).hex().encode()
