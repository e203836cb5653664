"""Repair results: plain data for the command line and for programs."""

from __future__ import annotations

from dataclasses import dataclass, field

from dds.primitives.cid import CID
from dds.primitives.ids import NodeID, SegmentID


@dataclass(frozen=True, slots=True)
class RepairedContent:
    """The result for one object. `live`, `needed` and `fragments` describe its weakest segment, and are None if unknown."""

    content: CID
    name: str
    state: str  # "whole", "repaired", "waiting" (readable but still degraded), "hopeless", "unknown"
    segments: int
    made: int  # fragments rebuilt
    live: int | None
    needed: int | None
    fragments: int | None
    problem: str | None = None  # why it is still degraded
    hint: str | None = None


@dataclass(frozen=True, slots=True)
class ExplainedSegment:
    """`live`, `needed`, `fragments`: as in RepairedContent. `repairer`: the scheduled repairer, on a paid network."""

    segment: SegmentID
    health: str  # "whole", "waiting", "due", "urgent", "at-once", "hopeless", "unknown"
    live: int | None
    needed: int | None
    fragments: int | None
    why: str
    repairer: NodeID | None = None
    until_ms: int | None = None  # when the next holder's turn begins
    repairer_name: str | None = None


@dataclass(frozen=True, slots=True)
class NewHolder:
    """A node that received fragments in a repair."""

    node: NodeID
    written_bytes: int


@dataclass(frozen=True, slots=True)
class RepairResult:
    """The totals for all objects. Shared segments count once."""

    contents: list[RepairedContent]
    segments: int  # segments checked
    mended: int  # segments that received fragments
    hopeless: int
    made: int  # fragments
    read_bytes: int
    written_bytes: int
    seconds: float
    new_holders: list[NewHolder] = field(default_factory=list)
