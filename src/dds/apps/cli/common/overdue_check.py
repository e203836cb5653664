"""After a command has printed its result: a part of the daily check, if that is overdue. Source: docs/spec/daily-check.md."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

from dds.client.ended_shares import remove_ended_shares
from dds.client.erasing import finish_removals
from dds.client.objects.shares import due_shares
from dds.client.objects.unfinished_removals import has_due_removals
from dds.client.payment.due_consents import has_due_consents
from dds.client.payment.late_consents import repeat_consents
from dds.client.session import ClientSession, open_client
from dds.client.undo.watch import Watch
from dds.primitives.text import printable
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import Home


def catch_up(home: Home, run: Callable[[Coroutine[Any, Any, None]], None], bytes_per_s_max: int) -> None:
    """Nothing that happens here changes the command's result or exit status, not even Ctrl-C."""

    async def work() -> None:
        with await asyncio.to_thread(Catalog, home.catalog_file) as catalog:
            for each in await Watch(home, connect).catch_up(catalog, wall_clock_ms()):
                print(printable(f"warning: {each.found}; {each.todo}"), file=sys.stderr, flush=True)
            if await asyncio.to_thread(due_shares, catalog, wall_clock_ms()):
                async with connect() as client:
                    await remove_ended_shares(client)
            if await asyncio.to_thread(has_due_removals, home, catalog, wall_clock_ms()):
                async with connect() as client:
                    await finish_removals(
                        client, lambda text: print(printable(f"warning: {text}"), file=sys.stderr, flush=True)
                    )
            if await asyncio.to_thread(has_due_consents, catalog, wall_clock_ms()):
                async with connect() as client:
                    await repeat_consents(client.network, client.catalog)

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
