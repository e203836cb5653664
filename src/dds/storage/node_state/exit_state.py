"""The state of a graceful exit: a request file that the command line creates and removes, and progress that the node writes.

The ledger and the successors are the authority on progress. The node itself uses only `term_epochs`, its previous maximum term;
without it, a node that cancels its exit offers terms of one year.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from dds.primitives.errors import ConfigError, FormatError
from dds.storage.disk.fileops import write_atomic
from dds.wire.codec import Message, decode, encode

WISH_NAME: Final = "leaving"
NOTES_NAME: Final = "leaving-notes"
NOTES_VERSION: Final = 1
NOTES_BYTES_MAX: Final = 64 << 10
REASONS_MAX: Final = 16


class ExitProgress(Message, frozen=True):
    """The progress of a graceful exit at `at_ms`. `left` and `left_bytes` count the shares still assigned to this node."""

    version: int
    at_ms: int
    began_ms: int
    term_epochs: int = 0  # its maximum term before it withdrew its offer
    left: int = 0
    left_bytes: int = 0
    handed: int = 0
    handed_bytes: int = 0
    waiting: dict[str, int] = msgspec.field(default_factory=dict)  # shares without a successor, by reason
    empty_epoch: int = -1  # when it became empty; -1 if it still holds shares
    problem: str = ""  # why the exit is stalled


class ExitFiles:
    """The graceful-exit files of one node."""

    def __init__(self, root: Path) -> None:
        self._wish, self._notes = root / WISH_NAME, root / NOTES_NAME

    def is_wished(self) -> bool:
        return self._wish.exists()

    def wish(self) -> None:
        """Request a graceful exit. The request survives restarts of the node and of the requester.

        Raises:
            ConfigError: it cannot be written.
        """
        if not self.is_wished():
            write_atomic(self._wish, b"this node is leaving; to have it stay: dds node leave --cancel\n")

    def cancel(self) -> bool:
        """Withdraw the request, and return whether there was one."""
        try:
            self._wish.unlink()
        except FileNotFoundError:
            return False
        except OSError as error:
            raise ConfigError(f"cannot remove {self._wish}: {error.strerror}") from None
        return True

    def notes(self) -> ExitProgress | None:
        """Return None if the file is missing or cannot be parsed."""
        try:
            found = decode(self._notes.read_bytes(), ExitProgress, max_bytes=NOTES_BYTES_MAX)
        except OSError, FormatError:
            return None
        return found if found.version == NOTES_VERSION else None

    def note(self, notes: ExitProgress) -> None:
        """
        Raises:
            ConfigError: it cannot be written.
        """
        write_atomic(self._notes, encode(notes))

    def forget(self) -> None:
        with suppress(OSError):
            self._notes.unlink(missing_ok=True)
