"""A node of a real devnet loses its disk, and its shares are rebuilt from the others.

Segments are repaired four at a time, as a node does it, from querying their holders to the new holder's receipt. Time and CPU
of all processes are compared with bare aiohttp over TLS reading and writing the same bytes in the same run. Then a second disk
is lost, and another process repairs while this one reads, to measure the effect on readers. Finally two more are lost at once,
and only the segments that are due are repaired.

    python -m benchmarks repair            all of that; the node holds 64 MiB
    python -m benchmarks.repair 1GiB       only the first loss, of a node of this size; needs 18 times as much disk
"""

from __future__ import annotations

import asyncio
import io
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Final, Literal, get_args

import uvloop

from benchmarks import bare
from benchmarks.network import NODES, Bench, random_file, running_devnet
from benchmarks.rows import Row, print_rows
from dds.client.discovery.network import Network
from dds.client.maintenance.repair.contents import Repair
from dds.client.maintenance.repair.segment import SegmentReport, repair_segment, stripe_room
from dds.client.results import Progress, PutOptions
from dds.client.session import ClientSession, open_client
from dds.ledger.params import HOUR_MS
from dds.node.reads.repairs import BUSY_BYTES_PER_S
from dds.primitives.amounts import parse_size
from dds.primitives.cid import CID, cid_text, parse_cid
from dds.primitives.ids import SegmentID
from dds.primitives.units import MIB
from dds.runtime.tasks import gather_all
from dds.storage.fragments.store_identity import accept_next_store
from dds.storage.homes.home import Home
from dds.transport.bandwidth import Bandwidth
from dds.transport.client import PeerClient

K: Final = 10
WIDTH: Final = 16
LOST_BYTES: Final = 64 * MIB
FILE_BYTES: Final = 128 * MIB
READ_BYTES: Final = 4 * MIB
STAMP_BYTES: Final = 16
STAMP_EVERY_BYTES: Final = MIB // 4
PUTS_AT_ONCE: Final = 2
WORKERS: Final = 4  # a node's default
TURN_SEGMENTS: Final = 20
SLICE_S: Final = 0.2
SLICES: Final = 8

Repairer = Literal["node", "home"]


def run(lost_bytes: int = LOST_BYTES, *, only_first: bool = False) -> Iterator[Row]:
    with running_devnet(epoch_ms=HOUR_MS, nodes=WIDTH) as bench:
        yield from uvloop.run(_rows(bench, lost_bytes, only_first=only_first))


async def _rows(bench: Bench, lost_bytes: int, *, only_first: bool) -> list[Row]:
    names = [node.name for node in bench.devnet.status()]
    contents = await _put(bench, lost_bytes * K)
    _empty(bench, names[:1])
    rows = await _one_lost(bench, contents)
    if only_first:
        return rows
    _empty(bench, names[1:2])
    rows += [await _beside_reads(bench, contents, who) for who in get_args(Repairer)]
    _empty(bench, names[2:4])
    rows.append(await _due(bench, contents))
    return rows


def _empty(bench: Bench, names: Sequence[str]) -> None:
    """A node that lacks all its shares waits for its operator, and nobody else notices within the epoch. So only we repair."""
    bench.devnet.kill(names)
    for files in map(bench.devnet.node_home, names):
        shutil.rmtree(files.store_dir)
        accept_next_store(files)
    bench.devnet.start(names)


async def _put(bench: Bench, size: int) -> list[CID]:
    """Put incompressible files of `size` bytes in total, with no block or fragment in common."""
    sizes = [min(FILE_BYTES, size - at) for at in range(0, size, FILE_BYTES)]

    async def put_all(client: ClientSession, source: Path, sizes: Sequence[int]) -> list[CID]:
        contents = []
        for each in sizes:
            with source.open("r+b", buffering=0) as file:
                for offset in range(0, file.truncate(each) - STAMP_BYTES, STAMP_EVERY_BYTES):
                    os.pwrite(file.fileno(), os.urandom(STAMP_BYTES), offset)
            contents.append((await client.put(source, PutOptions(class_name="standard", dedup="off"))).content)
        return contents

    sources = [random_file(bench.scratch / f"source-{at}", sizes[0]) for at in range(PUTS_AT_ONCE)]
    async with open_client(bench.home) as client:
        parts = await gather_all([put_all(client, source, sizes[at::PUTS_AT_ONCE]) for at, source in enumerate(sources)])
    return [content for part in parts for content in part]


