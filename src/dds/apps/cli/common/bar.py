"""A progress bar on standard error, one line per phase."""

from __future__ import annotations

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
_shown: Final[list[ProgressBar]] = []


@contextmanager
def out_of_the_way() -> Iterator[None]:
    """Erase the bar, which would erase a prompt. It returns with the first progress after the answer, so not after a no."""
    for bar in _shown:
        bar.is_paused = True
        bar.erase()
    try:
        yield
    finally:
        for bar in _shown:
            bar.is_paused = False


class ProgressBar:
    """Use as a context manager; the bar is erased on exit."""

    def __init__(self) -> None:
        self.is_paused = False
        self._bar: RichProgress | None = None
        self._tasks: dict[str, TaskID] = {}
        self._waiting = ""

    def __enter__(self) -> ProgressBar:
        self._drawn()
        _shown.append(self)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        _shown.remove(self)
        self.erase()

    def _drawn(self) -> RichProgress:
        """A stopped bar is not started again: it would begin by erasing as many lines as it had."""
        if self._bar is None:
            self._bar = RichProgress(
                TextColumn("{task.description:<12}", markup=False),
                BarColumn(),
                DownloadColumn(binary_units=True),
                TransferSpeedColumn(),
                TimeElapsedColumn(),
                console=Console(stderr=True),
                transient=True,
            )
            self._bar.start()
        return self._bar

    def erase(self) -> None:
        if self._bar is not None:
            self._bar.stop()
        self._bar = None
        self._tasks = {}

    def show(self, progress: Progress) -> None:
        if self.is_paused:
            return
        bar = self._drawn()
        if progress.phase == WAITING:
            if progress.detail and progress.detail != self._waiting:
                bar.console.print(printable(progress.detail), markup=False, highlight=False)
            self._waiting = progress.detail
            return
        task = self._tasks.get(progress.phase)
        if task is None:
            task = bar.add_task(printable(progress.phase), total=progress.total_bytes)
            self._tasks[progress.phase] = task
        bar.update(task, completed=progress.done_bytes, total=progress.total_bytes)
