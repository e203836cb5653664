"""A progress bar on standard error, one line per phase."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Final

from rich.console import Console
from rich.progress import BarColumn, DownloadColumn, TaskID, TextColumn, TimeElapsedColumn, TransferSpeedColumn
from rich.progress import Progress as RichProgress

from dds.primitives.text import printable

if TYPE_CHECKING:
    from dds.client.results import Progress


WAITING: Final = "waiting"  # not a phase: it is printed above the bars
_shown: Final[list[RichProgress]] = []


@contextmanager
def out_of_the_way() -> Iterator[None]:
    """Suspend the bar, which would erase a prompt."""
    for bar in _shown:
        bar.stop()
    yield
    for bar in _shown:
        print(end="\n" * len(bar.tasks[1:]), file=sys.stderr)  # it begins by erasing as many lines as it had
        bar.start()


class ProgressBar:
    """Use as a context manager; the bar is erased on exit."""

    def __init__(self) -> None:
        self._bar = RichProgress(
            TextColumn("{task.description:<12}", markup=False),
            BarColumn(),
            DownloadColumn(binary_units=True),
            TransferSpeedColumn(),
            TimeElapsedColumn(),
            console=Console(stderr=True),
            transient=True,
        )
        self._tasks: dict[str, TaskID] = {}
        self._waiting = ""

    def __enter__(self) -> ProgressBar:
        self._bar.start()
        _shown.append(self._bar)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        _shown.remove(self._bar)
        self._bar.stop()

    def show(self, progress: Progress) -> None:
        if progress.phase == WAITING:
            if progress.detail and progress.detail != self._waiting:
                self._bar.console.print(printable(progress.detail), markup=False, highlight=False)
            self._waiting = progress.detail
            return
        task = self._tasks.get(progress.phase)
        if task is None:
            task = self._bar.add_task(printable(progress.phase), total=progress.total_bytes)
            self._tasks[progress.phase] = task
        self._bar.update(task, completed=progress.done_bytes, total=progress.total_bytes)
