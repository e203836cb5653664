"""Drives a DagReader over the network: fetches its requests in batches and passes its events on in order.

A batch is up to BATCH_BYTES of neighbouring blocks, fetched with one request per slot. Several batches are in flight at once,
so the next one downloads while one is consumed. In a bulk read, batches and the window are larger, so that a node is asked
for several fragments at a time. They grow with the stripes, because a node holds only one fragment of each.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final

from dds.client.read.early_blocks import early_receiver
from dds.content.block import Ref
from dds.content.events import Event, KeptFile, Missing, OpenDirectory, TreeEntry
from dds.content.reader import DagReader, Request, Window, list_directory
from dds.primitives.cid import CID, RAW, codec_of
from dds.primitives.errors import LongBlockError
from dds.primitives.units import MIB

READ_WINDOW: Final = Window(bytes_max=40 * MIB, requests_max=1024)
BATCH_BYTES: Final = 10 * MIB  # a full stripe of whole chunks
BATCH_REQUESTS: Final = 256
BULK_BATCH_BYTES: Final = 3 * BATCH_BYTES  # a reply has room for four slots, but the fourth saves no measurable time
BULK_WINDOW: Final = Window(bytes_max=2 * BULK_BATCH_BYTES, requests_max=READ_WINDOW.requests_max)
BULK_STRIPE_BYTES_MAX: Final = 30 * MIB  # of 30+20; larger stripes get the same window, which bounds memory

Fetch = Callable[[Sequence[Ref]], Awaitable[list[bytes]]]
Answer = bytes | KeptFile | Missing
Answering = Callable[[Sequence[Request]], Awaitable[Sequence[Answer]]]


async def drive(
    reader: DagReader,
    fetch: Fetch,
    is_bulk: Callable[[], bool] | None = None,
    stripe_bytes: Callable[[], int] = lambda: 0,
    *,
    answer: Answering | None = None,
    idle: Callable[[], Awaitable[None]] | None = None,
) -> AsyncGenerator[Event]:
    """Yield the reader's events, in order.

    Args:
        is_bulk: adjusts the reader's window during the read, to the size of the stripes that `stripe_bytes` reports.
        answer: replaces `fetch`. Blocks are then also taken early (early_blocks.py), here and in the reads that it makes.
        idle: called before each wait for blocks.

    Raises:
        Whatever `fetch` and the reader raise; requests in flight are cancelled.
    """
    is_eager = answer is not None or early_receiver.get() is not None
    flight = _InFlight(reader, answer or (lambda batch: fetch([bounded(request) for request in batch])), is_eager=is_eager)
    held: list[Request] = []  # a short batch that waits for more while another runs
    has_room = True  # early blocks make none: refilling the window block by block would split the batches
    try:
        while not reader.done or flight.running:
            if has_room:
                in_bulk = is_bulk is not None and is_bulk()
                batch_bytes, window = bulk_sizes(stripe_bytes()) if in_bulk else (BATCH_BYTES, READ_WINDOW)
                if is_bulk is not None:
                    reader.set_window(window)
                groups = batches([*held, *reader.requests()], batch_bytes)
                may_wait = in_bulk and groups and (flight.running or groups[1:])
                held = groups.pop() if may_wait and _may_grow(groups[-1], batch_bytes) else []
                for batch in groups:
                    flight.start(batch)
            for event in reader.events():
                yield event
            if flight.running:
                if idle is not None and not in_bulk:
                    await idle()
                has_room = await flight.receive()
    finally:
        for task in flight.running:
            task.cancel()
        await asyncio.gather(*flight.running, return_exceptions=True)


class _InFlight:
    """The batches that are being fetched for a reader."""

    def __init__(self, reader: DagReader, answer: Answering, *, is_eager: bool) -> None:
        self.running: dict[asyncio.Future[Sequence[Answer]], list[Request]] = {}
        self._reader = reader
        self._answer = answer
        self._is_eager = is_eager
        self._early: dict[Request, bytes] = {}
        self._woken: asyncio.Future[Sequence[Answer]] = asyncio.get_running_loop().create_future()

    def start(self, batch: list[Request]) -> None:
        token = early_receiver.set(partial(self._arrived, batch) if self._is_eager else None)
        try:
            self.running[asyncio.ensure_future(self._answer(batch))] = batch
        finally:
            early_receiver.reset(token)

    async def receive(self) -> bool:
        """Wait for blocks and pass them to the reader. Returns whether a batch has ended."""
        await asyncio.wait([*self.running, self._woken], return_when=asyncio.FIRST_COMPLETED)
        if self._woken.done():
            self._woken = asyncio.get_running_loop().create_future()
            while self._early:
                self._give(*self._early.popitem())
        done = [task for task in self.running if task.done()]
        for task in done:
            batch = self.running.pop(task)
            if not isinstance(error := task.exception(), LongBlockError):
                for request, answer in zip(batch, task.result(), strict=True):
                    self._give(request, answer)
            elif others := _without_long(self._reader, list(filter(self._reader.awaits, batch)), error):
                self.start(others)
        return bool(done)

    def _arrived(self, batch: Sequence[Request], blocks: Mapping[CID, bytes]) -> None:
        self._early |= {request: blocks[request.ref.cid] for request in batch if request.ref.cid in blocks}
        if not self._woken.done():
            self._woken.set_result(())

    def _give(self, request: Request, answer: Answer) -> None:
        if not self._reader.awaits(request):
            return
        if isinstance(answer, (KeptFile, Missing)):
            self._reader.skip(request, answer)
        elif len(answer) > request.bytes_max:
            self._reader.put_off(request)
        else:
            self._reader.receive(request, answer)


async def drive_in_turn(reader: DagReader, fetch: Fetch) -> AsyncGenerator[Event]:
    """Like `drive`, with a window of one block: the next block is requested only when the consumer wants it."""
    while not reader.done:
        for request in reader.requests():
            try:
                block = (await fetch([bounded(request)]))[0]
            except LongBlockError:
                reader.put_off(request)
                continue
            if len(block) > request.bytes_max:
                reader.put_off(request)
            else:
                reader.receive(request, block)
        for event in reader.events():
            yield event


def _without_long(reader: DagReader, batch: Sequence[Request], error: LongBlockError) -> list[Request]:
    """Defer the blocks that are larger than their links said, and return the rest of the batch to be requested again."""
    for request in batch:
        if request.ref.cid in error.cids:
            reader.put_off(request)
    return [request for request in batch if request.ref.cid not in error.cids]


def bounded(request: Request) -> Ref:
    """Return the reference with its size limit. A link may understate its block's size, and thousands of large blocks would
    then arrive at once. A leaf's own size also locates it better than a Tsize.
    """
    ref, is_leaf = request.ref, codec_of(request.ref.cid) == RAW
    return Ref(ref.cid, ref.start, request.bytes_max if is_leaf else ref.tsize, request.bytes_max)


def bulk_sizes(stripe_bytes: int) -> tuple[int, Window]:
    """Return the batch size in bytes and the window for a bulk read of stripes with `stripe_bytes` of data."""
    scale = min(max(stripe_bytes, BATCH_BYTES), BULK_STRIPE_BYTES_MAX) / BATCH_BYTES
    return int(scale * BULK_BATCH_BYTES), Window(int(scale * BULK_WINDOW.bytes_max), BULK_WINDOW.requests_max)


def _may_grow(batch: Sequence[Request], bytes_max: int) -> bool:
    """Whether a short batch can wait for more requests. Only leaves can: an inner node leads to further requests."""
    has_room = len(batch) < BATCH_REQUESTS and sum(request.bytes_max for request in batch) + MIB <= bytes_max
    return has_room and all(codec_of(request.ref.cid) == RAW for request in batch)


def batches(requests: Sequence[Request], bytes_max: int = BATCH_BYTES) -> list[list[Request]]:
    """Group neighbouring requests, up to `bytes_max` and BATCH_REQUESTS each."""
    groups: list[list[Request]] = []
    size = 0
    for request in requests:
        if not groups or size + request.bytes_max > bytes_max or len(groups[-1]) >= BATCH_REQUESTS:
            groups.append([])
            size = 0
        groups[-1].append(request)
        size += request.bytes_max
    return groups


async def directory_entries(ref: Ref, fetch: Fetch) -> list[TreeEntry] | None:
    """None unless it is a directory."""
    async with aclosing(drive(list_directory(ref, READ_WINDOW), fetch)) as events:
        if isinstance(await anext(events), OpenDirectory):
            return [event async for event in events if isinstance(event, TreeEntry)]
    return None
