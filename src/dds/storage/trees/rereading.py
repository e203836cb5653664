"""When a backup reads a file again although its size, inode and times are the same.

A write through a memory map may leave the times alone. That is likeliest just after a change, while the writer is still at
work; but it can happen at any time, as can damage on the disk. Source: docs/spec/deduplication.md, "Unchanged files".
"""

from __future__ import annotations

import os
import zlib
from typing import Final

from dds.content.hamt import name_hash

DAY_MS: Final = 86_400_000
ROTATION_DAYS: Final = 30
ROTATION_MS: Final = ROTATION_DAYS * DAY_MS
WRITEBACK_MS: Final = 600_000  # by then the system has saved a changed page, so that the next write to it shows


def next_reading_ms(path: bytes, changed_ms: int, backup_ms: int, *, is_confirmed: bool) -> int:
    """The time from which a backup reads the file again. `is_confirmed`: an earlier run has read the same bytes."""
    if not is_confirmed:
        return backup_ms + 1
    directory, name = os.path.split(path)
    day = (zlib.crc32(os.path.basename(directory)) + name_hash(name)[0]) % ROTATION_DAYS  # one for a shard's run of files
    turn_ms = backup_ms + 1 + (day * DAY_MS - backup_ms - 1) % ROTATION_MS
    saved_ms = changed_ms + WRITEBACK_MS
    return min(turn_ms, saved_ms) if backup_ms < saved_ms else turn_ms


def is_due(due_ms: int, backup_ms: int) -> bool:
    """A time beyond the rotation comes from a clock that was ahead."""
    return not backup_ms < due_ms <= backup_ms + ROTATION_MS
