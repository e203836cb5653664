"""Continues the old key's bucket stores under its heir, each with a new log. Source: docs/spec/keys.md, "Stores"."""

from __future__ import annotations

import asyncio
import dataclasses
import os
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from dds.client.buckets.bodies import Bodies
from dds.client.buckets.journal import MOVE_BYTES
from dds.client.buckets.layers import Layers
from dds.client.buckets.packs import BucketPacks
from dds.client.buckets.reader import scope_of
from dds.client.buckets.restoring import options_like
from dds.client.buckets.store import RANDOM_ID_BYTES, open_store, pack_pieces_max
from dds.client.keys.forgotten import is_forgotten, is_rolled_back, recover_log
from dds.client.keys.log_endowments import endow_log, endowed_with, plan_gift
from dds.client.keys.objects import NAMES_SHOWN_MAX
from dds.client.keys.plan import UNVERIFIED_MS_MAX, Aspect
from dds.client.keys.store_index import GROWTH_BYTES_MAX, UNVERIFIED_MARK, InheritedIndex, is_gone
from dds.client.keys.succession import Succession
from dds.client.objects.restore_points import RestorePoints
from dds.client.payment.put_terms import TERM
from dds.client.results import PutOptions
from dds.client.stores.packs import anchor_ends_ms
from dds.client.uploads import store as uploads
from dds.content.anchors import ANCHOR_ROOMS, ROOT_DATA_BYTES, anchor_bytes
from dds.erasure.geometry import Geometry, class_geometry
from dds.ledger.records import SEGMENTS, Course
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import (
    DDSError,
    FormatError,
    InputError,
    LimitError,
    NotFoundError,
    RemoteError,
    UnavailableError,
)
from dds.primitives.text import counted
from dds.primitives.units import KIB
from dds.protocol import inherited_uploads
from dds.protocol.buckets.changes import Transaction
from dds.protocol.buckets.inheriting import packed_versions, with_secret
from dds.protocol.catalog import references_of, with_references
from dds.protocol.inherited_uploads import Merge
from dds.protocol.log_anchor import is_anchor_size
from dds.protocol.references import INDEX_MARK, Role, stated
from dds.protocol.store_logs import DEFAULT_STORE, ROOM_BYTES
from dds.protocol.uploads import STORE_NAME, TAG_BYTES, Changes, Owners
from dds.runtime.dates import date_text
from dds.storage.client_state.sync_state import SyncState
from dds.wire import buckets as wire
from dds.wire.buckets import Pack, Piece, PointNote, Root
from dds.wire.catalog import SALT_BYTES, Entry

POINTS_MAX: Final = 8  # tried from before the chosen time, and read from after it, evenly spread
UNVERIFIED_STORES_MAX: Final = 64  # that no trusted catalog lists; finding one's log takes up to a quarter of a second
SLACK_BYTES: Final = 64 * KIB  # in a quote, for the frames of a layer and the blocks of a pack
UPLOAD_BYTES: Final = KIB  # likewise for the rows of one upload
INHERITED_TURN: Final = 0  # in the names of the packs that the heir has not stored itself
USUAL_STORES: Final = ((STORE_NAME, uploads.ROOM_BYTES), (DEFAULT_STORE, ROOM_BYTES))  # the catalog need not list these
NEW_CREDENTIALS: Final = (
    "the S3 access keys no longer work: the server's next start makes a new default key, and 'dds s3 key add NAME' makes others"
)


async def stop_uploads(succession: Succession) -> None:
    """Call it before reading the catalog and the posts, which a gateway writes before it acknowledges an upload."""
    await _Store(succession, STORE_NAME, uploads.ROOM_BYTES, AsyncExitStack()).fence()


@dataclass(frozen=True, slots=True)
class PlannedStores:
    stores: list[_Store]

    @property
    def erased(self) -> set[CID]:
        """The objects of the uploads that were erased since the chosen time. `run` inherits those that return."""
        return {content for each in self.stores for content in each.uploads.erased_contents() - each.uploads.live}

    async def run(self) -> None:
        for each in self.stores:
            with each.reporting():
                await each.inherit()


