"""`python -m benchmarks second-put`: 500 MB are stored, then stored again with one new page.

A paid devnet of 20 nodes with production parameters. CPU is that of a new client session and of every node, including the work
that the nodes do afterwards, and without the program's start.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import uvloop

from benchmarks.network import Bench, random_file, running_devnet
from benchmarks.rows import Row
from benchmarks.wide import EPOCH_MS, MEGABYTE, follow_up_s
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.client.sites.sites import publish
from dds.primitives.cid import CID

SIZE_BYTES: Final = 500 * MEGABYTE
CPU_RATIO_MAX: Final = 0.1


def run() -> Iterator[Row]:
    with running_devnet("embedded", EPOCH_MS, production=True) as bench:
        for what, files in ("site", 250), ("site", 5000), ("private", 250):
            site, content, costs = bench.scratch / f"{what}-{files}", None, []
            for number in range(files):
                (site / str(number // 50)).mkdir(parents=True, exist_ok=True)
                random_file(site / str(number // 50) / f"{number}.jpg", SIZE_BYTES // files)
            for version in range(2):
                random_file(site / f"page-{version}.html", 5000)
                own_s, all_s = time.process_time(), bench.cpu_s()
                content = uvloop.run(_store(bench, site, content, is_private=what == "private"))
                costs.append((time.process_time() - own_s, bench.cpu_s() - all_s + follow_up_s(bench)))
            shutil.rmtree(site)
            for whose, first, second in zip(("the client", "all processes"), *costs, strict=True):
                yield Row(f"{what} of {files} files again: CPU of {whose}", second, "s", first, second / first, CPU_RATIO_MAX)


async def _store(bench: Bench, site: Path, earlier: CID | None, *, is_private: bool) -> CID:
    async with open_client(bench.home) as client:
        if is_private:
            return (await client.put(site, PutOptions(private=True, key_of=earlier))).content
        return CID((await publish(client, site, site.name)).site.versions[0].content)
