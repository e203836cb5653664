"""Reads an object's blocks from the fastest edge, falling back to the ordinary sources.

The fallback starts at once for blocks that the edge reports missing, and for all blocks when the edge stalls for the time set
in protocol/edge_choice.py. The first response wins. A read that the edge serves completely contacts no other node, not even for
a manifest. Every block is checked against its CID; an edge that sends corrupt data is reported and not used again.

The root block is requested with GET /v1/blocks/{cid}, which fetches nothing on a miss. Requesting it at /v1/edge/read would
make the edge fetch the whole object for what may be a one-byte read.

Source: docs/spec/reading.md, "Reading through an edge".
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from typing import Final, Protocol

from dds.client.discovery.connections import PING_REPLY_BYTES_MAX, PING_TIMEOUT_S
from dds.client.discovery.network import Network
from dds.client.discovery.upkeep import marked
from dds.client.read.known_packs import PackedBlocks
from dds.client.results import Culprit
from dds.content.block import Ref
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID, RAW, cid_text, codec_of, matches
from dds.primitives.errors import DDSError, NotFoundError, PeerProtocolError, PeerRefused
from dds.primitives.ids import NodeID, id_text
from dds.primitives.units import BLOCK_BYTES_MAX, KIB
from dds.runtime.tasks import cancel_all, gather_all
from dds.transport.dialling import CONNECTING_ROUND_TRIPS
from dds.transport.limits import ClientLimits
from dds.transport.link import Transfer
from dds.wire.api import decode_frames
from dds.wire.codec import encode
from dds.wire.retrieval import EDGE_BLOCKS_MAX, EDGE_REPLY_BYTES_MAX, EdgeReadRequest

log = logging.getLogger(__name__)

REQUEST_TIMEOUT_S: Final = 20.0
REQUESTS_MAX: Final = 8  # in parallel
NODE_BYTES_TYPICAL: Final = 64 * KIB
EDGE_READ: Final = "/v1/edge/read"
REPLY_BYTES_MAX: Final = EDGE_REPLY_BYTES_MAX + 4 * (EDGE_BLOCKS_MAX + 1)
NOT_FOUND: Final = 404
HEAD_START_S: Final = 0.02  # for the likeliest edge: if it answers this soon, no other is worth a handshake yet
SAMPLE_BYTES_MAX: Final = 16 * KIB  # a larger reply measures bandwidth, not delay


class BlockSource(Protocol):
    """A source of an object's blocks: a manifest's segments, an origin or an edge."""

    root: Ref
    kind: str  # empty: not known yet
    content_bytes: int | None

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]: ...


class Edges:
    """The edges available to one read. One is used at a time, and the next when it fails."""

    def __init__(self, network: Network, content: CID, culprits: list[Culprit]) -> None:
        self.content = content
        self.used_bytes = 0  # block bytes taken from edges
        self.heard_at = 0.0  # event loop time of the last answer
        self._network, self._culprits = network, culprits
        self._room = asyncio.Semaphore(REQUESTS_MAX)

    def current(self) -> NodeID | None:
        """Return the edge to ask now."""
        order = self._network.edge_choice.order(self._network.edges(), self.content, self._now())
        return order[0] if order else None

    async def fastest(self) -> NodeID | None:
        """Like `current`, but measure the edges that are due. A reader without any measurement waits for the first reply."""
        choice = self._network.edge_choice
        order = choice.order(self._network.edges(), self.content, self._now())
        due = choice.begin_round(order, self._now())
        if not due or choice.delay_s(order[0]) < math.inf:
            self._start_pings(due)
            return order[0] if order else None
        pings: list[asyncio.Task[bool]] = []
        for nodes, timeout_s in ((due[:1], HEAD_START_S), (due[1:], self.patience_s(due[0]))):
            pings += self._start_pings(nodes)
            if await _any_true(pings, timeout_s):
                break
        return self.current()

    def _start_pings(self, nodes: Sequence[NodeID]) -> list[asyncio.Task[bool]]:
        pings = [asyncio.create_task(self._ping(node)) for node in nodes]
        for ping in pings:
            self._network.connections.detach(ping)
        return pings

    async def _ping(self, node: NodeID) -> bool:
        """Measure an edge with a free request. Returns whether it answered."""
        client, began = self._network.client, self._now()
        heard_at = client.link.heard_at(node)
        is_connected = heard_at > 0 and began < heard_at + ClientLimits().idle_timeout_s
        try:
            await client.get(node, "/v1/node", max_bytes=PING_REPLY_BYTES_MAX, timeout_s=PING_TIMEOUT_S)
        except DDSError as error:
            self._failed(node, error)
            return False
        round_trips = 1 if is_connected else 1 + CONNECTING_ROUND_TRIPS
        self._network.edge_choice.measured(node, (self._now() - began) / round_trips, self._now())
        return True

    def patience_s(self, node: NodeID) -> float:
        local_s = self._network.edge_choice.patience_s(node)
        return self._network.connections.wait_s(local_s) if local_s else 0.0

    def progress(self, node: NodeID) -> Callable[[], bool]:
        return self._network.connections.progress([node])

    def too_late(self, node: NodeID) -> None:
        """Record that the edge timed out and other sources supplied the blocks."""
        self._network.edge_choice.failed(node, self._now())

    async def ask(self, node: NodeID, refs: Sequence[Ref]) -> dict[CID, bytes]:
        """Fetch and verify those of the blocks that the edge has."""
        if len(refs) == 1 and refs[0].cid == self.content and codec_of(self.content) != RAW:
            return await self._ask_root(node)
        wanted = list({ref.cid: ref for ref in refs}.values())
        sizes = {ref.cid: _size_of(ref) for ref in wanted}
        answers = await gather_all([self._ask_group(node, group, sizes) for group in _groups(wanted)])
        return {cid: block for answer in answers for cid, block in answer.items()}

    async def _ask_root(self, node: NodeID) -> dict[CID, bytes]:
        path, began = f"/v1/blocks/{cid_text(self.content)}", self._now()
        try:
            block = await self._network.client.get(node, path, max_bytes=BLOCK_BYTES_MAX, timeout_s=REQUEST_TIMEOUT_S)
        except PeerRefused as error:
            if error.status == NOT_FOUND:
                self._answered(node, began, 1, 0)
            else:
                self._failed(node, error)
            return {}
        except DDSError as error:
            self._failed(node, error)
            return {}
        return self._checked(node, began, [self.content], [block])

    async def _ask_group(self, node: NodeID, cids: Sequence[CID], sizes: Mapping[CID, int]) -> dict[CID, bytes]:
        """Fetch a group, requesting again whatever did not fit in one reply."""
        blocks: dict[CID, bytes] = {}
        waiting = list(cids)
        while waiting and self._network.edge_choice.is_usable(node, self._now()):
            got = await self._ask_once(node, waiting, sum(sizes[cid] for cid in waiting))
            blocks |= got
            waiting = [cid for cid in waiting if cid not in got]
            if 2 * sum(map(len, got.values())) < EDGE_REPLY_BYTES_MAX:
                break
        return blocks

    async def _ask_once(self, node: NodeID, cids: Sequence[CID], about_bytes: int) -> dict[CID, bytes]:
        request = encode(EdgeReadRequest(self.content, list(cids)))
        client, transfer = self._network.client, Transfer(node, min(about_bytes, EDGE_REPLY_BYTES_MAX))
        async with self._room:
            began = self._now()
            try:
                raw = await client.link.run(
                    transfer,
                    lambda flow: client.post(
                        node, marked(EDGE_READ), request, max_bytes=REPLY_BYTES_MAX, timeout_s=REQUEST_TIMEOUT_S, flow=flow
                    ),
                )
                frames = decode_frames(raw, max_frame_bytes=BLOCK_BYTES_MAX)
                if len(frames) != len(cids):
                    raise PeerProtocolError("an edge's response does not match the request", peer=id_text(node))
            except asyncio.CancelledError:
                if (
                    self._network.purse is not None and transfer.admitted.is_set()
                ):  # the edge has sent it and will charge for it
                    self._network.purse.took(node, EDGE_READ, min(about_bytes, EDGE_REPLY_BYTES_MAX))
                raise
            except DDSError as error:
                self._failed(node, error)
                return {}
        return self._checked(node, began, cids, [None if frame is None else bytes(frame) for frame in frames])

    def _checked(self, node: NodeID, began: float, cids: Sequence[CID], blocks: Sequence[bytes | None]) -> dict[CID, bytes]:
        right = {cid: block for cid, block in zip(cids, blocks, strict=True) if block is not None and matches(cid, block)}
        wrong = next((c for c, block in zip(cids, blocks, strict=True) if block is not None and c not in right), None)
        self._answered(node, began, len(cids), len(right))
        if sum(map(len, right.values())) <= SAMPLE_BYTES_MAX:
            self._network.edge_choice.measured(node, self.heard_at - began, self.heard_at)
        if wrong is not None:
            self._network.edge_choice.lied(node)
            self._network.lied(node)
            if all(culprit.node != node for culprit in self._culprits):
                self._culprits.append(Culprit(node, f"as an edge, sent corrupt data for block {cid_text(wrong)}"))
            log.warning("edge %s sent wrong bytes", id_text(node))
        return right

    def _answered(self, node: NodeID, began: float, asked: int, hits: int) -> None:
        self.heard_at = self._now()
        self._network.edge_choice.answered(node, self.heard_at - began, asked=asked, hits=hits)

    def _failed(self, node: NodeID, error: DDSError) -> None:
        log.info("edge %s returned no data: %s", id_text(node), error.message)
        self._network.edge_choice.failed(node, self._now())

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()


class Upcoming:
    """The next ordinary source, which is looked up on first use."""

    def __init__(self, sources: AsyncGenerator[BlockSource]) -> None:
        self._sources = sources
        self._found: asyncio.Task[BlockSource | None] | None = None

    def look_up(self) -> asyncio.Task[BlockSource | None]:
        self._found = self._found or asyncio.create_task(_next(self._sources))
        return self._found

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Raises NotFoundError or UnavailableError if there is no source, and whatever the source raises."""
        source = await shielded(finding := self.look_up())
        if source is None:
            raise NotFoundError("blocks that the edge lacks have no other source")
        root = source.root
        known = [root._replace(bytes_max=r.bytes_max) if r.cid == root.cid and r.tsize is None else r for r in refs]
        try:
            return await source.fetch(known)
        except NotFoundError:
            if not isinstance(source, PackedBlocks):  # only a guess: the object's manifest decides
                raise
        if self._found is finding:
            self._found = None
        return await self.fetch(refs)

    async def close(self) -> None:
        if self._found is not None:
            await cancel_all([self._found])