async def plan_stores(succession: Succession, stack: AsyncExitStack, *, is_finished: bool = False) -> PlannedStores:
    """Add the stores to `succession.plan`, and spend nothing. `stack` keeps what was read until the succession ends.
    With `is_finished`, only those that the first home of the root could not know.
    """
    listed: dict[tuple[str, int], bool] = {}  # whether a trusted entry names it
    for content, entry in succession.entries.items():
        for each in references_of(entry):
            if each.role == Role.STORE_LOG and is_anchor_size(entry.size_bytes):
                store = each.owner, (entry.size_bytes - ROOT_DATA_BYTES) // ANCHOR_ROOMS
                listed[store] = listed.get(store, False) or content not in succession.unverified
    others = sorted(listed.keys() - set(USUAL_STORES))
    surplus = [each for each in others if not listed[each]][UNVERIFIED_STORES_MAX:]
    for name, _ in surplus:
        succession.plan.differ(Aspect.CONTENT, f"the store {name}", "left out: too many stores were created since")
    planned = PlannedStores([])
    for name, room_bytes in [*(() if is_finished else USUAL_STORES), *sorted({*others} - {*surplus})]:
        with suppress(InputError) if not listed.get((name, room_bytes), True) else nullcontext():  # a forged name
            store_of_key = _Store(succession, name, room_bytes, stack)
            with store_of_key.reporting():
                if await store_of_key.plan():
                    planned.stores.append(store_of_key)
    return planned


