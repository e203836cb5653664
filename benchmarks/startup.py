"""`dds get` of a stranger's post without a daemon, against the same command of an earlier release.

Both read alternately from one paid devnet, each with its own home. Every post is read once.
"""

from __future__ import annotations

import compileall
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Final

import uvloop

import dds
from benchmarks.compare.usage import commands_cpu_s
from benchmarks.network import Bench, running_devnet
from benchmarks.rows import Row
from dds.client.session import open_client
from dds.primitives.cid import cid_text
from dds.primitives.units import KIB
from dds.storage.homes.home import Home, write_client_config
from lab.release import checkout

RELEASE: Final = "9c54906"
POST_BYTES: Final = 2 * KIB
READS: Final = 11  # by each release, after one that is not measured
EPOCH_MS: Final = 3_600_000
SETTLE_S: Final = 10.0  # for the nodes to announce the posts


def run() -> Iterator[Row]:
    with running_devnet("embedded", epoch_ms=EPOCH_MS) as bench:
        sources = {"now": Path(dds.__file__).parents[1], "before": checkout(RELEASE, bench.scratch)}
        for name, source in sources.items():
            compileall.compile_dir(source, quiet=1)  # as an installer does
            write_client_config(Home.open(bench.scratch / name).config_file, bench.home.client_config())
        posts = uvloop.run(_put(bench, len(sources) * (READS + 1)))
        time.sleep(SETTLE_S)
        turns = [
            [_read(source, bench.scratch / name, *posts.popitem()) for name, source in sources.items()]
            for _ in range(READS + 1)
        ]
    for at, what in enumerate(("time", "CPU")):
        now, before = (median(read[at] for read in reads) for reads in zip(*turns[1:], strict=True))
        yield Row(f"read a post by command, against {RELEASE}: {what}", now, "s", before, now / before, 0.5)


async def _put(bench: Bench, count: int) -> dict[str, bytes]:
    posts, file = {}, bench.scratch / "post"
    async with open_client(bench.home) as client:
        for _ in range(count):
            file.write_bytes(data := os.urandom(POST_BYTES))
            posts[cid_text((await client.put(file)).content)] = data
    return posts


def _read(source: Path, home: Path, content: str, expected: bytes) -> tuple[float, float]:
    """Wall and CPU seconds of the command."""
    command = [sys.executable, "-P", "-m", "dds.apps.cli.start", "get", content, "--out", "-", "--home", str(home)]
    cpu_s, began = commands_cpu_s(), time.perf_counter()
    done = subprocess.run(command, env=os.environ | {"PYTHONPATH": str(source)}, capture_output=True, check=False)
    assert done.stdout == expected, done.stderr
    return time.perf_counter() - began, commands_cpu_s() - cpu_s
