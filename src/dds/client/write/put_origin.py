"""Serves a put's blocks from this process until the network has all of them.

Blocks come from the open segments' spools and from data held for their commits. Blocks already on the network (reused, or in
finished segments) are fetched and relayed. Serving never makes the put fail: a failure to bind or announce is only logged.

Nothing is started for a put that ends within SERVE_AFTER_S of learning its ContentID.
Source: docs/spec/origin.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.segments import Segment, open_segment
from dds.client.read.fetcher import Fetcher
from dds.client.read.unpacking import unpack
from dds.client.write.segment_sender import SegmentSender
from dds.erasure.layout import Layout
from dds.erasure.segment_builder import ClosedSegment
from dds.primitives.cid import CID, cid_text, parse_cid
from dds.primitives.errors import ConfigError, NotFoundError
from dds.primitives.ids import SegmentID
from dds.primitives.units import BLOCK_BYTES_MAX, KIB, MIB
from dds.storage.client_state.catalog import Catalog
from dds.transport.limits import ServerLimits
from dds.transport.routes import Request, Response, Route
from dds.wire.discovery import format_address
from dds.wire.segment import IndexEntry

log = logging.getLogger(__name__)

SERVE_AFTER_S: Final = 1.0  # after the ContentID is known; a put that finishes sooner needs no origin
# Announcing costs more than sending a post. If every slow post did it, a busy client would slow itself down further.
SMALL_BYTES_MAX: Final = 256 * KIB
SERVE_SMALL_AFTER_S: Final = 30.0
RENEW_S: Final = 300.0  # a third of an origin record's lifetime
STOP_GRACE_S: Final = 2.0  # for requests in progress when the put ends
MEMORY_BYTES_MAX: Final = 16 * MIB  # blocks being sent to readers
SEGMENTS_CACHED_MAX: Final = 8  # segments read back from the network


class _Spooled:
    """A closed segment whose data is still spooled here."""

    def __init__(self, closed: ClosedSegment, sender: SegmentSender) -> None:
        self._entries, self.sender = closed.entries, sender
        self._layout = Layout.of(closed.record)

    @cached_property
    def by_cid(self) -> dict[CID, IndexEntry]:
        return {entry.cid: entry for entry in self._entries}

    def block(self, entry: IndexEntry) -> bytes | None:
        """Return the verified block, or None if the spooled bytes do not match. Does blocking I/O."""
        return unpack(entry, self.sender.read(self._layout.locate_entry(entry)))


@dataclass(slots=True)
class PutOrigin:
    """Serves one put. `add` and `drop` segments, call `start_soon` once the ContentID is known, and always call `stop`.

    Only blocks for which `contains` is true are served.
    """

    network: Network
    catalog: Catalog
    contains: Callable[[CID], bool]
    serving_at: str = ""  # host:port, once it serves
    _segments: dict[int, _Spooled] = field(default_factory=dict)
    _cached: dict[SegmentID, Segment] = field(default_factory=dict)
    _fetcher: Fetcher = field(init=False)
    _task: asyncio.Task[None] | None = None

    def __post_init__(self) -> None:
        self._fetcher = Fetcher(self.network)

    @property
    def keeps_spools(self) -> bool:
        """Whether a finished segment's spool must be kept for readers until the put ends."""
        return self._task is not None

    def add(self, number: int, closed: ClosedSegment, sender: SegmentSender) -> None:
        self._segments[number] = _Spooled(closed, sender)

    def drop(self, number: int) -> None:
        self._segments.pop(number, None)

    def start_soon(self, content: CID, content_bytes: int) -> None:
        after_s = SERVE_AFTER_S if content_bytes > SMALL_BYTES_MAX else SERVE_SMALL_AFTER_S
        self._task = asyncio.create_task(self._serve(content, after_s))

    async def stop(self) -> None:
        """Stop serving, then free the spools."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        for spooled in self._segments.values():
            spooled.sender.close_spool()
        self._segments.clear()

    async def _serve(self, content: CID, after_s: float) -> None:
        await asyncio.sleep(after_s)
        host = self.network.origin_host
        if host is None:
            log.info("this put is not served while it runs: set `host` in config.toml to an address that others can reach")
            return
        from dds.transport.server import PeerServer  # most puts serve nothing

        routes = [Route("GET", "/v1/blocks/{cid}", self._get_block, max_reply_bytes=BLOCK_BYTES_MAX)]
        limits = ServerLimits(bodies_bytes_max=MEMORY_BYTES_MAX)
        server = PeerServer(self.network.key, network=self.network.name, routes=routes, limits=limits)
        try:
            port = await server.start(host)
        except ConfigError as error:
            log.warning("this put is not served while it runs: %s", error.message)
            return
        self.serving_at = format_address(host, port)
        log.info("serving %s at %s until the network has it", cid_text(content), self.serving_at)
        try:
            while True:
                await self.network.announce_origin(content, self.serving_at)
                await asyncio.sleep(RENEW_S)
        finally:
            self.network.in_background(self.network.withdraw_origin(content, self.serving_at))
            await server.stop(STOP_GRACE_S)

    async def _get_block(self, request: Request) -> Response:
        cid = parse_cid(request.params["cid"])
        block = await self.block(cid)
        if block is None:
            raise NotFoundError(f"block {cid_text(cid)} is not served here")
        return Response(200, block)

    async def block(self, cid: CID) -> bytes | None:
        """Return a block of the object, or None for any other block.

        Raises:
            StorageError: the put has just ended.
            DDSError: an uploaded block cannot be read back.
        """
        for spooled in list(self._segments.values()):
            entry = spooled.by_cid.get(cid)
            if entry is not None:
                return await asyncio.to_thread(spooled.block, entry)
        return await self._from_network(cid) if self.contains(cid) else None

    async def _from_network(self, cid: CID) -> bytes | None:
        place = (await asyncio.to_thread(self.catalog.lookup, [cid])).get(cid)
        segment = await asyncio.to_thread(self._segment, place.segment_id) if place is not None else None
        entry = segment.entry_of(cid) if segment is not None else None
        if segment is None or entry is None:
            return None
        return (await self._fetcher.blocks(segment, [entry]))[0]

    def _segment(self, segment_id: SegmentID) -> Segment | None:
        """Load a segment from this home's catalog for reading."""
        if segment_id not in self._cached:
            cached = self.catalog.segment(segment_id)
            segment = open_segment(cached.encoding_raw, segment_id, self.network.name) if cached is not None else None
            if cached is None or segment is None or not segment.accepts_index(cached.index_raw):
                return None
            segment.learn_holders(cached.holders)
            while len(self._cached) >= SEGMENTS_CACHED_MAX:
                self._cached.pop(next(iter(self._cached)), None)
            self._cached[segment_id] = segment
        return self._cached.get(segment_id)
