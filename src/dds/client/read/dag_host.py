"""Drives a DagReader over the network: fetches its requests in batches and passes its events on in order.

A batch is up to BATCH_BYTES of neighbouring blocks, fetched with one request per slot. Several batches are in flight at once,
so the next one downloads while one is consumed. In a bulk read, batches and the window are larger, so that a node is asked
for several fragments at a time. They grow with the stripes, because a node holds only one fragment of each.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import Final

from dds.content.block import Ref
from dds.content.events import Event
from dds.content.reader import DagReader, Request, Window
from dds.primitives.cid import RAW, codec_of
from dds.primitives.errors import LongBlockError
from dds.primitives.units import MIB

READ_WINDOW: Final = Window(bytes_max=40 * MIB, requests_max=1024)
BATCH_BYTES: Final = 10 * MIB  # a full stripe of whole chunks
BATCH_REQUESTS: Final = 256
BULK_BATCH_BYTES: Final = 3 * BATCH_BYTES  # a reply has room for four slots, but the fourth saves no measurable time
BULK_WINDOW: Final = Window(bytes_max=2 * BULK_BATCH_BYTES, requests_max=READ_WINDOW.requests_max)
BULK_STRIPE_BYTES_MAX: Final = 30 * MIB  # of 30+20; larger stripes get the same window, which bounds memory

Fetch = Callable[[Sequence[Ref]], Awaitable[list[bytes]]]


async def drive(
    reader: DagReader, fetch: Fetch, is_bulk: Callable[[], bool] | None = None, stripe_bytes: Callable[[], int] = lambda: 0
) -> AsyncGenerator[Event, None]:
    """Yield the reader's events, in order. `is_bulk`, if given, adjusts the reader's window during the read, to the
    size of the stripes that `stripe_bytes` reports.

    Raises:
        Whatever `fetch` and the reader raise; requests in flight are cancelled.
    """
    running: dict[asyncio.Task[list[bytes]], list[Request]] = {}
    held: list[Request] = []  # a short batch that waits for more while another runs

    def start(batch: list[Request]) -> None:
        running[asyncio.ensure_future(fetch([bounded(request) for request in batch]))] = batch

    async def receive_next() -> None:
        """A separate function, so that no variable keeps a batch's blocks alive while the next ones are fetched."""
        done, _ = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            batch = running.pop(task)
            if isinstance(error := task.exception(), LongBlockError):
                if others := _without_long(reader, batch, error):
                    start(others)
                continue
            for request, block in zip(batch, task.result(), strict=True):
                if len(block) > request.bytes_max:
                    reader.put_off(request)
                else:
                    reader.receive(request, block)

    try:
        while not reader.done:
            in_bulk = is_bulk is not None and is_bulk()
            batch_bytes, window = bulk_sizes(stripe_bytes()) if in_bulk else (BATCH_BYTES, READ_WINDOW)
            if is_bulk is not None:
                reader.set_window(window)
            groups = batches([*held, *reader.requests()], batch_bytes)
            held = groups.pop() if in_bulk and groups and (running or groups[1:]) and _may_grow(groups[-1], batch_bytes) else []
            for batch in groups:
                start(batch)
            for event in reader.events():
                yield event
            if running and not reader.done:
                await receive_next()
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)


async def drive_in_turn(reader: DagReader, fetch: Fetch) -> AsyncGenerator[Event, None]:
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
