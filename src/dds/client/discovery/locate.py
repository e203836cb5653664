"""Queries the DHT for the holders of an object or a segment.

Handles timeouts, result limits, caching, sharing of concurrent queries, and the fallback when the DHT fails. It dials no node;
protocol/discovery.py chooses among the records.
Source: docs/spec/discovery.md, "Choosing".

A DHT with dead nodes answers in about a second, so a reader dials `remembered` holders while `find_*` is under way.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from dds.platforms.shielding import shielded
from dds.primitives.cid import CID
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.units import N_MAX
from dds.protocol.discovery import RECORDS_MAX, Memory, Sieve, select_records
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.dht import DHTNode
from dds.wire.discovery import (
    CONTENT_ANNOUNCE,
    CONTENT_PROVIDER,
    SEGMENT_PROVIDER,
    ContentAnnounce,
    ContentProvider,
    DhtPlace,
    Kind,
    R,
    SegmentProvider,
    content_place,
    is_current,
    segment_place,
)

SIGNERS_WANTED_MAX: Final = 512  # valid records per key; more means an attack, and a sample must do
TIMEOUT_S: Final = 15.0  # enough for 3,000 values; an origin of an older release writes 288 a day
QUIET_S: Final = 3.0  # without a new value; with dead nodes, the DHT reports a miss after 1.2 s
CROWDED: Final = 64  # an answer with this many values may be incomplete
ASKED_MAX: Final = 4  # queries for such a key
SEGMENT_RECORDS_MAX: Final = 2 * N_MAX  # a segment's holders, and as many former ones
CACHE_ENTRIES_MAX: Final = 1024
FRESH_MS: Final = 60_000
FRESH_EMPTY_MS: Final = 2_000  # an empty result expires sooner


@dataclass(frozen=True)
class ContentHolders:
    """The nodes that serve an object, best first, according to their own records and the publishers'. Edges are omitted:
    readers find nearby ones through node records, and a popular object has hundreds.
    """

    providers: list[ContentProvider]
    announces: list[ContentAnnounce]

    @property
    def node_ids(self) -> list[NodeID]:
        """All the nodes, self-announced providers first."""
        own = [NodeID(record.node_id) for record in self.providers]
        named = [NodeID(holder) for record in self.announces for holder in record.holders]
        return list(dict.fromkeys(own + named))


@dataclass(frozen=True)
class _Answer:
    """The records selected from one lookup: at most RECORDS_MAX of each kind, so a flooded key stays small in the cache."""

    asked_ms: int
    providers: list[ContentProvider]
    announces: list[ContentAnnounce]
    segments: list[SegmentProvider]

    @property
    def is_empty(self) -> bool:
        return not (self.providers or self.announces or self.segments)


class Locator:
    """Finds providers through the DHT.

    Args:
        seed: 32 secret bytes of this node, used to sample among unknown providers.
    """

    def __init__(self, network: str, dht: DHTNode, seed: bytes, *, clock_ms: Callable[[], int] = wall_clock_ms) -> None:
        self._network = network
        self._dht = dht
        self._seed = seed
        self._clock_ms = clock_ms
        self._memory = Memory()
        self._cache: OrderedDict[bytes, _Answer] = OrderedDict()
        self._asking: dict[bytes, asyncio.Task[_Answer]] = {}

    async def find_content(self, content: CID, *, timeout_s: float = TIMEOUT_S, fresh: bool = False) -> ContentHolders:
        """Find the nodes that serve `content`. The lists are empty if the DHT knows none.

        Args:
            fresh: bypass the cache.
        Raises:
            UnavailableError: the DHT node is not running.
        """
        answer = await self._answer(content_place(self._network, content), content, timeout_s, fresh)
        return ContentHolders(
            self._in_order(answer.providers, CONTENT_PROVIDER, content),
            self._in_order(answer.announces, CONTENT_ANNOUNCE, content),
        )

    async def find_segment(
        self, segment_id: SegmentID, *, timeout_s: float = TIMEOUT_S, fresh: bool = False
    ) -> list[SegmentProvider]:
        """Find the holder of each fragment index of a segment.

        Raises:
            UnavailableError: the DHT node is not running.
        """
        answer = await self._answer(segment_place(self._network, segment_id), segment_id, timeout_s, fresh)
        return self._in_order(answer.segments, SEGMENT_PROVIDER, segment_id)

    def remembered(self, subject: CID | SegmentID) -> list[NodeID]:
        """Return the nodes that served this object or segment before, most recent first, without a lookup."""
        return [NodeID(signer) for signer in self._memory.recall(subject)]

    def proved(self, subject: CID | SegmentID, node_id: NodeID) -> None:
        """Record that the node served the subject, so that it is tried first from now on."""
        self._memory.proved(subject, node_id)

    def failed(self, subject: CID | SegmentID, node_id: NodeID) -> None:
        """Record that the node did not have the subject."""
        self._memory.failed(subject, node_id)

    def _in_order(self, records: list[R], kind: Kind[R], subject: bytes) -> list[R]:
        """Return the unexpired records, those of proven nodes first."""
        now_ms = self._clock_ms()
        rank = {signer: at for at, signer in enumerate(self._memory.recall(subject))}
        current = [record for record in records if is_current(record, kind, now_ms)]
        return sorted(current, key=lambda record: rank.get(kind.signer(record), len(rank)))

    async def _answer(self, place: DhtPlace, subject: bytes, timeout_s: float, fresh: bool) -> _Answer:
        cached = self._cache.get(place.key)
        if cached is not None and not fresh:
            age_ms = self._clock_ms() - cached.asked_ms
            if 0 <= age_ms < (FRESH_EMPTY_MS if cached.is_empty else FRESH_MS):
                return cached
        task = self._asking.get(place.key)
        if task is None:
            task = self._asking[place.key] = asyncio.create_task(self._ask(place, subject, timeout_s))
            task.add_done_callback(lambda done: done.cancelled() or done.exception())  # waiters still get the error
        return await shielded(task)

    async def _ask(self, place: DhtPlace, subject: bytes, timeout_s: float) -> _Answer:
        kinds = (CONTENT_PROVIDER, CONTENT_ANNOUNCE, SEGMENT_PROVIDER)
        sieve = Sieve(place, kinds, self._network, subject, self._clock_ms(), without="edge")
        try:
            await self._fill(sieve, place, timeout_s)
        finally:
            del self._asking[place.key]
        answer = _Answer(
            self._clock_ms(),
            self._select(sieve, CONTENT_PROVIDER, subject),
            self._select(sieve, CONTENT_ANNOUNCE, subject),
            self._select(sieve, SEGMENT_PROVIDER, subject, SEGMENT_RECORDS_MAX),
        )
        self._cache[place.key] = answer
        self._cache.move_to_end(place.key)
        if len(self._cache) > CACHE_ENTRIES_MAX:
            self._cache.popitem(last=False)
        return answer

    async def _fill(self, sieve: Sieve, place: DhtPlace, timeout_s: float) -> None:
        """Query a crowded key until nothing new arrives: long answers lose datagrams, and with them the newest values."""
        now = asyncio.get_running_loop().time
        until = now() + timeout_s
        for _ in range(ASKED_MAX):
            seen, good = sieve.seen, len(sieve)
            left_s = max(0.0, until - now())
            await self._dht.get(place.key, limit=SIGNERS_WANTED_MAX, timeout_s=left_s, quiet_s=QUIET_S, accept=sieve.take)
            if sieve.seen - seen < CROWDED or 0 < good == len(sieve):
                return

    def _select(self, sieve: Sieve, kind: Kind[R], subject: bytes, limit: int = RECORDS_MAX) -> list[R]:
        return select_records(
            sieve.signed(kind),
            kind,
            self._network,
            self._clock_ms(),
            subject=subject,
            last_good=self._memory.recall(subject),
            seed=self._seed,
            limit=limit,
        ).records
