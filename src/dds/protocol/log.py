"""Decides what the replicas of an append log prove: who counts, where the log ends, and which batches belong to it. No I/O.

Of an anchor's k + m holders, m + 1 acknowledge a write and k answer a survey, so every survey meets every write. A writer
fences k holders before it writes, and continues from the highest tail that they report, as a Raft leader does.
tests/unit/protocol/test_log_model.py runs these rules against random histories. Source: docs/spec/log.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from dds.primitives.ids import NodeID
from dds.protocol.heads import FIRST, Group
from dds.wire.log import BatchID, Fence, Header, Mark, Point, Verified

RANDOM_BITS: Final = 20  # at the end of an epoch; they tell writers of one millisecond apart
POSITIONS_PER_MS: Final = 1000  # more than any writer appends
NO_FENCE: Final = Verified(Fence(0), b"")
NO_MARK: Final = Verified(Mark(0, 0, 0, Point(), Point(), b""), b"")


class Marks(NamedTuple):
    """The two that are worth keeping. A later writer may not have seen a truncation that some holders carried out."""

    newest: Verified[Mark] = NO_MARK
    truncation: Verified[Mark] = NO_MARK

    def merge(self, others: Iterable[Verified[Mark]]) -> Marks:
        marks = [*self, *others]
        return Marks(
            max(marks, key=lambda each: (each.value.epoch, each.value.serial)),
            max(marks, key=lambda each: (each.value.start.position, each.value.epoch, each.value.serial)),
        )

    @property
    def start(self) -> Point:
        return self.truncation.value.start

    @property
    def raw(self) -> tuple[bytes, ...]:
        return tuple(dict.fromkeys(each.raw for each in self if each.raw))


class Replica(NamedTuple):
    """What one holder reports."""

    fence: Verified[Fence] = NO_FENCE
    marks: Marks = Marks()
    tail: Header | None = None  # of its batch with the highest id
    listing: frozenset[BatchID] = frozenset()  # only its word
    joined: bytes = FIRST


class Tail(NamedTuple):
    """Where the log ends."""

    parent: int  # the epoch of the last batch
    end: Point
    header: Header | None = None  # that batch's, unless a mark vouches for it


def next_epoch(highest: int, now_ms: int, random: int) -> int:
    return max((highest >> RANDOM_BITS) + 1, now_ms) << RANDOM_BITS | random % (1 << RANDOM_BITS)


def first_position(epoch: int) -> int:
    """Of a new log. The clock puts it above whatever holders still have of an expired log with the same key."""
    return (epoch >> RANDOM_BITS) * POSITIONS_PER_MS


def survey_quorum(width: int, copies: int) -> int:
    """10 of 16 for 7 copies."""
    return width - copies + 1


def votes(group: Group, answers: Mapping[NodeID, Replica]) -> int:
    """For how many shares a holder has answered that was there from the beginning, or has caught up."""
    present = (each for each in group.holders if each.node in answers)
    return len({each.share for each in present if each.assignment in (FIRST, answers[each.node].joined)})


def may_join(group: Group, copies: int, former_copies: int, answers: Mapping[NodeID, Replica]) -> bool:
    """Whether a replacement that copies all that these holders list has caught up."""
    nodes, voters = set(group.nodes), votes(group, answers)
    if voters >= survey_quorum(group.width, copies):
        return True
    if group.former_width and len(answers.keys() - nodes) >= survey_quorum(group.former_width, former_copies):
        return True
    return voters > 0 and len(nodes & answers.keys()) == group.width  # nothing more can ever be learned


def marks_of(replicas: Iterable[Replica]) -> Marks:
    return Marks().merge(mark for each in replicas for mark in each.marks)


def tail_of(replicas: Iterable[Replica]) -> Tail:
    """With a survey quorum, every acknowledged record lies before it."""
    replicas = list(replicas)
    mark = marks_of(replicas).newest.value
    header = max((each.tail for each in replicas if each.tail), key=lambda each: each.id, default=None)
    if header is None or (header.epoch, header.end.position) <= (mark.epoch, mark.end.position):
        return Tail(mark.parent, mark.end)
    return Tail(header.epoch, header.end, header)


def chain(headers: Iterable[Header], tail: Tail, start: Point) -> list[Header] | None:
    """The batches from the one that contains `start` to the tail, without those of abandoned branches. None: one is missing."""
    by_end = {(each.epoch, each.end.position): each for each in headers}
    found, epoch, position = [], tail.parent, tail.end.position
    while position > start.position:
        if (header := by_end.get((epoch, position))) is None:
            return None
        found.append(header)
        epoch, position = header.parent, header.begin.position
    return found[::-1]
