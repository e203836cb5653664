"""Asks a question at the terminal, pausing any progress bar. A signal ends the command."""

from __future__ import annotations

import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout
from typing import Annotated

import typer

from dds import platforms
from dds.apps.cli.common import exits
from dds.primitives.errors import InputError

GiveUpOption = Annotated[
    bool, typer.Option("--give-up-unreachable", help="Also give up data that cannot be read, but may still exist.")
]


def ask_yes(question: str, *, abort: bool = False, within_s: float | None = None, default: bool = False) -> bool:
    """Ask a yes/no question. With `abort`, a no ends the command. With `within_s`, silence for that long is a no.
    `default` is what Enter means.
    """
    with _asking():
        if default:
            platforms.discard_typed()  # an Enter that was pressed while waiting must not accept
        if within_s is None:
            return typer.confirm(question, default=default, abort=abort, err=True)
        platforms.discard_typed()  # a late answer to an earlier question must not accept this one
        print(f"{question} [y/N]: ", end="", flush=True)
        if platforms.wait_for_typing(within_s):
            return sys.stdin.readline().strip().lower() in ("y", "yes")
        print(f"no answer in {within_s:g} s; --yes accepts in advance")
        return False


def ask_text(question: str, default: str, *, is_secret: bool = False) -> str:
    """Return the typed line, which is empty after a bare Enter. `default` says what that means."""
    with _asking():
        platforms.discard_typed()
        try:
            typed: str = typer.prompt(f"{question} [{default}]", "", hide_input=is_secret, show_default=False, err=True)
        except UnicodeDecodeError:
            raise InputError("the terminal did not send UTF-8", hint="set it to UTF-8, or use ASCII") from None
        return typed if is_secret else typed.strip()


@contextmanager
def _asking() -> Iterator[None]:
    with ExitStack() as stack:
        if sys.stderr.isatty():
            from dds.apps.cli.common.bar import out_of_the_way

            stack.enter_context(out_of_the_way())
        # typer writes the prompt's last character to standard output. A running bar replaces both streams, so it stops first.
        stack.enter_context(redirect_stdout(sys.stderr))
        if threading.current_thread() is threading.main_thread():  # an event loop blocked here handles no signals
            for number in (signal.SIGINT, signal.SIGTERM):
                if signal.getsignal(number) != signal.SIG_IGN:
                    stack.callback(signal.signal, number, signal.signal(number, _end))
        yield


def _end(number: int, _frame: object) -> None:
    print(file=sys.stderr)
    raise exits.Interrupted if number == signal.SIGINT else typer.Exit(exits.TERMINATED)
