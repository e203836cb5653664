"""DDS, MinIO, Tahoe-LAFS and Kubo on the same work.

Exits with status 1 if the run was aborted or an operation of DDS failed.
"""

from __future__ import annotations

import argparse
import signal
import sys
from dataclasses import replace
from datetime import date
from pathlib import Path
from typing import Final

import msgspec

from benchmarks.compare import machine, report, work
from benchmarks.compare.isolation import isolate
from benchmarks.compare.results import Failed, Invalid, Run
from benchmarks.compare.runner import SYSTEMS, Runner
from benchmarks.compare.system_dds import HOUR_S
from benchmarks.compare.system_tahoe import PROTOCOLS
from benchmarks.compare.tables import tables

ENDING_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.compare", description=__doc__)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, metavar="SYSTEM", help="some of %(choices)s")
    parser.add_argument("--cases", nargs="+", choices=work.CASES, metavar="CASE", help="some of %(choices)s")
    parser.add_argument("--quick", action="store_true", help="small amounts; sizes above 1MB only where --cases names them")
    parser.add_argument("--repeats", type=int, metavar="N", help="puts and gets of each size")
    parser.add_argument("--rounds", type=int, metavar="N", help=f"of {' and '.join(work.ROUNDS)}, for DDS and MinIO")
    parser.add_argument("--epoch", type=int, metavar="SECONDS", help=f"of DDS, except when idle (default: {HOUR_S})")
    parser.add_argument("--cold", action="store_true", help="DDS's homes without 'dds daemon start'")
    parser.add_argument("--tahoe-protocol", choices=PROTOCOLS, help=f"to the storage nodes (default: {PROTOCOLS[0]})")
    parser.add_argument("--out", type=Path, default=Path(".bench/compare"), help="for JSON and plots (default: %(default)s)")
    parser.add_argument("--docs", action="store_true", help="rewrite the results in docs/benchmarks.md")
    parser.add_argument("--load", type=Path, metavar="JSON", help="measure nothing: show this earlier run")
    options = parser.parse_args()
    if any(count is not None and count < 1 for count in (options.repeats, options.rounds)):
        parser.error("--repeats and --rounds must be at least 1")
    return options


def command_of(options: argparse.Namespace) -> str:
    """The command that repeats this run."""
    words = ["--quick"] if options.quick else []
    words += ["--systems", *options.systems] if options.systems else []
    words += ["--cases", *options.cases] if options.cases else []
    words += ["--repeats", str(options.repeats)] if options.repeats else []
    words += ["--rounds", str(options.rounds)] if options.rounds else []
    words += ["--epoch", str(options.epoch)] if options.epoch else []
    words += ["--cold"] if options.cold else []
    words += ["--tahoe-protocol", options.tahoe_protocol] if options.tahoe_protocol else []
    return f'make compare ARGS="{" ".join(words)}"' if words else "make compare"


def interrupt(*_: object) -> None:
    for number in ENDING_SIGNALS:
        signal.signal(number, signal.SIG_IGN)  # a second signal must not interrupt the teardown
    raise KeyboardInterrupt


def measure(options: argparse.Namespace) -> Run:
    systems = options.systems or list(SYSTEMS)
    cases = options.cases or (work.QUICK_CASES if options.quick else work.USUAL_CASES)
    for name in systems:
        if not SYSTEMS[name].program.exists():
            raise Invalid(f"{SYSTEMS[name].program} is missing: 'make minio tahoe kubo' installs the other systems")
    isolate()
    for number in ENDING_SIGNALS:
        signal.signal(number, interrupt)
    run = Run(date=date.today().isoformat(), hardware=machine.hardware(), command=command_of(options))
    amounts = replace(work.QUICK if options.quick else work.Amounts(), repeats=options.repeats, rounds=options.rounds)
    protocol, epoch_s = options.tahoe_protocol or PROTOCOLS[0], options.epoch or HOUR_S
    try:
        Runner(run, amounts, protocol, epoch_s, daemons=not options.cold).play(systems, cases)
    finally:
        if run.figures:
            report.write(run, options.out)
            print(f"JSON and plots are in {options.out}", file=sys.stderr)
    return run


def main() -> int:
    options = parse()
    try:
        run = msgspec.json.decode(options.load.read_bytes(), type=Run) if options.load else measure(options)
        if not run.figures:
            raise Invalid("none of these cases is for these systems")
        print(tables(run), end="")
        if options.docs:
            report.rewrite_page(run)
    except (Failed, Invalid, OSError, msgspec.DecodeError) as error:
        print(f"compare: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    return int(any(one.problem for found in run.figures.values() for name, one in found.items() if name.startswith("dds")))


if __name__ == "__main__":
    sys.exit(main())
