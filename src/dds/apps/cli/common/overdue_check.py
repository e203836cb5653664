"""After a command has printed its result: the work that no daemon has done. Source: docs/spec/daily-check.md."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

from dds.client.overdue_work import do_overdue_work
from dds.client.session import ClientSession, open_client
from dds.primitives.text import printable
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import Home


def catch_up(home: Home, run: Callable[[Coroutine[Any, Any, None]], None], bytes_per_s_max: int) -> None:
    """Nothing that happens here changes the command's result or exit status, not even Ctrl-C."""

    async def work() -> None:
        with await asyncio.to_thread(Catalog, home.catalog_file) as catalog:
            await do_overdue_work(home, catalog, connect, wall_clock_ms, warn)

    def warn(text: str) -> None:
        print(printable(f"warning: {text}"), file=sys.stderr, flush=True)

    @asynccontextmanager
    async def connect() -> AsyncIterator[ClientSession]:
        async with open_client(home) as client:
            client.network.client.limit_rate(bytes_per_s_max)
            yield client

    with suppress(KeyboardInterrupt):
        try:
            run(work())
        except Exception as error:  # the next command tries again
            logging.getLogger(__name__).info("the daily check failed: %r", error)
