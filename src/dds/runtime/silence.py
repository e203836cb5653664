"""Remembers that the ledger is silent, so that a user does not wait through all timeouts for each request.

A command opens several clients, which share one record. Source: docs/spec/ledger.md, "Several hosts".
"""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

REMEMBERED_MS: Final = 60_000


@dataclass(slots=True)
class Silence:
    is_reported: bool = False
    failed_ms: int | None = None  # when a request last failed because no host answered in any round

    def is_recent(self, now_ms: int) -> bool:
        return self.failed_ms is not None and 0 <= now_ms - self.failed_ms < REMEMBERED_MS

    def end(self) -> None:
        self.is_reported = False
        self.failed_ms = None


command_silence: Final[ContextVar[Silence]] = ContextVar("ledger_silence")
