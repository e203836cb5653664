"""Many keys with one post each, through `dds gateway run --uploads anyone` on a paid devnet with production parameters.

    python -m benchmarks.uploads [--keys 100000] [--nodes 20] [--size 280] [--names]

With --names each key also publishes an IPNS record. CPU is that of the gateway, and of the nodes and the ledger. A machine's
speed drifts during so long a run, so the last tenth of the posts takes turns with the first tenth on a new network, and those
two are compared. Afterwards another home's gateway reads a sample.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from typing import Final

import aiohttp
import uvloop

from benchmarks.compare import usage
from benchmarks.network import Bench, running_devnet
from benchmarks.rows import Row, print_head, print_rows
from benchmarks.small_objects import EPOCH_MS, LEDGER_BYTES_MAX, ledger_bytes, ledger_pids
from dds.storage.homes.home import Home, write_client_config
from tests.support.network.blossom_kit import Person

AT_ONCE: Final = 128
PARTS: Final = 10
TURNS: Final = 10
SAMPLE: Final = 200
MEMORY_MB_MAX: Final = 500
SLOWDOWN_MAX: Final = 1.25  # CPU figures of a shared machine vary that much


@contextmanager
def gateway(home: Home, *options: str) -> Iterator[tuple[str, int]]:
    command = [sys.executable, "-m", "dds.apps.cli.main", "--home", str(home.root), "--json", "gateway", "run", "--port", "0"]
    with subprocess.Popen([*command, *options], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            yield f"http://127.0.0.1:{json.loads(process.stdout.readline())['port']}", process.pid
        finally:
            process.terminate()


def post_of(number: int, size: int) -> bytes:
    return random.Random(number).randbytes(size)


async def post_all(url: str, numbers: range, size: int, *, with_names: bool) -> None:
    queue = iter(numbers)

    async def work() -> None:
        for number in queue:
            person, post = Person(str(number)), post_of(number, size)
            async with session.put("/upload", data=post, headers=person.token("upload", sha256(post).hexdigest())) as response:
                assert response.status == 201, await response.text()
                content = (await response.json())["cid"]
            if with_names:
                async with session.put(f"/routing/v1/ipns/{person.name}", data=person.record(content, 1)) as response:
                    assert response.ok, await response.text()

    async with aiohttp.ClientSession(url, connector=aiohttp.TCPConnector(limit=AT_ONCE)) as session:
        await asyncio.gather(*(work() for _ in range(AT_ONCE)))


async def read_all(url: str, numbers: Sequence[int], size: int, *, with_names: bool) -> None:
    async with aiohttp.ClientSession(url, raise_for_status=True) as session:
        for number in numbers:
            post = post_of(number, size)
            path = f"/ipns/{Person(str(number)).name}" if with_names else f"/{sha256(post).hexdigest()}"
            async with session.get(path) as response:
                assert await response.read() == post


def peak_mb(pid: int) -> float:
    with open(f"/proc/{pid}/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmHWM")) * 1024 / 1e6


@dataclass(frozen=True, slots=True)
class Uploading:
    """A gateway that accepts uploads, and the other processes of its network."""

    url: str
    pid: int
    others: list[int]

    def cpu_ms(self) -> tuple[float, float]:
        return 1e3 * usage.cpu_s(self.pid), 1e3 * sum(map(usage.cpu_s, self.others))


@contextmanager
def uploading(bench: Bench, size: int, *, with_names: bool) -> Iterator[Uploading]:
    with gateway(bench.home, "--uploads", "anyone", "--total-rate", "10000000") as (url, pid):
        uvloop.run(post_all(url, range(-AT_ONCE, 0), size, with_names=with_names))  # creates the logs
        yield Uploading(url, pid, [*ledger_pids(bench), *(each.pid for each in bench.devnet.status() if each.pid)])


def costs_ms(targets: Sequence[Uploading], numbers: range, size: int, *, with_names: bool) -> list[tuple[float, float]]:
    """Post to each target in turns. Returns each one's CPU for a post: the gateway's, and that of the nodes and ledger."""
    before = [each.cpu_ms() for each in targets]
    for turn in range(TURNS):
        for each in targets:
            uvloop.run(post_all(each.url, numbers[turn::TURNS], size, with_names=with_names))
    pairs = zip(before, [each.cpu_ms() for each in targets], strict=True)
    return [((new[0] - old[0]) / len(numbers), (new[1] - old[1]) / len(numbers)) for old, new in pairs]


def measure(
    bench: Bench, new_devnet: Callable[[], AbstractContextManager[Bench]], keys: int, size: int, *, with_names: bool
) -> Iterator[Row]:
    step = keys // PARTS
    with uploading(bench, size, with_names=with_names) as old:
        before = uvloop.run(ledger_bytes(bench))
        for part in range(PARTS):
            numbers = range(part * step, (part + 1) * step)
            if part < PARTS - 1:
                (cost,) = costs_ms([old], numbers, size, with_names=with_names)
            else:
                with new_devnet() as other, uploading(other, size, with_names=with_names) as new:
                    cost, first = costs_ms([old, new], numbers, size, with_names=with_names)
            yield Row(f"CPU for a post, up to {numbers.stop:,}: gateway", cost[0], "ms")
            yield Row("    nodes and ledger", cost[1], "ms")
            yield Row("    gateway, peak memory so far", peak_mb(old.pid), "MB", target=MEMORY_MB_MAX)
            ledger = (uvloop.run(ledger_bytes(bench)) - before) / numbers.stop
            yield Row("    ledger for a post so far", ledger, "B", target=LEDGER_BYTES_MAX)
        yield Row("CPU for a post of a new network's first tenth: gateway", first[0], "ms")
        yield Row("    nodes and ledger", first[1], "ms")
        last_ms, first_ms = sum(cost), sum(first)
        yield Row("CPU for a post: the last tenth, and that first", last_ms, "ms", first_ms, last_ms / first_ms, SLOWDOWN_MAX)
        yield Row("largest node or ledger, peak memory", max(map(peak_mb, old.others)), "MB")
    stranger, sample = Home.open(bench.scratch / "stranger"), random.Random(0).sample(range(PARTS * step), min(SAMPLE, step))
    write_client_config(stranger.config_file, bench.home.client_config())
    with gateway(stranger) as (url, pid):
        own_s = usage.cpu_s(pid)
        uvloop.run(read_all(url, sample, size, with_names=with_names))
        yield Row("CPU of another gateway for reading a post", 1e3 * (usage.cpu_s(pid) - own_s) / len(sample), "ms")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--nodes", type=int, default=20)
    parser.add_argument("--size", type=int, default=280, help="bytes of a post")
    parser.add_argument("--names", action="store_true", help="each key also publishes an IPNS record")
    args = parser.parse_args()
    print_head()
    start = partial(running_devnet, "embedded", epoch_ms=EPOCH_MS, production=True, nodes=args.nodes)
    with start() as devnet:
        print_rows(measure(devnet, start, args.keys, args.size, with_names=args.names))
