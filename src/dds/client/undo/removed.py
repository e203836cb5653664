"""Finds what was removed and can still come back: by the tombstones, and by the restore points where those are missing.

Source: docs/spec/undo.md, "What can come back".
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from dds.client.objects.home_terms import present_need
from dds.client.objects.restore_points import undo_period
from dds.client.payment.books import find_all, read_books
from dds.client.session import ClientSession
from dds.ledger.records import ENDED
from dds.primitives.cid import CID, cid_text
from dds.primitives.text import valid_name
from dds.primitives.units import CID_BYTES
from dds.protocol.histories import labels_of
from dds.protocol.keeping import is_leaving
from dds.protocol.listings import entry_in
from dds.protocol.references import Role
from dds.protocol.restoring import is_outdated, reference_of, restorable_until, site_of, tombstones_of
from dds.protocol.terms import epoch_begins_ms, is_unpaid
from dds.runtime.dates import date_texts
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.selection import Selection
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import unpack_needs
from dds.wire.catalog import OBJECT_KEY, TOMBSTONE_KEY, Changes, Tombstone, decode_tombstone

INCOMPLETE: Final = "a part of a restore point cannot be read, so this may be incomplete"


@dataclass(frozen=True, slots=True)
class RemovedRow:
    """One removed name, version or address."""

    content: CID
    name: str
    kind: str
    size_bytes: int
    role: Role
    site: str  # empty unless it is a version or an address
    private: bool
    erased: bool
    put_ms: int
    removed_ms: int  # at the latest, if only a restore point has it
    restorable_until_ms: int | None  # None: there is no ledger, or the object's segments are unknown


@dataclass(frozen=True, slots=True)
class Removed:
    tombstones: list[Tombstone]  # the latest removal first
    until_ms: dict[bytes, int]  # by ContentID, where it is known
    gone: list[Tombstone]  # their time is over
    notes: list[str]

    def rows(self, tombstones: Iterable[Tombstone]) -> list[RemovedRow]:
        return [_row(each, self.until_ms.get(each.content)) for each in tombstones]

    def select(self, selection: Selection) -> list[RemovedRow]:
        named = self.tombstones
        if selection.name is not None:
            names = Names(named)
            named = names.called(selection.name) or names.matching(selection.name)
        pattern = Selection(pattern=selection.pattern)
        return [row for row in self.rows(named) if pattern.matches(row.name, row.kind)][: selection.limit]


class Names:
    """Looks tombstones up without going through all of them for each name."""

    def __init__(self, tombstones: Sequence[Tombstone]) -> None:
        self._tombstones = tombstones
        self._index = dict[str, list[Tombstone]]()
        for each in tombstones:
            content = CID(each.content)
            for name in {each.entry.name, site_of(each), cid_text(content), *labels_of(content, each.entry.versions)} - {""}:
                self._index.setdefault(name, []).append(each)

    def called(self, text: str) -> list[Tombstone]:
        """Those with this name, label, site or ContentID."""
        return self._index.get(valid_name(text).rstrip("/"), [])

    def matching(self, pattern: str) -> list[Tombstone]:
        selection = Selection(pattern=pattern)
        return [each for each in self._tombstones if selection.matches(each.entry.name, each.entry.kind)]


def put_times(catalog: Catalog, rows: Iterable[RemovedRow]) -> dict[str, dict[int, str]]:
    """By name, texts for their `put_ms` that `--at` tells from the name's other versions. Blocks."""
    times_ms = dict[str, list[int]]()
    for row in rows:
        times_ms.setdefault(row.name, []).append(row.put_ms)
    for name, some in times_ms.items():
        some += (each.note.put_ms for history in catalog.histories.named(name) for each in history.versions)
    return {name: date_texts(some) for name, some in times_ms.items()}


async def find_removed(client: ClientSession, *, with_unfinished: bool = False) -> Removed:
    """`with_unfinished`: also what an earlier restore has listed and paid for, but not found readable.

    Raises:
        RemoteError, UnavailableError: the ledger does not answer, or a restored home cannot read its catalog.
    """
    is_shared = not client.catalog.refusal and await client.catalog_sync.is_on()
    notes = await client.refresh_catalog(to_list=True)
    tombstones = await asyncio.to_thread(client.catalog.deleted.since)
    if is_shared and client.network.configured_ledger() is not None:
        tombstones += await _in_points(client, tombstones, notes)
    return await examine(
        client, sorted(tombstones, key=lambda each: (-each.removed_ms, each.entry.name)), notes, with_unfinished=with_unfinished
    )


