"""Hedged reads from two sources of an object's blocks: its holders and an origin.

The second source is tried when the first stalls or fails; this module also decides which leads afterwards. A stalled source is
not abandoned: the first to deliver wins, and a read fails only when both fail.
Source: docs/spec/reading.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from dds.client.read.edge_blocks import BlockSource
from dds.content.block import Ref
from dds.primitives.errors import FormatError, LongBlockError, NotEnoughFragments, NotFoundError, UnavailableError
from dds.runtime.tasks import cancel_all

STALL_S: Final = 5.0  # without a byte from any node for this long, the other source is asked too


class HedgedSource:
    """A BlockSource.

    Args:
        first: the source to ask first. It supplies the object's kind and size.
        find_second: looks up the other source when it is needed; returns None if there is none now.
        received: returns the bytes received from all nodes so far.
    """

    def __init__(
        self,
        first: BlockSource,
        find_second: Callable[[], Awaitable[BlockSource | None]],
        received: Callable[[], int],
        *,
        patience_s: float | None = None,
    ) -> None:
        self.root, self.kind, self.content_bytes = first.root, first.kind, first.content_bytes
        self._first, self._find_second, self._received = first, find_second, received
        self._stall_s = STALL_S if patience_s is None else patience_s
        self._second: BlockSource | None = None
        self._lookup_lock = asyncio.Lock()
        self._second_leads = False  # the first failed where the second succeeded
        self._both = False  # the leader stalled and lost, so both are asked until it wins again

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Return the verified blocks, in order. If both sources fail, raises the leader's error."""
        second_leads = self._second_leads
        order = (self._from_second, self._from_first) if second_leads else (self._from_first, self._from_second)
        leader = asyncio.create_task(order[0](refs))
        tasks = [leader]
        try:
            await self._wait_while_progressing(leader)
            if not leader.done() or _may_be_elsewhere(leader):
                tasks.append(asyncio.create_task(order[1](refs)))
            winner = await _first_success(tasks)
            self._both = winner is not leader and not leader.done()
            if winner is not leader and leader.done():
                self._second_leads = not second_leads
            return winner.result()
        finally:
            await cancel_all([task for task in tasks if not task.done() or task.cancelled() or task.exception()])

    async def _wait_while_progressing(self, leader: asyncio.Task[list[bytes]]) -> None:
        """Wait until the leader finishes or stalls."""
        before = -1
        while not leader.done() and not self._both and before != (received := self._received()):
            before = received
            await asyncio.wait((leader,), timeout=self._stall_s)

    async def _from_first(self, refs: Sequence[Ref]) -> list[bytes]:
        return await self._first.fetch(as_named_by(self._first, refs))

    async def _from_second(self, refs: Sequence[Ref]) -> list[bytes]:
        async with self._lookup_lock:  # one lookup for all batches
            if self._second is None:
                self._second = await self._find_second()
        if self._second is None:
            raise NotFoundError("there is no other source")
        return await self._second.fetch(as_named_by(self._second, refs))


async def _first_success(tasks: Sequence[asyncio.Task[list[bytes]]]) -> asyncio.Task[list[bytes]]:
    """Return the first task to succeed, preferring earlier ones in a tie.

    Raises:
        If all fail: LongBlockError or NotEnoughFragments if any raised one, otherwise the first task's error.
    """
    while True:
        for task in tasks:
            if task.done() and task.exception() is None:
                return task
        if not (running := [task for task in tasks if not task.done()]):
            break
        await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
    errors = [task.exception() for task in tasks]
    first = (error for kind in (LongBlockError, NotEnoughFragments) for error in errors if isinstance(error, kind))
    told = next(first, errors[0])
    assert told is not None
    raise told


def _may_be_elsewhere(task: asyncio.Task[list[bytes]]) -> bool:
    error = task.exception()
    return isinstance(error, FormatError | UnavailableError) and not isinstance(error, LongBlockError)


def as_named_by(source: BlockSource, refs: Sequence[Ref]) -> list[Ref]:
    """Use this source's own size and position for the root, which are unverified. Verified blocks give all the others."""
    return [source.root._replace(bytes_max=ref.bytes_max) if ref.cid == source.root.cid else ref for ref in refs]
