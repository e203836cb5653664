"""The operator's decision after a large data loss: one word in a file that the command line writes and the node reads."""

from __future__ import annotations

from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import Final

from dds.storage.disk.fileops import write_atomic

NAME: Final = "lost"


class LossDecision(Enum):
    """`REBUILD`: the node rebuilds its missing shares from other nodes. `REPORT`: it reports them lost, for others to take."""

    REBUILD = "rebuild"
    REPORT = "report"


def read_loss_decision(root: Path) -> LossDecision | None:
    """Return None if no decision was recorded, or it cannot be parsed."""
    with suppress(OSError, ValueError):
        return LossDecision((root / NAME).read_text().strip())
    return None


def write_loss_decision(root: Path, word: LossDecision) -> None:
    """
    Raises:
        ConfigError: it cannot be written.
    """
    write_atomic(root / NAME, f"{word.value}\n".encode())


def forget_lost_word(root: Path) -> None:
    with suppress(OSError):
        (root / NAME).unlink(missing_ok=True)
