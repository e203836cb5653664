"""Decides what the replicas of an append log prove: which vote, where the log ends, and which batches belong to it. No I/O.

Of an anchor's k + m holders, m + 1 acknowledge a write and k answer a survey, so every survey overlaps every write. A writer
fences k holders before it writes, and continues from the highest tail that they report, as a Raft leader does.
tests/unit/protocol/test_log_model.py runs these rules against random histories. Source: docs/spec/log.md.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from dds.primitives.ids import NodeID
from dds.protocol.group import FIRST, Group, has_caught_up
from dds.wire.log import BatchID, Fence, Header, Mark, Point, Verified
from dds.wire.standing import Standing

RANDOM_BITS: Final = 20  # the low bits of an epoch; they distinguish writers that start in the same millisecond
RENEWALS_MAX: Final = 256  # this many epochs just above a writer's own count as its renewals
POSITIONS_PER_MS: Final = 1000  # more than any writer appends
NO_FENCE: Final = Verified(Fence(0), b"")
NO_MARK: Final = Verified(Mark(0, 0, 0, Point(), Point(), b""), b"")


class Marks(NamedTuple):
    """The newest mark and the furthest truncation. They can differ: a later writer may have missed a truncation."""

    newest: Verified[Mark] = NO_MARK
    truncation: Verified[Mark] = NO_MARK

    def merge(self, others: Iterable[Verified[Mark]]) -> Marks:
        marks = [*self, *others]
        return Marks(
            max(marks, key=lambda each: (each.value.epoch, each.value.end.position, each.value.serial)),
            max(marks, key=lambda each: (each.value.start.position, each.value.epoch, each.value.serial)),
        )

    @property
    def start(self) -> Point:
        return self.truncation.value.start

    @property
    def raw(self) -> tuple[bytes, ...]:
        return tuple(dict.fromkeys(each.raw for each in self if each.raw))


class Replica(NamedTuple):
    """One holder's report."""

    fence: Verified[Fence] = NO_FENCE
    marks: Marks = Marks()
    tail: Header | None = None  # of its batch with the highest id
    listing: frozenset[BatchID] = frozenset()  # unverified
    joined: bytes = FIRST
    standing: Standing = Standing(is_sure=True)
    sealed: int = 0  # it refuses writes of this epoch or a lower one
    variants: Mapping[BatchID, bytes] = {}  # of the listed batches; see `outvoted`
    is_behind: bool = False  # it refused the write because the writer is behind


class Progress(NamedTuple):
    """The writer's view of the log during a write."""

    epoch: int
    end: int | None  # the position after its acknowledged batches; None: not stated
    header: Header | None = None  # of the batch being written
    mark: Mark | None = None  # its newest mark


class Tail(NamedTuple):
    """Where the log ends."""

    parent: int  # the epoch of the last batch
    end: Point
    header: Header | None = None  # of the last batch, unless a mark vouches for it


def next_epoch(highest: int, now_ms: int, random: int) -> int:
    """The highest random bit stays clear, to leave space for the epoch's renewals."""
    return max((highest >> RANDOM_BITS) + 1, now_ms) << RANDOM_BITS | random % (1 << RANDOM_BITS - 1)


def renewed_epoch(epoch: int) -> int:
    """No epoch lies between the two, and every later writer's is higher, so a renewal never displaces another writer."""
    return epoch + 1


def is_renewal(epoch: int, of: int) -> bool:
    return 0 < epoch - of <= RENEWALS_MAX


def first_position(epoch: int) -> int:
    """The start of a new log. The clock puts it above any remains of an expired log with the same key."""
    return (epoch >> RANDOM_BITS) * POSITIONS_PER_MS


def survey_quorum(width: int, copies: int) -> int:
    """10 of 16 for 7 copies."""
    return width - copies + 1


def votes(group: Group, answers: Mapping[NodeID, Replica]) -> int:
    """The number of shares whose holder answered and is authoritative about the tail."""
    return group.votes(answers)


