"""What a node still serves when its traffic cap stops readers. No I/O. Source: docs/manual/node.md, "Traffic".

The reader alone says that a read is for upkeep, so such reads get a small daily reserve. Each purpose has its own, so that
strangers cannot spend the owners'. An owner's catalog and indexes need none.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from dds.primitives.units import KIB, MIB
from dds.protocol.node_history import DAY_MS

FREE_READS_PERCENT: Final = 50  # of the cap, for all strangers together
RESERVE_PART: Final = 2000  # of the cap, per purpose and day
READER_PART: Final = 4  # of a reserve, per reader
REQUEST_BYTES_MIN: Final = 2 * KIB  # which also bounds the number of readers to remember


class Purpose(Enum):
    OWN_UPKEEP = auto()
    UPKEEP = auto()  # anybody may renew or revive anybody's content
    PROBE = auto()  # witnesses read as strangers


RESERVE_BYTES_MIN: Final = {Purpose.OWN_UPKEEP: 32 * MIB, Purpose.UPKEEP: 4 * MIB, Purpose.PROBE: 0}


def are_free_reads_spent(free_bytes: int, cap_bytes: int) -> bool:
    return 0 < FREE_READS_PERCENT * cap_bytes <= 100 * free_bytes


@dataclass(slots=True)
class Reserves:
    _day: int = -1
    _spent: Counter[tuple[Purpose, bytes | None]] = field(default_factory=Counter)  # by reader; None: by all

    def admits(self, purpose: Purpose, reader: bytes | None, cap_bytes: int, now_ms: int) -> bool:
        """A `reader` of None stands for one that has read nothing today."""
        if now_ms // DAY_MS != self._day:
            self._day = now_ms // DAY_MS
            self._spent.clear()
        reserve_bytes = max(RESERVE_BYTES_MIN[purpose], cap_bytes // RESERVE_PART)
        own_bytes = 0 if reader is None else self._spent[purpose, reader]
        return self._spent[purpose, None] < reserve_bytes and READER_PART * own_bytes < reserve_bytes

    def spend(self, purpose: Purpose, reader: bytes, size_bytes: int) -> None:
        for each in reader, None:
            self._spent[purpose, each] += max(size_bytes, REQUEST_BYTES_MIN)
