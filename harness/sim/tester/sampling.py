"""Makes a run's few nodes look like a large network to clients, those inside nodes included (`--sampled`).

There a client knows few of the nodes that it needs, and asking all known nodes finds nothing. It cannot be undone.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.client.discovery.directory import Directory
from dds.client.discovery.network import Network
from dds.node.peers.host import PeerHost
from dds.node.peers.index_node import IndexNode
from dds.storage.homes import known_nodes
from dds.transport.routes import Request
from dds.wire.providers import KEY_BYTES, IndexReply, IndexRequest
from harness.sim.virtual.system import patch

SAMPLE_NODES: Final = 4


def know_only_samples() -> None:
    shared, known, storing = PeerHost.shared, Network.known_nodes, Network.storing_nodes
    patch(PeerHost, shared=lambda self: shared(self, SAMPLE_NODES))
    patch(Network, known_nodes=lambda self: known(self)[:SAMPLE_NODES], storing_nodes=lambda self: storing(self)[:SAMPLE_NODES])
    patch(Network, is_small=False)
    patch(Directory, is_sample=True)
    patch(known_nodes, NODES_KEPT_MAX=SAMPLE_NODES)
    _hide_neighbours()


def _hide_neighbours() -> None:
    """Let the lookup of a node reveal no others. On a large network they would be of no use, but here they are holders."""
    answer = IndexNode._answer

    async def answer_narrowly(self: IndexNode, request: Request, asked: IndexRequest) -> IndexReply:
        reply, nodes = await answer(self, request, asked), {node[:KEY_BYTES]: node for node in self.ring().members}
        if asked.hints or not all(key in nodes for key, _ in asked.sought):
            return reply
        return replace(reply, nearest=[self._record_of(nodes[key]) for key, _ in asked.sought])

    patch(IndexNode, _answer=answer_narrowly)
