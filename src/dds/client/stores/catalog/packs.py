"""The objects that hold the catalog: its packs and the anchor of its head. Decides how long they are paid for.

They are named `catalog/…`, and listings leave them out. Source: docs/spec/catalog.md, "Cost".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.upkeep import metadata, upkeep
from dds.client.lifecycle import Lifecycle
from dds.client.objects.dependencies import CATALOG_HEAD
from dds.client.objects.giving_up import object_presence
from dds.client.objects.renewal import RenewalResult
from dds.client.payment.books import read_books
from dds.client.payment.dependency_offers import CATALOG_AHEAD_MS
from dds.client.replicated.heads.anchors import Anchors
from dds.client.replicated.heads.keys import HeadKey
from dds.client.results import PutOptions, PutResult
from dds.client.stores.packs import InternalPacks, anchor_ends_ms
from dds.client.write.storing import BytesSource, Storing
from dds.erasure.geometry import CUSTOM_CLASS, STANDARD
from dds.ledger.records import SEGMENTS
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.primitives.ids import ID_BYTES, NodeID
from dds.protocol.keeping import running
from dds.protocol.lookup import Presence
from dds.protocol.references import Role, stated
from dds.protocol.terms import MONTH_MS
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import OWN_PREFIX, unpack_needs
from dds.storage.homes.home import Home
from dds.wire.catalog import PACK_BYTES_MAX, Pack
from dds.wire.heads import Anchor
from dds.wire.rooms import Room

PACK_NAME: Final = OWN_PREFIX + "pack"
ANCHOR_NAME: Final = CATALOG_HEAD
ANCHOR_REFERENCE: Final = stated(Role.CATALOG, ANCHOR_NAME)
AHEAD_MS: Final = CATALOG_AHEAD_MS
FORECAST_MS_MAX: Final = 120 * MONTH_MS  # at most this much of an object's renewals from escrow is matched in advance


class CatalogPacks:
    def __init__(self, network: Network, catalog: Catalog, notes: SyncState, home: Home, storing: Storing) -> None:
        self._network, self._catalog, self._notes, self._home, self._storing = network, catalog, notes, home, storing
        self.internal = InternalPacks(network, catalog, storing)

    async def create_anchor(self, key: HeadKey) -> None:
        await Anchors(self._network, self._catalog, self).keep(key, PutOptions(), None)
        await asyncio.to_thread(self._catalog.add_reference, key.anchor.content, ANCHOR_REFERENCE)

    async def put_anchor(self, name: str, room: Room, options: PutOptions) -> PutResult:
        """Implements `anchors.Payer`."""
        self.internal.count(result := await self._storing.put_anchor(ANCHOR_NAME, room, await self._options()))
        return result

    async def renew(self, contents: Sequence[CID], term: str = "", *, adopt: bool = False) -> RenewalResult:
        """Implements `anchors.Payer`."""
        terms = Lifecycle(self._network, self._catalog, self._home, self._network.configured_ledger())
        self.internal.count(result := await terms.renew(contents, term, lambda offer: True, adopt=adopt))
        return result

    async def store(self, sealed: bytes) -> CID:
        return (await self.internal.store(PACK_NAME, BytesSource(sealed), len(sealed), await self._options())).content

    async def _options(self) -> PutOptions:
        options = PutOptions(dedup="off", role=Role.CATALOG)
        if self._network.configured_ledger() is None and len(self._network.storing_nodes()) < STANDARD.n:
            nodes = len(self._network.storing_nodes())  # without a registry, use a geometry that the content uses
            fitting = [(m, k) for k, m in await asyncio.to_thread(self._catalog.geometries) if k + m <= nodes]
            if fitting:
                options = replace(options, class_name=CUSTOM_CLASS, m=max(fitting)[0], k=max(fitting)[1])
        return options

    async def presence(self, pack: Pack) -> Presence:
        return await object_presence(self._network, self._catalog, CID(pack.content), unpack_needs(pack.entry.needs or b""))

    async def has_expired(self, pack: Pack) -> bool:
        """Whether nobody pays for it, and nodes have certainly deleted it. Raises DDSError if the ledger cannot be read."""
        ledger, needs = self._network.configured_ledger(), unpack_needs(pack.entry.needs or b"")
        if ledger is None or not needs or any(await ledger.find_many([(SEGMENTS, each) for each in needs])):
            return False
        return await self.presence(pack) is Presence.ABSENT

    async def read(self, pack: Pack) -> bytes:
        return await self.read_from(pack.content, pack.entry.holders)

    @upkeep
    @metadata
    async def read_from(self, content: bytes, holders: bytes) -> bytes:
        hints = [NodeID(holders[at : at + ID_BYTES]) for at in range(0, len(holders), ID_BYTES)]
        return await self.internal.read(CID(content), hints, PACK_BYTES_MAX)

    async def release(self, packs: Collection[CID]) -> None:
        """A pack is random bytes, so it shares no segment with other objects."""
        own = await asyncio.to_thread(self._notes.own)
        await self.internal.release(packs, {segment for cid in packs for segment in unpack_needs(own[cid].needs or b"")})

    async def forget_released(self, replaced: Collection[CID]) -> None:
        """Forget those that another home has released, or every object would seem to end with their notice."""
        network = self._network
        if (ledger := network.configured_ledger()) is None:
            return
        needs = await asyncio.to_thread(self._catalog.terms.needs, [*replaced])
        with suppress(DDSError):  # they stay until the next synchronization, as do those that are still paid for
            books = await read_books(ledger, network.key.public, {at for each in needs.values() for at in each}, network.now_ms)
            for cid, segments in needs.items():
                if not any(running(books, at) for at in segments):
                    await asyncio.to_thread(self._catalog.forget_content, cid)

    async def revive(self, *also: CID, is_cancelled: bool = False) -> None:
        """Revive the catalog's objects that have ended. `also`: objects that this home may not list."""
        await self.internal.revive(
            [*dict.fromkeys([*await asyncio.to_thread(self._notes.own), *also])], is_cancelled=is_cancelled
        )

    async def keep_paid(self, anchor: Anchor) -> None:
        """Prepay the catalog as long as the longest object, and its packs also as long as the anchor's endowment.

        Raises:
            UnavailableError: an object cannot be renewed. InputError: the account has too little.
        """
        ledger, now_ms = self._network.configured_ledger(), self._network.now_ms()
        until_ms = await asyncio.to_thread(self._notes.last_end_ms, now_ms + FORECAST_MS_MAX)
        own = await asyncio.to_thread(self._notes.own)
        if ledger is None:
            return
        ends = dict.fromkeys(own, until_ms)
        noted = {cid: each.ends_ms or 0 for cid, each in own.items()}
        if own:
            prepaid_ms, endowed_ms = await anchor_ends_ms(self._network, anchor.segment)
            ends |= dict.fromkeys(own.keys() - {anchor.content}, max(until_ms, endowed_ms - AHEAD_MS))
            if 0 < prepaid_ms < noted.get(anchor.content, 0):  # its contract was cancelled, perhaps in another home
                noted.clear()
        due = {cid: end for cid, end in ends.items() if max(now_ms, noted.get(cid, 0)) < end}
        if due:
            await self.revive()
        for end in sorted(set(due.values())):
            failure = "the catalog is not paid for as long as your objects"
            await self.internal.prepay([cid for cid in due if due[cid] == end], end + AHEAD_MS, failure)
