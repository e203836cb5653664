"""What a server's first process does after a restart: `python -m dds.runtime.stand_in FD [THE COMMAND, for ps]`.

It keeps the PID that a shell, systemd or a container watches. FD is the *lifeline*, a socket whose other end later processes
inherit. Signals go out on it, a byte each; the exit status comes back. If it closes, the serving process stops.
"""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from types import FrameType
from typing import Final

from dds.runtime.early_reloads import foreground_group

FAILED: Final = 1
TERMINAL_VARIABLE: Final = "DDS_ENDS_WITH_TERMINAL"


def is_in_foreground() -> bool:
    return foreground_group() == os.getpgrp()


def end_with_terminal() -> None:
    """Make SIGHUP act as SIGTERM once the terminal has closed. Otherwise the server would go on paying, unseen."""
    reload = signal.getsignal(signal.SIGHUP)

    def on_hangup(number: int, frame: FrameType | None) -> None:
        if foreground_group() is None:
            signal.signal(number, signal.SIG_IGN)  # the shell and the kernel each send one, and a second would force the stop
            signal.raise_signal(signal.SIGTERM)
        elif callable(reload):
            reload(number, frame)

    with suppress(ValueError):  # in another thread the signals are not ours
        signal.signal(signal.SIGHUP, on_hangup)


def passed_on() -> tuple[int, ...]:
    return signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR2


def pass_signals_on(lifeline: int) -> None:
    def send(number: int, _frame: object) -> None:
        with suppress(OSError):  # the server has ended
            os.write(lifeline, bytes([number]))

    for number in passed_on():
        signal.signal(number, send)


def stand_in(lifeline: int) -> int:
    """Return the exit status, once every process of the server has ended."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # leaves no zombies, also as a container's first process
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:  # those that ended during the drain
            pass
    pass_signals_on(lifeline)
    if os.environ.get(TERMINAL_VARIABLE):
        end_with_terminal()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, passed_on())
    status = FAILED
    with suppress(ConnectionError):  # it has left a signal unread
        while told := os.read(lifeline, 1):
            status = told[0]
    return status


if __name__ == "__main__":
    sys.exit(stand_in(int(sys.argv[1])))
