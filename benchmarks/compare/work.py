"""The work that every system gets: its sizes, counts and names."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

NODES: Final = 20
NEEDED, TOTAL = 10, 16  # fragments
NODES_OUT: Final = TOTAL - NEEDED
AT_ONCE: Final = 8

SIZES_BYTES: Final = {"2KiB": 2048, "1MB": 10**6, "100MB": 10**8, "1GB": 10**9}
REPEATS: Final = {"2KiB": 5, "1MB": 3, "100MB": 1, "1GB": 1}
POST_BYTES: Final = SIZES_BYTES["2KiB"]
FIRST_BYTE_REPEATS: Final = 5

# Each stage has a new network, so that the idle one holds one content and repairs nothing. Lost nodes do not come back.
STAGES: Final = (("2KiB", "1MB", "100MB", "first-byte", "session", "files", "hung", "lost"), ("1GB", "idle", "idle-hour"))
CASES: Final = tuple(case for stage in STAGES for case in stage)

FIRST_BYTE: Final = "first byte"
IDLE, IDLE_HOUR = "idle", "idle, epochs of an hour"


@dataclass(frozen=True, slots=True)
class Amounts:
    files: int = 1000
    posts: int = 128  # of each measurement in a session
    outage_size: str = "100MB"
    idle_size: str = "1GB"


QUICK: Final = Amounts(files=20, posts=AT_ONCE, outage_size="1MB", idle_size="1MB")


def in_session(verb: str, at_once: int) -> str:
    return f"session: {verb}, {at_once} at a time"
