"""Serves repair reads: at lower priority than other reads, and free of charge to other holders of the segment.

    GET /v1/fragments/{root}?for=repair
    POST /v1/read/repair

A reader declares a repair itself, and the only certain effect is lower priority: while others read, all repairs share a rate
limit. A holder listed on the ledger reads without an account, because repairs would otherwise stop at the free daily allowance.
That has its own limit: a few times this node's share of the segment per day, and only if the ledger shows that the segment lost
a holder. A holder rebuilding its own damaged share has no such loss to show, and gets a small fraction of the common segments
per day. Anything beyond that is metered normally.

meter.py meters other reads, and node/repair decides who repairs.
Source: docs/spec/repair.md, "Reading for a repair".
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, Protocol

from dds.ledger.records import NODES, SEGMENTS, STANDINGS, number_key
from dds.ledger_client.watch import EntriesPort, LedgerPort, NodeKeys
from dds.node.reads.popularity import PopularityCounter
from dds.node.reads.port import OwedRead
from dds.primitives.errors import DDSError, FormatError
from dds.primitives.ids import ID_BYTES, FragmentRoot, NodeID, SegmentID
from dds.primitives.units import MIB
from dds.protocol.neighbours import NOBODY, Neighbours, Row, row_of
from dds.protocol.reading_account import DAY_MS
from dds.storage.fragments.fragment_store import FragmentStore
from dds.transport.bandwidth import BackgroundGate, Gate
from dds.transport.payload import Parts
from dds.transport.routes import Body, Handler, Request, Response, Route
from dds.wire.api import FOR_REPAIR, FRAME_FIELD_BYTES, READ_PATH, REPAIR_READ_PATH, ReadRequest, frame_sizes
from dds.wire.codec import decode

BUSY_BYTES_PER_S: Final = 4 * MIB  # the limit for all repair reads while others are reading
LATELY_S: Final = 0.5  # a reader counts as active this long after a read
TURN_S_MAX: Final = 10.0  # then a repair is served regardless; its client times out at 20 s
SHARES_PER_DAY: Final = 4  # free reads of one segment per holder; a repair has three rounds
OWED_MAX: Final = 1 << 17  # holders and segments remembered for a day, some 100 bytes each
NODES_MAX: Final = 1 << 14  # cached keys
LEDGER_TIMEOUT_S: Final = 5.0
INTACT_SEGMENTS_MIN: Final = 16  # free segments without a loss, per holder and day; or, if larger,
INTACT_PART: Final = 16  # 1/N of the common segments. A node that lacks more fails its audits, which is a loss
RANGES_MAX: Final = 64  # per repair request; each is looked up
STANDINGS_KEPT_S: Final = 60.0
READS: Final = ("/v1/content/{cid}", "/v1/fragments/{root}", "/v1/read", "/v1/blocks/{cid}")


class Holders(Protocol):
    """The other holders of a segment."""

    async def includes(self, node: NodeID, segment: SegmentID) -> bool: ...

    async def has_loss(self, segment: SegmentID) -> bool: ...

    async def common_segments(self, node: NodeID, day: int) -> int: ...


class LedgerHolders:
    """The holders as of this node's last scan. Keys and losses are fetched from the ledger."""

    def __init__(self, neighbours: Neighbours, ledger: LedgerPort) -> None:
        self._neighbours, self._ledger = neighbours, ledger
        self.last_state: Callable[[], EntriesPort | None] = lambda: None  # during an outage of the ledger or its witnesses
        self._node_keys = NodeKeys(ledger)
        self._is_missing: dict[int, bool] = {}  # by number: whether the node missed its last audit
        self._missing_until_s = 0.0
        self._common, self._common_day, self._counting = Counter[int](), -1, asyncio.Lock()

    @property
    def _keys(self) -> dict[int, bytes]:
        return self._node_keys.current()

    async def includes(self, node: NodeID, segment: SegmentID) -> bool:
        """Also False if the ledger is unreachable."""
        row = await asyncio.to_thread(self._neighbours.get, segment)
        numbers = [] if row is None else [number for number in row.holders if number != NOBODY]
        try:
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                await self._learn([number for number in numbers if number not in self._keys])
        except DDSError, TimeoutError:
            pass
        return any(self._keys.get(number) == node for number in numbers)

    async def has_loss(self, segment: SegmentID) -> bool:
        """Whether an index has no holder, a holder missed its last audit, or a move is leased. True if the ledger is
        unreachable, or reaches no verdicts.
        """
        try:
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                if self.last_state() is not None or await self._lacks(await asyncio.to_thread(self._neighbours.get, segment)):
                    return True
                (entry,) = await self._ledger.find_many([(SEGMENTS, segment)])
                is_moving = entry is not None and entry.tiering is not None and entry.tiering.lease is not None
                return is_moving or await self._lacks(row_of(segment, entry))
        except DDSError, TimeoutError:
            return True

    async def _lacks(self, row: Row | None) -> bool:
        if row is None or NOBODY in row.holders:
            return row is not None
        if (now_s := asyncio.get_running_loop().time()) >= self._missing_until_s:
            self._is_missing, self._missing_until_s = {}, now_s + STANDINGS_KEPT_S
        known = self._is_missing
        if unknown := [number for number in row.holders if number not in known]:
            found = await self._ledger.find_many([(STANDINGS, number_key(number)) for number in unknown])
            known |= {number: each is not None and each.missed_in_row > 0 for number, each in zip(unknown, found, strict=True)}
        return any(known[number] for number in row.holders)

    async def common_segments(self, node: NodeID, day: int) -> int:
        """Count the segments that both nodes hold, at most once a day."""
        async with self._counting:
            if day != self._common_day:
                self._common = await asyncio.to_thread(
                    lambda: Counter(n for row in self._neighbours.rows() for n in row.holders)
                )
                self._common_day = day
        return sum(self._common[number] for number, key in self._keys.items() if key == node)

    async def _learn(self, numbers: Sequence[int]) -> None:
        if not numbers:
            return
        found = await (self.last_state() or self._ledger).find_many([(NODES, number_key(number)) for number in numbers])
        while len(self._keys) > NODES_MAX:
            del self._keys[next(iter(self._keys))]
        self._keys.update({number: node.node_id for number, node in zip(numbers, found, strict=True) if node is not None})


