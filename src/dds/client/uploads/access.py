"""The operator's decisions about keys and content, on their way to the gateway, which alone writes the store.

Each is a file in the home. The gateway applies them in order before it accepts a write, and deletes them once they are on the
network.
"""

from __future__ import annotations

import asyncio
import logging
import os
import re
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from dds.client.named_links import find_address
from dds.client.uploads.store import ROWS_AT_ONCE, Uploads
from dds.primitives.cid import CID
from dds.primitives.errors import InputError
from dds.primitives.ipns_names import ed25519_key, ed25519_public, key_text
from dds.protocol.buckets.errors import Damaged
from dds.protocol.uploads import Access, Changes, Owners
from dds.runtime.logs import TOLD
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import Home, private_directory
from dds.wire.nostr import read_public_key

DIRECTORY: Final = "upload-keys"
ENDING: Final = ".json"
SHORTENED: Final = re.compile(r"\s*(?:…|\.\.\.)?([0-9a-z]{6})\s*")  # an address as apps show it


class Decision(msgspec.Struct, frozen=True):
    keys: list[str]
    access: Access
    bytes_max: int | None = None
    deletes: bool = False  # everything that the keys have stored
    contents: list[bytes] = []  # taken down if `access` is BLOCKED, and otherwise allowed again


def parse_key(text: str) -> str:
    """Return the canonical spelling of a Nostr key or an IPNS name. Raises InputError."""
    word = text.strip().removeprefix("/ipns/").removeprefix("nostr:")
    if (key := read_public_key(word)) is not None:
        return key
    if (public := ed25519_public(find_address(word) or word)) is not None:
        return key_text(ed25519_key(public))
    shown = "a secret key" if word.lower().startswith("nsec") else repr(word[:80])
    raise InputError(f"not a user's public key: {shown}", hint="give npub1…, 64 hexadecimal digits, or an IPNS name k51…")


def keys_ending(owners: Owners, text: str) -> list[str]:
    return [key for key, _ in owners.users() if key.endswith(found[1])] if (found := SHORTENED.fullmatch(text)) else []


def still_served(owners: Owners, digest: str, *others: str) -> str:
    """Why taking this blob down, with the others, is not enough, if so."""
    if (found := owners.successor(digest)) is None or found[1] in others:
        return ""
    return (
        f"{digest} is refused, but {found[0]} had already replaced it with {found[1]}, which is still served and may say the "
        "same; find that address under Uploads on the gateway's page, and take down what you meant"
    )


class Decisions:
    def __init__(self, home: Home) -> None:
        self._directory, self._applying = home.root / DIRECTORY, asyncio.Lock()
        self.has_deleted = asyncio.Event()

    def add(self, decision: Decision) -> None:
        """Raises ConfigError if it cannot be written."""
        name = f"{time.time_ns():020}-{os.urandom(4).hex()}{ENDING}"
        write_atomic(private_directory(self._directory) / name, msgspec.json.encode(decision))

    def waiting(self) -> list[Path]:
        with disk_errors(f"reading {self._directory}"), suppress(FileNotFoundError):
            return sorted(self._directory / name for name in os.listdir(self._directory) if name.endswith(ENDING))
        return []

    async def apply(self, uploads: Uploads) -> None:
        """Raises as a change of the store."""
        damage = None
        async with self._applying:
            for path in self.waiting():
                with disk_errors(f"applying {path}"):
                    try:
                        decision = msgspec.json.decode(path.read_bytes(), type=Decision)
                    except msgspec.DecodeError as error:
                        logging.getLogger(TOLD).warning("dropping %s: %s", path, error)
                    else:
                        if damage is not None and decision.keys:  # those about keys keep their order, and takedowns pass them
                            continue
                        try:
                            await asyncio.gather(*(_apply(uploads, key, decision) for key in decision.keys))
                        except Damaged as error:
                            damage = error
                            continue
                        await _apply_to_contents(uploads, decision)
                        if decision.deletes or decision.contents:
                            self.has_deleted.set()
                    path.unlink()
        if damage is not None:
            raise damage


async def _apply_to_contents(uploads: Uploads, decision: Decision) -> None:
    for content in map(CID, decision.contents):
        if decision.access is Access.BLOCKED:
            await uploads.take_down(content)
        else:
            await uploads.commit(partial(Changes.set_refused, content=content, is_refused=False))


async def _apply(uploads: Uploads, key: str, decision: Decision) -> None:
    await uploads.commit(lambda rows: rows.set_access(key, decision.access, decision.bytes_max))
    is_left = decision.deletes
    while is_left:
        is_left, uploads.needs_sweep = await uploads.commit(lambda rows: rows.purge(key, ROWS_AT_ONCE)), True
