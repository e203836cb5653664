"""The demonstration's output: numbered steps, facts, and claims that end it if they are false."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol, TypeVar

import uvloop
from rich.console import Console
from rich.markup import escape

from dds.client.session import ClientSession, open_client
from dds.devnet.devnet import Devnet
from dds.primitives.text import printable
from dds.storage.homes.home import Home, write_client_config

PATIENCE_S: Final = 300.0  # generous for any machine: a few epochs or reads take seconds
T = TypeVar("T")


class ClaimFailed(Exception):
    """Something that the demonstration promises did not hold."""


class Show(Protocol):
    """Shows the current status. A change of `clock` alone prints no new line when the output is not a terminal."""

    def __call__(self, text: str, clock: str = "") -> None: ...


class Stage:
    """The numbered steps on standard output: styled on a terminal, plain elsewhere."""

    def __init__(self) -> None:
        self._console = Console(highlight=False, soft_wrap=True)
        self._started = time.monotonic()
        self._step = 0

    def step(self, title: str) -> None:
        self._step += 1
        self._console.print(f"\n[bold cyan]{self._step}. {_as_typed(title)}[/]")

    def fact(self, name: str, value: str, *, loud: str = "") -> None:
        """Print a fact. `loud` is highlighted, before the value."""
        self._console.print(f"   [dim]{_as_typed(f'{name:<14}')}[/] [bold]{_as_typed(loud)}[/]{_as_typed(value)}")

    def good(self, text: str) -> None:
        self._console.print(f"   [green]ok[/]  {_as_typed(text)}")

    def bad(self, text: str) -> None:
        self._console.print(f"   [red]FAILED[/]  {_as_typed(text)}")

    @contextmanager
    def live(self) -> Iterator[Show]:
        """Provide a status line that is rewritten in place; without a terminal, each change is a new line."""
        said = ""

        def add_line(text: str, clock: str = "") -> None:
            nonlocal said
            if text != said:
                self._console.print(f"   {_as_typed(text)} {_as_typed(clock)}")
            said = text

        if not self._console.is_terminal:
            yield add_line
            return
        with self._console.status("") as status:

            def write_anew(text: str, clock: str = "") -> None:
                status.update(f"{_as_typed(text)} [dim]{_as_typed(clock)}[/]")

            yield write_anew

    def seconds(self) -> float:
        return time.monotonic() - self._started


def _as_typed(text: str) -> str:
    """Escape file names and node replies, so that they act neither as markup nor as terminal controls."""
    return escape(printable(text))


@dataclass(frozen=True, slots=True)
class Scene:
    """The state that the steps share."""

    stage: Stage
    devnet: Devnet
    creator: Home
    reader: Home
    source: Path
    title: str
    work: Path

    def new_folder(self) -> Path:
        """Return an unused path to download to."""
        return self.work / f"fetched-{sum(1 for _ in self.work.glob('fetched-*')) + 1}"

    def stranger(self, number: int) -> Home:
        """Create a reader that has never seen the content."""
        home = Home.open(self.work / f"stranger-{number}")
        write_client_config(home.config_file, self.creator.client_config())
        return home


def claim(held: bool, otherwise: str) -> None:
    if not held:
        raise ClaimFailed(otherwise)


def with_client(home: Home, use: Callable[[ClientSession], Coroutine[Any, Any, T]]) -> T:
    """One operation in a session of its own."""

    async def work() -> T:
        async with open_client(home) as client:
            return await use(client)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(work())