@dataclass(slots=True)
class Owed:
    """Today's free reads, by holder and segment. Beyond OWED_MAX the oldest entry is dropped."""

    _day: int = -1
    _read: dict[int, int] = field(default_factory=dict)
    _intact: Counter[NodeID] = field(default_factory=Counter)  # segments without a loss

    def has_begun(self, node: NodeID, segment: SegmentID, now_ms: int) -> bool:
        self._turn_day(now_ms)
        return hash((node, segment)) in self._read

    def intact_segments(self, node: NodeID) -> int:
        return self._intact[node]

    def count_intact(self, node: NodeID) -> None:
        self._intact[node] += 1

    def _turn_day(self, now_ms: int) -> None:
        if now_ms // DAY_MS != self._day:
            self._day, self._read, self._intact = now_ms // DAY_MS, {}, Counter()

    def take(self, node: NodeID, segment: SegmentID, size: int, share_bytes: int, now_ms: int) -> bool:
        """Count `size` more free bytes of a segment whose share has `share_bytes`. Returns False if that exceeds the limit."""
        self._turn_day(now_ms)
        key = hash((node, segment))  # smaller than the pair, and outsiders cannot predict collisions
        read = self._read.get(key, 0) + size
        if read > SHARES_PER_DAY * share_bytes:
            return False
        self._read[key] = read
        if len(self._read) > OWED_MAX:
            del self._read[next(iter(self._read))]
        return True


