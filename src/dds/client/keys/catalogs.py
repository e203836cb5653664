"""Reads the old key's catalog for a succession: as it is now, or after a theft at every restore point that can be read.

Source: docs/spec/keys.md, "What is kept".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import pairwise
from typing import Final

from dds.client.keys.forgotten import is_forgotten
from dds.client.keys.succession import Succession
from dds.client.objects.restore_points import Point, RestorePoints, undo_period
from dds.client.stores.catalog.points import SCOPE
from dds.client.stores.catalog.reading import LABEL, CatalogReader
from dds.client.stores.packs import InternalPacks
from dds.content.private import Keys, bequest
from dds.primitives.cid import CID
from dds.primitives.errors import (
    DDSError,
    FormatError,
    InsufficientBalance,
    LinkDown,
    LogIncomplete,
    NotEnoughNodes,
    NotFoundError,
    RemoteError,
    StorageError,
)
from dds.primitives.units import MIB
from dds.protocol.catalog import references_of
from dds.protocol.inheriting import former_ids, with_unsent
from dds.protocol.listings import ID_BYTES, entry_in
from dds.protocol.terms import DAY_MS
from dds.runtime.dates import date_text
from dds.storage.client_state.sync_state import SyncState
from dds.wire import catalog as wire
from dds.wire.catalog import Changes, Entry, Tombstone

UNVERIFIED_S_MAX: Final = 600.0  # for reading one state that a thief may have written
LATER_POINTS_S_MAX: Final = 3600.0  # for all later restore points; the owner's come first
CACHED_BYTES_MAX: Final = 256 * MIB  # of packs, which most points share
# These say nothing about the data:
OUTAGES: Final = (NotEnoughNodes, RemoteError, LinkDown, LogIncomplete, StorageError, InsufficientBalance)


async def read_catalog(succession: Succession, cached: Changes, unsent: Changes | None = None) -> Changes:
    """Return the old catalog that can be trusted. After a theft, note what later states add as unverified.
    `cached`: as this home last read it. `unsent`: the home's changes since.
    """
    reading = _Reading(succession)
    if succession.since_ms is None:
        try:
            head = await reading.head()
        except DDSError as error:
            succession.problems.append(f"the catalog on the network: {error.message}")
            head = None
        return with_unsent(cached if head is None else head, cached, unsent or {})
    trusted_ms, later = await _read_trusted(succession, reading)
    trusted = succession.later.trusted
    # An old copy of a home still lists what was removed long ago. For that, the restore point knows better.
    recent = {key: raw for key, raw in rows_of(cached, wire.OBJECT_KEY).items() if entry_in(raw).put_ms > trusted_ms}
    note_unverified(succession, with_unsent(trusted, {}, {wire.OBJECT_KEY + key: raw for key, raw in recent.items()}))
    await _read_later(succession, reading, later)
    async with distrusting(succession, "the key's last catalog"):
        if (head := await reading.head()) is not None:
            note_unverified(succession, head)
    note_unverified(succession, with_unsent(succession.later.newest, cached, unsent or {}))
    return trusted


async def _read_trusted(succession: Succession, reading: _Reading) -> tuple[int, list[Point]]:
    """Fill in `later.trusted`. Returns its time, and the points that follow it.

    Nodes delete a point's packs one notice period after the next point. That one is then too old to be a thief's.
    """
    point, later = await succession.points(SCOPE)
    await _note_replaced(succession)
    oldest_ms = (await undo_period(succession.new.network)).start_ms(succession.new.network.now_ms())
    while point is not None:
        try:
            succession.later.trusted = await reading.point(point)
        except NotFoundError, FormatError:
            point = later.pop(0) if later and later[0].latest_ms <= oldest_ms else None
        except DDSError as error:
            succession.problems.append(f"the catalog's restore point: {error.message}")
            break
        else:
            succession.notes.append(f"differences are from the objects as at the restore point of {date_text(point.time_ms)}")
            return point.time_ms, later
    return 0, later


async def _note_replaced(succession: Succession) -> None:
    """The ledger dates a release only by its epoch. So the packs that the owner has replaced just before are taken back too."""
    since_ms = succession.since_ms or 0
    for point, following in pairwise(await RestorePoints(succession.old.network, SCOPE).read()):
        if since_ms - DAY_MS < following.latest_ms <= since_ms:
            with suppress(FormatError):
                succession.obsolete.update(CID(pack) for pack, _ in wire.decode_pointers(point.note))


async def _read_later(succession: Succession, reading: _Reading, points: list[Point]) -> None:
    deadline_s = asyncio.get_running_loop().time() + LATER_POINTS_S_MAX
    for point in points:
        if asyncio.get_running_loop().time() > deadline_s:
            succession.notes.append(f"there was no time to read the restore points from {date_text(point.time_ms)} on")
            return
        async with distrusting(succession, "a later restore point", may_be_gone=True):
            note_unverified(succession, await reading.point(point))


def note_unverified(succession: Succession, catalog: Changes) -> None:
    """Call it for the oldest state first."""
    succession.later.add(catalog, succession.since_ms or 0, succession.new.network.now_ms())
    succession.later.newest = catalog


def note_entries(succession: Succession, trusted: Changes) -> None:
    """Fill in `entries` and `unverified`."""
    entries = entries_in(trusted)
    erased = [each for each in tombstones_in(trusted) if each.is_erased and each.content not in entries]
    succession.entries = succession.later.kept(entries, erased, succession.since_ms or 0, succession.new.network.now_ms())
    succession.unverified = succession.entries.keys() - entries.keys()


def heirs_catalog_bytes(succession: Succession, trusted: Changes) -> int:
    """The size of the heir's whole catalog before compression: a new pack may absorb the earlier ones. It blocks."""
    later = succession.later
    rows = SyncState(succession.new.catalog.database).synchronized() | trusted | later.private_names
    rows |= {wire.REMOVED_KEY + each: b"" for each in former_ids(trusted, later.newest)}
    changed = {cid: entry for cid, entry in succession.entries.items() if cid in later.entries}
    removals = [*tombstones_in(trusted), *later.tombstones.values()]
    named = [*succession.entries.values(), *(each.entry for each in removals)]
    keys = bequest(Keys(succession.root.seed), {each.private[0] for each in named if each.private}, is_exposed=False)
    new_ids = sum(len(references_of(each)) for each in changed.values())
    return len(wire.encode((rows, changed, later.tombstones, keys))) + new_ids * ID_BYTES


