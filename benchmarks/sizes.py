"""Checks that files of any size come back: puts and gets of many sizes on a new paid devnet, with a user's commands.

    python -m benchmarks.sizes --seed 7 --count 200 --max-bytes 2GB

Sizes around every boundary of the geometry come first, then `--count` random ones from the seed: one in eight uniform, the
others log-uniform. Every file is incompressible, compared byte by byte, and removed at once; the devnet is recreated before its
nodes hold more than `--disk-bytes`. Exits with status 1 if a size failed. The defaults move 60 GB each way, so use a quiet
machine.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from itertools import pairwise
from pathlib import Path
from typing import Final

from dds.content.builder import fixed_file_tsize
from dds.devnet.guard import guard
from dds.erasure.geometry import STANDARD, Geometry
from dds.primitives.amounts import parse_size
from dds.primitives.errors import InputError
from dds.primitives.units import CHUNK_BYTES, GIB, MIB, SLOT_BYTES_MIN, human_bytes
from dds.wire.segment import INDEX_HEAD_BYTES, INDEX_ROW_BYTES

COMMAND: Final = (sys.executable, "-m", "dds.apps.cli.main")
DISK_BYTES: Final = 16 * GIB
STUCK_S: Final = 3_600.0  # a command that takes this long hangs
SAID_CHARS_MAX: Final = 300
EVENLY_EVERY: Final = 8  # one random size in 8 is uniform; these make up most bytes


@dataclass(frozen=True, slots=True)
class Case:
    size: int
    why: str


@dataclass(frozen=True, slots=True)
class Outcome:
    size: int
    why: str
    put_s: float
    get_s: float
    problem: str  # empty: every byte came back


def packed_bytes(size: int) -> int:
    """The data space of a file alone in its segment: chunks, their parent nodes and the index."""
    chunks = max(1, -(-size // CHUNK_BYTES))
    nodes, level = 0, chunks
    while level > 1:
        level = -(-level // 1024)
        nodes += level
    return fixed_file_tsize(size) + (chunks + nodes) * INDEX_ROW_BYTES + INDEX_HEAD_BYTES


def edges(geometry: Geometry, bytes_max: int) -> list[Case]:
    """Sizes around each boundary: where the file itself ends on it, and where the file with its index does."""
    copies, stripe, segment = geometry.k * SLOT_BYTES_MIN, geometry.stripe_bytes, geometry.segment_bytes
    named = {"chunk": CHUNK_BYTES, "copies": copies, "stripe": stripe, "stripe + copies": stripe + copies}
    named |= {
        "10 stripes": 10 * stripe,
        "20 stripes": 20 * stripe,
        "segment": segment,
        "segment - chunk": segment - CHUNK_BYTES,
    }
    named |= {"segment + copies": segment + copies, "2 segments": 2 * segment, "1024 chunks": 1024 * CHUNK_BYTES}
    cases = {0: "nothing", 1: "one byte"}
    for name, edge in named.items():
        with_index = 2 * edge - packed_bytes(edge)
        for off in (-1, 0, 1):
            cases.setdefault(edge + off, f"{name} {off:+}" if off else name)
            cases.setdefault(with_index + off, f"{name} with index {off:+}" if off else f"{name} with index")
    return [Case(size, why) for size, why in sorted(cases.items()) if size <= bytes_max]


def drawn(seed: int, count: int, bytes_max: int) -> Iterator[Case]:
    source = random.Random(seed)
    for number in range(count):
        size = source.randint(0, bytes_max) if number % EVENLY_EVERY == 0 else int((bytes_max + 1) ** source.random())
        yield Case(size, f"drawn {number}")


class Network:
    """The devnet, recreated when its nodes hold too much."""

    def __init__(self, home: Path, disk_bytes: int) -> None:
        self._home, self._disk_bytes, self._is_up = home, disk_bytes, False

    def run(self, *argv: object) -> str:
        """Run a command and return its output; raises RuntimeError with its message if it fails."""
        command, environment = [*COMMAND, *map(str, argv)], {**os.environ, "DDS_HOME": str(self._home)}
        try:
            done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=STUCK_S, check=False)
        except subprocess.TimeoutExpired:
            raise RuntimeError(f"dds {argv[0]} hangs") from None
        if done.returncode:
            raise RuntimeError(f"dds {argv[0]} ended with {done.returncode}: {done.stderr.strip()[-SAID_CHARS_MAX:]}")
        return done.stdout

    def make_room(self, size: int) -> None:
        """Make sure that the devnet has room for a file of `size` bytes."""
        coming = int(size * STANDARD.expansion)
        if self._is_up and self._held_bytes() + coming > self._disk_bytes:
            tell("the nodes are full: recreating the devnet")
            self.run("devnet", "down", "--purge")
            self._is_up = False
        if not self._is_up:
            self.run("devnet", "up")
            self._is_up = True

    def _held_bytes(self) -> int:
        held = 0
        for path in (self._home / "devnet" / "nodes").rglob("*"):
            with suppress(FileNotFoundError):  # the nodes are still running
                held += path.lstat().st_blocks * 512
        return held


def attempt(network: Network, case: Case, seed: int, scratch: Path) -> Outcome:
    """Put a file of that size, get it, compare; leaves no file behind."""
    source, copy, times = scratch / "source", scratch / "copy", list[float]()
    try:
        network.make_room(case.size)
        write_noise(source, case.size, f"{seed}/{case.size}")
        times.append(time.monotonic())
        content = json.loads(network.run("--json", "put", source))["content"]
        times.append(time.monotonic())
        network.run("get", content, "-o", copy, "--yes")
        times.append(time.monotonic())
        problem = "" if is_same(source, copy) else "other bytes came back"
    except RuntimeError as error:
        problem = str(error)
    finally:
        source.unlink(missing_ok=True)
        copy.unlink(missing_ok=True)
    put_s, get_s = (*(later - earlier for earlier, later in pairwise(times)), 0.0, 0.0)[:2]
    return Outcome(case.size, case.why, round(put_s, 2), round(get_s, 2), problem)


def write_noise(path: Path, size: int, seed: str) -> None:
    source = random.Random(seed)
    with path.open("wb") as file:
        for at in range(0, size, MIB):
            file.write(source.randbytes(min(MIB, size - at)))


def is_same(one: Path, other: Path) -> bool:
    with one.open("rb") as left, other.open("rb") as right:
        while piece := left.read(MIB):
            if right.read(MIB) != piece:
                return False
        return not right.read(1)


def tell(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def line(outcome: Outcome) -> str:
    end = outcome.problem or "whole"
    return f"{outcome.size:>13,}  {outcome.why:<32} {outcome.put_s:>8.1f} {outcome.get_s:>8.1f}  {end}"


def size_of(text: str) -> int:
    """Parse a size as `dds` does, with argparse's own error."""
    try:
        return parse_size(text)
    except InputError as error:
        raise argparse.ArgumentTypeError(error.message) from None


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.sizes", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=200, help="random sizes, besides those at the boundaries")
    parser.add_argument("--max-bytes", type=size_of, default=2 * 10**9, help="the largest file, for example 2GB")
    parser.add_argument("--disk-bytes", type=size_of, default=DISK_BYTES, help="the most that the nodes may hold")
    parser.add_argument("--skip", type=int, default=0, help="skip this many sizes, to resume an interrupted run")
    parser.add_argument("--no-edges", action="store_true", help="only the random sizes")
    parser.add_argument("--json", action="store_true")
    return parser.parse_args()


