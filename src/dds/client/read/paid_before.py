"""Asks holders which fragments they sent to an interrupted download. The resumed one gets those for free, but only there.

Source: docs/spec/retrieval.md, "Resumed downloads".
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.runtime.tasks import gather_all
from dds.wire.codec import decode
from dds.wire.retrieval import RECENT_BYTES_MAX, RECENT_PATH, RecentReads

ASK_TIMEOUT_S: Final = 1.0


class PaidBefore:
    """For one download, which asks each node once. One that does not answer counts as having sent nothing."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._sent: dict[NodeID, frozenset[bytes]] = {}
        self._asking = asyncio.Lock()

    def has(self, node: NodeID, root: bytes) -> bool:
        return root in self._sent.get(node, ())

    async def ask(self, nodes: Iterable[NodeID]) -> None:
        async with self._asking:
            await gather_all([self._ask(node) for node in dict.fromkeys(nodes) if node not in self._sent])

    async def _ask(self, node: NodeID) -> None:
        items = frozenset[bytes]()
        timeout_s = self._network.connections.wait_s(ASK_TIMEOUT_S)
        with suppress(DDSError, TimeoutError):
            async with asyncio.timeout(timeout_s):
                raw = await self._network.client.get(node, RECENT_PATH, max_bytes=RECENT_BYTES_MAX, timeout_s=timeout_s)
            items = frozenset(decode(raw, RecentReads, max_bytes=RECENT_BYTES_MAX).items)
        self._sent[node] = items
