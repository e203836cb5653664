"""Pays again for packs that were released or have ended. Uploads nothing. Source: docs/spec/buckets.md, "Restoring"."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from dds.client.objects.home_terms import load_terms
from dds.client.objects.recovery import Recovering, find_revivable
from dds.client.objects.renewal import RenewalOffer
from dds.client.objects.segment_lock import using_segments
from dds.client.session import ClientSession
from dds.ledger.records import Course
from dds.ledger_client.spending import quoted
from dds.primitives.cid import CID
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.protocol._keeping import SLACK_EPOCHS
from dds.protocol.terms import LedgerSnapshot, paid_until_ms
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import pack_needs
from dds.storage.disk.scratch import PREFIX
from dds.storage.homes.home import private_directory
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
        """Uses a scratch catalog: a running server would release packs that the home lists and its index does not."""

        def decline(offer: RenewalOffer) -> bool:
            self.offer = offer
            return False

        failed: set[bytes] = set()
        if not packs:
            return failed
        with (
            tempfile.TemporaryDirectory(prefix=PREFIX, dir=private_directory(self._client.home.spool_dir)) as directory,
            closing(Catalog(Path(directory) / self._client.catalog.path.name)) as catalog,
        ):
            try:
                await self._sponsor(catalog, packs, decline, failed)
            except InputError:
                if self.offer is None:
                    raise
        return failed

    async def pay(self, packs: Mapping[bytes, Pack]) -> set[bytes]:
        def within_quote(offer: RenewalOffer) -> bool:
            if offer.total > (self.offer.total if self.offer else 0):
                raise UnavailableError("the restore now costs more than was quoted", hint="run it again for a new quote")
            return True

        failed: set[bytes] = set()
        async with using_segments(self._client.catalog):
            with quoted(within_quote) as limiting:
                await self._sponsor(self._client.catalog, packs, limiting, failed)
        return failed

    async def _sponsor(
        self, catalog: Catalog, packs: Mapping[bytes, Pack], confirm: Callable[[RenewalOffer], bool], failed: set[bytes]
    ) -> None:
        network = self._client.network
        entries = {CID(content): replace(pack.entry, needs=self._needs.get(content)) for content, pack in packs.items()}
        await asyncio.to_thread(SyncState(catalog.database).adopt, entries)
        if (ledger := network.configured_ledger()) is None or not packs:
            return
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
        if due := [note for note in notes if note.cid in until_ms]:
            result = await Recovering(network, catalog, ledger, confirm=confirm, unpaid=until_ms).run(due)
            self.spent += result.rent + result.fee + result.reserve
            failed.update(until_ms.keys() - result.ends_ms.keys())


def _end_to_restore(books: LedgerSnapshot, segments: Iterable[SegmentID]) -> int | None:
    """The epoch until which a pack was prepaid before its release; None if it is paid for and not released."""
    ends = []
    for segment in filter(None, map(books.segments.get, segments)):
        own = [each for each in segment.sponsors if each.contract in books.contracts and each.end_epoch > books.epoch]
        if all(each.course == Course.LEAVING for each in own):
            end = max((each.prepaid_end for each in own), default=0)
            ends.append(end if end > books.epoch + SLACK_EPOCHS else books.epoch)  # too late for a renewal: a new term
    return max(ends, default=None)
