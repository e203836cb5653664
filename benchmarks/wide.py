"""`python -m benchmarks.wide [MEGABYTES]`: a put and a get at the default of 70 nodes, against class standard there.

A paid devnet with production parameters. Each operation is a client process of its own. CPU is user + system of that process
and of every node, including the work that the nodes do afterwards, such as announcing a put. The classes take turns, and the
medians are compared.
"""

from __future__ import annotations

import asyncio
import filecmp
import os
import subprocess
import sys
import time
from collections import defaultdict
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.network import Bench, peak_bytes, random_file, running_devnet
from benchmarks.rows import Row, print_head, print_rows
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.primitives.cid import CID
from dds.storage.homes.home import Home

NODES: Final = 70
MEGABYTE: Final = 1_000_000
SIZE_BYTES: Final = 1_000 * MEGABYTE
EPOCH_MS: Final = 3_600_000  # no audit falls into a measurement
ROUNDS: Final = 5  # every few minutes all nodes probe each other, which spoils a round
FOLLOW_UP_STEPS: Final = 6  # nodes announce what they stored within about 10 s
FOLLOW_UP_STEP_S: Final = 2.0
CPU_RATIO_MAX: Final = 1.3
PEAK_MEGABYTES_MAX: Final = 400


def run(size: int = SIZE_BYTES) -> list[Row]:
    cpu_s, peaks = defaultdict[tuple[str, str], list[float]](list), defaultdict[tuple[str, str], list[int]](list)
    with running_devnet("embedded", EPOCH_MS, production=True, nodes=NODES) as bench:
        for _ in range(ROUNDS):
            for name in ("standard", "auto"):
                source = random_file(bench.scratch / "source", size)
                for operation in ("put", "get"):
                    seconds, peak = _measure(bench, operation, name, source)
                    cpu_s[operation, name].append(seconds)
                    peaks[operation, name].append(peak)
                assert filecmp.cmp(source, source.with_suffix(".copy"), shallow=False), "the copy differs"
                source.with_suffix(".copy").unlink()
    rows = []
    for operation in ("put", "get"):
        title = f"wide {operation} of {size // MEGABYTE} MB"
        wide, standard = (median(cpu_s[operation, name]) for name in ("auto", "standard"))
        rows.append(Row(f"{title}: CPU of all processes", wide, "s", standard, wide / standard, CPU_RATIO_MAX))
        wide, standard = (max(peaks[operation, name]) / MEGABYTE for name in ("auto", "standard"))
        rows.append(Row(f"{title}: client's peak memory", wide, "MB", standard, target=PEAK_MEGABYTES_MAX))
    return rows


def _measure(bench: Bench, operation: str, class_name: str, source: Path) -> tuple[float, int]:
    """CPU seconds, and the client's peak memory."""
    command = [sys.executable, "-m", "benchmarks.wide", operation, class_name, str(bench.home.root), str(source)]
    before = bench.cpu_s() + sum(os.times()[2:4])
    peak = int(subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout)
    seconds, later_s = bench.cpu_s() + sum(os.times()[2:4]) - before, follow_up_s(bench)
    print(f"{operation} {class_name}: {seconds:.1f} s, and {later_s:.1f} s afterwards", file=sys.stderr)
    return seconds + later_s, peak


def follow_up_s(bench: Bench) -> float:
    """CPU seconds that the nodes use from now on beyond their idle rate, which is that of the quietest step."""
    readings = [bench.cpu_s()]
    for _ in range(FOLLOW_UP_STEPS):
        time.sleep(FOLLOW_UP_STEP_S)  # the sampling interval: it waits for no event
        readings.append(bench.cpu_s())
    steps = [after - before for before, after in pairwise(readings)]
    return sum(steps) - len(steps) * min(steps)


async def _child(operation: str, class_name: str, home: Path, source: Path) -> None:
    note = source.with_suffix(".content")
    async with open_client(Home.open(home)) as client:
        if operation == "get":
            await client.get(CID(note.read_bytes()), source.with_suffix(".copy"))
            return
        put = await client.put(source, PutOptions(class_name))
        assert put.parity == (20 if class_name == "auto" else 6), put.notes
        note.write_bytes(put.content)


if __name__ == "__main__":
    if len(sys.argv) > 2:
        asyncio.run(_child(sys.argv[1], sys.argv[2], Path(sys.argv[3]), Path(sys.argv[4])))
        print(peak_bytes())
    else:
        print_head()
        print_rows(run(int(sys.argv[1]) * MEGABYTE if sys.argv[1:] else SIZE_BYTES))
