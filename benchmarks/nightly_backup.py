"""`python -m benchmarks nightly-backup`: `dds backup` and `restic backup` of small files, of which one changes each night.

The network and the files are those of many_files.py. CPU is that of the command with its start, and of all nodes and the ledger
while it runs. A night is the median of several. For other sizes: `python -m benchmarks.nightly_backup --files 100000`.
"""

from __future__ import annotations

import argparse
import json
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random
from statistics import median
from typing import Final, NamedTuple

import psutil

from benchmarks.many_files import (
    CPU_RATIO_MAX,
    DDS,
    FILES,
    FILES_PER_DIRECTORY,
    NODES,
    environment,
    make_folder,
    usage,
    warm_up_folder,
)
from benchmarks.network import Bench, running_devnet
from benchmarks.rows import Row, print_head, print_rows
from benchmarks.wide import EPOCH_MS, MEGABYTE

NIGHTS: Final = 5


class Cost(NamedTuple):
    command_s: float
    all_s: float
    peak_mb: float
    sent_mb: float
    restic_s: float
    restic_mb: float


def run(files: int = FILES, nights: int = NIGHTS, per_directory: int = FILES_PER_DIRECTORY) -> Iterator[Row]:
    if shutil.which("restic") is None:
        print("nightly-backup is skipped, because it needs restic; on Debian: apt-get install restic", file=sys.stderr)
        return
    with running_devnet("embedded", EPOCH_MS, production=True, nodes=NODES) as bench:
        folder = make_folder(bench.scratch / "folder", files, per_directory)
        usage(["restic", "init"], environment(bench.scratch))
        (words := bench.scratch / "words").write_text("a long passphrase")
        usage([DDS, "key", "backup", bench.scratch / "keys.age", "--passphrase-file", words], environment(bench.scratch))
        _back_up(bench, warm_up_folder(bench.scratch))
        yield from _rows(f"{files:,} files, first backup", _back_up(bench, folder), None)
        costs = []
        for number in Random(1).sample(range(files), nights):
            with (folder / str(number // per_directory) / f"{number}.dat").open("ab") as file:
                file.write(b"one more line")
            costs.append(_back_up(bench, folder))
        yield from _rows(f"{files:,} files, a night", Cost(*map(median, zip(*costs, strict=True))), CPU_RATIO_MAX)


def _back_up(bench: Bench, folder: Path) -> Cost:
    env, result = environment(bench.scratch), bench.scratch / "result.json"
    restic_s, restic_mb = usage(["restic", "backup", folder], env)
    before_s = _network_s(bench)
    with result.open("wb") as output:
        command_s, peak_mb = usage([DDS, "backup", folder, "--yes", "--json"], env, output)
    all_s = command_s + _network_s(bench) - before_s
    return Cost(command_s, all_s, peak_mb, json.loads(result.read_bytes())["sent_bytes"] / MEGABYTE, restic_s, restic_mb)


def _network_s(bench: Bench) -> float:
    ledger = bench.devnet.ledger_status()
    assert ledger is not None
    return sum(sum(psutil.Process(each.pid).cpu_times()[:2]) for each in (*bench.devnet.status(), *ledger.processes))


def _rows(what: str, cost: Cost, target: float | None) -> Iterator[Row]:
    yield Row(f"{what}: CPU of the command", cost.command_s, "s", cost.restic_s, cost.command_s / cost.restic_s)
    yield Row(f"{what}: CPU of all processes", cost.all_s, "s", cost.restic_s, cost.all_s / cost.restic_s, target)
    yield Row(f"{what}: peak memory", cost.peak_mb, "MB", cost.restic_mb)
    yield Row(f"{what}: sent", cost.sent_mb, "MB")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=FILES)
    parser.add_argument("--nights", type=int, default=NIGHTS)
    parser.add_argument("--per-directory", type=int, default=FILES_PER_DIRECTORY)
    given = parser.parse_args()
    print_head()
    print_rows(run(given.files, given.nights, given.per_directory))
