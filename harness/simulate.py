"""`python -m harness.simulate` (`make sim`): the fault tester's command line. See docs/fault-tester.md.

One seed prints its history. Many seeds run on all cores, and each failure prints the end of its history. Exits with status 1
if a promise was broken or an operation hardly ever succeeded, and with 130 if it was interrupted.
"""

from __future__ import annotations

import argparse
import logging
import os
import sys
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from typing import Final

from dds.apps.cli.common import exits
from dds.placement.sizing import NODES_MIN
from dds.runtime.signals import end_like_ctrl_c
from harness.sim.tester.changes import NODES_MAX
from harness.sim.tester.disks import FULL_DISKS
from harness.sim.tester.erasure import ERASURES
from harness.sim.tester.errands import ERRANDS
from harness.sim.tester.forwarding import FORWARDED_PUT
from harness.sim.tester.lines import LINE_FAULTS
from harness.sim.tester.long_work import LONG_WORK
from harness.sim.tester.outcomes import rarely_successful
from harness.sim.tester.paid_reads import PAID_READ
from harness.sim.tester.pool import play_seeds
from harness.sim.tester.preludes.table import PRELUDES
from harness.sim.tester.seeds import BACKUPS, EDITS, FAULTS, FEATURES, MORE_FAULTS, MORE_FEATURES, SMALL_FRAMES, Options
from harness.sim.tester.stories import STORIES
from harness.sim.tester.theft.story import THEFT
from harness.sim.tester.volunteers import CHORES

LINES_SHOWN_MAX: Final = 12  # history lines shown per failure when many seeds run
RATED_SEEDS_MIN: Final = 20  # with fewer, one long outage decides how often an operation succeeds
PROGRESS_S: Final = 30.0
SEED_MAX: Final = (1 << 63) - 1
HASH_SEED: Final = "PYTHONHASHSEED"


