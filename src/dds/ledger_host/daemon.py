"""The process around one ledger host: `python -m dds.ledger_host.daemon --home ROOT [--today YYYY-MM-DD]`.

Decides the order of starting and stopping. Once the host is ready, it writes state.json and notifies its parent. Exit codes: 0
stopped on request, 1 failed, 2 bad usage or configuration.

Source: docs/manual/engines.md.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import date
from functools import cache
from pathlib import Path
from typing import Final

from dds import __version__
from dds.engines.port import Engine
from dds.ledger_host.engines import open_engine
from dds.ledger_host.host import LedgerHost
from dds.ledger_host.keeping import Keeper, checkpoint_period_ms
from dds.primitives.errors import ConfigError, DDSError, InputError
from dds.primitives.ids import id_text
from dds.primitives.text import printable
from dds.runtime.logs import event, log_to_file, stop_logging
from dds.runtime.ready import announce
from dds.runtime.signals import stop_requests
from dds.runtime.tasks import cancel_all
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import Ports, keep_ports, private_directory
from dds.storage.homes.keyfile import load_or_create_key
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome, LedgerState
from dds.transport.routes import Route
from dds.wire.discovery import format_address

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
    return serve(arguments.home.absolute(), lambda: announce(arguments.ready_fd), today=arguments.today)


def serve(root: Path, ready: Callable[[], None], *, today: date | None = None) -> int:
    """Run the host in `root` until SIGTERM or SIGINT."""
    try:
        home = LedgerHome(private_directory(root))
        home.config()
        os.chdir(root)  # so that the host keeps no other directory open
        import uvloop

        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(run_ledger(home, ready=ready, today=today))
    except DDSError as error:
        print(printable(f"dds: {error.message}" + (f"; hint: {error.hint}" if error.hint else "")), file=sys.stderr)
        return 2 if isinstance(error, ConfigError | InputError) else 1
    return 0


async def run_ledger(home: LedgerHome, *, ready: Callable[[], None], today: date | None = None) -> None:
    """Serve until SIGTERM or SIGINT; a second signal ends the process at once.

    Raises:
        ConfigError: a configuration, key, genesis, port, clock or ledger that cannot be used.
        StorageError, UnavailableError: the disk failed, or the engine's other parts are not there.
    """
    log = log_to_file(home.log_file, home.config().log_level)
    try:
        with stop_requests() as asked:
            await _run_until(asked, home, cache(ready), today)  # a member may restart; its parent is notified once
        event(_log, logging.INFO, "stopped")
    except BaseException as error:
        event(_log, logging.ERROR, "ledger failed", error=error)
        raise
    finally:
        stop_logging(log)


async def _run_until(asked: asyncio.Event, home: LedgerHome, ready: Callable[[], None], today: date | None) -> None:
    @asynccontextmanager
    async def serving(config: LedgerConfig, routes: Sequence[Route] = ()) -> AsyncIterator[Engine]:
        async with AsyncExitStack() as stack:
            host = await _start(home, config, routes, stack, today)
            stack.callback(event, _log, logging.INFO, "stopping", host=id_text(host.node_id))
            ready()
            yield host.engine

    config = home.config()
    if not config.members:
        async with serving(config):
            await asked.wait()
        return
    from dds.ledger_host.cluster.member import run_member

    member = asyncio.create_task(run_member(home, serving))
    member.add_done_callback(lambda _: asked.set())
    try:
        await asked.wait()
    finally:
        await cancel_all([member])
    if not member.cancelled():
        member.result()


async def _start(
    home: LedgerHome, config: LedgerConfig, routes: Sequence[Route], stack: AsyncExitStack, today: date | None
) -> LedgerHost:
    genesis, key = home.genesis(), load_or_create_key(home.key_file, home.store_file)
    engine = await asyncio.to_thread(open_engine, config, home.store_file, genesis, key, today=today)
    shelf = CheckpointDirectory(home.checkpoints_dir)
    keeper = Keeper(engine.replica, genesis, key, shelf, config.keep_ms, checkpoint_period_ms(config.keep_ms))
    host = LedgerHost(key, engine, genesis, keeper=keeper, routes=routes)
    port = await host.start(stack, config.host, config.port)
    if port != config.port:  # chosen at the first start and kept, because others remember it
        keep_ports(home.config_file, Ports(port))
    stack.callback(home.state_file.unlink, missing_ok=True)
    address = format_address(config.host, port)
    state = LedgerState(os.getpid(), id_text(host.node_id), address, genesis.network, engine.name, wall_clock_ms())
    home.write_state(state)
    event(_log, logging.INFO, "ready", host=state.id, address=address, engine=engine.name, version=__version__, pid=state.pid)
    return host


if __name__ == "__main__":
    sys.exit(main())
