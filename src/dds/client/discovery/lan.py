"""LAN discovery: asks each peer found on the local network for the nodes that it knows.

Limits the query rate and passes the signed node records to the caller. A peer is dialled under the NodeID that it advertises,
so an impostor costs only a failed connection. Multicast is in transport/lan.py; protocol/peers.py validates records.
Source: docs/spec/discovery.md, "On the LAN".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from dds.client.discovery.queries import peers_of
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, id_text
from dds.transport.client import PeerClient
from dds.transport.lan import FINDS_MAX, Lan, LanNode, LanService
from dds.wire.api import PEERS_MAX

log = logging.getLogger("dds.lan")

ASK_TIMEOUT_S: Final = 3.0
ASK_PAUSE_S: Final = 0.1  # between queries; bounds the cost of a flood of advertisements

Offer = Callable[[bytes, NodeID], object]  # takes a signed node record and its sender


class LanPeers:
    """Discovers nodes on the LAN while it runs.

    Args:
        offer: called with each record, including the sender's own.
        service: what to advertise; None for a client, which only listens.
    """

    def __init__(
        self, client: PeerClient, network: str, interface: str, offer: Offer, service: LanService | None = None
    ) -> None:
        self._client, self._offer = client, offer
        self._finds: asyncio.Queue[LanNode] = asyncio.Queue(FINDS_MAX)
        self._lan = Lan(network, interface, self._on_found, service)
        self._first = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self.answered: list[NodeID] = []  # peers that proved their NodeID, in order; at most FINDS_MAX

    @property
    def found(self) -> list[LanNode]:
        """All advertised nodes, verified or not."""
        return self._lan.found

    def start(self) -> None:
        """Start in the background. An unusable LAN is logged and is not an error."""
        self._tasks = [asyncio.create_task(self._start_multicast()), asyncio.create_task(self._ask_loop())]

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._lan.stop()

    async def wait_for_first(self, timeout_s: float) -> bool:
        """Wait for the first node to answer. Returns False on timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._first.wait()
        return self._first.is_set()

    def _on_found(self, find: LanNode) -> None:
        if not self._finds.full():
            self._finds.put_nowait(find)

    async def _start_multicast(self) -> None:
        try:
            await self._lan.start()
        except DDSError as error:
            log.warning("LAN discovery is not available yet: %s", error)

    async def _ask_loop(self) -> None:
        while True:
            await self._ask(await self._finds.get())
            await asyncio.sleep(ASK_PAUSE_S)

    async def _ask(self, find: LanNode) -> None:
        node = find.node_id
        known = self._client.known(node)  # known addresses come first, so that an advertisement cannot displace them
        self._client.learn(node, list(dict.fromkeys((*known, *find.addresses))))
        try:
            records = await peers_of(self._client, node, timeout_s=ASK_TIMEOUT_S)
        except DDSError as error:
            log.info("%s, found on the LAN, does not answer: %s", id_text(node), error.message)
            return
        for record in records[:PEERS_MAX]:
            self._offer(record, node)
        if node not in self.answered and len(self.answered) < FINDS_MAX:
            self.answered.append(node)
        self._first.set()
