"""A question at the terminal, also from the middle of an operation: it can be seen, and a signal ends it."""

from __future__ import annotations

import signal
import sys
import threading
from contextlib import ExitStack

import typer

from dds.apps.cli import exits


def ask_yes(question: str, *, abort: bool = False) -> bool:
    """Yes or no. With `abort` a no ends the command."""
    with ExitStack() as stack:
        if sys.stderr.isatty():
            from dds.apps.cli.bar import out_of_the_way

            stack.enter_context(out_of_the_way())
        if threading.current_thread() is threading.main_thread():  # an event loop that waits here sees to no signal
            for number in (signal.SIGINT, signal.SIGTERM):
                if signal.getsignal(number) != signal.SIG_IGN:
                    stack.callback(signal.signal, number, signal.signal(number, _end))
        return typer.confirm(question, abort=abort, err=True)


def _end(number: int, _frame: object) -> None:
    print(file=sys.stderr)
    raise exits.Interrupted if number == signal.SIGINT else typer.Exit(exits.TERMINATED)
