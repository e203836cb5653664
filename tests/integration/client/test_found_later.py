"""Content outlives what its publisher said of it: the nodes that hold it keep it findable."""

from __future__ import annotations

import random
from contextlib import AsyncExitStack
from pathlib import Path

from dds.client.discovery.network import Network
from dds.client.read.get import Reading
from dds.client.results import PutOptions
from dds.node.peers.announce import Announcer
from dds.node.peers.announcements import announce_all_held, open_announce_queue, still_held
from dds.primitives.keys import SigningKey
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import ClientConfig
from dds.transport.client import PeerClient
from dds.transport.dht import DHTNode
from tests.support.network.dht_network import dht_network
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import PUBLISHER, Site, put, sites

MONTH_MS = 30 * 24 * 3_600_000
READER = SigningKey(b"\x02" * 32)


def later_ms() -> int:
    return wall_clock_ms() + MONTH_MS


def announcer_of(site: Site, dht: DHTNode, directory: Path) -> Announcer:
    """As the node's own, a month after the put."""
    directory.mkdir()
    return Announcer(
        site.key,
        NETWORK,
        dht,
        lambda: open_announce_queue(directory),
        lambda: [site.address],
        b"s" * 32,
        held=lambda announcements: still_held(site.store, announcements),
        clock_ms=later_ms,
    )


async def test_a_month_after_the_put_a_newcomer_finds_the_content_by_its_nodes_word_alone(tmp_path: Path) -> None:
    """The publisher is away, his records have expired, and the reader has heard of none of the nodes."""
    source = tmp_path / "source"
    source.write_bytes(random.Random(7).randbytes(3_000_000))
    async with AsyncExitStack() as stack:
        nodes = await stack.enter_async_context(sites(tmp_path / "nodes", 5))
        dhts = await stack.enter_async_context(dht_network(3, NETWORK))
        async with PeerClient(PUBLISHER, network=NETWORK) as client:
            publisher = Network(PUBLISHER, ClientConfig(NETWORK), client, dhts[1])
            publisher.learn([node.record() for node in nodes])
            content = (await put(publisher, tmp_path / "home", source, PutOptions(class_name="custom", k=2, m=3))).content
            await publisher.stop()
        for node in nodes:
            announcer = announcer_of(node, dhts[0], tmp_path / f"queue-{node.number}")
            await announcer.start()
            stack.push_async_callback(announcer.stop)
            await announce_all_held(node.store, announcer)
            assert await announcer.settled(60)
        client = await stack.enter_async_context(PeerClient(READER, network=NETWORK))
        reader = Network(READER, ClientConfig(NETWORK), client, dhts[2])
        reader.now_ms = later_ms  # type: ignore[method-assign]
        stack.push_async_callback(reader.stop)
        assert reader.known_nodes() == []
        result = await Reading(reader, content).to_path(tmp_path / "out", "", None, overwrite=False)
    assert (tmp_path / "out").read_bytes() == source.read_bytes()
    assert result.decoded_stripes == 0
