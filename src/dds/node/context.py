"""The shared context that a node passes to its parts."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Executor
from dataclasses import dataclass

from dds.client.discovery.network import Purse
from dds.node.peers.address_lookup import AddressLookup
from dds.node.peers.host import PeerHost
from dds.node.peers.questions import PeerRequests
from dds.node.reads.repairs import Repairs
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.keys import SigningKey
from dds.runtime.metrics import Registry
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.homes.home import NodeConfig, NodeHome
from dds.storage.node_state.head_store import HeadStore
from dds.storage.node_state.log_store import LogStore
from dds.transport.bandwidth import Bandwidth
from dds.transport.client import PeerClient
from dds.transport.dht import DHTNode
from dds.transport.dialling import Distance


@dataclass(frozen=True, slots=True)
class NodeContext:
    config: NodeConfig
    files: NodeHome
    key: SigningKey
    seed: bytes  # 32 secret bytes for this node's random choices
    store: FragmentStore
    heads: HeadStore
    logs: LogStore
    pool: Executor  # for disk access
    metrics: Registry
    bandwidth: Bandwidth
    dht: DHTNode
    client: PeerClient
    peers: PeerHost
    questions: PeerRequests
    purse: Purse | None
    port: Callable[[], int]  # the server's port
    addresses: Callable[[], list[str]]  # the node's current public addresses
    distance: Distance | None  # on a simulated network
    repairs: Repairs  # serves other nodes' repair reads

    def address_lookup(self) -> AddressLookup:
        return AddressLookup(self.key, self.client, self.peers.table, self.questions, self.bandwidth)

    @property
    def stores(self) -> bool:
        """Whether the node keeps fragments for others."""
        return not STORAGE_ROLES.isdisjoint(self.config.roles)
