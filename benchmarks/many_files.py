"""`python -m benchmarks many-files`: small files are stored, stored again with one new, and fetched, by DDS and by restic.

CPU is that of the whole command, including its start. DDS stores on a paid devnet of ten nodes with production parameters, and
restic in a local repository. For another number of files: `python -m benchmarks.many_files --files 100000`.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random
from typing import IO, Final

from benchmarks.network import random_file, running_devnet
from benchmarks.rows import Row, print_head, print_rows
from benchmarks.wide import EPOCH_MS, MEGABYTE
from dds.primitives.cid import cid_text
from dds.storage.trees.source import compute_cid

FILES: Final = 20_000
FILES_PER_DIRECTORY: Final = 100
FILE_BYTES: Final = range(1_000, 9_000)
NODES: Final = 10
CPU_RATIO_MAX: Final = 1.0
DDS: Final = Path(sys.executable).with_name("dds")

Command = Sequence[str | Path]


def run(files: int = FILES) -> Iterator[Row]:
    if shutil.which("restic") is None:
        print("many-files is skipped, because it needs restic; on Debian: apt-get install restic", file=sys.stderr)
        return
    with running_devnet("embedded", EPOCH_MS, production=True, nodes=NODES) as bench:
        folder = make_folder(bench.scratch / "folder", files)
        env = environment(bench.scratch)

        def compare(what: str, ours: Command, theirs: Command) -> Iterator[Row]:
            restic_s, restic_mb = usage(["restic", *theirs], env)
            dds_s, dds_mb = usage([DDS, *ours], env)
            yield Row(f"{files:,} files, {what}: CPU against restic", dds_s, "s", restic_s, dds_s / restic_s, CPU_RATIO_MAX)
            yield Row(f"{files:,} files, {what}: peak memory", dds_mb, "MB", restic_mb)

        usage(["restic", "init"], env)
        usage([DDS, "put", warm_up_folder(bench.scratch), "--yes"], env)
        yield from compare("first put", ["put", folder, "--yes"], ["backup", folder])
        (folder / "0" / "new").write_bytes(b"one more file")
        yield from compare("second put", ["put", folder, "--yes"], ["backup", folder])
        content = compute_cid(folder)
        copy = bench.scratch / "copy"
        yield from compare(
            "get", ["get", cid_text(content), "-o", copy], ["restore", "latest", "-t", bench.scratch / "restored"]
        )
        assert compute_cid(copy) == content, "the copy differs"


def environment(scratch: Path) -> dict[str, str]:
    """For both programs. Python keeps its compiled modules, as an installed DDS has them."""
    return os.environ | {
        "DDS_HOME": str(scratch / "home"),
        "PYTHONDONTWRITEBYTECODE": "",
        "PYTHONPYCACHEPREFIX": str(scratch / "bytecode"),
        "RESTIC_REPOSITORY": str(scratch / "repository"),
        "RESTIC_CACHE_DIR": str(scratch / "cache"),
        "RESTIC_PASSWORD": "benchmark",
    }


def warm_up_folder(scratch: Path) -> Path:
    """Storing it compiles the modules. It shares no file with `make_folder`."""
    (folder := scratch / "warm-up").mkdir()
    random_file(folder / "file", MEGABYTE)
    return folder


def make_folder(folder: Path, files: int, per_directory: int = FILES_PER_DIRECTORY) -> Path:
    random = Random(1)
    for number in range(files):
        directory = folder / str(number // per_directory)
        directory.mkdir(parents=True, exist_ok=True)
        (directory / f"{number}.dat").write_bytes(random.randbytes(random.choice(FILE_BYTES)))
    return folder


def usage(command: Command, env: dict[str, str], output: IO[bytes] | int = subprocess.DEVNULL) -> tuple[float, float]:
    """CPU seconds and peak MB. Linux never reports less memory than this process has."""
    with subprocess.Popen(command, env=env, stdout=output, stderr=subprocess.PIPE) as process:
        assert process.stderr is not None
        said = process.stderr.read()
        _, status, used = os.wait4(process.pid, 0)
    assert status == 0, said
    return used.ru_utime + used.ru_stime, used.ru_maxrss * 1024 / 1e6


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=FILES)
    count = parser.parse_args().files
    print_head()
    print_rows(run(count))
