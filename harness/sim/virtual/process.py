"""Simulated processes: each is an asyncio event loop on one shared clock and queue, with greenlets for its threads.

A thread runs undisturbed until it ends or waits. A killed process runs no further line, not even a `finally`.
"""

from __future__ import annotations

import asyncio
import io
import socket
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, Final, Literal, TypeVar, TypeVarTuple

from greenlet import getcurrent, greenlet

T = TypeVar("T")
Ts = TypeVarTuple("Ts")
CALLBACK_S: Final = 5e-6  # virtual time per callback, so that spinning code still reaches its deadlines
SLOW_JOB_CHANCE: Final = 0.1  # that a job of a thread pool is overtaken by other work
SLOW_JOB_S: Final = 0.004  # at most


class Handle:
    """What asyncio calls a handle or a timer handle."""

    __slots__ = ("arguments", "at_s", "callback", "context", "process")

    def __init__(
        self, process: Process, callback: Callable[..., object], arguments: tuple[Any, ...], context: Context, at_s: float = 0
    ) -> None:
        self.callback: Callable[..., object] | None = callback
        self.process, self.arguments, self.context, self.at_s = process, arguments, context, at_s

    def cancel(self) -> None:
        self.callback, self.arguments = None, ()

    def cancelled(self) -> bool:
        return self.callback is None

    def when(self) -> float:
        return self.at_s


class Scheduler:
    """`on_error` receives uncaught exceptions."""

    def __init__(self, seed: int, on_error: Callable[[str, BaseException | None], None]) -> None:
        self.random, self.on_error = Random(f"schedule {seed}"), on_error  # noqa: S311 - it must repeat
        self.now_s = 0.0
        self.callbacks = 0
        self.in_flight = 0  # packets; while there are any, some process is about to continue
        self.ready: deque[Handle] = deque()
        self.serials = count(1)
        self.current: Process
        self._timers: list[tuple[float, int, Handle]] = []

    def at(self, handle: Handle) -> Handle:
        heappush(self._timers, (handle.at_s, next(self.serials), handle))
        return handle

    def leap(self, seconds: float) -> None:
        """As if all machines had been suspended: every timer that comes due meanwhile fires once, afterwards."""
        self.now_s += seconds

    def run(self, main: asyncio.Future[Any]) -> None:
        """Run until `main` is done."""
        ready, timers, running = self.ready, self._timers, None
        while not main.done():
            if not ready:
                self.now_s = max(self.now_s, timers[0][0])
            while timers and timers[0][0] <= self.now_s:
                ready.append(heappop(timers)[2])
            for _ in range(len(ready)):
                handle = ready.popleft()
                callback, process = handle.callback, handle.process
                if callback is None:
                    continue
                if not process.is_awake:
                    process.deferred.append(handle)
                    continue
                if process is not running:
                    running = self.current = process
                    asyncio._set_running_loop(process)
                self.now_s += CALLBACK_S
                self.callbacks += 1
                try:
                    handle.context.run(callback, *handle.arguments)
                except Exception as error:
                    self.on_error(f"a callback of {process.name} failed", error)
        asyncio._set_running_loop(None)


@dataclass(eq=False)
class Machine:
    name: str
    ip: str  # of its interface
    region: str
    disk: Path
    clock_error_s: float = 0.0
    delay_s: float = 0.0  # of its link, each way
    is_connected: bool = True
    garbles: bool = False  # it alters the larger replies that it sends
    processes: list[Process] = field(default_factory=list)
    garbles_requests: bool = False  # it alters the larger requests that it sends
    up_bytes_per_s: float = 0.0  # of its uplink, which its connections share; 0: unlimited
    up_busy_until_s: float = 0.0
    sent_bytes: int = 0  # over that uplink, while it was limited
    inbound: Literal["open", "refused", "dropped"] = "open"  # what happens when another machine dials it
    router_ip: str = ""  # behind NAT: the address that others see and dial
    has_hairpin: bool = True  # behind NAT: it can dial its own forwarded ports at `router_ip`

    @property
    def public_ip(self) -> str:
        return self.router_ip or self.ip


class _Task(asyncio.Task[T]):
    """Hashed by age instead of by address, so that sets of tasks have the same order in every run."""

    serial: int

    def __init__(self, work: Coroutine[Any, Any, T], loop: Process, **options: Any) -> None:
        self.serial = next(loop.scheduler.serials)
        super().__init__(work, loop=loop, **options)

    def __hash__(self) -> int:
        return self.serial


class _Future(asyncio.Future[T]):
    serial: int

    def __hash__(self) -> int:
        return self.serial


