"""Objects of 10 KB through `dds s3 run`, eight at a time: beside MinIO, among 100,000 others, and with hung nodes.

    MINIO=/path/to/minio python -m benchmarks.small_objects [OBJECTS [OTHERS]]

DDS is a paid devnet of 20 nodes, and MinIO 16 processes; both code 10+6. CPU covers all servers, including the ledger and the
checkpoints, but not the load generator. Server work in the 15 s after the last put counts toward the puts. DDS's server is
restarted before the gets, which read each object once, in random order, and skip those that may still be in the log. Two
identities on one devnet have a small store and a large one, and alternate, so that a drift of the machine affects both. Without
MinIO there is no baseline.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median
from typing import Final

import aiohttp
import uvloop
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from benchmarks.compare import minio, usage
from benchmarks.compare.isolation import isolate
from benchmarks.compare.programs import Programs
from benchmarks.network import Bench, running_devnet
from benchmarks.rows import Row, print_head, print_rows
from dds.client.buckets.store import open_store
from dds.client.session import open_client
from dds.ledger.records import ACCOUNTS
from dds.ledger_client.client import open_ledger
from dds.protocol.store_logs import ROOM_BYTES
from dds.storage.homes.home import Home, write_client_config
from dds.storage.homes.keyfile import create_key
from dds.wire.ledger import Transfer, open_tx

OBJECT_BYTES: Final = 10_000
OBJECTS: Final = 4000  # ten checkpoints
OTHERS: Final = 100_000
OTHER_BYTES: Final = 100  # they only fill the index
AT_ONCE: Final = 8
FILLING_AT_ONCE: Final = 500
PAGES: Final = 400
TURNS: Final = 8
STARTS: Final = 3
AFTER_PUTS_S: Final = 15.0  # nodes announce new segments, and compare their manifests, within 10 s
PUT, GET = "put", "uncached get"
PREFIX: Final = "posts"
BUCKET: Final = "media"
EPOCH_MS: Final = 3_600_000
CPU_RATIO_MAX: Final = 0.5
LEDGER_BYTES_MAX: Final = 200
HUNG: Final = 6
HUNG_SIZES: Final = (OBJECT_BYTES, 1_000_000, 15_000_000)  # Mastodon sends larger files in parts
HUNG_PUTS: Final = 4
HUNG_S_MAX: Final = 5  # how long Mastodon waits


@dataclass(frozen=True, slots=True)
class Server:
    url: str
    credentials: Credentials
    pids: list[int]

    def cpu_s(self) -> float:
        return sum(map(usage.cpu_s, self.pids))


@dataclass(frozen=True, slots=True)
class Cost:
    cpu_ms: float  # of one request
    per_s: float


def body_of(key: str) -> bytes:
    """A key may end in a tilde and its size."""
    return random.Random(key).randbytes(int(key.partition("~")[2] or OBJECT_BYTES))


def measure(server: Server, method: str, paths: list[str]) -> Cost:
    """Send one request per path; a path that is not a query names an object."""

    async def send(session: aiohttp.ClientSession, queue: Iterable[str]) -> None:
        for path in queue:
            is_object = path[:1] not in ("", "?")
            body = body_of(path) if is_object and method == "PUT" else b""
            request = AWSRequest(method, f"{server.url}/{BUCKET}/{path}", data=body)
            S3SigV4Auth(server.credentials, "s3", minio.REGION).add_auth(request)
            async with session.request(method, request.url, data=body or None, headers=dict(request.headers)) as response:
                answer = await response.read()
            assert response.ok, answer
            assert not (is_object and method == "GET") or answer == body_of(path), f"{path} differs"

    async def run() -> None:
        async with aiohttp.ClientSession() as session:
            queue = iter(paths)
            await asyncio.gather(*(send(session, queue) for _ in range(AT_ONCE)))

    cpu_s, began = server.cpu_s(), time.perf_counter()
    uvloop.run(run())
    return Cost(1000 * (server.cpu_s() - cpu_s) / len(paths), len(paths) / (time.perf_counter() - began))


def in_turns(servers: Sequence[Server], method: str, paths: list[str], after_s: float = 0.0) -> list[Cost]:
    """Each server gets all paths, in the order ABBA ABBA. Their CPU in the following `after_s` is split among them."""
    cpu_ms, seconds, places = [0.0] * len(servers), [0.0] * len(servers), list(enumerate(servers))
    for turn in range(TURNS):
        some = paths[turn * len(paths) // TURNS : (turn + 1) * len(paths) // TURNS]
        for at, server in places[:: -1 if turn % 2 else 1]:
            cost = measure(server, method, some)
            cpu_ms[at] += cost.cpu_ms * len(some)
            seconds[at] += len(some) / cost.per_s
    pids = {pid for server in servers for pid in server.pids}
    before_s = sum(map(usage.cpu_s, pids))
    time.sleep(after_s)  # what the servers do afterwards is charged too
    share_ms = 1000 * (sum(map(usage.cpu_s, pids)) - before_s) / len(servers)
    return [Cost((used + share_ms) / len(paths), len(paths) / took) for used, took in zip(cpu_ms, seconds, strict=True)]


def keys_of(count: int) -> tuple[list[str], list[str]]:
    """The keys to put, and the keys to get."""
    keys = [f"{PREFIX}/{number}" for number in range(count)]
    packed = keys[: -ROOM_BYTES // OBJECT_BYTES]
    return keys, random.Random(0).sample(packed, len(packed))


def run_minio(count: int) -> dict[str, Cost]:
    with tempfile.TemporaryDirectory(prefix="dds-bench-") as folder, ExitStack() as stack:
        programs = Programs(stack, {"PATH": os.environ["PATH"], "HOME": folder})
        cluster = minio.Cluster(Path(folder), programs)
        cluster.start()
        cluster.make_bucket(BUCKET)
        pids = [process.pid for process in programs.daemons.values()]
        servers = [Server(cluster.url, Credentials(cluster.access_key, cluster.secret_key), pids)]
        written, read = keys_of(count)
        return {PUT: in_turns(servers, "PUT", written, AFTER_PUTS_S)[0], GET: in_turns(servers, "GET", read)[0]}


def ledger_pids(bench: Bench) -> list[int]:
    ledger = bench.devnet.ledger_status()
    assert ledger is not None
    return [each.pid for each in ledger.processes if each.pid]


@contextmanager
def serving(bench: Bench) -> Iterator[Server]:
    command = [sys.executable, "-m", "dds.apps.cli.main", "--home", str(bench.home.root), "--json", "s3", "run", "--port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            told = json.loads(process.stdout.readline())
            pids = [process.pid, *ledger_pids(bench), *(each.pid for each in bench.devnet.status() if each.pid)]
            yield Server(told["endpoint"], Credentials(told["access_key_id"], told["secret_access_key"]), pids)
        finally:
            process.terminate()


async def ledger_bytes(bench: Bench) -> int:
    """The total size of the transactions that the home has sent."""
    config, sender = bench.home.client_config(), bench.home.identity().public
    async with open_ledger(config.ledger, network=config.network) as ledger:
        networks, total = await ledger.signed_networks(), 0
        for height in range(1, (await ledger.head()).height + 1):
            total += sum(len(raw) for raw in (await ledger.block(height)).txs if open_tx(raw, networks).sender == sender)
    return total


async def second_identity(bench: Bench) -> Bench:
    """Create a second identity in its own home, with half of the money."""
    home, config, first = Home.open(bench.scratch / "second"), bench.home.client_config(), bench.home.identity()
    write_client_config(home.config_file, config)
    async with open_ledger(config.ledger, network=config.network) as ledger:
        account = await ledger.find(ACCOUNTS, first.public)
        assert account is not None
        await ledger.submit(first, Transfer(create_key(home.identity_file).public, account.balance // 2))
    return replace(bench, home=home)


async def fill(bench: Bench, count: int) -> None:
    async def body() -> AsyncIterator[bytes]:
        yield os.urandom(OTHER_BYTES)

    async with open_client(bench.home) as client, open_store(client) as store:
        numbers = iter(range(count))

        async def put() -> None:
            for number in numbers:
                await store.put(BUCKET, f"other/{number % 100}/{number}", await store.receive(body()))

        await asyncio.gather(*(put() for _ in range(FILLING_AT_ONCE)))
        await store.maintain()


def start_s(bench: Bench) -> float:
    began = time.perf_counter()
    with serving(bench):
        return time.perf_counter() - began


def run_dds(benches: Sequence[Bench], count: int) -> dict[str, list[Cost]]:
    written, read = keys_of(count)
    with ExitStack() as stack:
        costs = {PUT: in_turns([stack.enter_context(serving(each)) for each in benches], "PUT", written, AFTER_PUTS_S)}
    with ExitStack() as stack:
        servers = [stack.enter_context(serving(each)) for each in benches]
        costs[GET] = in_turns(servers, "GET", read)
        costs["list 1,000"] = in_turns(servers, "GET", [f"?list-type=2&prefix={PREFIX}"] * PAGES)
    return costs


def slowest_s(server: Server, method: str, paths: Iterable[str]) -> float:
    return max(1 / measure(server, method, [path]).per_s for path in paths)


def with_hung_nodes(bench: Bench) -> Iterator[Row]:
    """Use a new server for each size, which has to discover the hung nodes."""
    names = [node.name for node in bench.devnet.status()]
    for turn, size in enumerate(HUNG_SIZES):
        with serving(bench) as server:
            measure(server, "PUT", [f"before~{size}"])
            bench.devnet.pause(hung := names[turn * HUNG :][:HUNG])
            try:
                took_s = slowest_s(server, "PUT", [f"hung-{number}~{size}" for number in range(HUNG_PUTS)])
            finally:
                bench.devnet.resume(hung)
        yield Row(f"slowest put of {size:,} B, {HUNG} nodes hung", took_s, "s", target=HUNG_S_MAX)


def with_hung_ledger(bench: Bench) -> Iterator[Row]:
    """Only small objects can be put while the ledger hangs."""
    paths = [f"no-ledger-{number}" for number in range(HUNG_PUTS)]
    with serving(bench) as server, ExitStack() as stack:
        for pid in ledger_pids(bench):
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGCONT)
        took_s = max(slowest_s(server, "PUT", paths), slowest_s(server, "GET", [*paths, f"{PREFIX}/0"]))
    yield Row(f"slowest put or get of {OBJECT_BYTES:,} B, ledger hung", took_s, "s", target=HUNG_S_MAX)


def rows_of(what: str, cost: Cost, baseline: Cost | None, target: float | None) -> Iterator[Row]:
    parts: list[tuple[str, str, Callable[[Cost], float], float | None]] = [
        ("CPU", "ms", lambda each: each.cpu_ms, target),
        ("rate", "1/s", lambda each: each.per_s, None),
    ]
    for name, unit, value, aim in parts:
        base = baseline and value(baseline)
        yield Row(f"{what}: {name}", value(cost), unit, base, base and value(cost) / base, aim)


def run(count: int = OBJECTS, others: int = OTHERS) -> Iterator[Row]:
    if count < (least := ROOM_BYTES // OBJECT_BYTES + 1 + TURNS):
        raise SystemExit(f"give at least {least} objects: nearly so many fit into the log")
    baselines = run_minio(count) if minio.PROGRAM.exists() else {}
    with running_devnet("embedded", epoch_ms=EPOCH_MS) as small:
        benches = [small, uvloop.run(second_identity(small))] if others else [small]
        for bench in benches:
            with serving(bench) as server:
                measure(server, "PUT", [""])
        if others:
            uvloop.run(fill(benches[1], others))
        time.sleep(AFTER_PUTS_S)  # so that announcing the filled objects is not charged to the measured ones
        before = uvloop.run(ledger_bytes(small))
        costs = run_dds(benches, count)
        for what, (cost, *_) in costs.items():
            baseline = baselines.get(what)
            yield from rows_of(f"{what}, against MinIO", cost, baseline, baseline and CPU_RATIO_MAX)
        yield Row("ledger, for each object", (uvloop.run(ledger_bytes(small)) - before) / count, "B", target=LEDGER_BYTES_MAX)
        if others:
            for what, (cost, among) in costs.items():
                yield from rows_of(f"{what} among {others:,}, against without", among, cost, None)
            without_s, with_s = map(median, zip(*([*map(start_s, benches)] for _ in range(STARTS)), strict=True))
            yield Row(f"start with {others:,}, against without", with_s, "s", without_s, with_s / without_s)
        yield from with_hung_ledger(small)
        yield from with_hung_nodes(small)


if __name__ == "__main__":
    isolate()
    print_head()
    print_rows(run(*map(int, sys.argv[1:3])))
