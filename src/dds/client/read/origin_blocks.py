"""Reads blocks from an object's origins until the network has them: GET /v1/blocks/{cid}, verified against the CID.

Origins are tried one at a time, starting with the last that responded, and another is added when one does not respond within
PATIENCE_S. An origin that sends corrupt data is reported and not used again. Neither is one that has gone, because a put's
origin does not return. sources.py and hedged.py decide when to use an origin.
Source: docs/spec/origin.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.upkeep import marked
from dds.client.results import Culprit
from dds.content.block import Ref
from dds.primitives.cid import CID, cid_text, matches
from dds.primitives.errors import DDSError, LinkDown, LongBlockError, NotFoundError, PeerRefused
from dds.primitives.ids import NodeID, id_text
from dds.primitives.units import BLOCK_BYTES_MAX
from dds.runtime.tasks import cancel_all, gather_all
from dds.transport.link import Transfer

log = logging.getLogger(__name__)

ORIGINS_MAX: Final = 8  # of those in the DHT, where anyone can announce
REQUESTS_MAX: Final = 8  # in parallel
BLOCK_TIMEOUT_S: Final = 30.0
PATIENCE_S: Final = 1.0  # before another origin is asked as well


class OriginBlocks:
    """Reads one object from the nodes that claim to be its origin. Corrupt ones are added to `culprits`."""

    kind = ""  # unknown until the root is read
    content_bytes: int | None = None

    def __init__(self, network: Network, content: CID, origins: Sequence[NodeID], culprits: list[Culprit]) -> None:
        self.root = Ref(content, 0)
        self._network, self._culprits = network, culprits
        self._origins = list(origins[:ORIGINS_MAX])
        self._room = asyncio.Semaphore(REQUESTS_MAX)

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Return the verified blocks, in order.

        Raises:
            NotFoundError: no origin serves a block. LongBlockError: one is larger than its reference allows.
        """
        return await gather_all([self._block(ref) for ref in refs])

    async def _block(self, ref: Ref) -> bytes:
        async with self._room:
            waiting = list(self._origins)
            running: set[asyncio.Task[bytes | None]] = set()
            connections, asked, is_arriving = self._network.connections, list[NodeID](), False
            try:
                while waiting or running:
                    if waiting and not is_arriving:
                        asked.append(waiting.pop(0))
                        running.add(asyncio.create_task(self._ask(asked[-1], ref)))
                    wait_s, progress = connections.wait_s(PATIENCE_S) if waiting else None, connections.progress(asked)
                    done, running = await asyncio.wait(running, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
                    is_arriving = not done and progress()
                    for task in done:
                        block = task.result()
                        if block is not None and len(block) > ref.bytes_max:
                            raise LongBlockError([ref.cid])
                        if block is not None:
                            return block
            finally:
                await cancel_all(running)
        raise NotFoundError(
            f"no origin serves block {cid_text(ref.cid)}",
            hint="the content is not on the network yet and its origin is offline; try again later",
        )

    async def _ask(self, node: NodeID, ref: Ref) -> bytes | None:
        path = marked(f"/v1/blocks/{cid_text(ref.cid)}")
        client, transfer = self._network.client, Transfer(node, min(ref.bytes_max, ref.tsize or 0))
        try:
            block = await client.link.run(
                transfer, lambda flow: client.get(node, path, max_bytes=BLOCK_BYTES_MAX, timeout_s=BLOCK_TIMEOUT_S, flow=flow)
            )
        except LinkDown:
            raise
        except DDSError as error:
            log.info("origin %s returned no block: %s", id_text(node), error.message)
            if not isinstance(error, PeerRefused):
                self._leave(node)
            return None
        if not matches(ref.cid, block):
            self._culprits.append(Culprit(node, f"as an origin, sent corrupt data for block {cid_text(ref.cid)}"))
            self._leave(node)
            return None
        self._prefer(node)
        return block

    def _leave(self, node: NodeID) -> None:
        if node in self._origins:
            self._origins.remove(node)

    def _prefer(self, node: NodeID) -> None:
        if node in self._origins and self._origins[0] != node:
            self._origins.remove(node)
            self._origins.insert(0, node)
