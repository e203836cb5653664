"""The edge cache: serves blocks to nearby readers and fetches them on a miss.

Handles requests and cache sweeps. Eviction is in protocol/edge_cache.py, the disk layout in
storage/node_state/block_cache.py, fetching in warming.py, removals in leases.py and access control in part.py. An edge adds
no durability and is not trusted: readers verify every block.

Source: docs/spec/retrieval.md, "Edges".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, ParamSpec, TypeVar

from dds.client.discovery.network import Network
from dds.node.edge.leases import Leases
from dds.node.edge.members import Members
from dds.node.edge.warming import Warmer
from dds.node.reads.popularity import ContentCounter
from dds.primitives.cid import CID, RAW, cid_from_bytes, codec_of
from dds.protocol.erasure import EDGE_AGE_MS
from dds.protocol.warming_budget import account_of
from dds.runtime.logs import event
from dds.runtime.metrics import Registry
from dds.runtime.workers import Wait, Worker
from dds.storage.homes.home import NodeConfig
from dds.storage.node_state.block_cache import BlockCache
from dds.storage.node_state.denied_blocks import DeniedBlocks
from dds.storage.node_state.denylist import DenylistFile
from dds.wire.retrieval import EDGE_REPLY_BYTES_MAX, EdgeReadRequest

SWEEP_S_MAX: Final = 60.0

_log: Final = logging.getLogger("dds.edge")
P = ParamSpec("P")
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class EdgeParts:
    """The node's resources that the edge uses."""

    pool: Executor
    network: Callable[[], Network]  # the current nodes; called when an object's fetch starts
    seed: bytes  # 32 secret bytes of this node
    denylist: DenylistFile


