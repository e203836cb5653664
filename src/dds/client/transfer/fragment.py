"""Downloads a byte range of one fragment from one node, continuing where an interrupted attempt stopped. Verifies nothing."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final

from dds.client.find.network import Network
from dds.primitives.ids import FragmentRoot, NodeID
from dds.primitives.units import KIB
from dds.runtime.tasks import finished
from dds.storage.download_journal import DownloadJournal
from dds.transport.flow import Flow
from dds.transport.link import Operation, Transfer
from dds.wire.api import FOR_REPAIR

FETCH_TIMEOUT_S: Final = 20.0  # without progress
# Socket buffers take a whole fragment at the link's full speed, so under a rate limit it is requested in short ranges.
LIMITED_RANGE_S: Final = 0.1
LIMITED_RANGE_BYTES_MIN: Final = 32 * KIB
JOURNAL_AFTER_S: Final = 0.5  # a range that arrives sooner, queue included, costs less to download again than to write twice


@dataclass(slots=True)
class Downloader:
    """The downloads of one operation."""

    network: Network
    operation: Operation = field(default_factory=Operation)
    journal: DownloadJournal | None = None
    for_repair: bool = False  # nodes serve these reads free of charge, after other readers
    resumed_bytes: int = 0  # taken from the journal

    def transfer(self, node: NodeID, size_bytes: int) -> Transfer:
        """A handle for `read`, which shows whether the node is lagging."""
        return self.network.client.download(node, size_bytes, self.operation)

    async def read(self, transfer: Transfer, root: FragmentRoot, lo: int = 0) -> bytes:
        """Exactly the transfer's size, from offset `lo`.

        Raises:
            RemoteError: the node's fault. LinkDown: ours.
        """
        request, journal, now = transfer.request, self.journal, asyncio.get_running_loop().time
        source, hi, began_s, kept = request.node + root, lo + request.size_bytes, now(), b""
        if journal is not None and journal.has(source):
            kept = await asyncio.to_thread(journal.read, source, lo, hi)
            request.size_bytes -= len(kept)
            self.resumed_bytes += len(kept)
            self.operation.moved(len(kept))
        parts: list[bytes] = []
        try:
            if request.size_bytes:
                await self._download(transfer, root, lo + len(kept), hi, parts)
        finally:
            data = b"".join(parts)
            if journal is not None and data and now() - began_s >= JOURNAL_AFTER_S:
                await finished(asyncio.to_thread(journal.append, source, lo + len(kept), data))
        return kept + data

    async def _download(self, transfer: Transfer, root: FragmentRoot, lo: int, hi: int, parts: list[bytes]) -> None:
        """Appends to `parts`, also what arrived before a failure."""
        client, node = self.network.client, transfer.request.node
        path = f"/v1/fragments/{root.hex()}{FOR_REPAIR if self.for_repair else ''}"

        async def attempt(flow: Flow) -> None:
            while (at := lo + sum(map(len, parts))) < hi:
                rate = client.bytes_per_s_max
                size = min(hi - at, max(int(rate * LIMITED_RANGE_S), LIMITED_RANGE_BYTES_MIN)) if rate else hi - at
                try:  # always a range: a root does not bind zeros behind the fragment's end
                    data = await client.get(
                        node, path, range=(at, at + size), max_bytes=size, timeout_s=FETCH_TIMEOUT_S, flow=flow
                    )
                except BaseException:
                    parts.append(flow.partial_body[: size - 1])  # an unfinished reply never completes the range
                    flow.partial_body = b""
                    raise
                parts.append(data)

        await client.link.run(transfer, attempt)
        if transfer.first_byte_s is not None:
            self.network.ranking.succeeded(node, transfer.first_byte_s)
