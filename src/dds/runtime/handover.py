"""Lets a running HTTP server give way to a successor without refusing a request, while only one of them writes.

    1. The successor loads its settings and joins the network. The predecessor serves everything.
    2. `release`: the predecessor lets its writes end, holds further requests, and closes its store.
    3. The successor opens the store and accepts connections.
    4. `relieve`: the predecessor relays the requests that it holds or still gets, and finishes its downloads.

If the successor fails, the predecessor opens its store again and goes on. succession.py runs these steps between processes.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, NoReturn, Protocol

from aiohttp import web

from dds.primitives.errors import DDSError, UnavailableError
from dds.runtime.http_server import DRAIN_S, SharedPort
from dds.runtime.logs import TOLD
from dds.runtime.relay import Relay
from dds.runtime.reloading import NOT_RELOADED
from dds.runtime.tasks import cancel_all, wait_for_event

READS: Final = ("GET", "HEAD", "OPTIONS")
UNWIND_S: Final = 5.0  # for interrupted requests; a closed store refuses the commits of any that take longer

Reopen = Callable[[], Awaitable[None]]
Supervise = Callable[[], Coroutine[Any, Any, NoReturn]]


class Predecessor(Protocol):
    async def release(self) -> None:
        """Return once it has stopped writing."""

    async def relieve(self, path: str) -> None:
        """Return once it relays its requests to `path`."""


class Restarting(UnavailableError):
    def __init__(self) -> None:
        super().__init__("this server is restarting", hint="try again")


async def _nothing() -> None:
    """For a server without a store."""


class Gate:
    """Every request that needs the server's state passes it. Implements `Predecessor`."""

    def __init__(self, write_s: float = DRAIN_S) -> None:
        self.write_s = write_s  # that a write gets at least
        self.close_store: Callable[[], Awaitable[Reopen | None]] = _nothing
        self.drop_cache: Callable[[], None] = lambda: None
        self.is_released = False
        self.relieved = asyncio.Event()
        self._reopen: Reopen | None = None
        self._successor: Relay | None = None
        self._readable = asyncio.Event()
        self._writable = asyncio.Event()
        self._admit_all()
        self._ended = asyncio.Event()  # a request has
        self._reads: dict[asyncio.Task[Any], web.BaseRequest] = {}
        self._writes: dict[asyncio.Task[Any], float] = {}  # when each began
        self._interrupted = set[asyncio.Task[Any]]()
        self._supervising = list[asyncio.Task[NoReturn]]()

    async def answer(
        self, request: web.BaseRequest, respond: Callable[[], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse | Relay:
        """Return the response, or where to relay the request. Raises Restarting."""
        task = asyncio.current_task()
        assert task is not None
        admitted = self._readable if request.method in READS else self._writable
        while True:
            while not admitted.is_set():
                await admitted.wait()
            if self._successor is not None:
                return self._successor
            if self.is_released:
                raise Restarting
            if request.method in READS:
                self._reads[task] = request
            else:
                self._writes[task] = time.monotonic()
            try:
                return await respond()
            except asyncio.CancelledError:
                if task not in self._interrupted or task.uncancel():
                    raise
                if task in self._writes:  # only a read can start over
                    raise Restarting from None
            finally:
                self._reads.pop(task, None)
                self._writes.pop(task, None)
                self._interrupted.discard(task)
                self._ended.set()

    async def serve(
        self, supervise: Supervise, port: SharedPort, asked: asyncio.Event, start_successor: Callable[[], Awaitable[None]]
    ) -> None:
        """Return once a successor serves. `start_successor` returns after `relieve`, or raises DDSError once the successor has
        ended. Raises as `supervise`.
        """
        try:
            while self._successor is None:
                if not self._supervising:
                    self._supervising.append(task := asyncio.create_task(supervise()))
                    task.add_done_callback(lambda done: None if done.cancelled() else asked.set())
                await asked.wait()
                asked.clear()
                if self._supervising[0].done():
                    self._supervising[0].result()
                try:
                    await start_successor()
                except DDSError as error:
                    logging.getLogger(TOLD).error("%s: %s", NOT_RELOADED, error.message)
                    if self.is_released and self._reopen is not None:
                        await self._reopen()
                    self.is_released = False
                    self._admit_all()
            port.is_handed_over = True
            logging.getLogger(TOLD).warning("reloaded: a new process serves with the present settings")
        finally:
            self._admit_all()
            await cancel_all(self._supervising)

    async def release(self) -> None:
        # A slow upload must hold up nobody, so first wait for a moment without writes, with the gate open.
        await self._until(lambda: not self._writes, time.monotonic() + self.write_s)
        await self._end_writes()
        self._readable.clear()
        # Without the store a read could miss a deletion. One that has begun to send needs it no more.
        for task in [*self._writes, *(task for task, request in self._reads.items() if not request.writer.output_size)]:
            self._interrupted.add(task)
            task.cancel()
        await self._until(lambda: not self._interrupted, time.monotonic() + UNWIND_S)
        self.is_released = True
        await cancel_all(self._supervising)
        self._supervising.clear()
        self._reopen = await self.close_store()

    async def _end_writes(self) -> None:
        """Hold new writes until those in progress have ended or had their time."""
        self._writable.clear()
        while self._writes and (left_s := max(self._writes.values()) + self.write_s - time.monotonic()) > 0:
            self._ended.clear()
            await wait_for_event(self._ended, left_s)

    async def relieve(self, path: str) -> None:
        self._successor = Relay(path, idle_max=0)
        self.drop_cache()  # only the successor learns of deletions from now on
        self._admit_all()
        self.relieved.set()

    async def _until(self, holds: Callable[[], bool], deadline_s: float) -> None:
        while not holds() and (left_s := deadline_s - time.monotonic()) > 0:
            self._ended.clear()
            await wait_for_event(self._ended, left_s)

    def _admit_all(self) -> None:
        self._readable.set()
        self._writable.set()
