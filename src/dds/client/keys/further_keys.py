"""Keeps a working home's wallet, node and ledger keys on the ledger, sealed for the root, so that one backup covers them.

Source: docs/spec/keys.md, "Further keys".
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

from dds.ledger.point_records import PointSeries, point_id, series_id
from dds.ledger.records import POINT_SERIES, RESTORE_POINTS
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import LimitError
from dds.primitives.hashing import tagged_hash
from dds.primitives.keys import SEED_BYTES, SigningKey, decrypt_with, encrypt_to
from dds.storage.homes.further_keys import FurtherKey, note_saved, unsaved_keys
from dds.storage.homes.home import Home
from dds.storage.homes.key_backup import KEYS_MAX
from dds.wire.ledger import MarkRestorePoint

SLOTS_AT_ONCE: Final = 16
RACERS_MAX: Final = 4  # homes that take one slot at the same moment
UNVERIFIED_MAX: Final = 16  # keys that an heir takes over from the time of a theft


async def save_keys(home: Home, ledger: LedgerClient, root: bytes) -> None:
    """Raises DDSError; the next call then tries again."""
    keys = await asyncio.to_thread(unsaved_keys, home)
    await _append(ledger, home.identity(), root, keys)
    await asyncio.to_thread(note_saved, home, keys)


async def read_keys(ledger: LedgerClient, root: SigningKey, account: bytes, since_ms: int | None = None) -> list[FurtherKey]:
    """Oldest first. Those from `since_ms` on are marked, since a thief's wallet must not pass for the owner's."""
    slots = await _slots(ledger, account)
    wanted = [point_id(name, number) for name, each in slots for number in range(each.first, each.end)[:RACERS_MAX]]
    points = filter(None, await ledger.find_many([(RESTORE_POINTS, each) for each in wanted]))
    trusted = []
    later = []
    for point in sorted(points, key=lambda each: each.time_ms):
        if len(plain := decrypt_with(root, point.note) or b"") > SEED_BYTES:
            key = FurtherKey(plain[SEED_BYTES:].decode("ascii", "ignore"), plain[:SEED_BYTES])
            if since_ms is None or point.time_ms < since_ms:
                trusted.append(key)
            else:
                later.append(key.as_unverified())
    return trusted + later[:UNVERIFIED_MAX]


async def inherit_keys(ledger: LedgerClient, root: SigningKey, account: bytes, heir: SigningKey, since_ms: int | None) -> None:
    known = await read_keys(ledger, root, heir.public)
    found = dict.fromkeys(await read_keys(ledger, root, account, since_ms))
    await _append(ledger, heir, root.public, [each for each in found if each not in known])


async def _append(ledger: LedgerClient, key: SigningKey, root: bytes, keys: Iterable[FurtherKey]) -> None:
    """Each has its own series, because the ledger deletes a point some time after the next one."""
    for slot, each in enumerate(keys, len(await _slots(ledger, key.public))):
        if slot >= KEYS_MAX:
            raise LimitError(f"the ledger keeps at most {KEYS_MAX} further keys for one working key")
        await ledger.submit(key, MarkRestorePoint(_scope(slot), encrypt_to(root, each.seed + each.name.encode())))


async def _slots(ledger: LedgerClient, account: bytes) -> list[tuple[bytes, PointSeries]]:
    slots: list[tuple[bytes, PointSeries]] = []
    while len(slots) < KEYS_MAX:
        names = [series_id(account, _scope(len(slots) + each)) for each in range(SLOTS_AT_ONCE)]
        for name, series in zip(names, await ledger.find_many([(POINT_SERIES, each) for each in names]), strict=True):
            if series is None:
                return slots
            slots.append((name, series))
    return slots


def _scope(slot: int) -> bytes:
    return tagged_hash(b"dds/further-key/v1", slot.to_bytes(8, "big"))
