"""Continues the old key's bucket stores under its heir, each with a new log. Source: docs/spec/keys.md, "Stores"."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from dds.client.buckets.bodies import Bodies
from dds.client.buckets.finding import Finder, read_what_is_left
from dds.client.buckets.layers import Layers
from dds.client.buckets.packs import BucketPacks
from dds.client.buckets.points import scope_of
from dds.client.buckets.restoring import options_like
from dds.client.buckets.store import DEFAULT_STORE, RANDOM_ID_BYTES, ROOM_BYTES, open_store, pack_pieces_max
from dds.client.keys.objects import NAMES_SHOWN_MAX, distrusting
from dds.client.keys.store_index import UNVERIFIED_MARK, InheritedIndex
from dds.client.keys.succession import Succession
from dds.client.objects.restore_points import Point
from dds.client.results import PutOptions
from dds.client.stores.packs import anchor_ends_ms
from dds.client.uploads import store as uploads
from dds.content.anchors import ANCHOR_ROOMS, ROOT_DATA_BYTES
from dds.ledger.records import SEGMENTS, Course
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, FormatError, NotEnoughNodes, NotFoundError, RemoteError, UnavailableError
from dds.primitives.text import counted
from dds.protocol._references import INDEX_MARK, Role, stated
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.inheriting import packed_versions, with_secret
from dds.protocol.catalog import references_of, with_references
from dds.protocol.log_anchor import is_anchor_size
from dds.protocol.uploads import STORE_NAME, TAG_BYTES, Changes, Owners
from dds.runtime.dates import date_text
from dds.storage.client_state.sync_state import SyncState
from dds.wire import buckets as wire
from dds.wire.buckets import Piece, PointNote, Root
from dds.wire.catalog import SALT_BYTES, Entry

LATER_POINTS_MAX: Final = 8  # read after a theft, evenly spread
INHERITED_TURN: Final = 0  # in the names of the packs that the heir has not stored itself
USUAL_STORES: Final = ((STORE_NAME, uploads.ROOM_BYTES), (DEFAULT_STORE, ROOM_BYTES))  # the catalog need not list these
NEW_CREDENTIALS: Final = (
    "the S3 access keys no longer work: the server's next start makes a new default key, and 'dds s3 key add NAME' makes others"
)
LATER_UPLOADS: Final = (
    "the gateway's users are as at its restore point: repeat later deletions, takedowns, blocks and admissions. "
    "Later uploads stay readable, and have an owner again once they are repeated"
)


async def stop_uploads(succession: Succession) -> None:
    """Call it before reading the catalog and the posts, which a gateway writes before it acknowledges an upload."""
    await _Store(succession, STORE_NAME, uploads.ROOM_BYTES).fence()


@dataclass(frozen=True, slots=True)
class PlannedStores:
    succession: Succession
    is_finished: bool

    async def run(self) -> None:
        await inherit_stores(self.succession, is_finished=self.is_finished)


async def plan_stores(succession: Succession, stack: AsyncExitStack, *, is_finished: bool = False) -> PlannedStores:
    """Add the stores to `succession.plan`, and spend nothing. `stack` keeps what was read until the succession ends."""
    return PlannedStores(succession, is_finished)


async def inherit_stores(succession: Succession, *, is_finished: bool = False) -> None:
    """With `is_finished`, only those that the first home of the root could not know."""
    listed = {
        (each.owner, (entry.size_bytes - ROOT_DATA_BYTES) // ANCHOR_ROOMS)
        for entry in succession.entries.values()
        for each in references_of(entry)
        if each.role == Role.STORE_LOG and is_anchor_size(entry.size_bytes)
    }
    for name, room_bytes in () if is_finished else USUAL_STORES:
        await _Store(succession, name, room_bytes).inherit()
    others = sorted(listed.difference(USUAL_STORES))
    if succession.since_ms is not None:  # each costs a log, so a thief must not be able to invent them
        others = await _with_trusted_point(succession, others)
    for name, room_bytes in others:
        await _Store(succession, name, room_bytes).inherit()


async def _with_trusted_point(succession: Succession, stores: Sequence[tuple[str, int]]) -> list[tuple[str, int]]:
    verified = (entry for cid, entry in succession.entries.items() if cid not in succession.unverified)
    names = {each.owner for entry in verified for each in references_of(entry) if each.role == Role.STORE_LOG}
    found = []
    async with distrusting(succession, "the list of stores"):
        for name, room_bytes in sorted(stores, key=lambda each: each[0] not in names):
            if (await succession.points(scope_of(succession.old.logs.key(name + wire.LABEL_ENDING, room_bytes))))[0]:
                found.append((name, room_bytes))
    return found


class _Store:
    def __init__(self, succession: Succession, name: str, room_bytes: int) -> None:
        self._succession = succession
        self._name = name
        self._title = {DEFAULT_STORE: "the buckets", STORE_NAME: "the gateway's uploads"}.get(name, f"the store {name}")
        self._old = succession.old.logs.key(name + wire.LABEL_ENDING, room_bytes)
        self._new = succession.new.logs.key(name + wire.LABEL_ENDING, room_bytes)
        self._packs = BucketPacks(succession.new, name, PutOptions())
        self._trusted: dict[CID, Entry] = {  # its log, layers and packs in the old catalog
            content: entry
            for content, entry in succession.entries.items()
            if content not in succession.unverified
            and any(each.role.is_of_buckets and each.owner == name for each in references_of(entry))
        }

    async def fence(self) -> None:
        """The next turn stops a running server, and `is_inherited` one that starts later."""
        secret = self._old.signer.seed
        try:
            log = await self._succession.old.logs.open(self._old)
            root = wire.root_of(secret, log.note)
            root = replace(root, turn=root.turn + 1, is_inherited=True)
            if log.note:  # otherwise it would hide that the root is lost
                await log.truncate(log.start, wire.seal(secret, os.urandom(SALT_BYTES), root))
        except (NotFoundError, FormatError):
            pass  # no server can write to it
        except (DDSError, ValueError, OverflowError):  # a thief who keeps the heir out keeps the owner's server out too
            if self._succession.since_ms is None and not self._succession.gives_up:
                raise

    async def inherit(self) -> None:
        succession = self._succession
        try:
            seen = await succession.new.logs.read(self._new)
            if seen is None or not seen.note:
                if not await self._copy():
                    return
            elif not wire.root_of(self._new.signer.seed, seen.note).is_inherited:
                if await succession.old.logs.exists(self._old):
                    raise UnavailableError("the new key already has its own")
                return
            await self._list()
        except (UnavailableError, RemoteError) as error:
            succession.problems.append(f"{self._title}: {error.message}")

    async def _copy(self) -> bool:
        """Returns False if there is no such store. The heir's log gets its root last, so a repetition starts again."""
        succession = self._succession
        anchor = self._old.anchor
        if await self._is_absent():
            return False
        await succession.move([anchor.segment])
        await self.fence()
        until_ms, endowed_ms = await anchor_ends_ms(succession.new.network, anchor.segment)
        with closing(InheritedIndex(succession, self._old, self._packs)) as index:
            later: list[Point] = []
            store = await self._read_present(index) if succession.since_ms is None else None
            is_exact = store is not None
            if not is_exact:
                point, later = await succession.points(scope_of(self._old))
                if point is None:
                    succession.notes.append(f"{self._title}: no restore point is old enough, so the settings are lost")
                else:
                    succession.notes.append(f"{self._title}: restored as at the restore point of {date_text(point.time_ms)}")
                note = PointNote(0, []) if point is None else wire.decode(PointNote, point.note)
                self._give_up(await index.read_layers(note.layers))
                index.apply_all(packed_versions(index.view))
                store = note.store
                # A thief's renewal must not spend the heir's money.
                dates = (max(each.ends_ms or 0, each.promised_ms) for each in self._trusted.values())
                until_ms = min(until_ms, max([note.until_ms, *dates]))
            self._packs.writer = Root(store or os.urandom(RANDOM_ID_BYTES), INHERITED_TURN)
            options = options_like(index.view.packs().values())
            lost = await index.inherit_packs()
            if succession.since_ms is not None and self._name != STORE_NAME:
                await self._add_later(index, later)
            if names := [f"{each.bucket}/{each.key}" for each in lost]:
                succession.notes.append(
                    f"gone, or only there in an unverified version: {counted(len(names), 'object')}: {_some(names)}"
                )
            index.apply_all(with_secret(index.rows, self._old.signer.seed))
            index.change(lambda change: self._amend(change, is_exact=is_exact))
            await self._publish(index, options, until_ms)
        if endowed_ms:
            content = cid_text(self._new.anchor.content)
            succession.notes.append(f"the new log of {self._title} lacks the old one's endowment: dds endow {content} AMOUNT")
        return True

    async def _is_absent(self) -> bool:
        """Whether it never existed, or its owner has removed it."""
        succession = self._succession
        if self._old.anchor.content in self._trusted:
            return False
        if (entry := await succession.new.ledger().find(SEGMENTS, self._old.anchor.segment)) is None:
            return not await succession.old.logs.has_lapsed(self._old)
        is_released = bool(entry.sponsors) and all(each.course == Course.LEAVING for each in entry.sponsors)
        return is_released and succession.since_ms is None

    async def _read_present(self, index: InheritedIndex) -> bytes | None:
        """Returns the store's id, or None if the log was given up."""
        old = self._succession.old
        finder = Finder(old, self._old, BucketPacks(old, self._name, PutOptions()))
        try:
            found = await finder.look() or await finder.look(ask_ledger=False)  # nodes keep an expired log for a while
        except NotEnoughNodes:
            found = None
        if found is None or (found.missing and not found.stretch.root.store):
            self._give_up(["the log"])
            return None
        self._give_up(await index.read_log(found))
        return found.stretch.root.store

    def _give_up(self, missing: Sequence[str]) -> None:
        if missing and not self._succession.gives_up:
            raise UnavailableError(f"cannot read {_some(missing)}")
        self._succession.notes += [f"{self._title}: gave up {each}" for each in missing]

    async def _add_later(self, index: InheritedIndex, points: Sequence[Point]) -> None:
        succession = self._succession
        secret = self._old.signer.seed
        known = len(succession.problems)
        for point in points[:: len(points) // LATER_POINTS_MAX + 1]:
            async with distrusting(succession, f"a later restore point of {self._title}"):
                await index.add_later(wire.decode(PointNote, point.note).layers)
        missing = []
        async with distrusting(succession, f"the log of {self._title}"):
            try:
                seen = await read_what_is_left(succession.old, self._old)
            except (NotEnoughNodes, RemoteError):  # an outage, which no thief can cause
                seen = None
                missing.append("the log")
            if seen is not None:
                layers = []
                async with distrusting(succession, f"the log of {self._title}"):
                    layers = [each.content for each in wire.root_of(secret, seen.note).layers]
                sealed = wire.from_records(each.data for each in seen.records)
                await index.add_later(layers, (wire.commit_of(secret, each) for each in sealed))
        if len(succession.problems) > known:  # once the heir's log has its root, no repetition reads these again
            missing.append("what was stored after the restore point")
        self._give_up(missing)
        if index.added:
            # Those among the owner's objects come first: the others are easy to find.
            added = sorted(index.added, key=lambda each: (UNVERIFIED_MARK in each[0], each))
            names = [f"{bucket}/{key[:80]}" for bucket, key in added]
            kept = f"kept {counted(len(names), 'object')} from after the restore point, all private"
            succession.notes.append(f"{kept}; delete what is not yours: {_some(names)}")

    def _amend(self, change: Transaction, *, is_exact: bool) -> None:
        succession = self._succession
        owner = change.setting(wire.OWNER_SETTING) or wire.owner_of(succession.old.network.key.seed)
        change.set_setting(wire.OWNER_SETTING, owner)
        for name in change.settings(wire.ACCESS_KEY_SETTING) if succession.is_revocation else ():
            change.set_setting(name, None)
        for content, pack in change.packs().items():
            if INDEX_MARK in pack.entry.name:
                succession.obsolete.add(CID(content))
                change.changes[wire.PACK + content] = None
            else:
                change.changes[wire.PACK + content] = wire.encode(self._packs.as_own(pack))
        if self._name == STORE_NAME and not is_exact:  # under a new tag, no sweep removes the uploads that lack a row
            Changes(change, succession.new.network.now_ms()).recount(os.urandom(TAG_BYTES), keeps_deletions=True)

    async def _publish(self, index: InheritedIndex, options: PutOptions, until_ms: int) -> None:
        logs = self._succession.new.logs
        secret = self._new.signer.seed
        packs = BucketPacks(self._succession.new, self._name, options)
        packs.writer = replace(self._packs.writer, turn=INHERITED_TURN + 1)
        await logs.keep(self._new, packs.options, until_ms)
        bodies = Bodies(secret, index.rows, packs, 0)
        logged = [*filter(index.view.is_logged, index.rows.logged_pieces(index.rows.stamp))]
        for is_live in True, False:  # as in a checkpoint
            pieces = [(at, Piece(len(index.rows.body(at)))) for at in logged if (index.view.piece(at) is not None) == is_live]
            async for change in bodies.move(pieces, pack_pieces_max(self._new.room_bytes), until_ms):
                index.change(change)
        root = await Layers(secret, index.rows, packs).store_whole(until_ms)
        log = await logs.open(self._new)
        if log.note:
            raise UnavailableError("another machine is taking them over")
        await log.truncate(log.end, wire.seal(secret, os.urandom(SALT_BYTES), root))

    async def _list(self) -> None:
        """List what the heir's store needs. This reads it back, so the old one is released only if the new one works."""
        succession = self._succession
        new = succession.new
        await new.logs.keep(self._new, self._packs.options)
        async with open_store(new, self._name, read_only=True, room_bytes=self._new.room_bytes) as store:
            packs = {CID(content): pack for content, pack in store.packs().items()}
            listed = await asyncio.to_thread(SyncState(new.catalog.database).entries, packs)
            packs = {
                cid: pack for cid, pack in packs.items() if cid not in listed and pack.entry.name.endswith(f"-{INHERITED_TURN}")
            }
            found = await succession.inherit(packs)
            await succession.keep(
                {
                    content: with_references(self._trusted.get(content, pack.entry), references_of(pack.entry))
                    for content, pack in packs.items()
                    if pack.live or content in found
                }
            )
            await store.list_in_catalog()
            if self._name != STORE_NAME and (buckets := sorted(store.buckets())):
                succession.notes.append(f"the new key has {counted(len(buckets), 'bucket')}: {_some(buckets)}")
            if self._name == STORE_NAME:
                await self._list_uploads(Owners(store), store.id)
            await store.points.mark()
            former = wire.FORMER + wire.PACK  # a restore needs the heir's manifests of these
            succession.obsolete.update(CID(row[len(former) :]) for row, _ in store.history.ends() if row.startswith(former))
            # Two stores of one name share the names of their packs.
            succession.obsolete.update(content for content, entry in self._trusted.items() if store.id.hex() in entry.name)
        succession.obsolete_rooms.add(self._old.anchor.segment)
        succession.notes.append(f"start every server of {self._title} again, with the new key")
        if self._name == DEFAULT_STORE and succession.is_revocation:
            succession.notes.append(NEW_CREDENTIALS)
        if self._name == STORE_NAME and succession.since_ms is not None:
            succession.notes.append(LATER_UPLOADS)

    async def _list_uploads(self, owners: Owners, store: bytes) -> None:
        """The store may be ahead of the catalog."""
        succession = self._succession
        catalog = succession.new.catalog
        prefix = owners.name_prefix(store)
        needed = {content: stated(Role.UPLOAD, prefix + subject) for content, subject in owners.needed()}
        roles = await asyncio.to_thread(lambda: {cid: {each.role for each in catalog.references(cid)} for cid in needed})
        found = await succession.inherit([cid for cid in needed if not roles[cid]])
        await succession.keep({cid: with_references(entry, [needed[cid]]) for cid, entry in found.items()})
        for content, reference in needed.items():
            if roles[content] and Role.UPLOAD not in roles[content]:
                await asyncio.to_thread(catalog.add_reference, content, reference)
            elif not roles[content] and content not in found:
                error = succession.failed[content]
                report = succession.notes if isinstance(error, NotFoundError) else succession.problems
                report.append(f"{reference.name}: {error.message}")


def _some(names: Sequence[str]) -> str:
    return ", ".join(names[:NAMES_SHOWN_MAX]) + ", ..." * (len(names) > NAMES_SHOWN_MAX)