def main() -> int:
    asked = arguments()
    cases = [] if asked.no_edges else edges(STANDARD, asked.max_bytes)
    cases += drawn(asked.seed, asked.count, asked.max_bytes)
    scratch = Path(tempfile.mkdtemp(prefix="dds-sizes-"))
    needed, free = asked.disk_bytes + 3 * asked.max_bytes, shutil.disk_usage(scratch).free
    if free < needed:
        scratch.rmdir()
        tell(f"{scratch.parent} has {human_bytes(free)} free, and {human_bytes(needed)} may be needed: lower --disk-bytes")
        return 2
    outcomes: list[Outcome] = []
    with guard(scratch / "home", scratch):  # removes the devnet and files however this program ends
        network = Network(scratch / "home", asked.disk_bytes)
        try:
            for number, case in enumerate(cases[asked.skip :], asked.skip + 1):
                outcomes.append(attempt(network, case, asked.seed, scratch))
                tell(f"{number}/{len(cases)} {line(outcomes[-1])}")
        except KeyboardInterrupt:
            tell("interrupted: what follows is what came back until now")
    return report(outcomes, asked.seed, as_json=asked.json)


def report(outcomes: list[Outcome], seed: int, *, as_json: bool) -> int:
    failed = sum(bool(outcome.problem) for outcome in outcomes)
    if as_json:
        print(
            json.dumps({"seed": seed, "whole": len(outcomes) - failed, "failed": failed, "sizes": list(map(asdict, outcomes))})
        )
    else:
        print(f"{'bytes':>13}  {'why':<32} {'put s':>8} {'get s':>8}")
        print("\n".join(map(line, outcomes)))
        total = human_bytes(sum(outcome.size for outcome in outcomes))
        print(f"{len(outcomes) - failed} of {len(outcomes)} sizes came back whole, {total} in all; seed {seed}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
