"""Keeps a reload that arrives while a server loads. By default SIGHUP and SIGUSR2 end a process, and systemd takes an end by
SIGHUP for a clean stop.

A held signal stays pending, also across `exec`. This runs before the slow imports, so it imports almost nothing.
"""

from __future__ import annotations

import os
import signal

began_in_foreground = False  # then a held SIGHUP may mean that the terminal has closed


def hold() -> None:
    """Call it first in a server's process."""
    global began_in_foreground
    if hasattr(signal, "pthread_sigmask"):
        began_in_foreground = foreground_group() == os.getpgrp()
        signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGHUP, signal.SIGUSR2))


def accept() -> None:
    """Call it once the handlers are installed. They get what was held, because the settings may have been read before it."""
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_UNBLOCK, (signal.SIGHUP, signal.SIGUSR2))


def foreground_group() -> int | None:
    """None without a controlling terminal."""
    try:
        with open(os.ctermid(), "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno())
    except OSError:
        return None
