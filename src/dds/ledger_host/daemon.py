"""The process around one ledger host: `python -m dds.ledger_host.daemon --home ROOT [--today YYYY-MM-DD]`.

lifecycle.py decides what it runs. Once the host is ready, it writes state.json and notifies its parent. Exit codes: 0
stopped on request, 1 failed, 2 bad usage or configuration.

Source: docs/manual/engines.md.
"""

from __future__ import annotations

from dds.runtime import early_reloads

if __name__ == "__main__":  # before the other imports
    early_reloads.hold()

import argparse
import asyncio
import logging
import os
import signal
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import date
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dds.primitives.errors import ConfigError, DDSError, InputError
from dds.primitives.text import printable
from dds.runtime.loading import loading_modules
from dds.runtime.logs import DaemonLog, event
from dds.runtime.ready import announce
from dds.runtime.reloading import changed_keys, reloading
from dds.runtime.signals import reload_requests, stop_requests
from dds.runtime.tasks import cancel_all

if TYPE_CHECKING:
    from dds.storage.ledger_state.ledger_home import LedgerHome

_log: Final = logging.getLogger("dds.ledger")


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="dds.ledger_host.daemon", allow_abbrev=False)
    parser.add_argument("--home", type=Path, required=True, help="the host's directory: ledger.toml, genesis.bin, ledger.key")
    parser.add_argument("--ready-fd", type=int, help="write one byte to this descriptor when the host is ready")
    parser.add_argument(
        "--today",
        type=date.fromisoformat,
        metavar="YYYY-MM-DD",
        help="confirm today's date when the clock is far ahead of the ledger",
    )
    arguments = parser.parse_args(argv)
    with loading_modules():
        import_module("dds.ledger_host.lifecycle")
    return serve(arguments.home.absolute(), lambda: announce(arguments.ready_fd), today=arguments.today)


def serve(root: Path, ready: Callable[[], None], *, today: date | None = None) -> int:
    """Run the host in `root` until SIGTERM or SIGINT."""
    from dds.storage.homes.home import private_directory
    from dds.storage.ledger_state.ledger_home import LedgerHome

    reloads = reload_requests(signal.SIGHUP)
    early_reloads.accept()
    try:
        home = LedgerHome(private_directory(root))
        home.config()
        os.chdir(root)  # so that the host keeps no other directory open
        import uvloop

        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(run_ledger(home, ready=ready, today=today, reloads=reloads))
    except DDSError as error:
        print(printable(f"dds: {error.message}" + (f"; hint: {error.hint}" if error.hint else "")), file=sys.stderr)
        return 2 if isinstance(error, ConfigError | InputError) else 1
    return 0


async def run_ledger(
    home: LedgerHome, *, ready: Callable[[], None], today: date | None = None, reloads: asyncio.Event | None = None
) -> None:
    """Serve until SIGTERM or SIGINT; a second signal ends the process at once.

    Raises:
        ConfigError: a configuration, key, genesis, port, clock or ledger that cannot be used.
        StorageError, UnavailableError: the disk failed, or the engine's other parts are not there.
    """
    first = home.config()
    log = DaemonLog(home.log_file, first.log_level)

    def reload() -> None:
        """It never restarts: hosts that all get the signal would stop the ledger together."""
        config = home.config()
        log.reopen(config.log_level)
        waiting = changed_keys(replace(first, log_level=config.log_level, port=first.port or config.port), config)
        event(_log, logging.WARNING if waiting else logging.INFO, "reloaded", needs_restart=waiting)

    try:
        with stop_requests() as asked:
            async with reloading(reloads, reload, _log):
                await _run_until(asked, home, cache(ready), today)  # a member may restart; its parent is notified once
        event(_log, logging.INFO, "stopped")
    except BaseException as error:
        event(_log, logging.ERROR, "ledger failed", error=error)
        raise
    finally:
        log.close()


async def _run_until(asked: asyncio.Event, home: LedgerHome, ready: Callable[[], None], today: date | None) -> None:
    from dds.ledger_host.lifecycle import Lifecycle

    life = asyncio.create_task(Lifecycle(home, ready, today).run())
    life.add_done_callback(lambda _: asked.set())
    try:
        await asked.wait()
    finally:
        await cancel_all([life])
    if not life.cancelled():
        life.result()


if __name__ == "__main__":
    sys.exit(main())
