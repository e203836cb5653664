"""Queries the DHT for an object's origins, and for the holders that its publishers name.

It dials no node; protocol/discovery.py chooses among the records. Source: docs/spec/discovery.md, "Choosing".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from dds.platforms.shielding import shielded
from dds.primitives.cid import CID
from dds.protocol.discovery import Sieve, select_records
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.dht import DHTNode
from dds.wire.discovery import (
    CONTENT_ANNOUNCE,
    CONTENT_PROVIDER,
    ContentAnnounce,
    ContentProvider,
    DhtPlace,
    Kind,
    R,
    content_place,
)

SIGNERS_WANTED_MAX: Final = 512  # valid records per key; more means an attack, and a sample must do
TIMEOUT_S: Final = 15.0  # enough for 3,000 values
QUIET_S: Final = 3.0  # without a new value; with dead nodes, the DHT reports a miss after 1.2 s
CROWDED: Final = 64  # an answer with this many values may be incomplete
ASKED_MAX: Final = 4  # queries for such a key


@dataclass(frozen=True)
class ContentRecords:
    """At most RECORDS_MAX of each kind, best first."""

    origins: list[ContentProvider]
    announces: list[ContentAnnounce]


class Locator:
    """Concurrent lookups of one object share a query. `seed`: 32 secret bytes, used to sample among unknown signers."""

    def __init__(self, network: str, dht: DHTNode, seed: bytes, *, clock_ms: Callable[[], int] = wall_clock_ms) -> None:
        self._network = network
        self._dht = dht
        self._seed = seed
        self._clock_ms = clock_ms
        self._asking: dict[CID, asyncio.Task[ContentRecords]] = {}

    async def find_content(self, content: CID) -> ContentRecords:
        """The lists are empty if the DHT knows no record.

        Raises:
            UnavailableError: the DHT node is not running.
        """
        task = self._asking.get(content)
        if task is None:
            task = self._asking[content] = asyncio.create_task(self._ask(content))
            task.add_done_callback(lambda done: done.cancelled() or done.exception())  # waiters still get the error
        return await shielded(task)

    async def _ask(self, content: CID) -> ContentRecords:
        place = content_place(self._network, content)
        sieve = Sieve(place, (CONTENT_PROVIDER, CONTENT_ANNOUNCE), self._network, content, self._clock_ms())
        try:
            await self._fill(sieve, place)
        finally:
            del self._asking[content]
        return ContentRecords(self._select(sieve, CONTENT_PROVIDER, content), self._select(sieve, CONTENT_ANNOUNCE, content))

    async def _fill(self, sieve: Sieve, place: DhtPlace) -> None:
        """Query a crowded key until nothing new arrives: long answers lose datagrams, and with them the newest values."""
        now = asyncio.get_running_loop().time
        until = now() + TIMEOUT_S
        for _ in range(ASKED_MAX):
            seen, good = sieve.seen, len(sieve)
            left_s = max(0.0, until - now())
            await self._dht.get(place.key, limit=SIGNERS_WANTED_MAX, timeout_s=left_s, quiet_s=QUIET_S, accept=sieve.take)
            if sieve.seen - seen < CROWDED or 0 < good == len(sieve):
                return

    def _select(self, sieve: Sieve, kind: Kind[R], content: CID) -> list[R]:
        return select_records(
            sieve.signed(kind), kind, self._network, self._clock_ms(), subject=content, seed=self._seed
        ).records
