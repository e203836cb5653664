"""An event loop in a background thread, on which blocking callers run coroutines. Ctrl-C cancels a call."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Coroutine
from typing import Any, Final, Generic, TypeVar

from dds import platforms
from dds.primitives.errors import InputError

T = TypeVar("T")


class _Call(Generic[T]):
    """A coroutine that runs on the loop while the caller waits. The caller may be interrupted between any two steps."""

    WAKE_S: Final = 0.1  # a signal that arrives just before a wait does not interrupt it

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._work, self._has_ended = work, False
        self._task: asyncio.Task[T] | None = None
        self._bell = threading.Lock()  # not an Event, whose internal lock an interrupt can leave held
        self._bell.acquire()

    def start(self) -> None:
        self._task = asyncio.create_task(self._work)
        self._task.add_done_callback(self._end)

    def cancel(self) -> None:
        if self._task is None:
            self._work.close()
            self._end()
        else:
            self._task.cancel()

    def _end(self, *_: object) -> None:
        self._has_ended = True
        self._bell.release()

    def wait(self) -> None:
        while not self._has_ended:
            self._bell.acquire(timeout=self.WAKE_S)

    def result(self) -> T:
        assert self._task is not None
        return self._task.result()


class LoopThread:
    """An event loop that runs until `close`."""

    def __init__(self) -> None:
        self._process = os.getpid()
        self._loop = platforms.new_event_loop(for_other_thread=True)
        self._thread = threading.Thread(target=self._run, name="dds", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._loop.run_forever()
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        self._loop.close()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Return the result of `work`. An interrupt cancels it and is re-raised once it has ended."""
        if os.getpid() != self._process:
            work.close()
            raise InputError("this file was opened before a fork", hint="open it again in this process")
        if self._loop.is_closed() or threading.current_thread() is self._thread:
            work.close()
            if self._loop.is_closed():
                raise InputError("this client is closed", hint="create another one: SyncClient()")
            raise InputError("a progress callback cannot use the client that calls it")
        call = _Call(work)
        try:
            self._loop.call_soon_threadsafe(call.start)
            call.wait()
        except BaseException:
            self._loop.call_soon_threadsafe(call.cancel)
            call.wait()
            raise
        return call.result()

    def later(self, work: Coroutine[Any, Any, None]) -> None:
        """Schedule cleanup without waiting: the garbage collector may call this from any thread, including the loop's."""
        if self._loop.is_closed() or os.getpid() != self._process:
            work.close()
        else:
            asyncio.run_coroutine_threadsafe(work, self._loop)

    def close(self) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
