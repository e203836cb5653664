"""What a node and a ledger host do on SIGHUP: read their file again, reopen their log, and report the outcome there."""

from __future__ import annotations

import asyncio
import dataclasses
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Final

from dds.primitives.errors import DDSError
from dds.runtime.logs import event
from dds.runtime.tasks import cancel_all

NOT_RELOADED: Final = "not reloaded, so the old settings stay in force"


@asynccontextmanager
async def reloading(asked: asyncio.Event | None, reload: Callable[[], None], log: logging.Logger) -> AsyncIterator[None]:
    """Call `reload` whenever `asked` is set. It raises DDSError before it has changed anything."""

    async def follow(asked: asyncio.Event) -> None:
        while await asked.wait():
            asked.clear()
            try:
                reload()
            except DDSError as error:
                event(log, logging.ERROR, NOT_RELOADED, error=error)

    tasks = [] if asked is None else [asyncio.create_task(follow(asked))]
    try:
        yield
    finally:
        await cancel_all(tasks)


def changed_keys(before: Any, after: Any) -> list[str]:
    """Of two dataclasses."""
    names = [each.name for each in dataclasses.fields(before) if each.compare]
    return [name for name in names if getattr(before, name) != getattr(after, name)]
