"""Posts through the Python client, eight at a time, beside MinIO 10+6 without TLS.

    MINIO=PROGRAM python -m benchmarks.social [--nodes 20 60] [--posts 2000] [--size 2000] [--others 1000000] [--rounds 3]

DDS is a paid devnet with production parameters, and its catalog is on the network. CPU covers all processes, clients included,
and bytes all of loopback. A put includes packing and the 15 s that follow. A stranger then reads every post in random order,
in one session; a cold get is one that knows nothing of its pack. "net" subtracts what the same network uses when idle for as
long. That comes in bursts, so it is measured before and after the puts, and in pauses between the gets. `--rounds` repeats the
puts with new posts on the same network, and gives their mean.

A shared machine's speed drifts from one network to the next. So `--paired` compares CPU with the first network kept running:
each further one takes turns with it, round by round. Brackets give the range of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from statistics import fmean
from typing import Final, NamedTuple, TypeVar

import aiohttp
import uvloop
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from benchmarks.compare import minio, usage
from benchmarks.compare.isolation import isolate
from benchmarks.compare.programs import Programs
from benchmarks.network import AT_ONCE, Bench, running_devnet
from benchmarks.rows import Row, print_head, print_rows
from benchmarks.small_objects import AFTER_PUTS_S, BUCKET, EPOCH_MS, ledger_pids
from dds import Client
from dds.client.session import ClientSession
from dds.primitives.cid import cid_of
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home, write_client_config

T = TypeVar("T")
WARM_UP_POSTS: Final = 16
COLD_GETS: Final = 300
PAUSES: Final = 20  # between the gets
IDLE_S: Final = 30.0  # the period of a node's pings
SETTLING_S: Final = 10.0
SETTLED_CORES_A_NODE: Final = 0.005  # new nodes use more while they join
SETTLING_ROUNDS_MAX: Final = 12
LARGE_NODES: Final = 100  # a larger network is measured after FIRST_RENEWAL_S
FIRST_RENEWAL_S: Final = 380.0  # all new nodes renew their first, short-lived records at about the same time


class Usage(NamedTuple):
    cpu_s: float
    moved_bytes: float
    seconds: float


def total(parts: Iterable[Usage], count: int = 1) -> Usage:
    return Usage(*(sum(column) / count for column in zip(*parts, strict=True)))


async def measured(pids: Sequence[int], work: Awaitable[object], count: int = 1) -> Usage:
    def now() -> Usage:
        return Usage(time.process_time() + sum(map(usage.cpu_s, pids)), usage.loopback_bytes(), time.perf_counter())

    before = now()
    await work
    return Usage(*((late - early) / count for early, late in zip(before, now(), strict=True)))


async def each_of(items: Iterable[T], do: Callable[[T], Awaitable[object]]) -> None:
    queue = iter(items)

    async def work() -> None:
        for item in queue:
            await do(item)

    await asyncio.gather(*(work() for _ in range(AT_ONCE)))


async def minio_usage(cluster: minio.Cluster, pids: Sequence[int], posts: Sequence[bytes]) -> dict[str, Usage]:
    signer = S3SigV4Auth(Credentials(cluster.access_key, cluster.secret_key), "s3", minio.REGION)
    async with aiohttp.ClientSession() as session:

        async def send(method: str, number: int) -> None:
            body = posts[number] if method == "PUT" else None
            signer.add_auth(request := AWSRequest(method, f"{cluster.url}/{BUCKET}/{number}", data=body))
            async with session.request(method, request.url, data=body, headers=dict(request.headers)) as response:
                assert response.ok and await response.read() == (b"" if body else posts[number])

        async def put_all() -> None:
            await each_of(range(len(posts)), lambda number: send("PUT", number))
            await asyncio.sleep(AFTER_PUTS_S)

        put, order = await measured(pids, put_all(), len(posts)), random.Random(0).sample(range(len(posts)), len(posts))
        get = await measured(pids, each_of(order, lambda number: send("GET", number)), len(posts))
    return {"put": put, "get": get, "cold get": get}


def run_minio(posts: Sequence[bytes]) -> dict[str, Usage]:
    with tempfile.TemporaryDirectory(prefix="dds-bench-") as folder, ExitStack() as stack:
        programs = Programs(stack, {"PATH": os.environ["PATH"], "HOME": folder})
        cluster = minio.Cluster(Path(folder), programs)
        cluster.start()
        cluster.make_bucket(BUCKET)
        return uvloop.run(minio_usage(cluster, [process.pid for process in programs.daemons.values()], posts))


def session_of(client: Client) -> ClientSession:
    return client._opened()[0]


def add_others(catalog: Catalog, count: int) -> None:
    """List copies of a packed post's catalog entry. They are not stored on the nodes."""
    note = catalog.named("bytes")[0]
    tier, needs, end = catalog.tier(note.cid), catalog.terms.needs()[note.cid], catalog.terms.ends()[note.cid]

    def add() -> None:
        for cid in sorted(cid_of(number.to_bytes(8, "big")) for number in range(count)):
            catalog.add_content(replace(note, cid=cid), tier)
            catalog.terms.set_needs(cid, needs)
            catalog.terms.note_end(cid, end.ends_ms, note.put_ms)

    catalog.database.batch("adding other posts", add)


