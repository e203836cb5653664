"""`python -m dds.harness.simulate` (`make sim`): do the production machines keep their promises under faults drawn from a seed?

One seed plays one content life, one upload and one read, and tells what happened; many seeds run on all cores, and those that
broke a promise are named. Ends with 1 when one did, with 130 when it was interrupted.

Decides nothing about what is promised (docs/spec/repair.md, "The simulator").
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from typing import Final, NamedTuple

from dds.apps.cli.common import exits
from dds.harness.sim.life.envelope import Envelope
from dds.harness.sim.life.life import play
from dds.harness.sim.transfers import play_read, play_upload
from dds.harness.sim.upload_run import Violation
from dds.runtime.signals import end_like_ctrl_c

SHOWN_MAX: Final = 10  # failing seeds
PROGRESS_S: Final = 10.0
SEED_MAX: Final = (1 << 63) - 1


class Outcome(NamedTuple):
    """What one seed came to; `broken` is empty where every promise held."""

    seed: int
    broken: str
    trace: tuple[str, ...]
    done: Counter[str]


def play_all(seed: int) -> Outcome:
    """Everything that one seed decides; a transfer first, for it is over sooner."""
    for name, run in (("upload", play_upload), ("read", play_read)):
        if broken := _broken(run, seed):
            return Outcome(seed, f"{name}: {broken}", (), Counter())
    report = play(seed)
    return Outcome(seed, report.broken, report.trace, report.done)


def _broken(run: Callable[[int], None], seed: int) -> str:
    try:
        run(seed)
    except Violation as broken:
        return str(broken)
    return ""


# -- one seed ---------------------------------------------------------------------------------------------------------------


def replay(seed: int) -> bool:
    print("Injected faults:", *Envelope().lines(), sep="\n  ")
    outcome = play_all(seed)
    print("\nLast events:", *outcome.trace, sep="\n  ")
    print("\n" + ", ".join(f"{name}: {count}" for name, count in sorted(outcome.done.items())))
    print(f"seed {seed}: {outcome.broken or 'every promise held'}")
    return not outcome.broken


# -- many -------------------------------------------------------------------------------------------------------------------


def run_many(first: int, count: int, workers: int) -> bool:
    """Progress goes to standard error. Failures are told in the order of their seeds."""
    began_s = told_s = time.monotonic()
    done, broken = Counter[str](), list[Outcome]()
    for number, outcome in enumerate(_played(range(first, first + count), workers), 1):
        done.update(outcome.done)
        if outcome.broken:
            broken.append(outcome)
            if len(broken) <= SHOWN_MAX:
                print(f"seed {outcome.seed}: {outcome.broken}", flush=True)
        if time.monotonic() - told_s >= PROGRESS_S:
            told_s = time.monotonic()
            print(f"{number} of {count} seeds, {len(broken)} broke a promise", file=sys.stderr, flush=True)
    print(", ".join(f"{name}: {amount}" for name, amount in sorted(done.items())))
    print(f"{count - len(broken)} of {count} seeds kept every promise, in {time.monotonic() - began_s:.0f} seconds")
    if broken:
        print(f"to replay the first one: make sim SEED={broken[0].seed}")
    return not broken


def _played(seeds: range, workers: int) -> Iterator[Outcome]:
    with ProcessPoolExecutor(workers, initializer=_ignore_interrupts) as pool:
        try:
            yield from pool.map(play_all, seeds, chunksize=4)
        finally:
            pool.shutdown(cancel_futures=True)


def _ignore_interrupts() -> None:
    """Ctrl-C reaches every process of a terminal; who began them ends them."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="dds.harness.simulate", allow_abbrev=False)
    parser.add_argument("--seed", type=int, default=1, help="the seed to replay, or the first of several [1]")
    parser.add_argument("--runs", type=int, default=1, help="number of consecutive seeds to run [1]")
    arguments = parser.parse_args(argv)
    if arguments.runs < 1 or not 0 <= arguments.seed <= SEED_MAX - arguments.runs:
        parser.error("--seed must be at least 0, and --runs at least 1")
    end_like_ctrl_c()  # and its workers with it
    try:
        first, count = arguments.seed, arguments.runs
        held = replay(first) if count == 1 else run_many(first, count, os.cpu_count() or 1)
    except KeyboardInterrupt:
        return exits.INTERRUPTED
    return exits.OK if held else exits.FAILED


if __name__ == "__main__":
    sys.exit(main())
