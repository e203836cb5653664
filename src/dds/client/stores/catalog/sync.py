"""Synchronizes a home's catalog with the one on the network: read, merge, update the head, then renew.

Every step can be interrupted and repeated. One synchronization or release runs in a home at a time. protocol/catalog.py merges,
and schedule.py decides when. Source: docs/spec/catalog.md.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.structs import replace

from dds.client.alerts.notices import leave_notice
from dds.client.discovery.network import Network
from dds.client.objects.expiry import RECOVER
from dds.client.objects.giving_up import require_lost
from dds.client.objects.home_terms import LIST_PATIENCE_S, needs_of_home
from dds.client.objects.segment_lock import only_sync
from dds.client.objects.settling import settle, settle_unshared
from dds.client.payment.dependency_offers import CATALOG_WORK
from dds.client.replicated.expired import unanswered, writing_off
from dds.client.replicated.heads.heads import NOTE_BYTES_MAX, Heads
from dds.client.stores.catalog.finding import is_catalog_on, look_for_catalog
from dds.client.stores.catalog.packs import ANCHOR_REFERENCE, CatalogPacks
from dds.client.stores.catalog.points import CatalogPoints
from dds.client.stores.catalog.reading import LABEL, CatalogReader, read_root
from dds.client.write.storing import Storing
from dds.ledger_client.spending import counting, separately
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import ConfigError, DDSError, HeadConflict, NotFoundError, OverLimit, RemoteError, UnavailableError
from dds.primitives.money import format_tokens
from dds.primitives.text import and_more
from dds.protocol.catalog import next_root, overlay, packs_kept, unread_packs, weight
from dds.protocol.references import Role
from dds.protocol.restoring import reference_of
from dds.runtime.logs import TOLD
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode, set_catalog_mode
from dds.storage.homes.home import Home
from dds.storage.homes.working_key import working_key_of
from dds.wire.catalog import (
    OBJECT_KEY,
    PINS_KEY,
    REMOVED_KEY,
    SALT_BYTES,
    SECRET_KEY,
    TOMBSTONE_KEY,
    Changes,
    Pack,
    Root,
    Tombstone,
    decode_listing,
    decode_tombstone,
    seal,
)
from dds.wire.ipns import Record

GENERATION_BYTES: Final = 8
ATTEMPTS_MAX: Final = 8  # per update, while other homes win the race
RETRY_PAUSE_S: Final = 0.2  # the longest pause is this times the attempts so far
LOCK_WAIT_S: Final = 60.0
READ_LOCK_WAIT_S: Final = 5.0  # for commands that only read
UNATTENDED_S_MAX: Final = 120.0  # how long a command waits for an automatic synchronization
SYNC_HINT: Final = "run 'dds catalog sync'"
UNSENT: Final = "the change is made, but only this home lists it"
UNPAID: Final = "the catalog may expire before your objects do"
COST_NOTE: Final = "keeping the catalog on the network cost %s"
REBUILD_HINT: Final = "try again later; if that part is lost for good, run: dds catalog sync --rebuild"

Change = Callable[[], object]

log = logging.getLogger(__name__)
told = logging.getLogger(TOLD)


@dataclass(frozen=True, slots=True)
class SyncResult:
    received: int  # objects that were added, changed or removed here
    sent: int  # changes
    spent: int  # base units of rent, fees and reserves for the catalog itself, and for promises that a merge left unpaid
    notes: list[str] = field(default_factory=list)


class CatalogSync:
    """`retry` schedules a synchronization."""

    def __init__(
        self, network: Network, catalog: Catalog, home: Home, heads: Heads, storing: Storing, retry: Callable[[], None]
    ) -> None:
        self._network, self._catalog, self._home, self._heads = network, catalog, home, heads
        self._key, self._notes = heads.key(LABEL), SyncState(catalog.database)
        self._packs, self._received = CatalogPacks(network, catalog, self._notes, home, storing), 0
        self.points = CatalogPoints(network, catalog)
        self.reader = CatalogReader(self._key, heads, self._packs.read_from)
        self._give_up_unreachable = False  # in the running rebuild
        self._retry = retry
        self._failure = ""  # why an automatic synchronization has failed, unless one has succeeded since
        self._outage = ""  # why the last one could not reach the ledger to extend the catalog's own term

    async def is_on(self) -> bool:
        """See `is_catalog_on`."""
        return await is_catalog_on(self._home, self._key, self._network.configured_ledger())

    async def discover(self) -> list[str]:
        """See `look_for_catalog`. Returns a note if it cannot tell and this home lists nothing, as with a key just copied."""
        ledger = self._network.configured_ledger()
        if self._catalog.refusal or not (why := await look_for_catalog(self._home, self._key, ledger)):
            return []
        is_empty = not await asyncio.to_thread(lambda: self._catalog.contents(limit=1) or self._catalog.posts.unpacked(1))
        return [f"what other homes of this key have stored may be missing: {why}"] * is_empty

    async def pending(self) -> int:
        """Count the changes that only this home has."""
        return await asyncio.to_thread(self._notes.count_missing)

    async def unsent(self) -> UnavailableError | None:
        """The error to end with, if a failed synchronization has left changes that only this home has, or has not paid for
        the catalog that lists them.
        """
        if self._failure and await self.pending():
            return UnavailableError(f"{UNSENT}: {self._failure}", hint=f"keep this home, and {SYNC_HINT}")
        if self._outage:
            return UnavailableError(f"the change is made, but {UNPAID}: {self._outage}", hint=SYNC_HINT)
        return None

    async def pull(self, *, is_patient: bool = False) -> None:
        """Merge what other homes have written. Writes nothing to the network. `is_patient`: wait for the home as `sync` does.

        Raises:
            UnavailableError: it cannot be read now, or the home is busy. FormatError. ConfigError: the home is read-only.
        """
        async with self._locked(LOCK_WAIT_S if is_patient else READ_LOCK_WAIT_S):
            if await self._pull() is not None and (unused := await asyncio.to_thread(lambda: self._unused(self._notes.root()))):
                await self._packs.forget_released(unused)

    async def glimpse(self) -> None:
        """For a restored home that cannot `pull`: merge the newest catalog that any holder shows. It may be out of date, so the
        home stays in restoring mode. Raises as `pull`."""
        async with self._locked(READ_LOCK_WAIT_S):
            found = await self.reader.root()
            if (root := found.value or found.certain()) is not None:
                await self._merge(root)

    async def sync(self, *, rebuild: bool = False, give_up_unreachable: bool = False, with_point: bool = False) -> SyncResult:
        """Upload everything that this home listed at the time of the call. `rebuild` starts a new catalog from this home's and
        from the old one, without its lost parts; with `give_up_unreachable`, also without those that may be lost.
        `with_point`: write a restore point now, or fail.

        Raises:
            As `pull`, `ClientSession.put` and `Heads.update`.
        """
        async with self._locked(LOCK_WAIT_S):
            self._give_up_unreachable = give_up_unreachable
            with writing_off(self._key.anchor.segment) if rebuild and give_up_unreachable else nullcontext():
                return await self._sync(rebuild=rebuild, with_point=with_point)

    async def sync_with(self, change: Change) -> None:
        """As `sync`, with a change that may depend on all that other homes have sent. It runs in a transaction, perhaps several
        times, and may raise. The home keeps it only once the network has it, so a change that loses the race leaves no trace.
        """
        async with self._locked(LOCK_WAIT_S):
            report(await self._sync(conditional=change))

    async def sync_unattended(self) -> bool:
        """Synchronize after a change, and return whether that has succeeded. A failure does not undo the change; it is
        reported to the user, as is any cost.
        """
        async with self._reporting_failure():
            report(await self.sync())
        return not (self._failure or self._outage)

    @asynccontextmanager
    async def releasing(self) -> AsyncIterator[None]:
        """Wrap code that ends the rent of segments. Inside the block, the catalog lists what the other homes need.

        Raises:
            As `pull`; the block has not run then.
        """
        if not await self.is_on():
            yield
            await settle_unshared(self._network, self._catalog, self._network.configured_ledger())
            return
        async with self._locked(LOCK_WAIT_S):
            try:
                await self._pull(thorough=True)
            except (UnavailableError, RemoteError) as error:
                message = f"nothing was removed, because other homes with this key may need it: {error.message}"
                raise UnavailableError(message, hint=error.hint) from None
            yield
            async with self._reporting_failure():
                report(await self._sync())
        if self._failure or self._outage:
            self._retry()

    @asynccontextmanager
    async def _reporting_failure(self) -> AsyncIterator[None]:
        """A repetition that fails for the same reason is not reported again."""
        try:
            async with asyncio.timeout(UNATTENDED_S_MAX):
                yield
        except (DDSError, TimeoutError) as error:
            why = _with_remedy(error) if isinstance(error, DDSError) else "it took too long"
            if why != self._failure:
                told.warning("the catalog on the network may lack this change (%s); %s", why, SYNC_HINT)
            self._failure = why

    async def read_pack(self, content: bytes, holders: bytes) -> Changes:
        """Raises as `pull`."""
        return (await self.reader.packs([(content, holders)])).certain()[0]

    def _locked(self, wait_s: float) -> AbstractAsyncContextManager[None]:
        self._catalog.check_writable()
        return only_sync(self._catalog, wait_s)

    # -- reading ----------------------------------------------------------------------------------------------------------

    async def _pull(self, *, skip_unreadable: bool = False, thorough: bool = False) -> Record | None:
        if (info := working_key_of(self._home)) is not None and info.account != self._network.key.public:
            # It would upload the heir's catalog to where the old key reads it.
            raise ConfigError("this home has got a new key since this program started", hint="restart the program")
        try:
            record = await self._heads.resolve(self._key.name, thorough=thorough)
        except UnavailableError as error:
            if error.fields.get("is_expired"):
                raise unanswered("the catalog on the network") from None
            message = "cannot read the catalog on the network: too few of its holders answer"
            raise UnavailableError(message, hint="try again later; 'dds doctor' checks the connection") from None
        # An interrupted run may have adopted it.
        await asyncio.to_thread(self._catalog.add_reference, self._key.anchor.content, ANCHOR_REFERENCE)
        if record is None:  # it certainly was never stored, or has expired
            await asyncio.to_thread(self._notes.reset)
        else:
            await self._merge(read_root(self._key, record.note), skip_unreadable=skip_unreadable)
        if catalog_mode(self._home) == CatalogMode.RESTORING:
            await asyncio.to_thread(set_catalog_mode, self._home, CatalogMode.ON)
        return record

    async def _merge(self, root: Root, *, skip_unreadable: bool = False) -> None:
        known = await asyncio.to_thread(self._notes.root)
        unread = [] if root == known else unread_packs(root, known)
        layers = await self._read(unread, skip_unreadable=skip_unreadable, skip_expired=True)
        has_gap = len(layers) < len(unread)
        is_complete = root != known and len(unread) == len(root.packs)
        changes = overlay([*layers, root.tail], is_complete=is_complete)
        own = {CID(pack.content): pack.entry for pack in root.packs}
        own |= {self._key.anchor.content: root.anchor} if root.anchor else {}
        now_ms = self._network.now_ms()

        def write() -> int:
            if has_gap:
                self._notes.reset()  # so that missing entries do not count as removed
            received = self._notes.apply(root, changes, own, is_complete=is_complete, now_ms=now_ms)
            if has_gap:
                self._notes.reset()  # so that the next update does not build on the missing pack
            return received

        self._received += await asyncio.to_thread(self._catalog.database.batch, "merging the network's catalog", write)

    async def _read(self, packs: Sequence[Pack], *, skip_unreadable: bool = False, skip_expired: bool = False) -> list[Changes]:
        """`skip_expired`: nodes keep a head for up to a day longer than its expired packs, and a new anchor brings it back."""
        layers = []
        for pack in packs:
            try:
                layers.append(await self.read_pack(pack.content, pack.entry.holders))
            except UnavailableError as error:
                if skip_unreadable:
                    presence = await self._packs.presence(pack)
                    require_lost("a part of the catalog", presence, give_up_unreachable=self._give_up_unreachable)
                    continue
                with suppress(UnavailableError, RemoteError):
                    if skip_expired and await self._packs.has_expired(pack):
                        continue
                message = f"cannot read a part of the catalog on the network: {error.message}"
                raise UnavailableError(message, hint=REBUILD_HINT) from None
        return layers

    # -- writing ----------------------------------------------------------------------------------------------------------

    async def _sync(self, *, rebuild: bool = False, with_point: bool = False, conditional: Change | None = None) -> SyncResult:
        with separately(), unattended(self._catalog.path, "keeping the catalog", work=CATALOG_WORK):
            return await self._push_and_pay(conditional, rebuild=rebuild, with_point=with_point)

    async def _push_and_pay(self, conditional: Change | None, *, rebuild: bool, with_point: bool) -> SyncResult:
        self._received = self._packs.internal.spent = 0
        for attempt in range(1, ATTEMPTS_MAX + 1):
            try:
                record = await self._pull(skip_unreadable=rebuild)
                sent = await self._push(record, conditional, rebuild=rebuild, with_point=with_point)
                break
            except HeadConflict:
                if attempt == ATTEMPTS_MAX:
                    raise
                await asyncio.sleep(random.SystemRandom().uniform(0, attempt * RETRY_PAUSE_S))
        self._failure = self._outage = ""
        notes = await self._settle()
        try:
            await self._packs.keep_paid(self._key.anchor)
        except DDSError as error:
            if isinstance(error, RemoteError):  # only an outage is worth retrying; a lack of money stays a warning
                self._outage = error.message
            notes.append(f"{UNPAID}: {_with_remedy(error)}; {SYNC_HINT} again")
        return SyncResult(self._received, sent, self._packs.internal.spent, notes)

    async def _push(self, record: Record | None, conditional: Change | None, *, rebuild: bool, with_point: bool) -> int:
        if rebuild:
            await asyncio.to_thread(self._notes.reset)
        changes, known = await self._changes(), await asyncio.to_thread(self._notes.root)
        pending = await asyncio.to_thread(self._with_tombstones, changes)
        proposed = {} if conditional is None else await asyncio.to_thread(self._notes.rehearse, conditional)
        changes = pending | proposed
        is_due = rebuild or await asyncio.to_thread(lambda: self._notes.is_unconfirmed() or bool(self._unused(known)))
        needs_point = False
        is_working = working_key_of(self._home) is not None
        with _postponing_point(is_required=with_point):
            # No revocation may undo an earlier removal. After a failed update, the last point may name a pack that will go.
            at_once = with_point or (is_working and (known is None or is_due or _erases(changes)))
            at_once = at_once or (is_working and _removes(changes) and await self.points.has_room())
            needs_point = await self.points.is_due(known, has_changes=bool(changes), at_once=at_once)
        # What a conditional change has read counts only once an update has confirmed it.
        if not changes and (record is None or not (is_due or needs_point or conditional)):
            return 0
        if record is None:
            await self._packs.create_anchor(self._key)
        else:
            await self._packs.revive(self._key.anchor.content)
        writer = await asyncio.to_thread(self._notes.writer)
        known = known or Root(os.urandom(GENERATION_BYTES))
        root = next_root(known, writer, changes)
        if needs_point:
            # Not out of the puts' quotes for the catalog, which its renewal needs.
            with _postponing_point(is_required=with_point), unattended(self._catalog.path, "writing a restore point"):
                root = await self._with_point(known, writer, changes)
        root, note = await self._fit(root)
        await asyncio.to_thread(self._notes.begin, changes)
        update = partial(self._heads.update, self._key, record, f"/ipfs/{cid_text(self._key.anchor.content)}", note=note)
        try:
            try:
                await update()
            except NotFoundError:
                await self._packs.revive(self._key.anchor.content, is_cancelled=True)
                await update()
        except NotFoundError:
            hint = f"{RECOVER}; an expired catalog is stored again once nodes have deleted it"
            raise UnavailableError("the ledger does not know the catalog on the network", hint=hint) from None
        await asyncio.to_thread(self._notes.commit, root, pending, proposed)
        if unused := await asyncio.to_thread(self._unused, root):  # only now can no earlier update bring them back
            if is_working:
                await self.points.mark_before_release(root)
            await self._packs.release(unused)
        return sum(not key.startswith((PINS_KEY, REMOVED_KEY, SECRET_KEY, TOMBSTONE_KEY)) for key in changes)

    def _with_tombstones(self, changes: Changes) -> Changes:
        """A user's removal leaves its own. So an object that goes without one may be the victim of a bug, which the daily
        check cannot see.
        """
        now_ms = self._network.now_ms()
        buried = self._notes.bury_lost_names(changes, now_ms)
        added = [decode_tombstone(raw) for key, raw in buried.items() if raw and raw != changes.get(key)]
        if lost := [each for each in added if buried.get(OBJECT_KEY + each.content) is None]:
            found = f"{and_more(lost[0].entry.name, len(lost))} left the list without 'dds rm'"
            todo = f"if that was not intended, run: dds restore {cid_text(CID(lost[0].content))}"
            todo = "'dds list --removed' shows all; " * (len(lost) > 1) + todo
            leave_notice(self._home, "unexplained-removal", found, todo, now_ms)
            told.warning("%s; %s", found, todo)
        return buried

    async def _with_point(self, known: Root, writer: bytes, changes: Changes) -> Root:
        """Return the next root, whose packs are a restore point. It still has what these changes remove: they may be wrong.
        That of a working key does not, because a revocation restores all of it.
        """
        removals = Changes.fromkeys(() if working_key_of(self._home) else (key for key in changes if changes[key] is None))
        root = next_root(known, writer, {key: value for key, value in changes.items() if key not in removals})
        await self.points.prune_tombstones()
        if root.tail:
            root = await self._pack_tail(root)
        await self.points.mark(root.packs)
        return replace(root, tail=removals)

    async def _changes(self) -> Changes:
        """Return the pending changes, with each object's segments if its manifest is readable: releases elsewhere need them."""
        await asyncio.to_thread(self._catalog.keeping.end_dead_holds, self._network.now_ms())  # adds their pins
        changes = await asyncio.to_thread(self._notes.pending, with_pins=True)
        entries = ((CID(key[1:]), raw) for key, raw in changes.items() if raw and key.startswith(OBJECT_KEY))
        unknown = [cid for cid, raw in entries if decode_listing(raw).layout.needs is None]
        if not unknown:
            return changes
        notes = await asyncio.to_thread(lambda: [note for cid in unknown if (note := self._catalog.content(cid))])
        await needs_of_home(self._network, self._catalog, notes, LIST_PATIENCE_S)
        return await asyncio.to_thread(self._notes.pending, with_pins=True)

    def _unused(self, root: Root | None) -> set[CID]:
        return self._notes.own().keys() - {
            self._key.anchor.content,
            *(CID(each.content) for each in (root.packs if root else ())),
        }

    async def _fit(self, root: Root) -> tuple[Root, bytes]:
        """Return the root and its sealed note. A tail that does not fit becomes a pack, together with the smaller packs."""
        own = await asyncio.to_thread(self._notes.own)
        packs = [replace(pack, entry=own.get(CID(pack.content), pack.entry)) for pack in root.packs]
        root = replace(root, packs=packs, anchor=own.get(self._key.anchor.content))
        if len(note := await self._seal(root)) <= NOTE_BYTES_MAX:
            return root, note
        root = await self._pack_tail(root)
        return root, await self._seal(root)

    async def _pack_tail(self, root: Root) -> Root:
        packs = root.packs
        kept = packs_kept(packs, weight(root.tail))
        merged = overlay([*await self._read(packs[kept:]), root.tail], is_complete=not kept)
        packs = packs[:kept]
        if merged:
            content = await self._packs.store(await self._seal(merged))
            packs.append(Pack(content, weight(merged), (await asyncio.to_thread(self._notes.own))[content]))
        return replace(root, packs=packs, tail={})

    async def _seal(self, value: Root | Changes) -> bytes:
        return await asyncio.to_thread(seal, self._key.signer.seed, os.urandom(SALT_BYTES), value)

    async def _settle(self) -> list[str]:
        if (ledger := self._network.configured_ledger()) is not None:
            with counting() as spent:
                notes = await settle(self._network, self._catalog, ledger, is_shared=True)
            self._packs.internal.spent += spent.total()
            return notes
        await asyncio.to_thread(lambda: self._catalog.keeping.note_checked(self._catalog.keeping.doubted()))
        return []


@contextmanager
def _postponing_point(*, is_required: bool) -> Iterator[None]:
    """A restore point needs the ledger, money and room on nodes. An update of the head must work without them."""
    try:
        yield
    except DDSError as error:
        if is_required:
            raise
        log.warning("the catalog's restore point is postponed: %s", error.message)


def _tombstones(changes: Changes) -> Iterator[Tombstone]:
    return (decode_tombstone(raw) for key, raw in changes.items() if raw and key.startswith(TOMBSTONE_KEY))


def _erases(changes: Changes) -> bool:
    return any(each.is_erased for each in _tombstones(changes))


def _removes(changes: Changes) -> bool:
    """Whether a user has removed an object, a site or a version. Retention, which does so at every backup, is no user."""
    return any(
        reference_of(each).role in (Role.PUT, Role.ADDRESS, Role.VERSION)
        and not any(note.is_dropped for note in each.entry.versions)
        for each in _tombstones(changes)
    )


def _with_remedy(error: DDSError) -> str:
    return f"{error.message}: {error.hint}" if isinstance(error, OverLimit) else error.message


def report(result: SyncResult) -> None:
    if result.spent:
        told.warning(COST_NOTE, format_tokens(result.spent))
    for note in result.notes:
        told.warning("%s", note)
