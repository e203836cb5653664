"""A post that goes viral: the share of its reads that its holders serve, while it is in the log and when it is packed.

On a devnet with production parameters, 20 storage nodes and a cold edge in each of five regions. Each post has 1,000 readers,
who arrive evenly over two minutes, each with a new key, the list of nodes, and no connection or measurement. A read counts
against the holders if no edge supplied the post, or if the reader exchanged anything with a storage node during it. At the end
the daemon's job looks for popular posts once, under the built-in policy; the move that it orders would follow in the next
epoch.

Twenty nodes can boost only copies. `python -m benchmarks.viral 46` has enough for the large pack too.
"""

from __future__ import annotations

import asyncio
import io
import os
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import uvloop

from benchmarks.rows import Row, print_head, print_rows
from dds.client.discovery.connections import PING_REPLY_BYTES_MAX, PING_TIMEOUT_S
from dds.client.discovery.network import Network
from dds.client.read.get import Reading
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.devnet.devnet import Devnet
from dds.devnet.shape import Shape
from dds.ledger.params import HOUR_MS
from dds.node.home.boosting import BoostJob
from dds.node.home.session import HomeSession
from dds.primitives.cid import CID
from dds.primitives.ids import NodeID
from dds.primitives.keys import SEED_BYTES, SigningKey
from dds.primitives.money import MILLION, TOKEN
from dds.runtime.tasks import gather_all
from dds.storage.homes.home import ClientConfig, Home, NodeConfig
from dds.transport.bandwidth import Bandwidth
from dds.transport.client import PeerClient
from dds.transport.dht import DHTNode
from dds.wire.ledger import SetMoveBudget

SHAPE: Final = Shape(ecn=5, latency_ms=80, epoch_ms=HOUR_MS, production=True)
READERS: Final = 1000
SPAN_S: Final = 120.0
READERS_AT_ONCE: Final = 3  # of each post; all share one process, whose queue would make every edge look late
MINUTE_S: Final = 60.0
POST_BYTES: Final = 2000
PACKED_POSTS: Final = 100
LOGGED_POSTS: Final = 10
HOLDERS_SHARE_MAX: Final = 0.1


def run(nodes: int = SHAPE.nodes) -> list[Row]:
    with tempfile.TemporaryDirectory(prefix="dds-bench-") as folder:
        devnet = Devnet(Home.open(Path(folder) / "home"))
        devnet.up(replace(SHAPE, nodes=nodes))
        try:
            return uvloop.run(_measure(devnet.home))
        finally:
            devnet.down(purge=True)


async def _measure(home: Home) -> list[Row]:
    config, rows = home.client_config(), []
    async with open_client(home) as client:

        async def post(count: int) -> CID:
            puts = [await client.put(io.BytesIO(os.urandom(POST_BYTES)), PutOptions(log=True)) for _ in range(count)]
            return puts[count // 2].content

        posts = {"packed": await post(PACKED_POSTS)}
        await client.pack()
        posts["in the log"] = await post(LOGGED_POSTS)
        assert client.catalog.content(posts["packed"]) and not client.catalog.content(posts["in the log"])
        await client.network.ledger(config.ledger).submit(client.network.key, SetMoveBudget(TOKEN // 1000, MILLION))
        get = partial(client.network.client.get, path="/v1/node", max_bytes=PING_REPLY_BYTES_MAX, timeout_s=PING_TIMEOUT_S)
        read = partial(_read, config, await gather_all([get(node) for node in client.network.known_nodes()]))
        crowds = await gather_all([_crowd(partial(read, cid)) for cid in posts.values()])
        daemon = HomeSession(home, NodeConfig("home", config.network), Bandwidth(), DHTNode(config.network))
        await BoostJob(daemon).boost(client.network.now_ms())
        await daemon.stop()
        status = {row.content: row for row in await client.tier_status()}
    for (state, content), reads in zip(posts.items(), crowds, strict=True):
        for when, part, target in (
            ("in", reads[0], None),
            ("after", reads[1], HOLDERS_SHARE_MAX),
        ):
            rows.append(
                Row(
                    f"{state}: reads at holders, {when} the first minute",
                    sum(part),
                    "",
                    len(part),
                    sum(part) / len(part),
                    target,
                )
            )
        if row := status.get(content):  # a post that did not become popular is still in the log, and has no row
            rows.append(Row(f"{state}: measured reads a day", row.reads_per_day, ""))
        rows.append(Row(f"{state}: boosts ordered", row is not None and row.automatic is not None, ""))
    return rows


async def _crowd(read: Callable[[int], Awaitable[bool]]) -> tuple[list[bool], list[bool]]:
    """Returns the results of the reads that began in the first minute, and of the later ones."""
    began, room, early, late = time.monotonic(), asyncio.Semaphore(READERS_AT_ONCE), list[bool](), list[bool]()

    async def arrive(number: int) -> None:
        await asyncio.sleep(number * SPAN_S / READERS)
        async with room:
            results = early if time.monotonic() < began + MINUTE_S else late
            results.append(await read(number))

    await gather_all([arrive(number) for number in range(READERS)])
    return early, late


async def _read(config: ClientConfig, records: list[bytes], content: CID, number: int) -> bool:
    """Returns whether the read counts against the holders."""
    key, region = SigningKey(os.urandom(SEED_BYTES)), f"region-{number % SHAPE.regions}"

    def distance_s(node: NodeID) -> float:
        return network.distance_s(node)

    async with PeerClient(key, network=config.network, distance=distance_s) as client:
        network = Network(key, replace(config, region=region), client)
        network.learn(records)
        try:
            result = await Reading(network, content).to_stream(io.BytesIO(), "", None)
        finally:
            await network.stop()
        contacted = {node for node, traffic in client.counters.items() if traffic.sent_bytes}
    return result.edge_bytes < POST_BYTES or not contacted.isdisjoint(network.storing_nodes())


if __name__ == "__main__":
    print_head()
    print_rows(run(*map(int, sys.argv[1:2])))