async def _one_lost(bench: Bench, contents: Sequence[CID]) -> list[Row]:
    """Alternate repairs with the baseline moving as many bytes, so that both see the same machine load.

    Any other work of the nodes meanwhile counts as repair.
    """
    ours_cpu_s = bare_cpu_s = ours_s = bare_s = 0.0
    read_bytes = written_bytes = 0
    with bare.bare_servers(NODES) as (ports, bare_used_s):
        async with open_client(bench.home) as client:
            found = await client.explain_repair(contents)  # opens connections: the baseline's are open too
            segments = [each.segment for each in found if each.health != "whole"]
            for at in range(0, len(segments), TURN_SEGMENTS):
                cpu_s, began = bench.cpu_s(), time.perf_counter()
                done = await _repair_all(client, segments[at : at + TURN_SEGMENTS])
                ours_s += time.perf_counter() - began
                ours_cpu_s += bench.cpu_s() - cpu_s
                read, written = sum(each.read_bytes for each in done), sum(each.written_bytes for each in done)
                read_bytes, written_bytes = read_bytes + read, written_bytes + written
                for method, size in (("GET", read), ("PUT", written)):
                    cpu_s, seconds = await bare.move(ports, bare_used_s, method, size)
                    bare_cpu_s, bare_s = bare_cpu_s + cpu_s, bare_s + seconds
    what = f"repair of a node with {written_bytes // MIB} MiB"
    return [
        Row(f"{what}: CPU of all (ratio: speed)", ours_cpu_s, "s", bare_cpu_s, bare_cpu_s / ours_cpu_s, 0.6),
        Row(f"{what}: time (ratio: speed)", ours_s, "s", bare_s, bare_s / ours_s),
        Row("read for each byte lost, one fragment missing", read_bytes / written_bytes, "", target=K),
    ]


async def _repair_all(client: ClientSession, segments: Sequence[SegmentID]) -> list[SegmentReport]:
    workers, stripes = asyncio.Semaphore(WORKERS), stripe_room()

    async def one(segment: SegmentID) -> SegmentReport:
        async with workers:
            done = await repair_segment(client.network, client.ledger(), segment, stripes=stripes)
        assert done.is_whole, done.problem
        return done

    return await gather_all([one(segment) for segment in segments])


async def _beside_reads(bench: Bench, contents: Sequence[CID], who: Repairer) -> Row:
    """Time reads while another process repairs. It is paused repeatedly, so that both kinds of reads see the same load."""
    names = [cid_text(content) for content in contents]
    command = [sys.executable, "-m", "benchmarks.repair", f"--{who}", str(bench.home.root), *names]
    beside, alone = list[float](), list[float]()
    async with open_client(bench.home) as client:
        content = (await client.put(random_file(bench.scratch / "read", READ_BYTES), PutOptions())).content
        await _read_for(SLICE_S, client, content)  # opens connections
        other = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
        assert other.stdout is not None
        try:
            await other.stdout.readline()  # the repair has started
            for _ in range(SLICES):
                took = await _read_for(SLICE_S, client, content)
                if other.returncode is not None:
                    assert beside, "the repair was over too soon: lose more"
                    break
                beside += took
                other.send_signal(signal.SIGSTOP)
                alone += await _read_for(SLICE_S, client, content)
                other.send_signal(signal.SIGCONT)
        finally:
            if other.returncode is None:
                other.kill()
            await other.wait()
    repairing_s, quiet_s = median(beside), median(alone)
    what = "a node's repair" if who == "node" else "dds repair"
    target = 1.2 if who == "node" else None
    return Row(f"read of {READ_BYTES // MIB} MiB beside {what}", repairing_s, "s", quiet_s, repairing_s / quiet_s, target)


async def _read_for(seconds: float, client: ClientSession, content: CID) -> list[float]:
    """Read repeatedly for `seconds`; return the duration of each read."""
    end, took = time.perf_counter() + seconds, list[float]()
    while (began := time.perf_counter()) < end:
        await client.get(content, io.BytesIO())
        took.append(time.perf_counter() - began)
    return took


async def _due(bench: Bench, contents: Sequence[CID]) -> Row:
    async with open_client(bench.home) as client:
        found = await client.explain_repair(contents)
        due = [each.segment for each in found if each.health == "due"]
        done = await Repair(client.network, client._catalog, client.ledger(), only=due).run(contents)
    return Row("read for each byte lost, as due", done.read_bytes / done.written_bytes, "", target=4.9)


async def _repair(home: Home, names: Sequence[str], who: Repairer) -> None:
    """Repair, and print a line once bytes move. As "node", use the rate limit of a node that is busy with readers."""
    config, contents = home.client_config(), [parse_cid(name) for name in names]
    bandwidth = Bandwidth().behind(lambda: True, BUSY_BYTES_PER_S) if who == "node" else None

    def moved(progress: Progress) -> None:
        if progress.phase == "repairing":
            print(flush=True)

    async with open_client(home) as client, PeerClient(home.identity(), network=config.network, bandwidth=bandwidth) as peers:
        network = Network(home.identity(), config, peers)
        await network.start()
        await Repair(network, client._catalog, client.ledger(), moved).run(contents)
        await network.stop()


if __name__ == "__main__":
    for kind in get_args(Repairer):
        if sys.argv[1:2] == [f"--{kind}"]:
            uvloop.run(_repair(Home.open(Path(sys.argv[2])), sys.argv[3:], kind))
            sys.exit()
    print_rows(run(parse_size(sys.argv[1]), only_first=True) if len(sys.argv) > 1 else run())
