"""Graceful exit: while an exit is requested, the node hands its shares to other nodes until none are left.

While the request exists (storage/node_state/exit_state.py), `go_on` makes one pass after another over the remaining shares. If
it is withdrawn, `stay` restores normal operation. paid.py hands the shares over. This
module schedules the passes and records progress for the operator.

Source: docs/spec/repair.md, "Graceful exit".
"""

from __future__ import annotations

import asyncio
import logging
from abc import abstractmethod
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

from msgspec.structs import replace

from dds.node.part import Part
from dds.primitives.errors import ConfigError, DDSError
from dds.runtime.logs import event
from dds.runtime.workers import NOW, Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.node_state.exit_state import NOTES_VERSION, REASONS_MAX, ExitFiles, ExitProgress

SEGMENTS_AT_ONCE: Final = 16  # per batch
LOOK_S: Final = 1.0  # between checks of the exit request, while there is one
FAILED_S: Final = 10.0  # before retrying after an error

_log: Final = logging.getLogger("dds.leave")


class GracefulExit(Part):
    def __init__(self, files: ExitFiles) -> None:
        self.files = files
        self.notes: ExitProgress | None = None
        self._retry_at_s = 0.0

    @abstractmethod
    async def go_on(self) -> float:
        """Make one pass over the remaining shares. Returns the seconds until the next pass.

        Raises:
            DDSError: the pass failed.
        """

    @abstractmethod
    async def stay(self) -> None:
        """Accept new shares again. Raises as `go_on` does."""

    def health(self) -> Mapping[str, object]:
        """Empty unless the node is exiting."""
        notes = self.notes
        return {} if notes is None else {"leaving": {"left": notes.left, "waiting": sum(notes.waiting.values())}}

    def jobs(self) -> Mapping[str, Worker]:
        return {"leave": self.run}

    @cached_property
    def run(self) -> Worker:
        return Worker(self._poll, Wait(LOOK_S), first=NOW)

    async def _poll(self) -> Wait | None:
        now = asyncio.get_running_loop().time
        if not self.files.is_wished():
            self._retry_at_s = now()
            if self.files.notes() is not None:
                await self.stay()
                self.files.forget()
                self.notes = None
                event(_log, logging.INFO, "staying after all: what is new is taken again")
            return Wait(until=self.files.is_wished)
        if now() >= self._retry_at_s:
            self._retry_at_s = now() + await self._try_pass()
        return None

    async def _try_pass(self) -> float:
        """Returns the seconds until the next pass."""
        try:
            return await self.go_on()
        except DDSError as error:
            event(_log, logging.WARNING, "leaving does not go on", error=error)
            self.note(problem=error.message)
            return FAILED_S

    def note(self, **changes: Any) -> ExitProgress:
        """Update the progress report. A disk error loses the report but does not stop the exit."""
        now_ms = wall_clock_ms()
        notes = self.notes or self.files.notes() or ExitProgress(NOTES_VERSION, now_ms, now_ms)
        self.notes = replace(notes, at_ms=now_ms, **changes)
        with suppress(ConfigError):
            self.files.note(self.notes)
        return self.notes

    def count(self, handed: int, size: int, left: int, left_bytes: int, waiting: Counter[str]) -> None:
        """Record how many shares a batch handed over, and how many are left."""
        before = self.notes or self.note()
        self.note(
            left=left,
            left_bytes=left_bytes,
            handed=before.handed + handed,
            handed_bytes=before.handed_bytes + size,
            waiting=dict(waiting.most_common(REASONS_MAX)),
        )

    def emptied(self, epoch: int) -> None:
        """Record that no shares are left as of this epoch."""
        notes = self.note(left=0, left_bytes=0, waiting={}, problem="")
        if notes.empty_epoch < 0:
            self.note(empty_epoch=epoch)
            event(_log, logging.INFO, "everything is handed over", shares=notes.handed)
