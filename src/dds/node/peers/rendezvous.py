"""A paid node leaves its record with the ledger hosts, and asks them for registered nodes that it is not in contact with.

Source: docs/spec/discovery.md, "The ledger as a rendezvous".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from math import inf
from typing import Final

from dds.client.discovery.queries import peers_of
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.registered_nodes import SAMPLE_MAX, registered_nodes
from dds.node.part import Part
from dds.node.peers.host import PeerHost
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, id_text
from dds.protocol.connectivity import knows_too_few
from dds.runtime.workers import Wait, Worker
from dds.storage.homes.addresses import parse_node_address
from dds.storage.homes.home import NodeConfig
from dds.transport.client import PeerClient
from dds.wire.discovery import NODE_PATH

log = logging.getLogger("dds.peers")

PAUSE_S_MIN: Final = 5.0  # after a start, when the node may be about to register; doubled each time
PAUSE_S_MAX: Final = 300.0
TIMEOUT_S: Final = 10.0
SAMPLE_KEPT_S: Final = 3600.0  # by a well-connected node; a sample costs the ledger 128 proofs


class Rendezvous(Part):
    def __init__(self, config: NodeConfig, peers: PeerHost, client: PeerClient, ledger: LedgerClient) -> None:
        self._peers, self._client, self._ledger = peers, client, ledger
        self._configured = config.ledger_access.hosts
        self._sampled_s = -inf

    def jobs(self) -> Mapping[str, Worker]:
        moved, pause_s = self._peers.has_moved, 0.0

        async def step() -> Wait:
            nonlocal pause_s
            pause_s = PAUSE_S_MIN if moved.is_set() or not pause_s else min(2 * pause_s, PAUSE_S_MAX)
            moved.clear()
            await worker.attempt(self._visit_hosts, logging.DEBUG)
            return Wait(pause_s, moved, clears=False)

        worker = Worker(step)
        return {"rendezvous": worker}

    async def _visit_hosts(self) -> None:
        table, now_s = self._peers.table, asyncio.get_running_loop().time()
        is_due = self._needs_sample(now_s)
        others = set(await registered_nodes(self._ledger)) - {table.own_id} if is_due else set()
        hosts = self._configured if self._ledger.follower is None else self._ledger.follower.hosts
        await asyncio.gather(*(self._visit(*parse_node_address(host), others) for host in hosts))
        if is_due or table.is_partial:
            self._peers.registered, self._sampled_s = others, now_s

    def _needs_sample(self, now_s: float) -> bool:
        """A partial table lacks most registered nodes by design, so a sample says nothing about it."""
        table, sample = self._peers.table, self._peers.registered
        if sum(peer.answers for peer in table) < SAMPLE_MAX:
            return True
        is_doubtful = knows_too_few(sum(map(table.is_in_contact, sample)), len(sample))
        return not table.is_partial and (is_doubtful or now_s - self._sampled_s >= SAMPLE_KEPT_S)

    async def _visit(self, host: NodeID, name: str, port: int, others: set[NodeID]) -> None:
        if not self._client.known(host):
            self._client.learn(host, [(name, port)])
        try:
            if not all(map(self._peers.table.is_in_contact, others)):
                for raw in await peers_of(self._client, host, timeout_s=TIMEOUT_S):
                    self._peers.offer(raw, host)
            await self._client.put(host, NODE_PATH, self._peers.own_record(), timeout_s=TIMEOUT_S)
        except DDSError as error:  # it is down, or we are not registered yet
            log.debug("ledger host %s did not accept this node's record: %s", id_text(host), error.message)