class Workload:
    """An author and a stranger on one network."""

    def __init__(self, bench: Bench, author: Client) -> None:
        self._author, self._stored = author, dict[str, bytes]()
        self.pids, self._stranger = network_pids(bench), Home.open(bench.scratch / "stranger")
        write_client_config(self._stranger.config_file, bench.home.client_config())

    async def put_all(self, count: int, post_bytes: int, others: int = 0) -> Usage:
        """The usage of one of these new posts, which later gets read."""
        posts, session = [os.urandom(post_bytes) for _ in range(count)], session_of(self._author)

        async def put(post: bytes) -> None:
            self._stored[(await self._author.put(post, max_cost="1")).content] = post

        async def work() -> None:
            await each_of(posts, put)
            await session.pack()
            if others:
                await asyncio.to_thread(add_others, session.catalog, others)
            await session.catalog_sync.sync()
            await asyncio.sleep(AFTER_PUTS_S)

        self._stored.clear()
        return await measured(self.pids, work(), count)

    async def get_all(self, count: int, *, is_cold: bool = False) -> tuple[Usage, Usage]:
        """The usage of one get, and that of the pauses between them."""
        async with Client(self._stranger.root) as reader:
            if is_cold:
                handles = session_of(reader)._contents
                handles.kept = handles.kept._replace(packs=None)

            async def get(content: str) -> None:
                assert await reader.read(content) == self._stored[content]

            order, reads, pauses = random.Random(0).sample(list(self._stored), count), list[Usage](), list[Usage]()
            for part in range(PAUSES):
                reads.append(await measured(self.pids, each_of(order[part::PAUSES], get)))
                pauses.append(await measured(self.pids, asyncio.sleep(reads[-1].seconds)))
            return total(reads, count), total(pauses)

    async def idle(self) -> Usage:
        return await measured(self.pids, asyncio.sleep(IDLE_S))


def network_pids(bench: Bench) -> list[int]:
    return [*ledger_pids(bench), *(each.pid for each in bench.devnet.status() if each.pid)]


@asynccontextmanager
async def warmed_up(bench: Bench, post_bytes: int, others: int = 0) -> AsyncIterator[Workload]:
    pids = network_pids(bench)
    await asyncio.sleep(FIRST_RENEWAL_S if len(pids) > LARGE_NODES else 0)
    for _ in range(SETTLING_ROUNDS_MAX):
        if (await measured(pids, asyncio.sleep(SETTLING_S))).cpu_s < SETTLING_S * SETTLED_CORES_A_NODE * len(pids):
            break
    set_catalog_mode(bench.home, CatalogMode.ON)
    async with Client(bench.home.root) as author:
        load = Workload(bench, author)
        await load.put_all(WARM_UP_POSTS, post_bytes, others)
        yield load


