"""Repair results: plain data for the command line and for programs."""

from __future__ import annotations

from dataclasses import dataclass, field

from dds.primitives.cid import CID
from dds.primitives.ids import NodeID, SegmentID


@dataclass(frozen=True, slots=True)
class RepairedContent:
    """One content. `live`, `needed`, `fragments`: of its segment that is worst off now; None: it is not known."""

    content: CID
    name: str
    state: str  # "whole", "repaired", "waiting" (it can be read, and is not whole yet), "hopeless", "unknown"
    segments: int
    made: int  # fragments that were made anew
    live: int | None
    needed: int | None
    fragments: int | None
    problem: str | None = None  # why it is not whole
    hint: str | None = None


@dataclass(frozen=True, slots=True)
class ExplainedSegment:
    """`live`, `needed`, `fragments`: as of a RepairedContent. `repairer`: whose turn it is, where the ledger pays."""

    segment: SegmentID
    health: str  # "whole", "waiting", "due", "urgent", "at-once", "hopeless", "unknown"
    live: int | None
    needed: int | None
    fragments: int | None
    why: str
    repairer: NodeID | None = None
    until_ms: int | None = None  # then it is the next holder's turn


@dataclass(frozen=True, slots=True)
class NewHolder:
    """A node that took fragments in a repair."""

    node: NodeID
    written_bytes: int


@dataclass(frozen=True, slots=True)
class RepairResult:
    """Over all contents; what several of them share counts once."""

    contents: list[RepairedContent]
    segments: int  # looked at
    mended: int  # that got fragments
    hopeless: int
    made: int  # fragments
    read_bytes: int
    written_bytes: int
    seconds: float
    new_holders: list[NewHolder] = field(default_factory=list)
