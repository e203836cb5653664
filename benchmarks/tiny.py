"""`python -m benchmarks.tiny [NAME ...]`: run every benchmark at a tiny size, to show that it still works.

The figures mean nothing at this size. Each benchmark runs in its own process, and only a failure shows its output.
"""

from __future__ import annotations

import importlib
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from typing import Final

from benchmarks.rows import print_rows
from dds.primitives.units import MIB

BENCHMARK_S_MAX: Final = 900
CLEAN_UP_S: Final = 60


class Call:
    """A function of a benchmark's module, with its arguments, and smaller values for the module's constants."""

    def __init__(self, function: str, *arguments: object, **constants: object) -> None:
        self.function = function
        self.arguments = arguments
        self.constants = constants

    def run(self, name: str) -> None:
        module = importlib.import_module(module_of(name))
        vars(module).update(self.constants)
        if isinstance(rows := getattr(module, self.function)(*self.arguments), Iterable):
            print_rows(rows)


# A string holds the arguments of `python -m`. A name is that of a module, and may have a label after a colon.
TINY: Final[dict[str, Call | str]] = {
    "accelerated": Call("main", 1, YEARS=0.01, LIFE_DAYS={7: 20}),
    "announce": Call("run", 2000, LOOKUPS=5),
    "archive_story": "5",
    "attacks": Call("run", TRIALS=2, SURE_TRIALS=2, NODE_EPOCHS=100),
    "catalog": Call("run", 100, FURTHER=2),
    "codec": Call("run", STRIPES=1, ROUNDS=1),
    "compare": "--quick --systems dds --cases 2KiB --repeats 1",
    "compare.gateways": "--systems nginx dds-1 --files 50 --seconds 1",
    "durability": Call("run", NODES=500, PLACEMENTS=1, LIVES=50, AGED=100, BATCHES=2),
    "durability:default": Call("default_rows", NODES=500, PLACEMENTS=1, LIVES=50, AGED=100, BATCHES=2),
    "edge": Call("run", OBJECTS=1),
    "findable": Call("run", 10, 16, SAMPLE=4, SETTLE_S=1, IDLE_S=1),
    "findable_simulated": Call("run", 300, 20, WAVES=1, SAMPLES=4),
    "gateway": Call("run", FILE_BYTES=2 * MIB, FILES_EACH=200, PAGES_EACH=1000, PAIRS=1, SLOW_READERS=10, FIRSTS=1),
    "healing_story": "",
    "hints": Call("run", 16, 16, PACK_POSTS=8, SETTLE_S=1, IDLE_S=1),
    "home_line": "250 1",  # with fewer segments, its three kills alone repeat over 5 %
    "idle_peer": "50",
    "large_home": Call("run", 600, POSTS_FEW=300),
    "large_node": Call("run", [700], SETTLE_S=1, IDLE_S=1, SCRUBBED=8, SAMPLED=4, QUEUED=1000),
    "latency": Call("main", ["--nodes=4", "--runs=1"], IDLE_S=1, SETTLING_S=1, PAGE_FILES=3),
    "ledger": Call(
        "run",
        SENDERS=10,
        TRANSFERS=100,
        SINGLES=5,
        NODES=40,
        OPERATORS=20,
        ACCOUNTS_LARGE=1000,
        SEGMENTS_LARGE=100,
        BATCH=100,
        PROOFS=10,
    ),
    "ledger_abci": Call("run", BLOCKS=1),
    "ledger_bytes": Call("run", YEAR=40, MORE=2),
    "ledger_replay": "4",
    "links": "100/10/0 --megabytes 2 --nodes 4",
    "many_files": "--files 100",
    "network": Call("run", 32 * MIB, 4 * MIB, SMALL_FILES=10, SINGLES=2, PAIRS=1),
    "nightly_backup": "--files 100 --nights 1",
    "placement": Call("run", CANDIDATES=500, RUNS=1),
    "posts": Call("run", 10, ALONE=1, APPENDS=8),
    "proofs": Call("run", FRAGMENTS=2),
    "repair": Call("run", 24 * MIB, FILE_BYTES=10 * MIB, SLICES=1, SLICE_S=0.02),  # enough for three repairs
    "scale": Call("run", [20, 40], EPOCHS=2),
    "second_put": Call("run", SIZE_BYTES=MIB),
    "sizes": "--count 2 --max-bytes 1MB --no-edges",
    "small_objects": Call("run", 848, 500, PAGES=8, STARTS=1, AFTER_PUTS_S=1, HUNG_SIZES=[10_000], HUNG_PUTS=1),
    "social": Call("run", [10], 40, COLD_GETS=20, IDLE_S=1, SETTLING_S=1, SETTLING_ROUNDS_MAX=1),
    "startup": Call("run", READS=1),
    "stored": Call("run", [100, 200], ENTRIES=[10**6]),
    "transport": "0.2",
    "uploads": "--keys 100 --nodes 10 --names",
    "versions": Call("run", [4], READS=1),
    "viral": Call("run", READERS=10, SPAN_S=4, MINUTE_S=2, PACKED_POSTS=10),
    "wide": Call("run", 30 * MIB, ROUNDS=1, FOLLOW_UP_STEPS=1),
}


def module_of(name: str) -> str:
    return f"benchmarks.{name.partition(':')[0]}"


def passes(name: str) -> bool:
    how = TINY[name]
    words = [module_of(name), *how.split()] if isinstance(how, str) else ["benchmarks.tiny", "--call", name]
    began_s = time.monotonic()
    with (
        tempfile.TemporaryFile("w+", errors="replace") as output,
        subprocess.Popen([sys.executable, "-m", *words], stdout=output, stderr=output) as process,
    ):
        try:
            has_passed = process.wait(BENCHMARK_S_MAX) == 0
        except subprocess.TimeoutExpired:
            has_passed = False
            process.send_signal(signal.SIGINT)  # so that it stops its network
            try:
                process.wait(CLEAN_UP_S)
            except subprocess.TimeoutExpired:
                process.kill()
        if not has_passed:
            output.seek(0)
            print(output.read())
    print(f"{'passed' if has_passed else 'FAILED'} {time.monotonic() - began_s:4.0f} s  {name}", flush=True)
    return has_passed


def main(names: list[str]) -> int:
    if names[:1] == ["--call"] and isinstance(call := TINY[names[1]], Call):
        call.run(names[1])
        return 0
    if unknown := [name for name in names if name not in TINY]:
        print(f"no such benchmark: {', '.join(unknown)}; there are: {', '.join(TINY)}", file=sys.stderr)
        return 2
    failed = [name for name in names or TINY if not passes(name)]
    print(f"failed: {', '.join(failed)}" if failed else "all passed")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
