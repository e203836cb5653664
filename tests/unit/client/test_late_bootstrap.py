"""A client's first contact with a network whose nodes are late, or gone."""

import asyncio
from collections import Counter

import pytest

from dds.client.discovery.exchange import PEX_TIMEOUT_S
from dds.client.discovery.network import Network
from dds.primitives.errors import PeerTimeout, PeerUnreachable, UnavailableError
from dds.primitives.ids import id_text
from dds.primitives.keys import SigningKey
from dds.storage.homes.home import ClientConfig
from dds.wire.api import PeersReply
from dds.wire.codec import encode

KEYS = [SigningKey(bytes([number]) * 32) for number in range(1, 6)]


class Nodes:
    """Answer only who has patience; `gone` ones refuse the connection."""

    def __init__(self, needs_s: float, gone: bool = False) -> None:
        self.needs_s, self.gone, self.asked = needs_s, gone, Counter()

    def learn(self, node, addresses) -> None: ...

    def find_addresses_with(self, find) -> None: ...

    def watch_unreachable(self, callback) -> None: ...

    async def get(self, node, path, *, max_bytes, timeout_s):
        self.asked[node] += 1
        if self.gone:
            raise PeerUnreachable("refused", peer=id_text(node))
        if timeout_s < self.needs_s:
            raise PeerTimeout("late", peer=id_text(node))
        return encode(PeersReply([]))


def start(nodes: Nodes) -> Network:
    bootstrap = tuple(f"{id_text(key.public)}@127.0.0.1:{9000 + number}" for number, key in enumerate(KEYS))
    network = Network(KEYS[0], ClientConfig("test", bootstrap), nodes)
    asyncio.run(network.start())
    return network


def test_nodes_that_are_all_late_are_asked_again_with_more_patience() -> None:
    assert start(Nodes(needs_s=2 * PEX_TIMEOUT_S)).answered


def test_nodes_that_are_gone_are_asked_once() -> None:
    nodes = Nodes(0, gone=True)
    with pytest.raises(UnavailableError, match="cannot reach any node of network"):
        start(nodes)
    assert set(nodes.asked.values()) == {1}


def test_nodes_that_stay_silent_are_not_waited_for_for_ever() -> None:
    nodes = Nodes(needs_s=1e9)
    with pytest.raises(UnavailableError, match="cannot reach any node of network"):
        start(nodes)
    assert max(nodes.asked.values()) <= 3
