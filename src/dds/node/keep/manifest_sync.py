"""A node fetches missing or damaged manifests from the other holders of its segments.

If a share arrives without a manifest (repair, handover, rebuilt disk), its segment is compared within seconds, and retried
every STEP_S up to RETRIES_MAX times. Besides, every STEP_S the next of SLICES ranges of segment IDs is compared.

The range follows from the clock, so nothing is stored and a restart loses nothing. A node only pulls, and accepts a fetched
manifest like any other: by its signature, within the same limits.

Source: docs/spec/manifest.md, "Reconciling".
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from dds.ledger.records import NODES, SEGMENTS, Holding, number_key
from dds.ledger_client.watch import LedgerPort
from dds.node.keep.manifest_exchange import ManifestExchange, file_all
from dds.node.keep.relay import Relay
from dds.node.keep.service import NodeService
from dds.node.part import Part
from dds.node.peers.address_lookup import Learn, locate
from dds.primitives.errors import (
    ContentRefused,
    DDSError,
    FormatError,
    InputError,
    LimitError,
    RemoteError,
    UnavailableError,
    UnsupportedVersion,
)
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID, SegmentID
from dds.runtime.logs import event
from dds.runtime.tasks import gather_all
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.fragment_store import FragmentStore
from dds.transport.client import PeerClient
from dds.transport.routes import Route
from dds.wire.manifest import Manifest
from dds.wire.manifest_sync import COMPARE_PATH, COMPARE_REPLY_BYTES_MAX, ITEMS_MAX, CompareReply, CompareRequest

STEP_S: Final = 420.0
SLICES: Final = 1024  # a round takes five days
SLICE_IDS: Final = (1 << 16) // SLICES  # values of a segment ID's first two bytes
SEGMENTS_AT_ONCE: Final = 1024
FRESH_AFTER_S: Final = 10.0  # arrivals are batched for this long
FRESH_MAX: Final = 1 << 16  # segments; the others wait for the round
FRESH_ANSWERS: Final = 3  # holders compared after an arrival; a round compares a different one each time
RETRIES_MAX: Final = 9  # steps, about an hour; then the segment waits for the round
PEERS_ASKED_MAX: Final = 32  # per segment
PEERS_AT_ONCE: Final = 4
PAGES_MAX: Final = 256  # per request
TIMEOUT_S: Final = 30.0

Holders = Callable[
    [Sequence[SegmentID]], Awaitable[Sequence[Sequence[NodeID]]]
]  # each segment's possible holders; raises DDSError

_log: Final = logging.getLogger("dds.manifests")


async def ledger_holders(ledger: LedgerPort, segments: Sequence[SegmentID]) -> list[list[NodeID]]:
    """Return the paid holders of each segment."""
    entries = await ledger.find_many([(SEGMENTS, segment) for segment in segments])
    rows = [
        [] if entry is None else [each.node for each in entry.assignments if each.state == Holding.ACTIVE] for entry in entries
    ]
    numbers = list({number for row in rows for number in row})
    nodes = await ledger.find_many([(NODES, number_key(number)) for number in numbers]) if numbers else []
    keys = {node.number: NodeID(node.node_id) for node in nodes if node is not None}
    return [[keys[number] for number in row if number in keys] for row in rows]


@dataclass(frozen=True, slots=True)
class SyncParts:
    """The node's resources that manifest sync uses."""

    store: FragmentStore
    service: NodeService
    exchange: ManifestExchange
    client: PeerClient
    learn: Learn  # gives the client a node's address; raises PeerUnreachable
    holders: Holders
    published: Callable[[Manifest], None]


