"""Performs one StripeRead (protocol/download.py): downloads the ranges that it asks for, and tells it which are lagging."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass

from dds.client.transfer.fragment import Downloader
from dds.primitives.errors import DDSError, LinkDown
from dds.primitives.ids import NodeID
from dds.protocol.download import Cancel, Effect, Fetch, Ready, StripeRead, Stuck, unknown_ranges
from dds.runtime.tasks import cancel_all
from dds.transport.link import TICK_S, Transfer
from dds.wire.segment import FragmentRecord


@dataclass(slots=True)
class Piece:
    """Bytes of a fragment received from one node, starting at offset `lo`."""

    index: int
    node: NodeID
    lo: int
    data: bytes | memoryview

    @property
    def hi(self) -> int:
        return self.lo + len(self.data)


class StripeDownload:
    """`rows`: the stripe's fragments by index. `at_hand`: pieces that need not be downloaded."""

    def __init__(
        self, downloader: Downloader, rows: Sequence[FragmentRecord], machine: StripeRead, at_hand: Iterable[Piece] = ()
    ) -> None:
        self.pieces = {machine.offer(p.index, p.node, p.lo, p.hi): p for p in at_hand}  # by ticket
        self.failures: dict[tuple[int, NodeID], DDSError] = {}  # by fragment index and holder
        self._downloader, self._rows, self._machine, self._ranking = downloader, rows, machine, downloader.network.ranking
        self.on_piece: Callable[[Piece], None] = lambda piece: None
        self._tasks: dict[int, list[asyncio.Task[None]]] = {}
        self._transfers: dict[int, list[Transfer]] = {}
        self._ticker: asyncio.Task[None] | None = None
        self._now = asyncio.get_running_loop().time
        self._done: asyncio.Future[Ready | Stuck] = asyncio.get_running_loop().create_future()

    async def run(self) -> Ready | Stuck:
        """Run the read. Raises LinkDown."""
        timer = asyncio.get_running_loop().call_later(TICK_S, self._start_ticker)  # most small reads end sooner
        try:
            self._perform(self._machine.start(self._now()))
            return await self._done
        finally:
            timer.cancel()
            if self._ticker is not None:
                self._ticker.cancel()
            # A cancelled task's traceback refers to this object, and such a cycle would keep the pieces until it is collected.
            running = [task for tasks in self._tasks.values() for task in tasks if not task.done()]
            self._tasks = {}
            self._ticker = None
            await cancel_all(running)

    def _spawn(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        task.add_done_callback(self._fail_on_fault)
        return task

    def _fail_on_fault(self, task: asyncio.Task[None]) -> None:
        """Fail the read on a local error. Otherwise the machine would wait forever for a report."""
        error = None if task.cancelled() else task.exception()
        if error is not None and not self._done.done():
            self._done.set_exception(error)

    def _perform(self, effects: list[Effect]) -> None:
        for effect in effects if not self._done.done() else ():
            match effect:
                case Fetch():
                    self._start(effect)
                case Cancel(ticket):
                    for task in self._tasks[ticket]:
                        task.cancel()
                case Ready() | Stuck():
                    self._done.set_result(effect)

    def _start_ticker(self) -> None:
        self._ticker = self._spawn(self._tick())

    async def _tick(self) -> None:
        while not self._machine.over:
            hedge_s = self._downloader.hedge_s()
            before = self._machine.slow_nodes()
            on_time = {ticket for ticket, parts in self._transfers.items() if not any(each.is_lagging for each in parts)}
            queued = {ticket for ticket, parts in self._transfers.items() if not any(each.admitted.is_set() for each in parts)}
            effects = self._machine.tick(self._now(), hedge_s, on_time, queued)
            for node in self._machine.slow_nodes() - before:
                self._ranking.struck(node, self._now(), max(hedge_s, self._waited_s(node)))
            self._perform(effects)
            await asyncio.sleep(TICK_S)

    def _waited_s(self, node: NodeID) -> float:
        started = [each.request for parts in self._transfers.values() for each in parts if each.admitted.is_set()]
        return max((self._now() - request.progressed_s for request in started if request.node == node), default=0.0)

    def _start(self, fetch: Fetch) -> None:
        """Request what is not at hand of a range. Only one node's bytes are joined, since it is blamed if they are wrong."""
        parts = [each for each in self.pieces.values() if (each.index, each.node) == (fetch.index, fetch.node)]
        ranges = unknown_ranges(fetch.lo, fetch.hi, [(each.lo, each.hi) for each in parts])
        # All start now, because a later request would queue behind the whole read window. An empty one ends at once.
        for lo, hi in ranges or [(fetch.lo, fetch.lo)]:
            transfer = self._downloader.transfer(fetch.node, hi - lo)
            self._transfers.setdefault(fetch.ticket, []).append(transfer)
            self._tasks.setdefault(fetch.ticket, []).append(self._spawn(self._fetch(fetch, transfer, lo, parts)))

    async def _fetch(self, fetch: Fetch, transfer: Transfer, lo: int, parts: list[Piece]) -> None:
        try:
            data = await self._downloader.read(transfer, self._rows[fetch.index].root, lo)
        except LinkDown:
            raise
        except DDSError as error:
            self._ranking.struck(fetch.node, self._now(), min(self._waited_s(fetch.node), self._ranking.hedge_s()))
            self.failures[fetch.index, fetch.node] = error
            self._perform(self._machine.failed(fetch.ticket, f"{error.code}: {error.message}", self._now()))
            return
        parts.append(Piece(fetch.index, fetch.node, lo, data))
        self._transfers[fetch.ticket].remove(transfer)
        if not self._transfers[fetch.ticket]:
            self.failures.pop((fetch.index, fetch.node), None)
            self.pieces[fetch.ticket] = parts[-1] if len(data) == fetch.hi - fetch.lo else _joined(fetch, parts)
            self.on_piece(self.pieces[fetch.ticket])
            self._perform(self._machine.arrived(fetch.ticket, self._now()))


def _joined(fetch: Fetch, parts: Iterable[Piece]) -> Piece:
    """The requested range, from parts that cover it."""
    at = fetch.lo
    views = []
    for part in sorted(parts, key=lambda each: each.lo):
        if part.lo <= at:
            views.append(memoryview(part.data)[at - part.lo : fetch.hi - part.lo])
            at += len(views[-1])
    return Piece(fetch.index, fetch.node, fetch.lo, b"".join(views))
