"""`asyncio.shield` with the same behaviour in every version of Python."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

T = TypeVar("T")


def shielded(work: Awaitable[T]) -> asyncio.Future[T]:
    """Wait for work that goes on if the waiter is cancelled. Its outcome then belongs to its owner and to the other waiters.

    Since Python 3.14, `asyncio.shield` logs a later failure as an error, even one that the owner handles.
    """
    shared = asyncio.ensure_future(work)
    if shared.done():
        return shared
    waiter: asyncio.Future[T] = shared.get_loop().create_future()

    def pass_on(_: object) -> None:
        if shared.cancelled():
            waiter.cancel()
            return
        error = shared.exception()
        if waiter.cancelled():
            return
        if error is None:
            waiter.set_result(shared.result())
        else:
            waiter.set_exception(error)

    shared.add_done_callback(pass_on)
    waiter.add_done_callback(lambda _: shared.remove_done_callback(pass_on))
    return waiter