class EdgeFirst:
    """A BlockSource that prefers an edge."""

    kind = ""  # unknown until the root is read
    content_bytes: int | None = None

    def __init__(self, edges: Edges, upcoming: Upcoming) -> None:
        self.root = Ref(edges.content, 0)
        self._edges, self._upcoming = edges, upcoming

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Return the verified blocks, in order. For blocks that no edge has, raises as the ordinary sources do."""
        node = await self._edges.fastest()
        if node is None:
            return await self._upcoming.fetch(refs)
        timeout_s = self._edges.patience_s(node)
        asking = asyncio.create_task(self._edges.ask(node, refs))
        ordinary: asyncio.Task[list[bytes]] | None = None
        try:
            if not await self._in_time(node, asking, timeout_s):
                ordinary = asyncio.create_task(self._upcoming.fetch(refs))
                await asyncio.wait((asking, ordinary), return_when=asyncio.FIRST_COMPLETED)
                if not asking.done() and ordinary.exception() is None:
                    if timeout_s:  # the wait was wasted, so the next batch skips it
                        self._edges.too_late(node)
                    return ordinary.result()
            return await self._merged(refs, await asking, ordinary)
        finally:
            await cancel_all([task for task in (asking, ordinary) if task is not None])

    async def _merged(
        self, refs: Sequence[Ref], got: dict[CID, bytes], ordinary: asyncio.Task[list[bytes]] | None
    ) -> list[bytes]:
        """Combine the edge's blocks with the rest, which `ordinary`, if set, is already fetching."""
        absent = [ref for ref in refs if ref.cid not in got]
        if absent and ordinary is not None:
            return await ordinary
        rest = dict(zip((ref.cid for ref in absent), await self._upcoming.fetch(absent), strict=True)) if absent else {}
        self._edges.used_bytes += sum(map(len, got.values()))
        return [got[ref.cid] if ref.cid in got else rest[ref.cid] for ref in refs]

    async def _in_time(self, node: NodeID, asking: asyncio.Task[dict[CID, bytes]], timeout_s: float) -> bool:
        """Wait while the edge makes progress on any request of this read. Returns whether this request has finished."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        while not asking.done():
            left = max(began, self._edges.heard_at) + timeout_s - loop.time()
            if left <= 0:
                return False
            progress = self._edges.progress(node)
            await asyncio.wait((asking,), timeout=left)
            if progress():
                began = loop.time()
        return True


def open_edges(network: Network, content: CID, culprits: list[Culprit]) -> Edges | None:
    """Return the edges for a read of `content`, or None if there are none. Corrupt edges are added to `culprits`."""
    edges = Edges(network, content, culprits)
    return edges if edges.current() is not None else None


async def _any_true(tasks: Sequence[asyncio.Task[bool]], timeout_s: float) -> bool:
    """Wait until a task returns True, all have ended or the time is up. Cancels none."""
    loop, pending = asyncio.get_running_loop(), set(tasks)
    deadline = loop.time() + timeout_s
    while pending and (left_s := deadline - loop.time()) > 0:
        done, pending = await asyncio.wait(pending, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
        if any(task.result() for task in done):
            return True
    return False


def _groups(refs: Sequence[Ref]) -> list[list[CID]]:
    """Group the blocks so that each group probably fits in one reply."""
    groups: list[list[CID]] = []
    room = 0
    for ref in refs:
        size = _size_of(ref)
        if not groups or size > room or len(groups[-1]) >= EDGE_BLOCKS_MAX:
            groups.append([])
            room = EDGE_REPLY_BYTES_MAX
        groups[-1].append(ref.cid)
        room -= size
    return groups


def _size_of(ref: Ref) -> int:
    """Estimate a block's size. A link gives a raw block's size, but for an inner node that of the subtree."""
    if codec_of(ref.cid) == RAW:
        return BLOCK_BYTES_MAX if ref.tsize is None else min(ref.tsize, BLOCK_BYTES_MAX)
    return NODE_BYTES_TYPICAL if ref.tsize is None else min(ref.tsize, NODE_BYTES_TYPICAL)


async def _next(sources: AsyncGenerator[BlockSource]) -> BlockSource | None:
    return await anext(sources, None)
