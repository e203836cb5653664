"""A store's restore points: marks them, and limits the history to the notice period.

Source: docs/spec/buckets.md, "History".
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from msgspec.structs import replace

from dds.client.buckets.journal import Journal
from dds.client.buckets.packs import BucketPacks
from dds.client.buckets.reader import SCAN_ROWS_MAX, read_points, scope_of
from dds.client.objects.restore_points import RestorePoints, undo_period
from dds.client.session import ClientSession
from dds.client.stores.packs import anchor_ends_ms
from dds.ledger.records import CHAIN, PARAMS
from dds.primitives.errors import DDSError
from dds.protocol.buckets.history import History
from dds.protocol.terms import epoch_begins_ms
from dds.protocol.uploads import STORE_NAME
from dds.storage.client_state.bucket_index import BucketIndex
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.homes.working_key import working_key_of
from dds.wire.buckets import FORGOTTEN, FORMER, LABEL_ENDING, OBJECT, TIME_BYTES, PointNote, encode


class StorePoints:
    """All methods raise RemoteError or UnavailableError if the ledger is unreachable."""

    def __init__(self, client: ClientSession, index: BucketIndex, journal: Journal, packs: BucketPacks) -> None:
        self._client = client
        self._index = index
        self._journal = journal
        self._series = RestorePoints(client.network, scope_of(journal.key))
        self.is_of_working_key = working_key_of(client.home) is not None  # a revocation trusts only the points
        self._marked: PointNote | None = None
        self._started_ms = client.network.now_ms()
        self._pruned_ms = 0

    async def needs_checkpoint(self) -> bool:
        """Whether only the log has some change, and the last checkpoint is a day old, or a working key lacks a point."""
        if self.is_of_working_key and (self._journal.compacted_stamp or not self._journal.root.layers):
            return True
        if not self._journal.changed_stamp:
            return False
        if layers := self._journal.root.layers:
            last_ms = layers[-1].entry.put_ms
        else:
            last_ms = min([self._started_ms, *(each.created_ms for each in History(self._index).buckets().values())])
        return self._client.network.now_ms() - last_ms >= DAY_MS

    async def mark(self) -> None:
        """Record the root's layers on the ledger, unless the newest point has them. Also raises LedgerRefused."""
        if not (layers := self._journal.root.layers):
            return
        note = PointNote(layers[-1].entry.put_ms, [each.content for each in layers], self._journal.root.store)
        if note == self._marked:
            return
        key = self._journal.key
        until_ms = (await anchor_ends_ms(self._client.network, key.anchor.segment))[0] if self.is_of_working_key else 0
        encoded = encode(replace(note, until_ms=until_ms))
        newest = await self._series.newest()
        if newest is None or newest.note != encoded:
            if self.is_of_working_key and key.label == STORE_NAME + LABEL_ENDING:
                with suppress(DDSError):  # the point is needed all the same
                    await self._client.pack()  # the key can truncate the log of posts, which has the small blobs
            await self._series.mark(encoded)
        self._marked = note

    async def prune(self) -> bool:
        """Once a day, drop the history from before the notice period. Returns whether that included an object.

        This bypasses the log, so it needs no room there. The next checkpoint makes it durable.
        """
        now_ms = self._client.network.now_ms()
        if now_ms - self._pruned_ms < DAY_MS or not self._index.scan(FORMER, FORMER + b"\xff", 1):
            return False
        before_ms = (await undo_period(self._client.network)).start_ms(await self._ledger_ms(now_ms))
        history = History(self._index)
        has_objects = False
        for count, (row, ended_ms) in enumerate(history.ends(), 1):
            # Read it again: a piece may have been restored and removed once more since the scan.
            if ended_ms < before_ms and (former := history.former(row[len(FORMER) :])) and former.ended_ms < before_ms:
                self._index.apply({row: None}, {})
                if row.startswith(FORMER + OBJECT):
                    has_objects = True
                    self._index.apply({FORGOTTEN: max(ended_ms, history.forgotten_ms()).to_bytes(TIME_BYTES)}, {})
            if not count % SCAN_ROWS_MAX:
                await asyncio.sleep(0)
        self._pruned_ms = now_ms
        return has_objects

    async def _ledger_ms(self, now_ms: int) -> int:
        """A clock that runs ahead must not shorten the history."""
        if (ledger := self._client.network.configured_ledger()) is None:
            return now_ms
        params, chain = await ledger.find_many([(PARAMS, b""), (CHAIN, b"")])
        return min(now_ms, epoch_begins_ms(params, chain.epoch))

    async def read(self) -> list[PointNote]:
        """Oldest first."""
        return await read_points(self._client, self._journal.key)
