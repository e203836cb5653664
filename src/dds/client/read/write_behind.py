"""Writes events to a tree or stream in a dedicated thread, so that a busy disk does not stall the network.

Events are handed over in order and in groups. At most two groups are held (one being written, one waiting), so memory is
bounded and a slow disk eventually slows the download.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from types import TracebackType
from typing import Final, Protocol, Self

from dds.content.events import Data, Event
from dds.platforms.shielding import shielded
from dds.primitives.units import MIB

GROUP_BYTES: Final = 4 * MIB
GROUP_EVENTS: Final = 512


class Writer(Protocol):
    def write(self, event: Event) -> None: ...


class WriteBehind:
    """`async with WriteBehind(writer) as out: await out.write(event)`. On exit it flushes all accepted events, even if the
    block raised. Only a cancellation or a failed write drops them.
    """

    def __init__(self, writer: Writer, prepare: Callable[[], None] | None = None) -> None:
        """`prepare` runs in the thread, before each group."""
        self._writer = writer
        self._prepare = prepare
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="write")
        self._group: list[Event] = []
        self._group_bytes = 0
        self._under_way: asyncio.Future[None] | None = None
        self._failed = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if error is None or isinstance(error, Exception):
                await self._hand_over()
            await self._settle()
        except Exception:
            # A write error overrides a read error, which would make the get try another manifest and continue after a gap.
            if error is None or isinstance(error, Exception):
                raise
        finally:
            self._thread.shutdown(wait=True)

    async def write(self, event: Event) -> None:
        """Queue the next event. Raises the error of an earlier write."""
        self._group.append(event)
        self._group_bytes += len(event.data) if isinstance(event, Data) else 0
        if self._group_bytes >= GROUP_BYTES or len(self._group) >= GROUP_EVENTS:
            await self._hand_over()

    async def flush(self) -> None:
        """Start writing the queued events, so that an interruption does not lose them."""
        if self._group:
            await self._hand_over()

    async def drain(self) -> None:
        """Wait until the queued events are written."""
        await self.flush()
        await self._settle()

    async def _hand_over(self) -> None:
        await self._settle()
        group, self._group, self._group_bytes = self._group, [], 0
        self._under_way = asyncio.get_running_loop().run_in_executor(self._thread, self._write_all, group)

    async def _settle(self) -> None:
        """Wait for the current group even if cancelled, because the writer must be idle when it is closed."""
        under_way, self._under_way = self._under_way, None
        if under_way is not None:
            try:
                await shielded(under_way)
            except asyncio.CancelledError:
                await asyncio.wait((under_way,))
                raise

    def _write_all(self, group: Sequence[Event]) -> None:
        """Runs in the thread. Nothing is written after a failed write, since that would leave a gap."""
        if self._failed:
            return
        self._failed = True
        if self._prepare is not None:
            self._prepare()
        for event in group:
            self._writer.write(event)
        self._failed = False
