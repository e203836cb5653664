"""Orders the steps of a succession: first all that is free, then the plan, then what the plan has quoted.

Source: docs/spec/keys.md, "Succession".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from typing import Final

from dds.client.keys import catalogs, key_list, objects, posts, sites, stores
from dds.client.keys.forgotten import is_rolled_back
from dds.client.keys.further_keys import inherit_keys
from dds.client.keys.later_copies import LaterCopies
from dds.client.keys.manifests import inherit_remains
from dds.client.keys.plan import Aspect, Plan
from dds.client.keys.registration import IS_UNFINISHED, ROOT_HEIR
from dds.client.keys.succession import Succession
from dds.client.replicated.heads.holders import ledger_group
from dds.client.replicated.heads.keys import derive_key
from dds.client.session import ClientSession
from dds.client.stores.catalog.packs import FORECAST_MS_MAX
from dds.ledger.records import PARAMS
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError, UnavailableError
from dds.protocol.inheriting import former_ids, with_unsent
from dds.protocol.terms import paid_until_ms
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.storage.homes.home import Home
from dds.wire.catalog import OBJECT_KEY, Changes
from dds.wire.heads import ANCHOR_BYTES

PROBLEMS_SHOWN_MAX: Final = 5
CATALOG_PACKS: Final = 2  # the last posts are packed after the first


@dataclass(frozen=True, slots=True)
class Options:
    budget: int | None = None  # base units that the heir keeps; the root gets the rest
    give_up_unreachable: bool = False
    on_step: Callable[[str], None] = lambda doing: None
    confirm: Callable[[Plan], bool] = lambda plan: True
    with_erased: Callable[[Sequence[str]], bool] = lambda names: True  # whether what was erased since the theft returns
    renews_again: Callable[[Sequence[str]], bool] = lambda cuts: True  # whether cuts of automatic renewal since are undone


@dataclass(slots=True)
class Steps:
    """`is_late`: a further home of the root adds only what the old catalog on the network never had."""

    home: Home
    succession: Succession
    stack: AsyncExitStack
    options: Options
    is_late: bool
    _stores: stores.PlannedStores | None = None  # once the plan is confirmed

    async def quote_protection(self) -> None:
        """From the home's own catalog, while the root still works. Raises InputError if the owner declines."""
        succession = self.succession
        cached, unsent = await asyncio.to_thread(self._local_catalog)
        trusted = cached | unsent
        catalogs.note_entries(succession, trusted)
        planned = await stores.plan_stores(succession, self.stack)
        await self._confirm(succession.old, trusted)
        self._stores = planned

    async def run(self) -> None:
        succession = self.succession
        new = succession.new
        await new.catalog_sync.pull(is_patient=True)
        was_begun = bool(await asyncio.to_thread(new.catalog.secrets.get, IS_UNFINISHED))
        await self._note_progress(is_unfinished=True)
        self.options.on_step("taking over the objects")
        trusted = await self._read()
        catalogs.note_entries(succession, trusted)
        if not self.is_late:
            await posts.recover_posts(succession)
        planned = self._stores or await stores.plan_stores(succession, self.stack, is_finished=self.is_late)
        self._choose_erased()
        kept = await objects.inherit_catalog(succession, trusted, is_late=self.is_late)
        copies = LaterCopies(succession)
        await copies.plan(kept)
        await objects.plan_revivals(succession, kept)
        handovers = await sites.prepare_sites(succession, is_finished=self.is_late)
        if self._stores is None:
            await self._confirm(new, trusted)
        if not succession.is_revocation or any(each.public == succession.root.public for each in succession.former_keys):
            await asyncio.to_thread(new.catalog.secrets.put, {ROOT_HEIR: b"1"})
        if not self.is_late:
            await posts.inherit_posts(succession)
        self.options.on_step("taking over sites, buckets and uploads")
        await sites.hand_over(handovers)
        await planned.run()
        if not succession.problems or succession.gives_up:  # a repetition would not replace a forged entry by the true one
            await objects.inherit_unverified(succession)
        await copies.run()
        await objects.inherit_unlisted(succession)
        await inherit_keys(
            new.ledger(), succession.root, succession.old.network.key.public, new.network.key, succession.since_ms
        )
        await inherit_remains(succession)
        if not succession.problems:  # only now that all is listed, or a further home's repetition would leave the rest out
            ids = await asyncio.to_thread(former_ids, trusted, succession.later.newest)
            await asyncio.to_thread(SyncState(new.catalog.database).supersede, ids)
        if was_begun and not self.is_late:
            await self._recover_earlier_run()
        await self._finish()

    async def _note_progress(self, *, is_unfinished: bool) -> None:
        """A restored ledger forgets the journal. The heir's catalog then tells whether it has everything (registration.py)."""
        if not self.is_late:
            await asyncio.to_thread(self.succession.new.catalog.secrets.put, {IS_UNFINISHED: b"%d" % is_unfinished})

    async def _recover_earlier_run(self) -> None:
        """Register what it has stored, if the ledger was restored since. The old key's segments have moved by now."""
        new = self.succession.new
        if await is_rolled_back(new):
            result = await new.recover()
            self.succession.notes += [f"{row.name}: {row.problem}" for row in result.contents if row.problem]

    async def _finish(self) -> None:
        succession = self.succession
        self.options.on_step("storing the catalog")
        await succession.new.dates()  # the catalog is paid for as long as the ledger says that the objects are
        if not self.is_late:
            await objects.adopt_pins(succession)
        await self._note_progress(is_unfinished=bool(succession.problems) and not succession.gives_up)
        succession.notes += (await succession.new.catalog_sync.sync(with_point=True)).notes
        self._require_complete()
        await objects.release_obsolete(succession)
        if not self.is_late:
            await posts.empty_posts(succession)
            self._require_complete()
        await objects.purge_erased(succession)

    async def _read(self) -> Changes:
        """Return the part of the old catalog that can be trusted."""
        succession = self.succession
        if not self.is_late:
            await stores.stop_uploads(succession)
        cached, unsent = await asyncio.to_thread(self._local_catalog)
        if not self.is_late:
            return await catalogs.read_catalog(succession, cached, unsent)
        heirs = await asyncio.to_thread(SyncState(succession.new.catalog.database).synchronized)
        merged = with_unsent(heirs, cached, unsent)
        for content, entry in catalogs.entries_in({key: heirs.get(key) for key in unsent if key not in merged}).items():
            succession.plan.differ(Aspect.CONTENT, entry.name, "was removed only in this home; it is kept", cid_text(content))
        added = {key: merged[key] for key in unsent if key in merged and merged[key] != heirs.get(key)}
        for content, entry in catalogs.entries_in({key: raw for key, raw in added.items() if key not in heirs}).items():
            if not entry.name.startswith("bucket/"):
                succession.plan.differ(
                    Aspect.CONTENT, entry.name, "is listed only in this home; it is added", cid_text(content)
                )
        stale = {each.key for each in catalogs.tombstones_in(added) if OBJECT_KEY + each.content in heirs}
        return {key: raw for key, raw in added.items() if key not in stale}

    def _local_catalog(self) -> tuple[Changes, Changes]:
        """The old key's catalog as this home last read it, and the home's changes since."""
        home = self.home
        if not home.identity_file.exists() or home.identity().public != self.succession.old.network.key.public:
            return {}, {}
        with Catalog(home.catalog_file) as catalog:
            state = SyncState(catalog.database)
            return state.synchronized(), state.pending(with_pins=True)

    def _choose_erased(self) -> None:
        succession = self.succession
        names = [each.entry.name for some in objects.erased_since(succession).values() for each in some]
        succession.plan.erased = sorted({*names, *succession.plan.erased})
        if succession.plan.erased:
            succession.with_erased = self.options.with_erased(succession.plan.erased)

    async def _confirm(self, owner: ClientSession, trusted: Changes) -> None:
        """`owner`: the key that pays for the objects now."""
        succession = self.succession
        new = succession.new
        if not self.is_late:
            await posts.plan_posts(succession)
        await sites.quote_sites(succession, is_finished=self.is_late)
        await owner.dates()
        until_ms = await asyncio.to_thread(SyncState(owner.catalog.database).last_end_ms, 0)
        until_ms = max(until_ms, new.network.now_ms() + FORECAST_MS_MAX)  # posts may be packed under an escrow
        (params,) = await new.ledger().find_many([(PARAMS, b"")])
        ends = (each.prepaid_end for segment in succession.estate.entries.values() for each in segment.sponsors)
        until_ms = max(until_ms, paid_until_ms(params, max(ends, default=0)))
        until_ms = max(until_ms, succession.plan.until_ms)  # the catalog also outlasts what the heir stores itself
        size_bytes = await asyncio.to_thread(catalogs.heirs_catalog_bytes, succession, trusted)
        for part_bytes in (ANCHOR_BYTES, *[size_bytes] * CATALOG_PACKS):
            await succession.plan.add_cost(new, part_bytes, until_ms)
        if (
            await ledger_group(new.ledger(), derive_key(succession.root, new.network.name, key_list.LABEL).anchor.segment)
            is None
        ):
            await succession.plan.add_cost(new, ANCHOR_BYTES, new.network.now_ms() + key_list.KEPT_MS)
        if not self.options.confirm(replace(succession.plan, problems=[*succession.problems])):
            raise InputError("the plan was declined" + ", and nothing was paid" * (not succession.estate.recovered))

    def _require_complete(self) -> None:
        if self.succession.problems and not self.succession.gives_up:
            raise UnavailableError(
                f"not everything could be taken over: {'; '.join(self.succession.problems[:PROBLEMS_SHOWN_MAX])}",
                hint="wait until more nodes are online, or pass --give-up-unreachable",
            )