def run(seeds: range, options: Options, workers: int, *, stop_early: bool) -> bool:
    """Return whether every promise held. Progress goes to standard error."""
    began_s = told_s = time.monotonic()
    counts, failed, played = Counter[str](), list[int](), 0
    with closing(play_seeds(seeds, options, workers)) as reports:
        for played, report in enumerate(reports, 1):
            counts.update(report.counts)
            failed += [report.seed] if report.violation else []
            if len(seeds) == 1 or report.violation:
                print(*report.history[0 if len(seeds) == 1 else -LINES_SHOWN_MAX :], sep="\n")
                print(f"seed {report.seed}: {report.violation or 'every promise held'}\n", flush=True)
            if failed and stop_early:
                break
            if time.monotonic() - told_s >= PROGRESS_S:
                told_s = time.monotonic()
                print(f"{played} of {len(seeds)} seeds, {len(failed)} broke a promise", file=sys.stderr, flush=True)
    print(
        "totals, with the failed commands included:", ", ".join(f"{name}: {amount}" for name, amount in sorted(counts.items()))
    )
    print(f"{played - len(failed)} of {played} seeds kept every promise, in {time.monotonic() - began_s:.0f} seconds")
    for line in (rare := rarely_successful(counts) if played >= RATED_SEEDS_MIN else []):
        print(f"{line}, so these seeds have hardly tested it")
    if failed:
        chosen = {"feature": options.features, "fault": options.faults}
        words = [f"--{option} {value}" for option, values in chosen.items() for value in values]
        words += [f"--nodes {options.nodes}"] * bool(options.nodes) + ["--sampled"] * options.is_sampled
        words += [f"--steps {options.steps}"] * bool(options.steps) + [f"--story {options.story}"] * bool(options.story)
        words += {None: [], True: ["--backup"], False: ["--no-backup"]}[options.is_backed_up]
        words += ["--no-python"] * (not options.uses_python)
        words += ["--dates"] * options.watches_dates
        words += {None: [], True: ["--protect"], False: ["--no-protect"]}[options.protects]
        words += ["--status"] * options.asks_status
        words += {None: [], True: ["--renew"], False: ["--no-renew"]}[options.renews]
        print(f"to replay the first one: make sim SEED={min(failed)}" + (f' ARGS="{" ".join(words)}"' if words else ""))
    return not (failed or rare)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="harness.simulate", allow_abbrev=False)
    parser.add_argument("--seed", type=int, default=1, help="the seed to replay, or the first of several [1]")
    parser.add_argument("--runs", type=int, default=1, help="number of consecutive seeds to run [1]")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="seeds at a time [the number of cores]")
    parser.add_argument("--stop", action="store_true", help="stop at the first failure")
    parser.add_argument(
        "--feature",
        action="append",
        choices=[*FEATURES, *MORE_FEATURES, BACKUPS, EDITS, SMALL_FRAMES],
        default=[],
        help="use these features in every run",
    )
    parser.add_argument(
        "--fault",
        action="append",
        choices=[*FAULTS, *MORE_FAULTS, *LINE_FAULTS, FULL_DISKS],
        default=[],
        help="use these kinds of fault in every run",
    )
    parser.add_argument(
        "--check", action="append", choices=("renewals", "quotes"), help=argparse.SUPPRESS
    )  # both are always on
    parser.add_argument("--nodes", type=int, default=0, help="begin every run with so many nodes")
    parser.add_argument("--steps", type=int, default=0, help="give every run so many steps")
    stories = [story for each in (*STORIES.values(), *ERASURES.values(), *CHORES.values()) for story in each]
    parser.add_argument(
        "--story",
        choices=[*stories, FORWARDED_PUT, PAID_READ, THEFT, *LONG_WORK, *ERRANDS, *PRELUDES],
        default="",
        help="use only this step, and only the faults that are named",
    )
    parser.add_argument("--backup", action=argparse.BooleanOptionalAction, help="whether users back up keys and share catalogs")
    parser.add_argument("--protect", action=argparse.BooleanOptionalAction, help="whether the owner gets a working key early")
    parser.add_argument("--no-python", action="store_true", help="users run only commands, which show their quotes")
    parser.add_argument("--dates", action="store_true", help="begin every run with a round in which all dates are watched")
    parser.add_argument("--status", action="store_true", help="ask for the status after faults, and check each safe verdict")
    parser.add_argument("--renew", action=argparse.BooleanOptionalAction, help="whether users leave automatic renewal on")
    parser.add_argument("--sampled", action="store_true", help="clients know only a few nodes, as on a large network")
    parser.add_argument("--log", choices=("debug", "info", "warning"), help="add the product's log to the history")
    arguments = parser.parse_args(argv)
    if min(arguments.runs, arguments.jobs) < 1 or not 0 <= arguments.seed <= SEED_MAX - arguments.runs:
        parser.error("--seed must be at least 0, and --runs and --jobs at least 1")
    if arguments.nodes and not NODES_MIN <= arguments.nodes <= NODES_MAX:
        parser.error(f"--nodes must be {NODES_MIN} to {NODES_MAX}")
    if arguments.steps < 0:
        parser.error("--steps must not be negative")
    level = logging.getLevelNamesMapping()[(arguments.log or "critical").upper()]
    options = Options(
        tuple(arguments.feature),
        tuple(arguments.fault),
        level,
        arguments.nodes,
        arguments.sampled,
        arguments.steps,
        arguments.story,
        arguments.backup,
        not arguments.no_python,
        arguments.dates,
        arguments.protect,
        arguments.status,
        arguments.renew,
    )
    end_like_ctrl_c()
    try:
        seeds = range(arguments.seed, arguments.seed + arguments.runs)
        return exits.OK if run(seeds, options, arguments.jobs, stop_early=arguments.stop) else exits.FAILED
    except KeyboardInterrupt:
        return exits.INTERRUPTED


if __name__ == "__main__":
    if os.environ.get(HASH_SEED) != "0":  # the order of sets must be the same in every run
        command = [sys.executable, "-m", "harness.simulate", *sys.argv[1:]]
        os.execve(command[0], command, {**os.environ, HASH_SEED: "0"})  # noqa: S606 - this very program
    sys.exit(main())
