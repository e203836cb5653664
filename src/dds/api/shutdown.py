"""Closes clients that are still open at program exit, as in notebooks and pandas, but never one that a fork inherited.

Disconnecting needs worker threads, and `atexit` handlers run after these have stopped. So this uses the earlier hook that
concurrent.futures uses, and registers after it: the last handler registered runs first.
"""

from __future__ import annotations

import atexit
import concurrent.futures.thread  # noqa: F401 - registers its exit handler on import; ours must run before it
import threading
from collections.abc import Callable
from typing import Any, Final

from dds import platforms

_inherited: Final[list[object]] = []


def abandon(*inherited: object) -> None:
    """Keep the parent's objects from being finalized in a forked child: their sockets and event loop are still the parent's."""
    _inherited.extend(inherited)


def at_end(close: Callable[[], None], still_open: set[Any]) -> None:
    """Call `close` when the main thread ends, while other threads still run. In a forked child `still_open` starts empty."""

    def forget() -> None:
        abandon(*still_open)
        still_open.clear()

    platforms.at_fork(after_in_child=forget)
    getattr(threading, "_register_atexit", atexit.register)(close)
