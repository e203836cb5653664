"""What happened in a run, and the first violation."""

from __future__ import annotations

import logging
import traceback
from collections import Counter
from collections.abc import Callable
from typing import Final

TRACEBACK_FRAMES: Final = 6


class Violation(Exception):
    """The product did not keep a promise."""


class History(logging.Handler):
    """Also receives the product's log, where any exception is a bug. Records of level `detail` are kept too."""

    def __init__(self, now_s: Callable[[], float], who: Callable[[], str], detail: int) -> None:
        super().__init__()
        self.lines: list[str] = []
        self.counts = Counter[str]()
        self.payers: dict[bytes, str] = {}  # who last paid for each segment, and when
        self.released: set[bytes] = set()  # the segments that a payer has ever given up
        self.violation = ""
        self.on_violation: Callable[[], object] = lambda: None
        self._now_s, self._who, self._detail = now_s, who, detail

    def note(self, text: str) -> None:
        self.lines.append(f"{self.time()}  {text}")

    def time(self) -> str:
        minutes, seconds = divmod(self._now_s(), 60)
        hours, minutes = divmod(int(minutes), 60)
        return f"day {hours // 24} {hours % 24:02}:{minutes:02}:{seconds:06.3f}"

    def fail(self, what: str, error: BaseException | None = None) -> None:
        if isinstance(error, Violation):
            what, error = str(error), None
        if error is not None:
            what += f": {error!r}"
            self.note("".join(traceback.format_exception(error, limit=-TRACEBACK_FRAMES)).rstrip())
        self.violation = self.violation or what
        self.on_violation()

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info and record.exc_info[1] and record.levelno >= logging.ERROR:
            self.fail(f"{self._who()}: {record.getMessage()}", record.exc_info[1])
        elif record.levelno >= self._detail:
            self.note(f"    {self._who()}: {record.getMessage()} {getattr(record, 'fields', '')}")
