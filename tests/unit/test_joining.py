"""Real nodes and clients that are told of one node only, as the manual sets them up."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

from dds.client.find.network import open_network
from dds.node.node import Node, open_node
from dds.primitives.ids import id_text
from dds.storage.home import ClientConfig, NodeConfig, NodeHome, private_directory
from tests.discovery_samples import NETWORK, signing_key
from tests.unit.test_peer_host import until


def node_at(root: Path, *through: Node, **settings: Any) -> AbstractAsyncContextManager[Node]:
    config = NodeConfig(root.name, NETWORK, **{"bootstrap": tuple(map(address_of, through)), **settings})
    return open_node(config, NodeHome(private_directory(root)))


def address_of(node: Node) -> str:
    return f"{id_text(node.node_id)}@{node.addresses[0]}"


async def test_one_bootstrap_address_is_enough_for_nodes_and_clients(tmp_path: Path) -> None:
    async with node_at(tmp_path / "a") as a, node_at(tmp_path / "b", a) as b, node_at(tmp_path / "c", a) as c:
        await until(lambda: all(len(node.peers.shared()) == 3 for node in (a, b, c)))
        async with open_network(signing_key(9), ClientConfig(NETWORK, (address_of(c),))) as network:
            assert len(network.known_nodes()) == 3
            assert await network.dht() is not None
