"""For tests that run commands, which need the main thread, against nodes in the same process."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, contextmanager
from typing import Any, TypeVar

from tests.support.patience import HANG_S

T = TypeVar("T")


@contextmanager
def in_thread(opening: AbstractAsyncContextManager[T]) -> Iterator[tuple[T, Callable[[Coroutine[Any, Any, Any]], Any]]]:
    """What it opens, on a loop of its own, and a function that runs a coroutine there."""
    loop, stack = asyncio.new_event_loop(), AsyncExitStack()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()

    def wait(work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, loop).result(HANG_S)

    try:
        yield wait(stack.enter_async_context(opening)), wait
    finally:
        wait(stack.aclose())
        wait(loop.shutdown_default_executor())
        loop.call_soon_threadsafe(loop.stop)
        thread.join(HANG_S)
        loop.close()