def copies_on(group: Group, answers: Mapping[NodeID, Replica]) -> int:
    """The number of copies that these holders make of a new write. Holders in doubt count too."""
    return len({share for share, _ in group.voters(answers)})


def may_join(
    group: Group, copies: int, former_copies: int, answers: Mapping[NodeID, Replica], *, is_overdue: bool = False
) -> bool:
    """Whether a holder has caught up once it has copied everything that these nodes list; see `has_caught_up`."""
    quorums = survey_quorum(group.width, copies), survey_quorum(group.former_width, former_copies)
    return has_caught_up(group, *quorums, answers, is_overdue=is_overdue)


def is_behind(writer: Progress, tail: Header | None, newest: Mark) -> bool:
    """Whether a holder's last batch or newest mark is one that the writer has signed and does not remember."""
    if writer.end is not None:
        reached = [(newest.epoch, newest.end.position)]
        reached += [(tail.epoch, tail.end.position)] if tail is not None and tail != writer.header else []
        if max(reached) > (writer.epoch, writer.end):
            return True
    mark = writer.mark
    if mark is None or newest.epoch < writer.epoch or newest == mark:
        return False
    return (mark.epoch, mark.serial) <= (newest.epoch, newest.serial)


def outvoted(answers: Mapping[NodeID, Replica]) -> dict[NodeID, set[BatchID]]:
    """Each holder's batches that lose to a different batch with the same id: by majority, then by the longer log.

    A writer that was reverted to a snapshot signs a second batch with the same id. A holder that missed the first accepts it
    before the others refuse it.
    """
    first: dict[BatchID, bytes] = {}
    disputed = {at for each in answers.values() for at, kind in each.variants.items() if first.setdefault(at, kind) != kind}
    found = defaultdict[NodeID, set[BatchID]](set)
    for at in disputed:
        holders = {node: each for node, each in answers.items() if at in each.variants}
        counts = Counter(each.variants[at] for each in holders.values())
        best = max(holders.values(), key=lambda each: (counts[each.variants[at]], max(each.variants), each.variants[at]))
        for node in (node for node, each in holders.items() if each.variants[at] != best.variants[at]):
            found[node].add(at)
    return dict(found)


def highest_fence(fences: Iterable[Verified[Fence]]) -> Verified[Fence]:
    return max(fences, key=lambda each: each.value.epoch, default=NO_FENCE)


def marks_of(replicas: Iterable[Replica]) -> Marks:
    return Marks().merge(mark for each in replicas for mark in each.marks)


def tail_of(replicas: Iterable[Replica]) -> Tail:
    """The end of the log. With a survey quorum, every acknowledged record lies before it."""
    replicas = list(replicas)
    mark = marks_of(replicas).newest.value
    tails = Counter(each.tail for each in replicas if each.tail)
    header = max(tails, key=lambda each: (each.id, tails[each], each.digest), default=None)
    if header is None or (header.epoch, header.end.position) <= (mark.epoch, mark.end.position):
        return Tail(mark.parent, mark.end)
    return Tail(header.epoch, header.end, header)


def chain(headers: Iterable[Header], tail: Tail, start: Point) -> list[Header] | None:
    """The batches from the one that contains `start` to the tail, without abandoned branches; None if one is missing."""
    found, gaps = partial_chain(headers, tail, start)
    return None if gaps else found


def partial_chain(headers: Iterable[Header], tail: Tail, start: Point) -> tuple[list[Header], list[range]]:
    """Like `chain`, but also returns the missing positions.

    Below a gap, the chain continues with the latest batch that fits, which may never have been acknowledged.
    """
    by_end = {(each.epoch, each.end.position): each for each in headers}
    found, gaps, epoch, position = [], [], tail.parent, tail.end.position
    while position > start.position:
        if (header := by_end.get((epoch, position))) is None:
            before = [at for at in by_end if at[0] <= epoch and start.position < at[1] < position]
            epoch, reached = max(before, default=(0, start.position))
            gaps.append(range(reached, position))
            position = reached
        else:
            found.append(header)
            epoch, position = header.parent, header.begin.position
    return found[::-1], gaps[::-1]
