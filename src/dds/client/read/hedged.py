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

STALL_S: Final = 5.0  # without a byte from anybody, and the other source is asked as well


class HedgedSource:
    """A BlockSource.

    Args:
        first: asked first. What the content is, and how large, is its word.
        find_second: the other source, looked for when it is needed; None: there is none now.
        received: bytes that have come from all nodes so far.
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
        self._patience_s = STALL_S if patience_s is None else patience_s
        self._second: BlockSource | None = None
        self._looking = asyncio.Lock()
        self._second_leads = False  # the first has failed where the second had the blocks
        self._both = False  # the second was sooner than a silent leader: they are asked together until that one is sooner

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Verified bytes of the blocks, in order.

        Raises:
            What the source raises that is asked first, when neither has them.
        """
        second_leads = self._second_leads
        order = (self._from_second, self._from_first) if second_leads else (self._from_first, self._from_second)
        leader = asyncio.create_task(order[0](refs))
        tasks = [leader]
        try:
            await self._while_it_comes(leader)
            if not leader.done() or _may_be_elsewhere(leader):
                tasks.append(asyncio.create_task(order[1](refs)))
            winner = await _sooner(tasks)
            self._both = winner is not leader and not leader.done()
            if winner is not leader and leader.done():
                self._second_leads = not second_leads
            return winner.result()
        finally:
            await cancel_all([task for task in tasks if not task.done()])

    async def _while_it_comes(self, leader: asyncio.Task[list[bytes]]) -> None:
        """Until it is done, or no byte has come for as long as we wait."""
        before = -1
        while not leader.done() and not self._both and before != (received := self._received()):
            before = received
            await asyncio.wait((leader,), timeout=self._patience_s)

    async def _from_first(self, refs: Sequence[Ref]) -> list[bytes]:
        return await self._first.fetch(as_named_by(self._first, refs))

    async def _from_second(self, refs: Sequence[Ref]) -> list[bytes]:
        async with self._looking:  # once for all batches that need it
            if self._second is None:
                self._second = await self._find_second()
        if self._second is None:
            raise NotFoundError("there is no other source")
        return await self._second.fetch(as_named_by(self._second, refs))


async def _sooner(tasks: Sequence[asyncio.Task[list[bytes]]]) -> asyncio.Task[list[bytes]]:
    """The first that has a result, in their order where several have.

    Raises:
        What the first of them raised, or rather which fragments lack, when none has. LongBlockError: one has it, but for room.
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
    """What the root's size and place are is one source's word, and may be wrong; all below it is said by verified blocks."""
    return [source.root._replace(bytes_max=ref.bytes_max) if ref.cid == source.root.cid else ref for ref in refs]
