"""A daemon's signals: the first SIGTERM or SIGINT stops gracefully, the second forces the stop, and SIGHUP reloads.

Source: signal(7); a daemon that ignores a second request is one that people learn to kill -9.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


@contextmanager
def stop_requests() -> Iterator[asyncio.Event]:
    """An event that is set by the first stop signal. The second ends the process at once, with 128 + its number."""
    loop = asyncio.get_running_loop()
    asked = asyncio.Event()

    def on_signal(number: int) -> None:
        if asked.is_set():
            os._exit(128 + number)
        asked.set()

    for number in STOP_SIGNALS:
        loop.add_signal_handler(number, on_signal, number)
    try:
        yield asked
    finally:
        for number in STOP_SIGNALS:
            loop.remove_signal_handler(number)


def reload_requests(*numbers: int) -> asyncio.Event:
    """An event that these signals set, for the rest of the process's life: they must not end it while it starts or stops."""
    asked = asyncio.Event()

    def on_signal(*_: object) -> None:
        try:
            asyncio.get_running_loop().call_soon_threadsafe(asked.set)
        except RuntimeError:  # no loop runs, so nothing waits
            asked.set()

    with suppress(ValueError):  # in another thread the signals are not ours
        for number in numbers:
            signal.signal(number, on_signal)
    return asked


def end_like_ctrl_c() -> None:
    """Make SIGTERM and SIGHUP act like Ctrl-C. Also restore SIGINT, which a shell ignores for jobs started with `&`."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: signal.raise_signal(signal.SIGINT))