async def dds_usage(bench: Bench, count: int, post_bytes: int, others: int, rounds: int) -> dict[str, tuple[Usage, Usage]]:
    """For each operation, the usage of one, and that of the idle network around it."""
    async with warmed_up(bench, post_bytes, others) as load:
        puts, idle = list[Usage](), [await load.idle()]
        for _ in range(rounds):
            puts.append(await load.put_all(count, post_bytes))
            idle.append(await load.idle())
    found = {"put": (total(puts, rounds), total(idle)), "get": await load.get_all(count)}
    return found | {"cold get": await load.get_all(min(COLD_GETS, count), is_cold=True)}


def net(used: Usage, idle: Usage) -> Usage:
    return Usage(*(value - spare * used.seconds / idle.seconds for value, spare in zip(used, idle, strict=True)))


async def paired_usage(benches: Sequence[Bench], count: int, post_bytes: int, rounds: int) -> dict[str, list[list[float]]]:
    """For each operation and network, the CPU seconds of one operation in each round."""
    found = {name: [list[float]() for _ in benches] for name in ("put", "put, net", "get", "get, net")}
    async with AsyncExitStack() as stack:
        loads = [await stack.enter_async_context(warmed_up(each, post_bytes)) for each in benches]
        for number in range(rounds):
            order = list(enumerate(loads))[:: -1 if number % 2 else 1]
            puts = [await load.put_all(count, post_bytes) for _, load in order]
            idle = await asyncio.gather(*(load.idle() for _, load in order))
            gets = [await load.get_all(count) for _, load in order]
            for (at, _), put, spare, (get, pauses) in zip(order, puts, idle, gets, strict=True):
                for values, used in zip(found.values(), (put, net(put, spare), get, net(get, pauses)), strict=True):
                    values[at].append(used.cpu_s)
    return found


def run_paired(sizes: Sequence[int], count: int, post_bytes: int, rounds: int) -> Iterator[Row]:
    first, *larger = sizes
    with running_devnet("embedded", epoch_ms=EPOCH_MS, production=True, nodes=first) as small:
        for nodes in larger:
            with running_devnet("embedded", epoch_ms=EPOCH_MS, production=True, nodes=nodes) as large:
                found = uvloop.run(paired_usage([small, large], count, post_bytes, rounds))
            for what, (bases, values) in found.items():
                ratios = [value / base for value, base in zip(values, bases, strict=True)]
                name = f"{nodes} nodes to {first}, {what}: CPU ({min(ratios):.2f} to {max(ratios):.2f})"
                yield Row(name, 1e3 * fmean(values), "ms", 1e3 * fmean(bases), sum(values) / sum(bases))


def run(
    sizes: Sequence[int] = (20,), count: int = 2000, post_bytes: int = 2000, others: int = 0, rounds: int = 1
) -> Iterator[Row]:
    posts = [os.urandom(post_bytes) for _ in range(count)]
    baselines = run_minio(posts) if minio.PROGRAM.is_file() else {}
    for nodes in sizes:
        with running_devnet("embedded", epoch_ms=EPOCH_MS, production=True, nodes=nodes) as bench:
            found = uvloop.run(dds_usage(bench, count, post_bytes, others, rounds))
        for what, (used, idle) in found.items():
            for name, unit, field, scale in (("CPU", "ms", 0, 1e3), ("moved", "KB", 1, 1e-3)):
                value, base = scale * used[field], scale * baselines[what][field] if baselines else None
                yield Row(f"{nodes} nodes, {what}: {name}", value, unit, base, base and value / base)
                yield Row("    net", scale * net(used, idle)[field], unit)


if __name__ == "__main__":
    isolate()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[20])
    parser.add_argument("--posts", type=int, default=2000)
    parser.add_argument("--size", type=int, default=2000, help="bytes of a post")
    parser.add_argument("--others", type=int, default=0, help="entries that the author's catalog has beforehand")
    parser.add_argument("--rounds", type=int, default=1, help="how often the posts are put")
    parser.add_argument("--paired", action="store_true", help="compare the CPU of each network with that of the first")
    args = parser.parse_args()
    print_head()
    if args.paired:
        print_rows(run_paired(args.nodes, args.posts, args.size, args.rounds))
    else:
        print_rows(run(args.nodes, args.posts, args.size, args.others, args.rounds))