class _Store:
    def __init__(self, succession: Succession, name: str, room_bytes: int, stack: AsyncExitStack) -> None:
        self._succession = succession
        self._stack = stack
        self._index: InheritedIndex | None = None  # once it is read
        self._is_exact = False  # it is the old log's present state
        self._is_copied = False  # by an earlier run
        self._until_ms = 0
        self._gift = 0  # base units for the new log's endowment
        self.uploads = Merge()
        self._name = name
        self._title = {DEFAULT_STORE: "the buckets", STORE_NAME: "the gateway's uploads"}.get(name, f"the store {name}")
        self._old = succession.old.logs.key(name + wire.LABEL_ENDING, room_bytes)
        self._new = succession.new.logs.key(name + wire.LABEL_ENDING, room_bytes)
        self._packs = BucketPacks(succession.new, name, PutOptions(term=TERM))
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
        except NotFoundError, FormatError:
            pass  # no server can write to it
        except DDSError, ValueError, OverflowError:  # a thief who keeps the heir out keeps the owner's server out too
            if self._succession.since_ms is None and not self._succession.gives_up:
                raise

    @contextmanager
    def reporting(self) -> Iterator[None]:
        try:
            yield
        except (UnavailableError, RemoteError) as error:
            self._succession.problems.append(f"{self._title}: {error.message}")

    async def plan(self) -> bool:
        """Returns False if there is no such store. The heir's log gets its root last, so a repetition starts again."""
        succession = self._succession
        seen = await succession.new.logs.read(self._new)
        if seen is not None and seen.note:
            self._is_copied = wire.root_of(self._new.signer.seed, seen.note).is_inherited
            if not self._is_copied and await succession.old.logs.exists(self._old):
                raise UnavailableError("the new key already has its own")
            if self._is_copied:  # `_list` pays a term for a log that the killed run has not listed
                anchor = await succession.new.ledger().find(SEGMENTS, self._new.anchor.segment)
                like = [Geometry(each.k, each.m) for each in (anchor.stripes if anchor else ())]
                await succession.plan.add_cost(succession.new, anchor_bytes(self._old.room_bytes) + SLACK_BYTES, 0, like)
                await self._plan_endowment()
            return self._is_copied
        if await self._is_absent():
            return False
        await self._plan_endowment()
        if succession.is_revocation:
            index = await self._read()
            rows = index.rows
            index_bytes = rows.applied_bytes
            index_bytes += UPLOAD_BYTES * (len(self.uploads.added) + len(self.uploads.deleted) + len(self.uploads.refused))
            index_bytes += sum(len(each.raw) + UPLOAD_BYTES for each in (self.uploads.records | self.uploads.purged).values())
            logged_bytes = sum(len(rows.body(at)) + MOVE_BYTES for at in rows.logged_pieces(rows.stamp))
            options = options_like(index.view.packs().values())
        else:  # the root's account is not frozen yet, so its store may still change
            self._until_ms = (await anchor_ends_ms(succession.old.network, self._old.anchor.segment))[0]
            self._until_ms = self._until_ms or (await anchor_ends_ms(succession.new.network, self._old.anchor.segment))[0]
            layers = (each.size_bytes for each in self._trusted.values() if INDEX_MARK in each.name)
            index_bytes = 2 * sum(layers) + self._old.room_bytes
            logged_bytes = self._old.room_bytes
            options = options_like(Pack(0, 0, each) for each in self._trusted.values() if self._packs.is_pack_name(each.name))
        is_named = options.class_name != PutOptions().class_name
        like = [class_geometry(options.class_name, options.k, options.m)] if is_named else []
        # Live and removed pieces get separate packs, and each moved piece makes its row longer.
        packs = [logged_bytes, 0] if logged_bytes else []
        for size_bytes in anchor_bytes(self._old.room_bytes), index_bytes + logged_bytes, *packs:
            await succession.plan.add_cost(succession.new, size_bytes + SLACK_BYTES, self._until_ms, like)
        return True

    async def inherit(self) -> None:
        new = self._succession.new
        if not self._is_copied and await is_rolled_back(new):  # the ledger may have forgotten an earlier run's log
            await recover_log(self._succession, self._new)
            if (seen := await new.logs.read(self._new)) is not None and seen.note:
                self._is_copied = wire.root_of(self._new.signer.seed, seen.note).is_inherited
        if not self._is_copied:
            index = self._index or await self._read()
            options = options_like(index.view.packs().values())
            await self._merge_uploads(index)
            index.change(self._amend)
            await self._publish(index, options, self._until_ms)
        await self._list()
        if self._gift and not await endowed_with(new, self._new):
            await endow_log(self._succession, self._new, self._gift)

    async def _plan_endowment(self) -> None:
        trusted_ms = max((max(each.ends_ms or 0, each.promised_ms) for each in self._trusted.values()), default=0)
        self._gift, is_less = await plan_gift(self._succession, self._old, trusted_ms)
        if is_less:
            text = f"the new log's endowment ends earlier; to add to it: dds endow {cid_text(self._new.anchor.content)} AMOUNT"
            self._differ(Aspect.DATE, text)

    async def _is_absent(self) -> bool:
        """Whether it never existed, or was removed before the chosen time."""
        succession = self._succession
        anchor = self._old.anchor
        if (entry := await succession.new.ledger().find(SEGMENTS, anchor.segment)) is None:
            if await succession.old.logs.has_lapsed(self._old):
                return False
            return anchor.content not in self._trusted and not await is_forgotten(succession, self._old)
        if anchor.content in self._trusted or not entry.sponsors or any(it.course != Course.LEAVING for it in entry.sponsors):
            return False
        if succession.since_ms is not None:
            await succession.estate.read_history()
        return succession.since_ms is None or anchor.segment in succession.estate.given_up

    async def _read(self) -> InheritedIndex:
        """Stop the old store, and build all of the heir's index that does not depend on the owner's answer."""
        succession = self._succession
        await recover_log(succession, self._old)
        await succession.move([self._old.anchor.segment])
        await self.fence()
        index = self._open()
        note = None
        if succession.since_ms is None:
            gaps = await index.load()
            self._is_exact = bool(index.view.root.store)
            if gaps or self._is_exact:
                self._give_up([*map(str, gaps)])
            else:
                await self._account_for_missing_root()
        trusted, later = ([], []) if self._is_exact else await self._points()
        if not self._is_exact:
            index, note = await self._read_trusted(trusted)
        states = [] if succession.since_ms is None else await self._read_later(later)
        present = _up_to_whole([*states, index])
        store = next((it for each in (index, *states) if len(it := each.view.root.store) == RANDOM_ID_BYTES), b"")
        self._packs.writer = Root(store or os.urandom(RANDOM_ID_BYTES), INHERITED_TURN)
        for number in reversed(range(min(len(present), len(states)))):
            await index.follow_moves(states[number], [*states[number + 1 :], index])
        for each in await index.inherit_packs():
            self._differ(Aspect.CONTENT, "the data of its version in the restore point is gone", f"{each.bucket}/{each.key}")
        if states and self._name == STORE_NAME:
            self._compare_uploads(index, states, present)
        elif states:
            await self._merge_buckets(index, states, present)
        if succession.is_revocation and self._name == DEFAULT_STORE:
            self._differ(Aspect.SETTING, "lose their S3 access keys")
        index.apply_all(with_secret(index.rows, self._old.signer.seed))
        await self._choose_date(note)
        for state in states:
            state.close()
        self._index = index
        return index

    def _open(self, bytes_max: int | None = None) -> InheritedIndex:
        return self._stack.enter_context(closing(InheritedIndex(self._succession, self._old, self._packs, bytes_max)))

    async def _account_for_missing_root(self) -> None:
        """Call it after a read without gaps. That has asked the holders of a log that the ledger shows as expired. A log that
        the ledger does not show at all may have been lost in a rollback, so only the owner may give it up.
        """
        logs = self._succession.old.logs
        extent = await logs.extent(self._old)
        if extent is None and await logs.has_lapsed(self._old):
            self._succession.notes.append(f"{self._title}: the log has expired, and its holders have deleted it")
        elif extent != (0, 0):  # otherwise its first writer stopped before it wrote anything
            self._give_up(["the log"])

    async def _points(self) -> tuple[list[tuple[int, PointNote]], list[tuple[int, PointNote]]]:
        """The restore points that no thief has written, and the others. Each is oldest first, and has its time."""
        since_ms = self._succession.since_ms
        trusted: list[tuple[int, PointNote]] = []
        later: list[tuple[int, PointNote]] = []
        for point in await RestorePoints(self._succession.old.network, scope_of(self._old)).read():
            with suppress(FormatError):
                if (note := wire.decode(PointNote, point.note)).layers:
                    (trusted if since_ms is None or point.latest_ms <= since_ms else later).append((point.time_ms, note))
        return trusted, later

    async def _read_trusted(self, points: Sequence[tuple[int, PointNote]]) -> tuple[InheritedIndex, PointNote | None]:
        """The newest one whose layers still exist, or else an empty index."""
        for time_ms, note in reversed(points[-POINTS_MAX:]):
            index = self._open()
            gaps = await index.load(note)
            if not any(is_gone(each.error) for each in gaps):
                self._give_up([*map(str, gaps)])
                self._succession.notes.append(f"{self._title}: restored as at the restore point of {date_text(time_ms)}")
                index.apply_all(packed_versions(index.view))
                return index, note
        self._succession.notes.append(f"{self._title}: no restore point that still exists is old enough to be trusted")
        return self._open(), None

    async def _read_later(self, points: Sequence[tuple[int, PointNote]]) -> list[InheritedIndex]:
        """The head and the later points, newest first. What is gone or forged is skipped, and an outage is not."""
        step = len(points) // POINTS_MAX + 1
        notes = [note for number, (_, note) in enumerate(points) if not number % step or number == len(points) - 1]
        states = []
        for note in None, *reversed(notes):
            state = self._open(GROWTH_BYTES_MAX)
            gaps = await state.load(note)
            gone = [each for each in gaps if is_gone(each.error)]
            if note is None or not gone:
                # Once the heir's log has its root, no repetition reads these again.
                self._give_up([str(each) for each in gaps if each not in gone])
                states.append(state)
            for each in gone:
                if note is None or isinstance(each.error, LimitError):
                    self._differ(Aspect.CONTENT, f"what only this has is left out: {each}")
        return states

    def _give_up(self, missing: Sequence[str]) -> None:
        if missing and not self._succession.gives_up:
            raise UnavailableError(f"cannot read {_some(missing)}")
        self._succession.notes += [f"{self._title}: gave up {each}" for each in missing]

    def _differ(self, aspect: Aspect, text: str, name: str = "") -> None:
        self._succession.plan.differ(aspect, name or self._title, text)
        if not self._succession.is_revocation:  # its plan was shown before the store was read
            self._succession.notes.append(f"{name or self._title}: {text}")

    async def _choose_date(self, note: PointNote | None) -> None:
        succession = self._succession
        prepaid_ms, _ = await anchor_ends_ms(succession.new.network, self._old.anchor.segment)
        self._until_ms = prepaid_ms
        if not self._is_exact:  # a thief must not make the revocation too dear to pay for
            dates = [max(each.ends_ms or 0, each.promised_ms) for each in self._trusted.values()]
            trusted_ms = max([succession.new.network.now_ms() + UNVERIFIED_MS_MAX, note.until_ms if note else 0, *dates])
            self._until_ms = min(prepaid_ms, trusted_ms)
        if self._until_ms < prepaid_ms:
            text = f"the log was renewed since, to {date_text(prepaid_ms)}; the new one ends on {date_text(self._until_ms)}"
            self._differ(Aspect.DATE, text)

    async def _merge_buckets(
        self, index: InheritedIndex, later: Sequence[InheritedIndex], present: Sequence[InheritedIndex]
    ) -> None:
        await index.merge(later, present)
        self._give_up([*dict.fromkeys(index.outages)])
        if index.added:
            # Those among the owner's objects come first: the others are easy to find.
            added = sorted(index.added, key=lambda each: (UNVERIFIED_MARK in each[0], each))
            names = [f"{bucket}/{key[:80]}" for bucket, key in added]
            kept = f"kept {counted(len(names), 'object')} from after the restore point, all private"
            self._succession.notes.append(f"{kept}; delete what is not yours: {_some(names)}")

    def _compare_uploads(
        self, index: InheritedIndex, later: Sequence[InheritedIndex], present: Sequence[InheritedIndex]
    ) -> None:
        owners = {each: Owners(each.view) for each in (index, *later)}
        self.uploads = inherited_uploads.compare(owners[index], [owners[it] for it in later], [owners[it] for it in present])
        self._succession.plan.erased += self.uploads.erased()
        for each in self.uploads.changes:
            self._differ(Aspect(each.aspect), each.text, each.name)

    async def _merge_uploads(self, index: InheritedIndex) -> None:
        """Only now, because inheriting an erased object brings it back."""
        succession = self._succession
        merge = self.uploads
        erased = merge.erased_contents() if succession.with_erased else set()
        listed = await asyncio.to_thread(lambda: {each for each in erased if succession.new.catalog.references(each)})
        found = await succession.inherit(sorted(erased - listed))
        gone = {each for each in erased - listed - found.keys() if is_gone(succession.failed[each])}
        if gone:
            succession.notes.append(f"erased uploads that nodes have already deleted: {_some([*map(cid_text, sorted(gone))])}")
        returning = erased - gone
        now_ms = succession.new.network.now_ms()
        index.change(
            lambda change: inherited_uploads.apply(
                merge, Changes(change, now_ms), returning.__contains__, with_erased=succession.with_erased
            )
        )

    def _amend(self, change: Transaction) -> None:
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
        if self._name == STORE_NAME and not self._is_exact:  # under a new tag, no sweep removes the uploads that lack a row
            Changes(change, succession.new.network.now_ms()).recount(os.urandom(TAG_BYTES), keeps_deletions=True)

    async def _publish(self, index: InheritedIndex, options: PutOptions, until_ms: int) -> None:
        logs = self._succession.new.logs
        secret = self._new.signer.seed
        options = dataclasses.replace(options, term=TERM)  # as quoted, whatever term the contract has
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


def _up_to_whole(states: Sequence[InheritedIndex]) -> Sequence[InheritedIndex]:
    """Only a complete state proves that something is absent."""
    return states[: next((count for count, each in enumerate(states, 1) if each.is_whole), len(states))]


def _some(names: Sequence[str]) -> str:
    return ", ".join(names[:NAMES_SHOWN_MAX]) + ", ..." * (len(names) > NAMES_SHOWN_MAX)
