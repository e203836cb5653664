"""What it costs to make a post findable, and to look it up: `python -m benchmarks.hints [NODES [POSTS]]`.

On a paid devnet a session announces 2,000 ContentIDs, eight at a time, and again in packs of 300. Another looks them up.
Nothing is stored, so only the provider index is measured. CPU time is that of the client and all nodes, handshakes and
delayed writes included, less what the idle network uses in the same time. Bytes are those of the bodies.
"""

from __future__ import annotations

import asyncio
import os
import random
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Final

import psutil
import uvloop

from benchmarks.network import Bench, running_devnet
from benchmarks.rows import Row, print_head, print_rows
from dds.client.discovery.network import Network
from dds.client.session import open_client
from dds.node.peers.index_node import WRITE_HINTS_AFTER_S
from dds.primitives.cid import CID, cid_of
from dds.runtime.tasks import gather_all
from dds.wire.providers import content_key

NODES: Final = 20
POSTS: Final = 2000
AT_ONCE: Final = 8
PACK_POSTS: Final = 300
EPOCH_MS: Final = 3_600_000
SETTLE_S: Final = 80.0
IDLE_S: Final = 30.0


def run(nodes: int = NODES, posts: int = POSTS) -> Iterator[Row]:
    with running_devnet("embedded", EPOCH_MS, nodes=nodes) as bench:
        time.sleep(SETTLE_S)
        yield from uvloop.run(_measure(bench, [cid_of(os.urandom(16)) for _ in range(posts)]))


async def _measure(bench: Bench, posts: Sequence[CID]) -> list[Row]:
    processes = [psutil.Process(), *(psutil.Process(node.pid) for node in bench.devnet.status() if node.pid)]

    async def cost(work: Awaitable[None]) -> tuple[float, float]:
        before_s, began_s = sum(sum(each.cpu_times()[:2]) for each in processes), time.monotonic()
        await work
        return sum(sum(each.cpu_times()[:2]) for each in processes) - before_s, time.monotonic() - began_s

    rows, measured = [], []
    for name, work in (("announcing a post", _announce), ("looking it up", _look_up)):
        async with open_client(bench.home) as client:
            before = client.network.client.total()
            cpu_s, wall_s = await cost(work(client.network, posts))
            after = client.network.client.total()
        moved = after.sent_bytes + after.received_bytes - before.sent_bytes - before.received_bytes
        measured.append((name, cpu_s, wall_s, after.requests - before.requests, moved))
    idle_cores = (await cost(asyncio.sleep(IDLE_S)))[0] / IDLE_S  # last: a young network is busier
    for name, cpu_s, wall_s, requests, moved in measured:
        rows.append(Row(f"{name}: CPU", 1000 * (cpu_s - idle_cores * wall_s) / len(posts), "ms"))
        rows.append(Row(f"{name}: requests", requests / len(posts), ""))
        rows.append(Row(f"{name}: bodies", moved / len(posts), "B"))
    return rows


async def _each(posts: Sequence[CID], work: Callable[[CID], Awaitable[None]]) -> None:
    async def some(first: int) -> None:
        for post in posts[first::AT_ONCE]:
            await work(post)

    await gather_all([some(first) for first in range(AT_ONCE)])


async def _announce(network: Network, posts: Sequence[CID]) -> None:
    ledger, nodes = network.configured_ledger(), network.storing_nodes()
    assert ledger is not None
    await ledger.signed_networks()  # a put reads the rules too
    for at in range(0, len(posts), PACK_POSTS):
        await _each(posts[at : at + PACK_POSTS], lambda post: network.announce(post, nodes[:7]))
        assert await network.announce_all(dict.fromkeys(posts[at : at + PACK_POSTS], random.SystemRandom().sample(nodes, 16)))
    await asyncio.sleep(WRITE_HINTS_AFTER_S)


async def _look_up(network: Network, posts: Sequence[CID]) -> None:
    async def find(post: CID) -> None:
        search = network.search_providers(content_key(post))
        await search.advance()
        assert len(search.manifest_holders()) == 16

    await _each(posts, find)


if __name__ == "__main__":
    print_head()
    print_rows(run(*map(int, sys.argv[1:])))