async def examine(
    client: ClientSession, tombstones: Sequence[Tombstone], notes: Sequence[str] = (), *, with_unfinished: bool = False
) -> Removed:
    """Ask the ledger which of these can come back. One whose reference is listed again, and paid, is left out."""
    network = client.network
    tombstones, listed = await asyncio.to_thread(_with_last_copies, client.catalog, tombstones, with_unfinished)
    if (ledger := network.configured_ledger()) is None:
        return Removed([each for each in tombstones if each.key not in listed], {}, [], [*notes])
    needs = {each.content: unpack_needs(each.entry.needs or b"") for each in tombstones}
    books = await read_books(ledger, network.key.public, (at for each in needs.values() for at in each), network.now_ms)
    missing = [at for at, each in books.segments.items() if each is None]
    ended = {at: each for at, each in zip(missing, await find_all(ledger, ENDED, missing), strict=True) if each}
    segments = {**books.segments, **{at: each.segment for at, each in ended.items()}}
    found = Removed([], {}, [], [*notes])
    for each in tombstones:
        stripes = {at: present_need(need, segments[at]).stripes for at, need in needs[each.content].items()}
        # A removal or a restore may have stopped halfway.
        if each.key in listed and not is_leaving(books, stripes) and not any(is_unpaid(books, at) for at in stripes):
            continue
        if stripes and (until := restorable_until(books, ended, stripes)) <= books.epoch:
            found.gone.append(each)
            continue
        found.tombstones.append(each)
        if stripes:
            found.until_ms[each.content] = epoch_begins_ms(books.params, until)
    return found


def _with_last_copies(
    catalog: Catalog, tombstones: Sequence[Tombstone], with_unfinished: bool
) -> tuple[list[Tombstone], set[bytes]]:
    """An object may have been repacked since it lost a name. Also returns the keys of the references that are listed."""
    copies = {CID(each.content): each.entry for each in sorted(tombstones, key=lambda each: each.removed_ms)}
    copies |= SyncState(catalog.database).entries(copies)
    found = []
    listed = set()
    for each in tombstones:
        content = CID(each.content)
        if any(one.key == reference_of(each).key for one in catalog.references(content)):
            if catalog.content(content) is None:
                continue  # it is a post again
            may_be_withdrawn = each.is_erased and copies[content].put_ms == each.entry.put_ms
            # A finished restore deletes the tombstone, unless that records a site's rollbacks.
            is_unfinished = not (each.is_erased or each.published_ms or is_outdated(each, copies[content]))
            if not (may_be_withdrawn or (with_unfinished and is_unfinished)):
                listed.add(each.key)
        copy = copies[content]
        entry = replace(each.entry, needs=copy.needs, class_name=copy.class_name, tier=copy.tier, holders=copy.holders)
        found.append(replace(each, entry=entry))
    return found, listed


async def _in_points(client: ClientSession, known: Sequence[Tombstone], notes: list[str]) -> list[Tombstone]:
    """What an earlier catalog had and this one has lost without a trace, as through a bug or an overwritten head."""
    sync = client.catalog_sync
    packs = dict[bytes, Changes]()
    found = dict[bytes, Tombstone]()
    for end_ms, pointers in await sync.points.since((await undo_period(client.network)).start_ms(client.network.now_ms())):
        state = Changes()
        for content, holders in pointers:
            if content not in packs:
                pack = await sync.reader.packs([(content, holders)])
                packs[content] = await asyncio.to_thread(_unlisted, client.catalog, next(iter(pack.value), {}))
                notes += [f"{INCOMPLETE}: {each.error.message}" for each in pack.unreadable]
            state |= packs[content]
        # An object's key sorts first, so a tombstone's exact time and erasure override it.
        found |= {each.key: each for key in sorted(state) for each in _tombstones_in(key, state[key], end_ms)}
    erased = {each.content for each in known if each.is_erased}
    for each in known:
        found.pop(each.key, None)
    return [replace(each, is_erased=each.is_erased or each.content in erased) for each in found.values()]


def _unlisted(catalog: Catalog, changes: Changes) -> Changes:
    of_objects = (key for key in changes if key.startswith((OBJECT_KEY, TOMBSTONE_KEY)))
    return {key: changes[key] for key in of_objects if catalog.content(CID(key[1 : 1 + CID_BYTES])) is None}


def _tombstones_in(key: bytes, value: bytes | None, end_ms: int) -> list[Tombstone]:
    if value is not None and key.startswith(TOMBSTONE_KEY):
        return [decode_tombstone(value)]
    if value is not None and key.startswith(OBJECT_KEY):  # a store replaces its packs all the time, and has its own points
        return tombstones_of(CID(key[1:]), entry_in(value), lambda each: not each.role.is_of_buckets, end_ms)
    return []


def _row(tombstone: Tombstone, until_ms: int | None) -> RemovedRow:
    entry = tombstone.entry
    reference = reference_of(tombstone)
    _, kind, size_bytes = entry.private or (b"", entry.kind, entry.size_bytes)
    return RemovedRow(
        content=CID(tombstone.content),
        name=reference.name,
        kind=kind,
        size_bytes=size_bytes,
        role=reference.role,
        site=site_of(tombstone),
        private=entry.private is not None,
        erased=tombstone.is_erased,
        put_ms=reference.put_ms or entry.put_ms,
        removed_ms=tombstone.removed_ms,
        restorable_until_ms=until_ms,
    )
