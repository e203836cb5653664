"""Whether a stranger finds posts after a rolling restart of real nodes: `python -m benchmarks.findable [NODES [POSTS]]`.

A devnet of 60 nodes takes 20,000 posts. Two minutes later the CPU use of the idle nodes is measured. Then they
are restarted, a few at a time, and a new home reads a random 500. A reader also asks 24 nodes blindly, which finds much in a
network of this size, so the posts for which the provider index names a real holder are counted separately.
"""

from __future__ import annotations

import os
import random
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import uvloop

from benchmarks.network import Bench
from benchmarks.rows import Row, print_head, print_rows
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.devnet.devnet import Devnet
from dds.devnet.shape import Shape
from dds.ledger.params import HOUR_MS
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.runtime.tasks import gather_all
from dds.storage.homes.home import Home, write_client_config
from dds.wire.api import CONTENT_REPLY_BYTES_MAX, ContentReply
from dds.wire.providers import content_key

NODES: Final = 60
POSTS: Final = 20_000
SAMPLE: Final = 500
POST_BYTES: Final = 2000
PUTS_AT_ONCE: Final = 8
RESTARTED_AT_ONCE: Final = 3
SETTLE_S: Final = 120.0
IDLE_S: Final = 60.0
TIMEOUT_S: Final = 60.0


def run(nodes: int = NODES, posts: int = POSTS) -> Iterator[Row]:
    with tempfile.TemporaryDirectory(prefix="dds-bench-") as folder:
        home, stranger = Home.open(Path(folder) / "home"), Home.open(Path(folder) / "stranger")
        bench = Bench(home, Devnet(home), Path(folder))
        names = [node.name for node in bench.devnet.up(Shape(nodes=nodes, epoch_ms=HOUR_MS))]
        try:
            contents = uvloop.run(_put_all(bench, posts))
            time.sleep(SETTLE_S)
            yield Row(f"{nodes} idle nodes, 2 min after {posts} posts: CPU of all", _idle_cores(bench), "cores")
            for at in range(0, nodes, RESTARTED_AT_ONCE):
                bench.devnet.stop(names[at : at + RESTARTED_AT_ONCE])
                bench.devnet.start(names[at : at + RESTARTED_AT_ONCE])
            write_client_config(stranger.config_file, home.client_config())
            sample = random.SystemRandom().sample(contents, min(SAMPLE, posts))
            named, read = uvloop.run(_find_all(stranger, sample))
        finally:
            bench.devnet.down(purge=True)
    yield Row("after a rolling restart: named by the provider index", named, "posts", len(sample), named / len(sample), 1.0)
    yield Row("after a rolling restart: read by a stranger", read, "posts", len(sample), read / len(sample), 1.0)


def _idle_cores(bench: Bench) -> float:
    def nodes_cpu_s() -> float:
        return bench.cpu_s() - sum(os.times()[:2])

    before_s, began_s = nodes_cpu_s(), time.monotonic()
    time.sleep(IDLE_S)
    return (nodes_cpu_s() - before_s) / (time.monotonic() - began_s)


async def _put_all(bench: Bench, posts: int) -> list[CID]:
    async def put_some(first: int) -> list[CID]:
        contents = []
        for number in range(first, posts, PUTS_AT_ONCE):
            (post := bench.scratch / f"post-{number}").write_bytes(os.urandom(POST_BYTES))
            contents.append((await client.put(post, PutOptions(class_name="standard"))).content)
            post.unlink()
        return contents

    async with open_client(bench.home) as client:
        return [content for some in await gather_all([put_some(first) for first in range(PUTS_AT_ONCE)]) for content in some]


async def _find_all(home: Home, sample: Sequence[CID]) -> tuple[int, int]:
    named = read = 0
    async with open_client(home) as client:
        for content in sample:
            named += await _is_named(client, content)
            with suppress(DDSError):
                read += len(await (await client.open(content)).read()) == POST_BYTES
    return named, read


async def _is_named(client: ClientSession, content: CID) -> bool:
    search, path = client.network.search_providers(content_key(content)), f"/v1/content/{cid_text(content)}"
    await search.finish()
    for node in search.manifest_holders():
        with suppress(DDSError):
            await client.network.fetch(node, path, ContentReply, max_bytes=CONTENT_REPLY_BYTES_MAX, timeout_s=TIMEOUT_S)
            return True
    return False


if __name__ == "__main__":
    print_head()
    print_rows(run(*map(int, sys.argv[1:])))
