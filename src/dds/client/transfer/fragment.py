"""Downloads a byte range of one fragment from one node, continuing where an interrupted attempt stopped. Verifies nothing."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.upkeep import marked
from dds.primitives.ids import FragmentRoot, NodeID
from dds.primitives.units import KIB, MIB
from dds.runtime.tasks import cancel_all
from dds.transport.client import NEARBY_ROUND_TRIP_S
from dds.transport.flow import Flow
from dds.transport.link import Operation, Transfer
from dds.wire.api import FOR_REPAIR

FETCH_TIMEOUT_S: Final = 20.0  # without progress
RANGE_S: Final = 0.1  # one range request asks for what the whole link carries in this time
RANGE_BYTES_MIN: Final = 256 * KIB  # each range costs its connection a round trip
LIMITED_RANGE_BYTES_MIN: Final = 32 * KIB  # socket buffers take a range at the link's full speed, whatever the rate limit
REPAIR_HEDGE_S_MIN: Final = 5.0  # nodes hold repair reads back while they serve readers, and no reader waits for a repair
BULK_BYTES_MIN: Final = 16 * MIB  # downloaded by the operation
BULK_BYTES_PER_S_MIN: Final = 32 * MIB  # below it CPU does not matter, and an interrupted large request would cost seconds


@dataclass(slots=True)
class Downloader:
    """The downloads of one operation."""

    network: Network
    operation: Operation = field(default_factory=Operation)
    for_repair: bool = False  # nodes serve these reads free of charge, after other readers
    asked_singly: set[NodeID] = field(default_factory=set)  # nodes that refused or garbled a multi-fragment request

    def is_bulk(self) -> bool:
        """Whether the download is large and fast enough to request several fragments at a time (ranges.py)."""
        client = self.network.client
        is_fast = client.link.down.bytes_per_s >= BULK_BYTES_PER_S_MIN and not client.bytes_per_s_max
        return is_fast and (self.for_repair or self.operation.moved_bytes >= BULK_BYTES_MIN)

    def hedge_s(self) -> float:
        """How long a request may lag before others are asked."""
        return max(self.network.ranking.hedge_s(), REPAIR_HEDGE_S_MIN * self.for_repair)

    def transfer(self, node: NodeID, size_bytes: int) -> Transfer:
        """Create a handle for `read`, which also shows whether the node is lagging."""
        return self.network.client.download(node, size_bytes, self.operation)

    async def read(self, transfer: Transfer, root: FragmentRoot, lo: int = 0) -> bytes:
        """Download exactly the transfer's size, from offset `lo`.

        Raises:
            RemoteError: the node failed. LinkDown: our own link did.
        """
        parts: list[bytes] = []
        if size_bytes := transfer.request.size_bytes:
            await self._download(transfer, root, lo, parts)
            took_s = asyncio.get_running_loop().time() - transfer.request.started_s
            self.network.speeds.carried(transfer.request.node, size_bytes, took_s, self.network.now_ms())
        return b"".join(parts)

    async def _download(self, transfer: Transfer, root: FragmentRoot, lo: int, parts: list[bytes]) -> None:
        """Append the downloaded bytes to `parts`, including those that arrived before a failure."""
        client, request, node = self.network.client, transfer.request, transfer.request.node
        path = f"/v1/fragments/{root.hex()}"
        path = path + FOR_REPAIR if self.for_repair else marked(path)
        tails: list[tuple[asyncio.Task[None], list[bytes]]] = []  # in the fragment's order

        def start_tail(tail: Transfer) -> None:
            received: list[bytes] = []
            tails.insert(0, (asyncio.create_task(self._download(tail, root, lo + request.size_bytes, received)), received))

        async def attempt(flow: Flow) -> None:
            while left := request.size_bytes - sum(map(len, parts)):  # a split reduces the size
                at, size = lo + request.size_bytes - left, self._range_bytes(left)
                request.unrequested_bytes = 0 if client.bytes_per_s_max else left - size
                try:  # always a range: a root does not bind zeros past the fragment's end
                    data = await client.get(
                        node, path, range=(at, at + size), max_bytes=size, timeout_s=FETCH_TIMEOUT_S, flow=flow
                    )
                except BaseException:
                    parts.append(flow.partial_body[: size - 1])  # an unfinished reply never completes the range
                    flow.partial_body = b""
                    raise
                parts.append(data)

        transfer.start_tail = start_tail
        try:
            await client.link.run(transfer, attempt)
            for task, received in tails:
                try:
                    await task
                finally:
                    parts += received
        finally:
            if tails:
                await cancel_all(task for task, _ in tails)
                tails.clear()
        if transfer.first_byte_s is not None:
            self.network.ranking.succeeded(node, transfer.first_byte_s)

    def _range_bytes(self, left_bytes: int) -> int:
        """Return the size of the next range. Unrequested bytes can move to another connection at no cost."""
        client = self.network.client
        if client.bytes_per_s_max:
            return min(left_bytes, max(int(client.bytes_per_s_max * RANGE_S), LIMITED_RANGE_BYTES_MIN))
        if client.link.base_round_trip_s < NEARBY_ROUND_TRIP_S:
            return left_bytes
        ranges = max(1, round(left_bytes / max(client.link.down.bytes_per_s * RANGE_S, RANGE_BYTES_MIN)))
        return -(-left_bytes // ranges)
