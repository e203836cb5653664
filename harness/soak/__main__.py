"""`make soak MINUTES=10 [SEED=n]`, or `python -m harness.soak --minutes 10 --seed 1 [--production] [--json] [--logs DIR]`.

Exits with status 1 if anything was lost or wrong, or is unhealthy at the end. Whatever stops it, Ctrl-C and SIGKILL included,
the network that it started is taken down. Source: docs/manual/devnet.md, "A soak".
"""

from __future__ import annotations

import argparse
import asyncio
import json
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import uvloop

from dds.apps.cli.common import exits
from dds.apps.cli.common.session import show_log
from dds.devnet.devnet import Devnet
from dds.devnet.guard import guard
from dds.devnet.parameters import ledger_params
from dds.devnet.shape import Shape
from dds.primitives.errors import DDSError
from dds.primitives.units import GIB
from dds.runtime.signals import end_like_ctrl_c
from dds.storage.homes.home import Home, write_client_config
from harness.soak.mutable import Mutable
from harness.soak.plan import plan
from harness.soak.record import Record
from harness.soak.run import Soak
from harness.soak.work import Work

MINUTES_MAX: Final = 7 * 24 * 60
CAPACITY_BYTES: Final = GIB  # of each node
SHAPE: Final = Shape(nodes=24, regions=6, operators=12, epoch_ms=5_000)
FOUNDERS: Final = 8  # initial nodes: the most from which everything can move to class standard on 24
KEPT_FILES: Final = ("devnet.json", "*/*/*.log*", "ledger/*/ledger.sqlite*", "nodes/*/store/index.db*")
LINE_EVERY_S: Final = 10.0  # progress interval without a terminal


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="make soak", description="Run a network under injected faults and verify everything that it stores."
    )
    parser.add_argument("--minutes", type=float, default=10.0, help="how long to inject faults [10]")
    parser.add_argument("--seed", type=int, default=1, help="the same seed plans the same faults [1]")
    parser.add_argument("--production", action="store_true", help="keep every production parameter; scale only the clock")
    parser.add_argument("--json", action="store_true", help="print the result as one JSON object; progress goes to stderr")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="where a failed soak leaves its logs [the temporary folder]")
    arguments = parser.parse_args(argv)
    if not 0 < arguments.minutes <= MINUTES_MAX:
        parser.error(f"--minutes must be more than 0 and at most {MINUTES_MAX}, not {arguments.minutes:g}")
    if arguments.logs is not None and not arguments.logs.is_dir():
        parser.error(f"--logs: no such directory: {arguments.logs}")
    end_like_ctrl_c()  # so that it cleans up
    show_log(verbose=False)
    record = Record(arguments.seed)
    try:
        with tempfile.TemporaryDirectory(prefix="dds-soak-") as work, guard(Path(work) / "home", Path(work)):
            soak(Path(work), record, 60 * arguments.minutes, arguments.logs, production=arguments.production)
    except KeyboardInterrupt:
        print("interrupted; all processes were stopped", file=sys.stderr)
        return exits.INTERRUPTED
    except DDSError as error:
        return exits.tell_error(error, as_json=arguments.json)
    print(json.dumps(record.document()) if arguments.json else record.text())
    return exits.FAILED if record.problems else exits.OK


def soak(work: Path, record: Record, seconds: float, logs: Path | None = None, *, production: bool = False) -> None:
    """Run the soak. If it fails, the logs are kept in a new folder in `logs`.

    Raises:
        DDSError: the network did not start, or its ledger is gone.
    """
    home, reader = Home.open(work / "home"), Home.open(work / "reader")
    devnet, tell = Devnet(home), progress()
    has_failed = False
    shape, params = replace(SHAPE, production=production), ledger_params(0, SHAPE.epoch_ms, production=production)
    capacity_bytes = max(CAPACITY_BYTES, params.capacity_bytes_min)
    tell(f"starting {shape.described()}")
    try:
        devnet.up(shape, capacity_bytes=capacity_bytes, founders=FOUNDERS)
        write_client_config(reader.config_file, home.client_config())
        faults = plan(record.seed, seconds, devnet.members(), params.down_epochs * params.epoch_ms / 1000)
        load, console = Work(home, reader, record), home.devnet_dir / "commands" / "all" / "console.log"
        run = Soak(devnet, load, Mutable(home, work, console, record, load.over), record, capacity_bytes, tell)
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(run.run(faults, seconds, devnet.members()[FOUNDERS:]))
    except Exception:
        has_failed = True
        raise
    finally:
        tell("")
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # an impatient second Ctrl-C must not leave processes behind
        if has_failed or record.problems:
            devnet.down()
            print(keep_logs(devnet, logs), file=sys.stderr)
        devnet.down(purge=True)


def keep_logs(devnet: Devnet, within: Path | None) -> str:
    """Copy the logs, the ledger's state and each store's index, but no keys or fragments. Returns a message about it."""
    root = devnet.home.devnet_dir
    try:
        kept = Path(tempfile.mkdtemp(prefix="dds-soak-logs-", dir=within))
        for file in (file for pattern in KEPT_FILES for file in root.glob(pattern)):
            copy = kept / file.relative_to(root)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, copy)
    except OSError as error:
        return f"the logs could not be kept: {error}"
    return f"the logs are kept in {kept}"


def progress() -> Callable[[str], None]:
    """Show progress on standard error: one line rewritten in place, or without a terminal, a line now and then."""
    told_s = -LINE_EVERY_S

    def write_anew(text: str) -> None:
        print(f"\r\033[K{text}", end="", file=sys.stderr, flush=True)

    def add_line(text: str) -> None:
        nonlocal told_s
        if text and time.monotonic() - told_s >= LINE_EVERY_S:
            print(text, file=sys.stderr, flush=True)
            told_s = time.monotonic()

    return write_anew if sys.stderr.isatty() else add_line


if __name__ == "__main__":
    sys.exit(main())
