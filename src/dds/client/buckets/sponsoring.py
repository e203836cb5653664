"""Pays again for packs that were released or have ended. Uploads nothing. Source: docs/spec/buckets.md, "Restoring"."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from dds.client.objects.home_terms import load_terms
from dds.client.objects.recovery import Recovering, find_revivable, scratch_catalog
from dds.client.objects.renewal import RenewalOffer
from dds.client.objects.segment_lock import using_segments
from dds.client.session import ClientSession
from dds.ledger.records import Course
from dds.ledger_client.spending import quoted
from dds.primitives.cid import CID
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.protocol.keeping import SLACK_EPOCHS
from dds.protocol.terms import LedgerSnapshot, paid_until_ms
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import pack_needs
from dds.wire.buckets import Pack

MANIFEST_WAIT_S: Final = 30.0  # and a second for each pack


class Sponsoring:
    """Call `quote`, then `pay`. Both return the packs that are unavailable, and raise as `Recovering.run`."""

    def __init__(self, client: ClientSession) -> None:
        self._client = client
        self._needs: dict[bytes, bytes] = {}  # by pack, so that each manifest is read once
        self.offer: RenewalOffer | None = None  # None: all are paid for
        self.spent = 0

    async def quote(self, packs: Mapping[bytes, Pack]) -> set[bytes]:
        if not packs:
            return set()
        async with scratch_catalog(self._client.home.spool_dir) as catalog:
            failed, due, until_ms = await self._find(catalog, packs)
            if due:
                plan = await Recovering(self._client.network, catalog, self._client.ledger(), unpaid=until_ms).plan(due)
                self.offer = plan.offer
                failed.update(plan.problems)
        return failed

    async def pay(self, packs: Mapping[bytes, Pack]) -> set[bytes]:
        def within_quote(offer: RenewalOffer) -> bool:
            if offer.total > (self.offer.total if self.offer else 0):
                raise UnavailableError("the restore now costs more than was quoted", hint="run it again for a new quote")
            return True

        catalog = self._client.catalog
        async with using_segments(catalog):
            failed, due, until_ms = await self._find(catalog, packs)
            if due:
                with quoted(within_quote) as limiting:
                    paying = Recovering(self._client.network, catalog, self._client.ledger(), confirm=limiting, unpaid=until_ms)
                    result = await paying.run(due)
                self.spent += result.rent + result.fee + result.reserve
                failed.update(until_ms.keys() - result.ends_ms.keys())
        return failed

    async def _find(
        self, catalog: Catalog, packs: Mapping[bytes, Pack]
    ) -> tuple[set[bytes], list[ContentNote], dict[CID, int]]:
        """List the packs in `catalog`. Returns those that are gone, and those that need a payment, with their dates."""
        network = self._client.network
        failed: set[bytes] = set()
        entries = {CID(content): replace(pack.entry, needs=self._needs.get(content)) for content, pack in packs.items()}
        await asyncio.to_thread(SyncState(catalog.database).adopt, entries)
        if (ledger := network.configured_ledger()) is None or not packs:
            return failed, [], {}
        notes = await asyncio.to_thread(catalog.contents_of, entries.keys())
        found = await load_terms(network, catalog, ledger, notes, MANIFEST_WAIT_S + len(packs), wanted=entries)
        books = found.books
        assert books is not None
        self._needs.update((cid, pack_needs(needs)) for cid, needs in found.needs.items())
        until_ms = dict.fromkeys(await find_revivable(ledger, found.needs), network.now_ms())  # a new term
        for cid in entries.keys() - until_ms.keys():
            if found.terms[cid].end_epoch is None:
                failed.add(cid)
            elif (end := _end_to_restore(books, found.needs[cid])) is not None:
                until_ms[cid] = paid_until_ms(books.params, end)
        return failed, [note for note in notes if note.cid in until_ms], until_ms


def _end_to_restore(books: LedgerSnapshot, segments: Iterable[SegmentID]) -> int | None:
    """The epoch until which a pack was prepaid before its release; None if it is paid for and not released."""
    ends = []
    for segment in filter(None, map(books.segments.get, segments)):
        own = [each for each in segment.sponsors if each.contract in books.contracts and each.end_epoch > books.epoch]
        if all(each.course == Course.LEAVING for each in own):
            end = max((each.prepaid_end for each in own), default=0)
            ends.append(end if end > books.epoch + SLACK_EPOCHS else books.epoch)  # too late for a renewal: a new term
    return max(ends, default=None)
