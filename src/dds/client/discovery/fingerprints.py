"""Deduplication fingerprints ("hooks") in the DHT: looks up blocks, and announces the segments that a put created.

The DHT keeps a hook for 7 days. An annotation with the holders keeps it for as long as the segment (pointers.py).
Limits the values examined per key, the segments per block, and the announcement rate. protocol/fingerprints.py chooses the
blocks. Only a record's signature is checked here; client/write/dedup.py verifies that the segment exists and holds the block.
Source: docs/spec/deduplication.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from dds.client.discovery.annotations import annotate
from dds.client.discovery.dht_publish import publish_record
from dds.client.discovery.network import Network
from dds.primitives.cid import CID
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.discovery import Sieve, select_records
from dds.runtime.tasks import gather_all
from dds.transport.dht import DHTNode, ValueType
from dds.wire.annotations import Annotation, Purpose, pointer_key
from dds.wire.discovery import (
    HOLDERS_MAX,
    HOOK_LIFETIME_MS,
    RECORD_VERSION,
    SEGMENT_HOOK,
    DhtPlace,
    SegmentHook,
    hook_place,
)
from dds.wire.providers import ProviderKey

LOOKUP_TIMEOUT_S: Final = 3.0  # with dead nodes, the DHT reports a miss after 1.2 s; hits arrive in 0.05 s
GRACE_S: Final = 0.05  # wait for more values after each one that arrives
LOOKUPS_AT_ONCE: Final = 16
LOOKUPS_WAITING_MAX: Final = 32  # further lookups are skipped: the DHT is too slow for their answers to help
PUBLISHERS_MAX: Final = 64  # valid hooks per key; more means an attack, and a sample must do
VALUES_SEEN_MAX: Final = 1024
SEGMENTS_PER_BLOCK_MAX: Final = 3  # segments tried for one block
HOOKS_PER_PUT_MAX: Final = 512
HOOKS_PER_S_MAX: Final = 200
ANNOTATION_COPIES: Final = 3  # sent by the publisher; the other holders get theirs by reconciling
ANNOTATED_AT_ONCE: Final = 16  # segments
HOOK_TIMEOUT_S: Final = 1.5  # live nodes store a value much sooner; only dead ones run into this


@dataclass(frozen=True, slots=True)
class NewHook:
    """A block to announce, and the segment that it leads to."""

    block: CID
    segment_id: SegmentID
    holders: tuple[NodeID, ...]  # by fragment index


class Hooks:
    """Looks up and announces hooks for one client."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._seed = os.urandom(32)
        self._turns = asyncio.Semaphore(LOOKUPS_AT_ONCE)
        self._waiting = 0

    async def find(self, block: CID) -> list[SegmentHook]:
        """Return up to SEGMENTS_PER_BLOCK_MAX verified hooks of a block. Our own come first, even if the key is flooded."""
        if self._waiting >= LOOKUPS_AT_ONCE + LOOKUPS_WAITING_MAX:
            return []
        self._waiting += 1
        try:
            async with self._turns:
                dht = await self._network.dht()
                signed = [] if dht is None else await self._signed(dht, hook_place(self._network.name, block), block)
        finally:
            self._waiting -= 1
        return self._select(block, signed)

    async def _signed(self, dht: DHTNode, place: DhtPlace, block: CID) -> list[bytes]:
        """Return each publisher's newest hook that arrives promptly. A lookup may end a second after its last value."""
        loop, some, seen = asyncio.get_running_loop(), asyncio.Event(), 0
        sieve = Sieve(place, [SEGMENT_HOOK], self._network.name, block, self._network.now_ms())

        def accept(value: bytes) -> bool:  # on OpenDHT's thread
            nonlocal seen
            seen += 1
            if not sieve.take(value):
                return False
            with contextlib.suppress(RuntimeError):  # the loop has closed, so nobody is waiting
                loop.call_soon_threadsafe(some.set)
            return True

        get = dht.get(place.key, limit=PUBLISHERS_MAX, seen_max=VALUES_SEEN_MAX, timeout_s=LOOKUP_TIMEOUT_S, accept=accept)
        whole, first = asyncio.ensure_future(get), asyncio.ensure_future(some.wait())
        try:
            await asyncio.wait((whole, first), return_when=asyncio.FIRST_COMPLETED)
            before = 0
            while not whole.done() and seen != before:
                before = seen
                await asyncio.wait((whole,), timeout=GRACE_S)
        finally:
            for task in (whole, first):
                task.cancel()
            await asyncio.gather(whole, first, return_exceptions=True)
        return sieve.signed(SEGMENT_HOOK)

    def _select(self, block: CID, signed: Sequence[bytes]) -> list[SegmentHook]:
        selection = select_records(
            signed,
            SEGMENT_HOOK,
            self._network.name,
            self._network.now_ms(),
            subject=block,
            last_good=(self._network.key.public,),
            seed=self._seed,
            limit=SEGMENTS_PER_BLOCK_MAX,
        )
        return selection.records

    def announce(self, hooks: Sequence[NewHook]) -> None:
        """Announce in the background, at most HOOKS_PER_PUT_MAX and HOOKS_PER_S_MAX in the DHT, and all in annotations."""
        if hooks:
            self._network.in_background(self._announce(hooks[:HOOKS_PER_PUT_MAX]))
            self._network.in_background(self._annotate(hooks))

    async def _annotate(self, hooks: Sequence[NewHook]) -> None:
        keys: dict[tuple[SegmentID, tuple[NodeID, ...]], set[ProviderKey]] = {}
        for hook in hooks:
            keys.setdefault((hook.segment_id, hook.holders), set()).add(pointer_key(Purpose.HOOKS, hook.block))
        waiting = iter(keys.items())

        async def work() -> None:
            for (segment_id, holders), each in waiting:
                await annotate(self._network, Annotation(Purpose.HOOKS, segment_id, each), holders[:ANNOTATION_COPIES])

        await gather_all([work() for _ in range(min(len(keys), ANNOTATED_AT_ONCE))])

    async def _announce(self, hooks: Sequence[NewHook]) -> None:
        dht = await self._network.dht()
        if dht is None:
            return
        async with asyncio.TaskGroup() as group:
            for hook in hooks:
                group.create_task(self._put(dht, hook))
                await asyncio.sleep(1 / HOOKS_PER_S_MAX)

    async def _put(self, dht: DHTNode, hook: NewHook) -> None:
        network, now_ms = self._network, self._network.now_ms()
        record = SegmentHook(
            version=RECORD_VERSION,
            network=network.name,
            block=hook.block,
            segment_id=hook.segment_id,
            publisher=network.key.public,
            holders=list(hook.holders[:HOLDERS_MAX]),
            seq=now_ms,
            expires_ms=now_ms + HOOK_LIFETIME_MS,
        )
        place = hook_place(network.name, hook.block)
        await publish_record(
            dht, network.key, place, SEGMENT_HOOK, record, ValueType.HOOK, timeout_s=HOOK_TIMEOUT_S, level=logging.INFO
        )