class ManifestSync(Part):
    def __init__(self, parts: SyncParts, now_ms: Callable[[], int] = wall_clock_ms) -> None:
        self._parts, self._now_ms = parts, now_ms
        self._fresh: dict[SegmentID, bool] = {}  # whether it came from a repair
        self._unanswered: dict[SegmentID, int] = {}  # arrivals for which no holder answered -> retries left
        self._arrived = asyncio.Event()
        self.meet: Callable[[list[bytes]], Awaitable[None]] | None = None  # `ManifestKeeper.meet`
        self.exchange, self._relay = parts.exchange, Relay(parts.store, parts.client, parts.learn)
        self._step = self._step_now() - 1  # the last completed step

    def routes(self) -> Sequence[Route]:
        return self._parts.exchange.routes()

    def jobs(self) -> Mapping[str, Worker]:
        return {
            "manifests-fresh": Worker(self.reconcile_fresh, Wait(event=self._arrived, debounce_s=FRESH_AFTER_S)),
            "manifests-round": Worker(self.step, Wait(STEP_S)),
        }

    def arrived(self, segment: SegmentID, *, is_repair: bool = False) -> None:
        """Note a share that was committed without a manifest."""
        if len(self._fresh) < FRESH_MAX:
            self._fresh[segment] = is_repair
            self._arrived.set()

    def packed(self, segment: SegmentID) -> None:
        """Note a pack's manifest. If the share has just come from a put, the other holders have nothing more."""
        if not self._fresh.get(segment, True):
            del self._fresh[segment]

    async def reconcile_fresh(self) -> None:
        """`step` retries what fails here."""
        fresh, self._fresh = self._fresh, {}
        await self._reconcile_arrivals(dict.fromkeys(fresh, RETRIES_MAX))

    async def _reconcile_arrivals(self, retries: Mapping[SegmentID, int]) -> None:
        segments = sorted(retries)
        for at in range(0, len(segments), SEGMENTS_AT_ONCE):
            for segment in await self._try(segments[at : at + SEGMENTS_AT_ONCE], FRESH_ANSWERS):
                if retries[segment] and len(self._unanswered) < FRESH_MAX:
                    self._unanswered[segment] = retries[segment] - 1

    def _step_now(self) -> int:
        return int(self._now_ms() / 1000 // STEP_S)

    async def step(self) -> None:
        """Compare the ranges that are due, each at most once even after a clock jump.

        Raises:
            StorageError
        """
        await file_all(self._parts.store)
        await self._relay.step()
        unanswered, self._unanswered = self._unanswered, {}
        await self._reconcile_arrivals(unanswered)
        last, self._step = self._step, self._step_now()
        offset = int.from_bytes(self._parts.service.node_id[:2], "big")  # holders take their turns at different times
        for step in range(max(last, self._step - SLICES) + 1, self._step + 1):
            first = (step + offset) % SLICES * SLICE_IDS
            after, last_id = first.to_bytes(2, "big"), (first + SLICE_IDS - 1).to_bytes(2, "big") + b"\xff" * 30
            while segments := await asyncio.to_thread(self._parts.store.segments_within, after, last_id, SEGMENTS_AT_ONCE):
                after = segments[-1]
                await self._try(segments, 1)

    async def _try(self, segments: Sequence[SegmentID], answers: int) -> Sequence[SegmentID]:
        try:
            return await self.reconcile(segments, answers)
        except DDSError as error:
            event(_log, logging.WARNING, "manifests could not be compared", segments=len(segments), error=error)
            return segments

    async def reconcile(self, segments: Sequence[SegmentID], answers: int = 1) -> list[SegmentID]:
        """Compare each segment with up to `answers` other holders. Returns the segments for which none answered.

        Raises:
            DDSError: the ledger is unreachable, or the disk failed.
        """
        # One order for all segments, so that few requests carry many of them.
        seed, failed = secrets.token_bytes(16), {self._parts.service.node_id}
        holders = await self._parts.holders(segments)
        order = {node: sha256(seed + node) for node in set().union(*holders)}
        untried = {
            each: sorted(nodes, key=order.__getitem__)[:PEERS_ASKED_MAX] for each, nodes in zip(segments, holders, strict=True)
        }
        wanted, room = dict.fromkeys(segments, answers), asyncio.Semaphore(PEERS_AT_ONCE)

        async def ask(node: NodeID, asked: list[SegmentID]) -> None:
            async with room:
                for at in range(0, len(asked), ITEMS_MAX):
                    held = await self._compare(node, asked[at : at + ITEMS_MAX])
                    if held is None:
                        failed.add(node)
                        return
                    for segment in held:
                        wanted[segment] -= 1

        while True:
            wave: dict[NodeID, list[SegmentID]] = {}
            for segment in sorted(each for each in segments if wanted[each] > 0):
                nodes = untried[segment] = [node for node in untried[segment] if node not in failed]
                if nodes:
                    wave.setdefault(nodes.pop(0), []).append(segment)
            if not wave:
                return [each for each in segments if wanted[each] == answers]
            await gather_all([ask(*each) for each in wave.items()])

    async def _compare(self, node: NodeID, segments: list[SegmentID]) -> list[SegmentID] | None:
        """Return the segments that the node holds, or None if it is unreachable or sent a forgery."""
        parts, after = self._parts, b""
        await file_all(parts.store)
        digests: list[tuple[bytes, bytes]] = await asyncio.to_thread(
            lambda: [(segment, parts.exchange.sound_digest(segment)) for segment in segments]
        )
        try:
            for _ in range(PAGES_MAX):
                await locate(parts.learn, node)
                asked = CompareRequest(digests, after)
                reply = await parts.client.call(
                    node, COMPARE_PATH, asked, CompareReply, max_bytes=COMPARE_REPLY_BYTES_MAX, timeout_s=TIMEOUT_S
                )
                if self.meet is not None:
                    await self.meet(reply.manifests)
                for manifest in await asyncio.to_thread(self._keep, reply.manifests):
                    parts.published(manifest)
                if reply.after <= after:
                    break
                after = reply.after
        except RemoteError, FormatError, UnavailableError:
            return None
        return [segment for segment, is_held in zip(segments, reply.held, strict=False) if is_held]

    def _keep(self, raws: Sequence[bytes]) -> list[Manifest]:
        """Store these manifests, and return those that are now held.

        Raises:
            IntegrityError, FormatError: one is not signed by its publisher.
        """
        kept = []
        for raw in raws:
            with suppress(InputError, LimitError, ContentRefused, UnsupportedVersion):  # useless here, or denied
                manifest, is_kept = self._parts.service.keep_manifest(raw)
                kept += [manifest] * is_kept
        return kept
