"""The workloads that every system gets: their sizes, counts and names."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

NODES: Final = 20
MANY_NODES: Final = 40  # too many to ask them all: readers use the DHT
NEEDED, TOTAL = 10, 16  # fragments
NODES_OUT: Final = TOTAL - NEEDED
AT_ONCE: Final = 8

SIZES_BYTES: Final = {"2KiB": 2048, "1MB": 10**6, "100MB": 10**8, "500MB": 5 * 10**8, "1GB": 10**9, "10GB": 10**10}
REPEATS: Final = {"2KiB": 5, "1MB": 3, "100MB": 1, "500MB": 3, "1GB": 1, "10GB": 1}
ROUNDS: Final = {"500MB": 3, "1GB": 3}  # alternating, each on a new network: a machine's speed drifts by the minute
POST_BYTES: Final = SIZES_BYTES["2KiB"]
FIRST_BYTE_REPEATS: Final = 5

# Each stage has a new network, so that the idle one holds one object and repairs nothing. Lost nodes do not return.
STAGES: Final = (
    ("2KiB", "1MB", "100MB", "first-byte", "session", "files", "hung", "lost"),
    ("500MB",),
    ("1GB", "idle", "idle-hour"),
    ("10GB",),
)
CASES: Final = tuple(case for stage in STAGES for case in stage)
USUAL_CASES: Final = tuple(case for case in CASES if case != "10GB")
QUICK_CASES: Final = tuple(case for case in CASES if SIZES_BYTES.get(case, 0) <= SIZES_BYTES["1MB"])

FIRST_BYTE: Final = "first byte"
IDLE, IDLE_HOUR = "idle", "idle, epochs of an hour"


@dataclass(frozen=True, slots=True)
class Amounts:
    repeats: int | None = None  # for every size, instead of REPEATS
    rounds: int | None = None  # overrides the numbers in ROUNDS
    files: int = 1000
    posts: int = 128  # per measurement in a session
    outage_size: str = "100MB"
    idle_size: str = "1GB"

    def rounds_of(self, case: str) -> int:
        return (self.rounds or ROUNDS[case]) if case in ROUNDS else 1


QUICK: Final = Amounts(files=20, posts=AT_ONCE, outage_size="1MB", idle_size="1MB")


def in_session(verb: str, at_once: int) -> str:
    return f"session: {verb}, {at_once} at a time"