@asynccontextmanager
async def distrusting(succession: Succession, what: str, *, may_be_gone: bool = False) -> AsyncIterator[None]:
    """After a theft, nothing that the block reads can stop the succession. An outage leaves it unfinished."""
    if succession.since_ms is None:
        yield
        return
    try:
        async with asyncio.timeout(UNVERIFIED_S_MAX):
            yield
    except OUTAGES as error:
        succession.problems.append(f"{what}: {error.message}")
    except (DDSError, TimeoutError, ValueError, OverflowError) as error:
        if not (may_be_gone and isinstance(error, NotFoundError)):
            succession.notes.append(f"{what} cannot be read, so what was stored after the restore point may be missing")


class _Reading:
    """The methods raise DDSError unless they can read all of a state."""

    def __init__(self, succession: Succession) -> None:
        self._succession = succession
        self._key = succession.old.heads.key(LABEL)
        self._reader = CatalogReader(self._key, succession.new.heads, self._fetch)
        self._packs = dict[CID, bytes]()

    async def head(self) -> Changes | None:
        await is_forgotten(self._succession, self._key)  # a head is read without the ledger, but silence is no absence
        state = await self._reader.at_head(thorough=True)
        changes = state.certain()
        self._succession.obsolete |= state.needs.keys() - {self._key.anchor.content}  # only now: a forged one may name anything
        return changes

    async def point(self, point: Point) -> Changes:
        state = await self._reader.at_point(point.note)
        self._succession.obsolete |= state.needs.keys()
        return state.certain()

    async def _fetch(self, pack: CID, holders: bytes) -> bytes:
        succession = self._succession
        new = succession.new
        if pack not in self._packs:
            if sum(map(len, self._packs.values())) > CACHED_BYTES_MAX:
                self._packs.clear()
            if not await succession.inherit([pack]):
                raise succession.failed[pack]
            self._packs[pack] = await InternalPacks(new.network, new.catalog, new.storing).read(pack, (), wire.PACK_BYTES_MAX)
        return self._packs[pack]


def entries_in(catalog: Changes) -> dict[CID, Entry]:
    return {CID(key): entry_in(raw) for key, raw in rows_of(catalog, wire.OBJECT_KEY).items()}


def tombstones_in(catalog: Changes) -> list[Tombstone]:
    return [*map(wire.decode_tombstone, rows_of(catalog, wire.TOMBSTONE_KEY).values())]


def rows_of(catalog: Changes, kind: bytes) -> dict[bytes, bytes]:
    return {key[1:]: value for key, value in catalog.items() if value is not None and key.startswith(kind)}