class Repairs:
    """`requests_now` counts the requests in flight, including repair reads until their reply starts."""

    def __init__(
        self, store: FragmentStore, pool: Executor, requests_now: Callable[[], int], now_ms: Callable[[], int]
    ) -> None:
        self._store, self._pool, self._requests_now, self._now_ms = store, pool, requests_now, now_ms
        self._gate = BackgroundGate(Gate(), self.others_wait, BUSY_BYTES_PER_S, TURN_S_MAX)
        self._reading, self._others_s = 0, -LATELY_S
        self._owed = Owed()
        self.holders: Holders | None = None  # None on an unpaid network
        self.popularity: PopularityCounter | None = None  # counts all served bytes, including repair reads

    def others_wait(self) -> bool:
        """Whether an ordinary reader is waiting for a reply, or is likely to send its next request."""
        return self._requests_now() > self._reading or asyncio.get_running_loop().time() < self._others_s + LATELY_S

    def routes(self, routes: Sequence[Route]) -> list[Route]:
        """Wrap the routes so that repair reads have lower priority."""
        ordered = [replace(route, handler=self._ordered(route.handler)) if route.path in READS else route for route in routes]
        return ordered + [
            replace(route, path=REPAIR_READ_PATH, handler=partial(self._repair_ranges, route))
            for route in routes
            if route.path == READ_PATH
        ]

    def _ordered(self, handler: Handler) -> Handler:
        async def handle(request: Request) -> Response:
            if "?" + request.query_string == FOR_REPAIR and "root" in request.params:
                return await self._repair_fragment(request, handler)
            try:
                return await handler(request)
            finally:
                self._others_s = asyncio.get_running_loop().time()

        return handle

    async def _repair_fragment(self, request: Request, handler: Handler) -> Response:
        """The wrapped handler reports unknown fragments."""
        try:
            root = FragmentRoot(bytes.fromhex(request.params["root"]))
        except ValueError:
            root = FragmentRoot(b"")
        return await self._repair(request, handler, [root], lambda body: [len(body)])

    async def _repair_ranges(self, route: Route, request: Request) -> Response:
        items = decode(request.body, ReadRequest, max_bytes=route.max_body_bytes).items
        if len(items) > RANGES_MAX:
            raise FormatError(f"a repair may ask for at most {RANGES_MAX} ranges at a time")

        def served(body: Body) -> list[int]:
            head = memoryview(body.parts[0] if isinstance(body, Parts) else body)[: FRAME_FIELD_BYTES * (len(items) + 1)]
            return [size or 0 for size in frame_sizes(head[FRAME_FIELD_BYTES:], len(body) - len(head))]

        return await self._repair(request, route.handler, [FragmentRoot(item.root) for item in items], served)

    async def _repair(
        self, request: Request, handler: Handler, roots: Sequence[FragmentRoot], served: Callable[[Body], list[int]]
    ) -> Response:
        """Each fragment counts in full. `served` returns the bytes of each in a reply."""
        self._reading += 1
        try:
            found = await asyncio.get_running_loop().run_in_executor(self._pool, lambda: list(map(self._look, roots)))
            size, shares = sum(size for size, _ in found), {share for size, share in found if size}
            share = shares.pop() if len(shares) == 1 else None  # a repair reads one segment
            if request.peer is not None and share is not None and await self._owes(request.peer, *share, size):
                request = OwedRead.of(request)
            await self._gate.take(size)
            response = await handler(request)
            if self.popularity is not None and response.status < 300:
                for root, byte_count in zip(roots, served(response.body), strict=True):
                    self.popularity.repaired(root, byte_count)
            return replace(response, can_wait=True)
        finally:
            self._reading -= 1

    def _look(self, root: FragmentRoot) -> tuple[int, tuple[SegmentID, int] | None]:
        """Return a fragment's size and its share."""
        found = self._store.find(root) if len(root) == ID_BYTES else None
        if found is None:
            return 0, None
        return found[0], None if self.holders is None else self._store.share_of(root)

    async def _owes(self, peer: NodeID, segment: SegmentID, share_bytes: int, size: int) -> bool:
        if self.holders is None or not await self.holders.includes(peer, segment):
            return False
        owed, now_ms = self._owed, self._now_ms()
        if not owed.has_begun(peer, segment, now_ms) and not await self.holders.has_loss(segment):
            most = INTACT_SEGMENTS_MIN
            if owed.intact_segments(peer) >= most:
                most = await self.holders.common_segments(peer, now_ms // DAY_MS) // INTACT_PART
            if not owed.has_begun(peer, segment, now_ms):  # another fragment's request may have been first
                if owed.intact_segments(peer) >= most:
                    return False
                owed.count_intact(peer)
        return owed.take(peer, segment, size, share_bytes, now_ms)
