"""Finds the address of a node that a manifest, a hint or the ledger names. A client knows only a sample of a large network.

The referrals for a node's own bucket name that node. Source: docs/spec/discovery.md, "Finding a node".
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from math import inf
from typing import Final

from cachetools import FIFOCache

from dds.client.discovery.directory import Directory
from dds.client.discovery.providers import IndexClient, ProviderSearch
from dds.primitives.ids import NodeID
from dds.wire.providers import KEY_BYTES, ProviderKey

LOOKUP_TIMEOUT_S: Final = 10.0
AGAIN_AFTER_S: Final = 15.0  # between two lookups of a node that is missing or unreachable
REMEMBERED_MAX: Final = 1024  # such nodes
RECHECKS_MAX: Final = 16  # unreachable nodes in AGAIN_AFTER_S: while our own link is down, every dial fails


class AddressFinder:
    """Results go into `directory`. Concurrent requests to one node share a lookup."""

    def __init__(self, directory: Directory, index: IndexClient) -> None:
        self._directory, self._index = directory, index
        self._running: dict[NodeID, asyncio.Task[None]] = {}
        self._failed_s = FIFOCache[NodeID, float](REMEMBERED_MAX)
        self._rechecked_s = deque([-inf] * RECHECKS_MAX, RECHECKS_MAX)

    async def find(self, node: NodeID) -> None:
        """For a request to a node without an address. Anybody can name a node, so this lookup never widens."""
        if self._directory.latest(node) is not None or node in self._directory.bootstrap:
            self._directory.dial_at(node, [])  # the client's address book may have overflowed
        elif (lookup := self._start(node)) is not None:
            await asyncio.wait([lookup])

    def unreachable(self, node: NodeID) -> None:
        """Ask in the background whether the node has moved, if a peer exchange is unlikely to name it."""
        if not self._directory.is_sample or node in self._running or self._index.is_asking(node):  # no lookup causes another
            return
        now_s = asyncio.get_running_loop().time()
        if now_s - self._rechecked_s[0] >= AGAIN_AFTER_S and self._start(node) is not None:
            self._rechecked_s.append(now_s)

    async def search(self, node: NodeID) -> None:
        """For a node that is known to exist: ask all nodes near it if necessary."""
        await self.find(node)
        with suppress(TimeoutError):
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                await self._search_for(node).until(lambda: self._directory.latest(node))

    def _search_for(self, node: NodeID) -> ProviderSearch:
        return ProviderSearch(ProviderKey(node[:KEY_BYTES]), self._index)

    def _start(self, node: NodeID) -> asyncio.Task[None] | None:
        is_due = asyncio.get_running_loop().time() - self._failed_s.get(node, -inf) >= AGAIN_AFTER_S
        if is_due and node not in self._running:
            lookup = self._running[node] = asyncio.create_task(self._look_up(node))
            lookup.add_done_callback(lambda _: self._running.pop(node))
            self._index.connections.detach(lookup)
        return self._running.get(node)

    async def _look_up(self, node: NodeID) -> None:
        """Go on to the node's neighbour, which is told when it moves. Nodes on the way may have an old record."""
        before = self._directory.latest(node)
        with suppress(TimeoutError):
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                await self._search_for(node).keepers(without=node)
        if before is not None or self._directory.latest(node) is None:
            self._failed_s[node] = asyncio.get_running_loop().time()
