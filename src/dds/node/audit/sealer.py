"""Background sealing on a paid node: archive-class data, and stripes whose sponsors request it.

Seals the oldest segment first, one fragment at a time, in one thread. It keeps no state: the store records what is sealed, and
the holdings are read again each epoch. So it resumes after any interruption, and also covers data from repairs, handovers and
moves.
Source: docs/spec/proofs.md, "Sealing".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from dds.ledger.records import CHAIN, PARAMS, Segment
from dds.ledger.seals import seals_of
from dds.ledger_client.own_copy import lagging
from dds.ledger_client.watch import LedgerPort
from dds.node.keep.garbage_collector import GarbageCollector
from dds.node.keep.making_room import RoomMaker
from dds.node.keep.service import own_encoding
from dds.node.part import Part
from dds.primitives.errors import CorruptError, NotFoundError
from dds.primitives.ids import FragmentRoot, SegmentID
from dds.runtime.logs import event
from dds.runtime.metrics import Registry
from dds.runtime.workers import Wait, Worker
from dds.storage.fragments.fragment_store import FragmentStore
from dds.wire.ledger import EPOCH_MAX

BUSY_TIME_PART: Final = 20  # while requests are waiting, sealing gets 1/N of the time

_log: Final = logging.getLogger("dds.sealer")


class Sealer(Part):
    """`others_wait` returns whether requests are waiting for the node."""

    def __init__(
        self, node_id: bytes, store: FragmentStore, ledger: LedgerPort, metrics: Registry, others_wait: Callable[[], bool]
    ) -> None:
        self._node_id, self._store, self._ledger, self._others_wait = node_id, store, ledger, others_wait
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="seal")
        self._held: dict[SegmentID, tuple[int, bytes, int]] = {}  # (first epoch, segment root, stripe mask)
        self._news = asyncio.Event()
        self._room_maker: RoomMaker | None = None
        self._sealed = metrics.counter("dds_sealed_fragments_total", "Fragments that this node has sealed.")

    def jobs(self) -> Mapping[str, Worker]:
        return {"seal": Worker(lagging(self.seal_heard), Wait(event=self._news), tolerate=logging.WARNING)}

    async def stop(self) -> None:
        await asyncio.to_thread(self._thread.shutdown)

    def follow(self, let_go: GarbageCollector) -> None:
        self._room_maker = let_go.room_maker
        let_go.subscribe(lambda page: self.on_entries(page.entries))

    def on_entries(self, entries: Mapping[SegmentID, Segment | None]) -> None:
        for segment_id, entry in entries.items():
            if entry is not None and (seals := [seal for seal in seals_of(entry) if seal.last_epoch == EPOCH_MAX]):
                since, stripes = min(seal.since_epoch for seal in seals), sum(seal.stripes for seal in seals)
                self._held[segment_id] = since, entry.segment_root, stripes
                self._news.set()

    async def seal_heard(self) -> None:
        """
        Raises:
            DDSError: the ledger is unreachable, or the disk is full or fails.
        """
        held, self._held = self._held, {}
        chain, params = await self._ledger.find_many([(CHAIN, b""), (PARAMS, b"")])
        loop = asyncio.get_running_loop()
        asked_s = loop.time()
        for segment_id in sorted(held, key=held.__getitem__):
            since, segment_root, stripes = held[segment_id]
            hurry_s = asked_s + (since + params.seal_epochs / 2 - chain.epoch) * params.epoch_ms / 1000
            for root in await loop.run_in_executor(self._thread, self._unsealed, segment_id, segment_root, stripes):
                began_s, before_bytes = loop.time(), self._taken_bytes()
                seal = partial(loop.run_in_executor, self._thread, self._seal, root)
                self._sealed.add(await (seal() if self._room_maker is None else self._room_maker.write(seal)))
                if began_s < hurry_s and (self._others_wait() or self._taken_bytes() != before_bytes):
                    await asyncio.sleep((BUSY_TIME_PART - 1) * (loop.time() - began_s))

    def _unsealed(self, segment_id: SegmentID, segment_root: bytes, stripes: int) -> list[FragmentRoot]:
        plain = self._store.unsealed(segment_id, segment_root)
        try:
            held = self._store.segment(segment_id) if plain else []
        except CorruptError as error:  # other segments need not wait
            event(_log, logging.WARNING, "a segment cannot be sealed", error=error)
            return []
        for raw, _ in held:
            if (encoding := own_encoding(raw)).root() == segment_root:
                wanted = {record.root for stripe, row in enumerate(encoding.records) if stripes >> stripe & 1 for record in row}
                return [root for root in plain if root in wanted]
        return []

    def _taken_bytes(self) -> int:
        """Changes during an upload, even between two of its requests."""
        totals = self._store.index.totals
        return totals["staged_bytes"] + totals["committed_bytes"]

    def _seal(self, root: FragmentRoot) -> int:
        try:
            return int(self._store.seal(root, self._node_id))
        except (CorruptError, NotFoundError) as error:  # the scrub and the scan trigger its rebuild; go on with the rest
            event(_log, logging.WARNING, "a fragment cannot be sealed", error=error)
            return 0
