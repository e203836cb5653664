"""Finds and corrects what has caused a wrong release: an incomplete manifest, or the home's record of an object.

daily_check.py decides when. Source: docs/spec/daily-check.md, "Corrections".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from dds.client.maintenance.estate import Estate
from dds.client.maintenance.rebuilding import Rebuilding
from dds.client.objects.adoption import Adoption, find_foreign
from dds.client.objects.home_terms import HomeTerms, need_of
from dds.client.read.dag_check import blocks_of, named_rows
from dds.client.session import ClientSession
from dds.client.transfer.manifest import require_enough, spread_manifest
from dds.client.undo.live import Live
from dds.primitives.errors import NotEnoughFragments, NotFoundError
from dds.primitives.ids import NodeID, SegmentID
from dds.storage.client_state.term_records import Need
from dds.storage.fragments.manifest_order import anchors_of, named_segments
from dds.wire.manifest import Manifest


class Rebuilt(NamedTuple):
    manifest: Manifest
    holders: list[NodeID]  # of the new manifest, and of the one that it replaces


class Corrections:
    """For one check. The methods raise DDSError."""

    def __init__(self, client: ClientSession) -> None:
        self._client = client
        self._network = client.network
        self._began_ms = client.network.now_ms()
        self._estate = Estate(client.network, client.ledger(), client.network.key.public, None, _nothing_to_restore)
        self._searching = asyncio.Lock()

    async def rebuild(self, incomplete: Manifest) -> Rebuilt:
        """Find its blocks in the segments that the key has released, or else in all that it has paid for.

        Raises:
            NotFoundError: a block is in none of them.
        """
        estate = self._estate
        with blocks_of(self._network, incomplete) as blocks:
            listed = (await named_rows(blocks)).rows.keys()
        async with self._searching:
            await estate.read_history()
            for allowed in estate.given_up, estate.early:
                await estate.load({*allowed, *listed})
                with suppress(NotFoundError):
                    work = Rebuilding(estate, incomplete.content, allowed, listed, is_unverified=False)
                    found, _ = await work.run(is_partial=False)
                    created_ms = incomplete.created_ms + 1  # as in a repack, so that it replaces no later put
                    new = replace(incomplete, body=found.body, sections=found.sections, meta=found.meta, created_ms=created_ms)
                    return Rebuilt(new, self._holders([*named_segments(incomplete)[-1:], *anchors_of(new, lambda _: True)]))
        if any(estate.entries[at].sponsors for at in estate.unread):
            raise NotEnoughFragments("its manifest lacks blocks, and a segment that may have them is unreachable")
        raise NotFoundError("no segment of this key has them")

    def _holders(self, segments: Collection[SegmentID]) -> list[NodeID]:
        return sorted({node for at in segments for node in self._estate.holders.get(at, ())})

    async def needs(self, manifest: Manifest) -> dict[SegmentID, Need]:
        with blocks_of(self._network, manifest) as blocks:
            usage = await named_rows(blocks)
            return {at: need_of(await blocks.load_index(usage.rows[at]), bits) for at, bits in usage.bits.items()}

    async def publish(self, live: Live, rebuilt: Rebuilt) -> None:
        """Call it once the new manifest's segments are paid for."""
        network = self._network
        needs = await self.needs(rebuilt.manifest)
        raw = rebuilt.manifest.sign(network.key, network.name)
        took = await spread_manifest(network, raw, [*rebuilt.holders, *live.holders])
        keepers = [node for node in self._holders(needs) if node in took]
        require_enough(keepers, min(each.n - each.k for each in needs.values()), "its corrected manifest")
        await asyncio.to_thread(self._record, live, needs, raw, keepers)
        await network.announce(live.content, keepers)

    async def record(self, live: Live, manifest: Manifest) -> None:
        """Make the home's record of the object cover this manifest, so that removals and renewals count all of it."""
        client = self._client
        if live.reference is not None and await asyncio.to_thread(client.catalog.content, live.content) is None:
            found = await find_foreign(self._network, client.catalog, live.content, is_own=True)
            found = replace(found, note=found.note.stating([live.reference]))
            adoption = Adoption(self._network, client.catalog, client.ledger(), [found])
            await adoption.beside(HomeTerms([], {}, None))
            await adoption.begin()
        else:
            await asyncio.to_thread(self._record, live, await self.needs(manifest))

    def _record(
        self, live: Live, needs: Mapping[SegmentID, Need], raw: bytes | None = None, keepers: Collection[NodeID] = ()
    ) -> None:
        """It only adds, so it makes nothing releasable. A put or repack that has come between has its own record."""
        catalog = self._client.catalog
        content = live.content

        def write() -> None:
            note = catalog.content(content)
            if note is None or note.put_ms > self._began_ms or content in catalog.compaction.switching():
                return
            before = catalog.terms.needs([content]).get(content, {})
            after = before | {
                at: replace(need, stripes=need.stripes | before.get(at, need).stripes) for at, need in needs.items()
            }
            if after != before:
                catalog.terms.set_needs(content, after)
                catalog.keeping.doubt(content)  # what the record lacked was not renewed with the rest
            if raw is not None:
                catalog.care.note_manifest(content, raw)
                catalog.note_keepers(content, [*keepers])

        catalog.database.batch("correcting an object's record", write)


async def _nothing_to_restore(_segments: Collection[SegmentID]) -> None:
    """Only a thief replaces encodings."""
