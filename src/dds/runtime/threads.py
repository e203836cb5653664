"""A thread pool for `run_in_executor` that spends about 30 % less CPU time on each job than ThreadPoolExecutor.

A node hands nearly every request to a thread. The standard pool makes a thread-safe future for each job, which asyncio then
chains to one of its own; this pool makes only the latter.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, Final

THREADS_MAX: Final = min(32, (os.cpu_count() or 1) + 4)  # as in asyncio's default pool

_Job = tuple[asyncio.Future[Any], Callable[..., Any], tuple[Any, ...], dict[str, Any]]


class LoopThreads(concurrent.futures.Executor):
    """For one event loop. Threads start as they are needed, and the process does not wait for them without `shutdown`."""

    def __init__(self, name: str, threads_max: int = THREADS_MAX) -> None:
        self._name, self._threads_max = name, threads_max
        self._threads: list[threading.Thread] = []
        self._jobs = SimpleQueue[_Job | None]()
        self._unfinished = 0
        self._is_shut = self._drops_jobs = False

    def submit(self, work: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Only on the event loop. Returns an asyncio future; cancelling it drops the job unless that has begun."""
        if self._is_shut:
            raise RuntimeError(f"the {self._name} threads are shut down")
        future = asyncio.get_running_loop().create_future()
        if len(self._threads) < min(self._unfinished + 1, self._threads_max):
            thread = threading.Thread(target=self._serve, name=f"{self._name}_{len(self._threads)}", daemon=True)
            thread.start()
            self._threads.append(thread)
        self._unfinished += 1
        self._jobs.put((future, work, args, kwargs))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self._is_shut = True
        self._drops_jobs |= cancel_futures
        for _ in self._threads:
            self._jobs.put(None)
        for thread in self._threads if wait else ():
            thread.join()

    def _serve(self) -> None:
        while (job := self._jobs.get()) is not None:
            future, outcome = job[0], self._outcome(job)
            del job  # its arguments may be borrowed buffers, which the loop will reuse
            with suppress(RuntimeError):  # the loop is closed
                future.get_loop().call_soon_threadsafe(self._finish, future, outcome)
            del future, outcome

    def _outcome(self, job: _Job) -> tuple[Any, BaseException | None] | None:
        """Run a job; None if it was dropped. A traceback keeps this frame alive, so the frame must not refer to the future."""
        if self._drops_jobs or job[0].cancelled():
            return None
        try:
            return job[1](*job[2], **job[3]), None
        except BaseException as error:  # raised in the caller that awaits the job
            del job
            return None, error

    def _finish(self, future: asyncio.Future[Any], outcome: tuple[Any, BaseException | None] | None) -> None:
        self._unfinished -= 1
        if outcome is None or future.cancelled():
            future.cancel()
        elif (error := outcome[1]) is None:
            future.set_result(outcome[0])
        else:
            future.set_exception(_for_asyncio(error))


def _for_asyncio(error: BaseException) -> BaseException:
    if isinstance(error, concurrent.futures.CancelledError):  # the job waited for a task that was cancelled
        return asyncio.CancelledError()
    if isinstance(error, StopIteration):  # which a future refuses
        return RuntimeError("a job in a thread raised StopIteration").with_traceback(error.__traceback__)
    return error