class Edge:
    """Use: `start`, then `read` and `block`; `jobs` run in the background until `stop`."""

    def __init__(self, root: Path, config: NodeConfig, parts: EdgeParts) -> None:
        self._config, self._parts = config, parts
        self._cache = BlockCache(root, config.edge_bytes_max, config.edge_ttl_s, parts.seed, age_s_max=EDGE_AGE_MS / 1000)
        self._denied = DeniedBlocks(parts.denylist, self._cache.peek)
        self._members = Members(self._cache.peek)
        self._leases = Leases(parts.network)
        self.warmer = Warmer(parts.network, self)
        self.popularity = ContentCounter(root)

    async def start(self) -> None:
        """Load the cache of an earlier run.

        Raises:
            StorageError: the cache's directory cannot be used.
        """
        await self._run(self._cache.load)
        self.warmer.start()
        event(_log, logging.INFO, "edge ready", blocks=self._cache.count, bytes=self._cache.size)

    async def stop(self) -> None:
        await self.warmer.stop()
        await self._leases.stop()
        await self.popularity.save()

    def jobs(self) -> Mapping[str, Worker]:
        return {
            "edge sweep": Worker(self.sweep, Wait(min(SWEEP_S_MAX, self._config.edge_ttl_s / 4))),
            "edge popularity": self.popularity.run,
        }

    async def sweep(self) -> None:
        """Delete expired blocks."""
        await self._run(self._cache.expire)

    # -- requests ---------------------------------------------------------------------------------------------------------

    async def read(self, message: EdgeReadRequest, address: str = "") -> list[bytes | None]:
        """Return the cached blocks in order, up to the size of one reply, and fetch the missing ones in the background.

        A request for only the root block fetches the whole object. Fetches are charged to the reader's `address`.

        Raises:
            FormatError: an identifier is invalid.
        """
        content, cids = cid_from_bytes(message.content), [cid_from_bytes(raw) for raw in message.blocks]
        if content in self._parts.denylist.look().contents:  # a miss: after an error, readers would avoid this edge
            return [None] * len(cids)
        if any(cid in self._cache for cid in cids) and not await self._leases.is_online(content):
            return [None] * len(cids)
        blocks, missed = await self._run(self._collect, content, cids)
        is_walk, reader = cids == [content] and codec_of(content) != RAW, account_of(address)
        self.warmer.served(reader, sum(len(block) for block in blocks if block is not None))
        if missed or is_walk:
            self.warmer.want(content, missed, walk=is_walk, reader=reader)
        self.popularity.served(content, _data_bytes(cids, blocks))
        return blocks

    def _collect(self, content: CID, cids: Sequence[CID]) -> tuple[list[bytes | None], list[CID]]:
        """Return the cached blocks that fit the reply, and the CIDs of the missing ones."""
        blocks: list[bytes | None] = []
        missed: list[CID] = []
        room, denied, members = EDGE_REPLY_BYTES_MAX, self._denied.current(), self._members.among(content, cids)
        for cid in cids:
            if room <= 0:
                blocks.append(None)
                continue
            block = self._cache.get(cid)
            if block is None:
                missed.append(cid)
            elif cid in denied or cid not in members:
                block = None
            elif len(block) > room:
                block, room = None, 0
            else:
                room -= len(block)
            blocks.append(block)
        return blocks, missed

    async def block(self, cid: CID) -> bytes | None:
        """Return the cached root of an object. A miss is counted but not fetched, because the block's object is unknown."""
        if cid in self._cache and not await self._leases.is_online(cid):
            return None
        return await self._run(lambda: None if cid in self._denied.current() else self._cache.get(cid))

    # -- the warmer's interface (warming.py) ------------------------------------------------------------------------------

    async def peek(self, cid: CID) -> bytes | None:
        return await self._run(self._cache.peek, cid)

    async def wants(self, cids: Sequence[tuple[CID, int]]) -> list[bool]:
        return await self._run(self._wants, cids)

    def _wants(self, cids: Sequence[tuple[CID, int]]) -> list[bool]:
        """Denied leaves are not fetched. Denied inner blocks are, to learn which blocks are below them."""
        denied = self._denied.current()
        return [not (cid in denied and codec_of(cid) == RAW) and self._cache.wants(cid, size) for cid, size in cids]

    async def keep(self, blocks: Sequence[tuple[CID, bytes]]) -> None:
        await self._run(self._keep, blocks)

    def _keep(self, blocks: Sequence[tuple[CID, bytes]]) -> None:
        for cid, block in blocks:
            self._cache.put(cid, block)
        self._denied.current()
        for cid, block in blocks:
            self._denied.note(cid, block)

    # -- reporting --------------------------------------------------------------------------------------------------------

    def summary(self) -> dict[str, object]:
        """For /healthz, which anybody may read: counts and sizes only."""
        counters = self._cache.counters
        return {
            "blocks": self._cache.count,
            "bytes": self._cache.size,
            "bytes_max": self._config.edge_bytes_max,
            "hits": counters.hits,
            "misses": counters.misses,
            "hit_bytes": counters.hit_bytes,
            "evictions": counters.evicted,
            "warming": self.warmer.busy,
        }

    def add_metrics(self, metrics: Registry) -> None:
        cache, counters, warming = self._cache, self._cache.counters, self.warmer.counters
        metrics.total("dds_edge_hits_total", "Requested blocks found in the cache.", lambda: counters.hits)
        metrics.total("dds_edge_misses_total", "Requested blocks not found in the cache.", lambda: counters.misses)
        metrics.total("dds_edge_hit_bytes_total", "Bytes of blocks served.", lambda: counters.hit_bytes)
        gone = "Blocks evicted from the cache, by reason: demand, age or damage."
        metrics.totals(
            "dds_edge_evictions_total",
            gone,
            ("reason",),
            lambda: {("demand",): counters.evicted, ("age",): counters.expired, ("damage",): counters.damaged},
        )
        metrics.total("dds_edge_write_failures_total", "Blocks that could not be written.", lambda: counters.failed)
        metrics.total("dds_edge_warmed_bytes_total", "Bytes of blocks fetched.", lambda: warming.fetched_bytes)
        unserved = "Objects not fetched, by reason: busy, failed or over budget."
        metrics.totals(
            "dds_edge_unwarmed_total",
            unserved,
            ("reason",),
            lambda: {
                ("busy",): warming.dropped,
                ("failed",): warming.failed,
                ("budget",): warming.over_budget,
            },
        )
        metrics.gauge("dds_edge_bytes", "Bytes in the cache.", lambda: cache.size)
        metrics.gauge("dds_edge_blocks", "Blocks in the cache.", lambda: cache.count)
        budget = "Remaining budget for fetching missed blocks, in bytes."
        metrics.gauge("dds_edge_warming_budget_bytes", budget, lambda: self.warmer.budget.left_bytes)
        metrics.gauge("dds_edge_warming", "Objects being fetched or queued.", lambda: self.warmer.busy)

    async def _run(self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._parts.pool, partial(work, *args, **kwargs))


def _data_bytes(cids: Sequence[CID], blocks: Sequence[bytes | None]) -> int:
    """Count file data only, since listing a directory does not read its contents."""
    return sum(len(block) for cid, block in zip(cids, blocks, strict=True) if block is not None and codec_of(cid) == RAW)
