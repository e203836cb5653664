"""Downloads what one node holds of several stripes in one request. On a fast link, requests cost as much CPU as their bytes.

This only runs ahead of the stripes' own reads (stripe.py), which take what arrived and fetch the rest one fragment at a time.
So it retries nothing, hedges nothing and verifies nothing: it gives up a request that fails or lags.
Source: docs/spec/reading.md, "From the nodes that store it".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from dds.client.discovery.retry import is_transient
from dds.client.discovery.upkeep import marked
from dds.client.transfer.fragment import FETCH_TIMEOUT_S, Downloader
from dds.client.transfer.stripe import Piece
from dds.primitives.errors import DDSError, FormatError, LinkDown, PeerRefused
from dds.primitives.ids import FragmentRoot, NodeID, id_text
from dds.protocol.download import Fetch, StripeRead
from dds.runtime.tasks import cancel_all
from dds.transport.link import TICK_S
from dds.wire.api import (
    FRAME_BODY_BYTES_MAX,
    FRAME_FIELD_BYTES,
    READ_PATH,
    REPAIR_READ_PATH,
    ReadItem,
    ReadRequest,
    decode_frames,
    frames_head,
)
from dds.wire.codec import encode
from dds.wire.segment import EncodingRecord

log = logging.getLogger(__name__)


class _Range(NamedTuple):
    stripe: int
    root: FragmentRoot
    fetch: Fetch

    @property
    def size_bytes(self) -> int:
        return self.fetch.hi - self.fetch.lo


async def read_together(
    downloader: Downloader, record: EncodingRecord, plans: Mapping[int, StripeRead]
) -> dict[int, list[Piece]]:
    """Prefetch the first ranges of each stripe's read, and return those that arrive. `plans` are by stripe, and are consumed.

    Raises:
        LinkDown
    """
    pieces: dict[int, list[Piece]] = {stripe: [] for stripe in plans}
    requests = [_Request(downloader, ranges, pieces) for ranges in _by_node(_first_ranges(downloader, record, plans))]
    running = {asyncio.create_task(request.run()): request for request in requests}
    try:
        while running:
            done, _ = await asyncio.wait(running, timeout=TICK_S, return_when=asyncio.FIRST_EXCEPTION)
            for task in done:
                del running[task]
                if not task.cancelled():
                    task.result()
            for task, request in running.items():
                if not task.cancelling() and request.strike_if_late():
                    task.cancel()
    finally:
        await cancel_all(running)
    return pieces


def _first_ranges(downloader: Downloader, record: EncodingRecord, plans: Mapping[int, StripeRead]) -> Iterator[_Range]:
    now = asyncio.get_running_loop().time()
    for stripe, plan in plans.items():
        for fetch in plan.start(now):
            if isinstance(fetch, Fetch) and fetch.node not in downloader.asked_singly:
                yield _Range(stripe, record.records[stripe][fetch.index].root, fetch)


def _by_node(ranges: Iterable[_Range]) -> Iterator[list[_Range]]:
    """Group the ranges by node, as many as fit in one reply."""
    groups: dict[NodeID, list[_Range]] = {}
    for each in ranges:
        node = each.fetch.node
        if sum(other.size_bytes for other in groups.get(node, ())) + each.size_bytes > FRAME_BODY_BYTES_MAX:
            yield groups.pop(node)
        groups.setdefault(node, []).append(each)
    yield from groups.values()


class _Request:
    """One request to one node. Received ranges go into `pieces`."""

    def __init__(self, downloader: Downloader, ranges: Sequence[_Range], pieces: Mapping[int, list[Piece]]) -> None:
        self._downloader, self._network, self._ranges, self._pieces = downloader, downloader.network, ranges, pieces
        self._node, self._size_bytes = ranges[0].fetch.node, sum(each.size_bytes for each in ranges)
        self._transfer = downloader.transfer(self._node, self._size_bytes)
        self._now = asyncio.get_running_loop().time
        self._on_time_s = self._now()

    def strike_if_late(self) -> bool:
        """Penalize the node and return True if it has lagged for as long as a single fragment's request may before hedging."""
        if not self._transfer.is_lagging:
            self._on_time_s = self._now()
        hedge_s = self._downloader.hedge_s()
        if is_late := self._now() - self._on_time_s > hedge_s:
            waited_s = self._now() - self._transfer.request.progressed_s if self._transfer.admitted.is_set() else 0.0
            self._network.ranking.struck(self._node, self._now(), max(hedge_s, waited_s))
        return is_late

    async def run(self) -> None:
        try:
            frames = self._frames(await self._ask())
        except LinkDown:
            raise
        except DDSError as error:
            log.info("reading several fragments from %s failed: %s", id_text(self._node), error.message)
            if is_transient(error):
                self._network.ranking.struck(self._node, self._now())
            else:
                self._downloader.asked_singly.add(self._node)
            return
        if self._transfer.first_byte_s is not None:
            self._network.ranking.succeeded(self._node, self._transfer.first_byte_s)
        for (stripe, _, fetch), frame in zip(self._ranges, frames, strict=True):
            if frame is not None:
                self._pieces[stripe].append(Piece(fetch.index, self._node, fetch.lo, frame))

    async def _ask(self) -> list[bytes]:
        """Return the reply in parts, split where the frames would begin if the node had them all."""
        client, purse, node, flow = self._network.client, self._network.purse, self._node, self._transfer.flow
        body = encode(ReadRequest([ReadItem(each.root, each.fetch.lo, each.size_bytes) for each in self._ranges]))
        path = REPAIR_READ_PATH if self._downloader.for_repair else marked(READ_PATH)
        sizes = [FRAME_FIELD_BYTES * (len(self._ranges) + 1), *(each.size_bytes for each in self._ranges)]
        try:
            return await client.link.run(
                self._transfer,
                lambda flow: client.post_for_parts(node, path, body, sizes=sizes, timeout_s=FETCH_TIMEOUT_S, flow=flow),
            )
        except PeerRefused:
            raise
        except asyncio.CancelledError, DDSError:
            if purse is not None and (flow.sent_bytes or flow.received_bytes):
                purse.gave_up(node, path, sum(sizes))  # the node may have read it, and will charge for it
            raise

    def _frames(self, parts: list[bytes]) -> Sequence[bytes | None]:
        """Return each frame in its own buffer, because readers cache single pieces and a piece is often a whole block."""
        frames: Sequence[bytes | None] = parts[1:]
        if parts[0] != frames_head(frames):  # some are absent, so the splits are misaligned
            views = decode_frames(b"".join(parts), max_frame_bytes=self._size_bytes)
            frames = [None if view is None else bytes(view) for view in views]
        sizes = [each.size_bytes for each in self._ranges]
        if len(frames) != len(sizes) or any(f is not None and len(f) != size for f, size in zip(frames, sizes, strict=True)):
            raise FormatError("the response does not match the requested ranges")
        return frames
