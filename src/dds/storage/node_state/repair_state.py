"""The repair queue and recent results of a node or a home's daemon, saved for `dds repair status` and across restarts.

One small file, replaced atomically. It is informational: after a restart the repairer checks the network again.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from dds.primitives.errors import ConfigError, FormatError
from dds.protocol.repair.queue import RepairQueue
from dds.storage.disk.fileops import write_atomic
from dds.wire.codec import Message, decode, encode

FILE_VERSION: Final = 1
FILE_BYTES_MAX: Final = 256 << 10
ROWS_MAX: Final = 64  # of each kind
PROBLEM_CHARS_MAX: Final = 300


class Waiting(Message, frozen=True):
    """A queued segment. `not_before_ms` is its retry time after a failure, or 0."""

    segment_id: bytes
    urgency: str
    since_ms: int
    not_before_ms: int
    problem: str


class Outcome(Message, frozen=True):
    """The result of one repair. `problem` says why the segment is still degraded."""

    segment_id: bytes
    at_ms: int
    made: int  # fragments
    read_bytes: int
    written_bytes: int
    took_ms: int
    problem: str


class RepairNotes(Message, frozen=True):
    """`waiting` is the head of the queue. `outcomes` are newest first."""

    version: int
    at_ms: int
    health: dict[str, int]  # segment counts by health
    queued: int
    waiting: tuple[Waiting, ...]
    outcomes: tuple[Outcome, ...]


def load_repair_notes(path: Path) -> RepairNotes | None:
    """Return None if the file is missing or cannot be parsed."""
    try:
        found = decode(path.read_bytes(), RepairNotes, max_bytes=FILE_BYTES_MAX)
    except OSError, FormatError:
        return None
    return found if found.version == FILE_VERSION else None


class RepairRecorder:
    """The repairer's running record of its queue and results."""

    def __init__(self, path: Path) -> None:
        before = load_repair_notes(path)
        self._path = path
        self._outcomes: list[Outcome] = [] if before is None else list(before.outcomes)
        self._health: dict[str, int] = {}
        self._latest: RepairNotes | None = None
        self._written: RepairNotes | None = None
        self._writing = threading.Lock()

    @property
    def outcomes(self) -> Sequence[Outcome]:
        """The recent results, newest first."""
        return self._outcomes

    def count(self, health: dict[str, int]) -> None:
        """Set the current segment counts by health."""
        self._health = health

    def add(self, outcome: Outcome) -> None:
        outcome = replace(outcome, problem=outcome.problem[:PROBLEM_CHARS_MAX])
        self._outcomes = [outcome, *self._outcomes][:ROWS_MAX]

    def save(self, queue: RepairQueue, now_ms: int) -> None:
        self.note(queue, now_ms)
        self.write()

    def note(self, queue: RepairQueue, now_ms: int) -> None:
        """Take the snapshot for the next `write`. Call from the thread that changes the queue."""
        waiting = tuple(
            Waiting(each.segment_id, each.urgency.text, each.since_ms, each.not_before_ms, each.problem[:PROBLEM_CHARS_MAX])
            for each in queue.head(ROWS_MAX)
        )
        self._latest = RepairNotes(FILE_VERSION, now_ms, self._health, len(queue.entries), waiting, tuple(self._outcomes))

    def write(self) -> None:
        """Save the snapshot, from any thread. A disk error loses only the snapshot, and does not fail the repair."""
        with self._writing, suppress(ConfigError):
            if (notes := self._latest) is not None and notes is not self._written:
                write_atomic(self._path, encode(notes))
                self._written = notes