class Process(asyncio.BaseEventLoop):
    """`ended` holds what is left to do when it ends: the kernel closes a dead process's files and sockets."""

    def __init__(self, scheduler: Scheduler, machine: Machine, name: str) -> None:
        super().__init__()
        self.scheduler, self.machine, self.name = scheduler, machine, name
        self.is_awake, self.is_dead = True, False
        self.deferred: list[Handle] = []
        self.ended: dict[object, Callable[[], object]] = {}
        self.stdout, self.stderr = io.StringIO(), io.StringIO()
        self._signals: dict[int, Callable[[], object]] = {}
        self._threads: list[greenlet] = []  # waiting ones; collecting one would unwind it
        self._remains: object = None
        machine.processes.append(self)

    # -- what the tester does to it ---------------------------------------------------------------------------------------

    def pause(self) -> None:
        self.is_awake = False

    def resume(self) -> None:
        if not self.is_dead:
            self.is_awake = True
            self.scheduler.ready.extend(self.deferred)
            self.deferred.clear()

    def end(self) -> None:
        """Kill it, or clean up after its exit."""
        if self.is_dead:
            return
        self.is_awake, self.is_dead = False, True
        self._remains = asyncio.all_tasks(self)  # collecting a task would run its `finally` blocks
        self.machine.processes.remove(self)
        while self.ended:
            self.ended.popitem()[1]()

    def signal(self, number: int) -> None:
        """Deliver a signal. Without a handler, it ends the process."""
        if (handler := self._signals.get(number)) is None:
            self.end()
        else:
            self.call_soon(handler)

    # -- threads ----------------------------------------------------------------------------------------------------------

    def start_thread(self, work: Callable[[], object]) -> None:
        """Call only from a callback of this process."""
        (_idle_threads.pop() if _idle_threads else greenlet(_serve)).switch(work)

    def wait(self, arrange: Callable[[Callable[..., None]], object]) -> None:
        """Block the calling thread until the wake-up function passed to `arrange` is called."""
        thread = getcurrent()
        assert thread.parent is not None, f"{self.name} blocks its event loop"

        def wake(*_: object) -> None:
            self._threads.remove(thread)
            thread.switch()

        self._threads.append(thread)
        arrange(wake)
        thread.parent.switch()

    def block_on(self, future: asyncio.Future[T]) -> T:
        if not future.done():
            self.wait(future.add_done_callback)
        return future.result()

    def run_in_executor(self, executor: Any, func: Callable[[*Ts], T], *args: *Ts) -> asyncio.Future[T]:
        future: asyncio.Future[T] = self.create_future()

        def job() -> None:
            if future.cancelled():
                return
            try:
                self.call_soon(_settle, future, func(*args), None)
            except (Exception, asyncio.CancelledError) as error:
                self.call_soon(_settle, future, None, error)

        random = self.scheduler.random
        if getattr(executor, "_max_workers", 0) != 1 and random.random() < SLOW_JOB_CHANCE:  # one thread keeps the order
            self.call_later(random.random() * SLOW_JOB_S, self.start_thread, job)
        else:
            self.call_soon(self.start_thread, job)
        return future

    # -- the event loop ---------------------------------------------------------------------------------------------------

    def time(self) -> float:
        return self.scheduler.now_s

    def call_soon(self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None) -> Any:
        handle = Handle(self, callback, args, copy_context() if context is None else context)
        self.scheduler.ready.append(handle)
        return handle

    def call_soon_threadsafe(self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None) -> Any:
        return self.call_soon(callback, *args, context=context)

    def call_at(self, when: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None) -> Any:
        return self.scheduler.at(Handle(self, callback, args, copy_context() if context is None else context, when))

    def call_later(self, delay: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None) -> Any:
        scheduler = self.scheduler
        return scheduler.at(
            Handle(self, callback, args, copy_context() if context is None else context, scheduler.now_s + delay)
        )

    def create_future(self) -> asyncio.Future[Any]:
        future: _Future[Any] = _Future(loop=self)
        future.serial = next(self.scheduler.serials)
        return future

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        return _Task(coro, self, **options)

    def get_debug(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.is_dead and "exception" in context:
            self.scheduler.on_error(f"{self.name}: {context['message']}", context["exception"])

    def add_signal_handler(self, sig: int, callback: Callable[[*Ts], object], *args: *Ts) -> None:
        self._signals[sig] = lambda: callback(*args)

    def remove_signal_handler(self, sig: int) -> bool:
        return self._signals.pop(sig, None) is not None

    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> list[Any]:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port))]

    async def sock_accept(self, sock: Any) -> Any:
        return await sock.accept()


_idle_threads: list[greenlet] = []  # making one costs more than most jobs


def _serve(work: Callable[[], object] | None) -> None:
    thread = getcurrent()
    assert thread.parent is not None
    while work is not None:
        try:
            work()
        finally:
            work = None
        _idle_threads.append(thread)
        work = thread.parent.switch()


def resolve(future: asyncio.Future[Any]) -> None:
    """Resolve the future with None, unless it is done."""
    _settle(future, None, None)


def _settle(future: asyncio.Future[Any], result: object, error: BaseException | None) -> None:
    if future.done():
        return
    if error is None:
        future.set_result(result)
    elif isinstance(error, asyncio.CancelledError):
        future.cancel()
    else:
        future.set_exception(error)
