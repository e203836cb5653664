"""Decides what the replicas of a head store, and what their answers prove to a writer, a reader or a new holder. No I/O.

A head is a single-value Paxos register (Rystsov, CASPaxos, 2018) whose ballot is the IPNS sequence. Its acceptors are the
holders of one segment, as named by the ledger. A writer checks each round against the holders *after* that round, and group.py
decides which of them vote. tests/unit/protocol/test_heads_model.py checks these rules exhaustively.

Source: docs/spec/heads.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from dds.primitives.ids import NodeID
from dds.protocol.group import FIRST, Group, has_caught_up
from dds.wire.heads import NOTHING, Numbered
from dds.wire.standing import Standing

RANDOM_BITS: Final = 20  # the low bits of a sequence; with the seconds above them, it is still exact in JSON


class Replica(NamedTuple):
    """One holder's state of a head."""

    promise: Numbered = NOTHING
    record: Numbered = NOTHING
    joined: bytes = FIRST  # the latest assignment for which it has caught up
    standing: Standing = Standing(is_sure=True)  # set only in answers

    def merge(self, promise: Numbered, record: Numbered, *, is_proposal: bool = False) -> Replica:
        """A copy of a record below the promise is kept too, but does not count as accepted. A writer's proposal is not kept:
        readers would see it until the other writer, who has not, replaces it.
        """
        if is_proposal and record.sequence < self.promise.sequence:
            return self
        newer = promise if promise.sequence > self.promise.sequence else self.promise
        return Replica(newer, max(self.record, record), self.joined, self.standing)

    @property
    def sequence(self) -> int:
        return max(self.promise.sequence, self.record.sequence)


EMPTY: Final = Replica()
Answers = Mapping[NodeID, Replica]  # from nodes that hold a share of the anchor


class Outcome(Enum):
    WON = auto()
    OUTBID = auto()  # another writer has a higher sequence: try again above it
    TOO_FEW = auto()  # holders are unreachable, or have not caught up


def write_quorum(width: int) -> int:
    """10 of 16; always a majority."""
    return max(-(-5 * width // 8), width // 2 + 1)


def read_quorum(width: int) -> int:
    """7 of 16: it overlaps every write quorum."""
    return width - write_quorum(width) + 1


def next_sequence(highest: int, now_ms: int, random: int) -> int:
    """A sequence above `highest`. The clock puts a head that expired and was recreated above any that readers remember."""
    return max((highest >> RANDOM_BITS) + 1, now_ms // 1000) << RANDOM_BITS | random % (1 << RANDOM_BITS)


def merged(replicas: Iterable[Replica], into: Replica = EMPTY) -> Replica:
    for each in replicas:
        into = into.merge(each.promise, each.record)
    return into


def prepared(group: Group, answers: Answers, promise: Numbered) -> Outcome:
    """Evaluate the first round. If it is won, the newest record among the answers includes every acknowledged update."""
    if any(each.record.sequence >= promise.sequence for each in answers.values()):
        return Outcome.OUTBID
    return _outcome(group, answers, lambda replica: replica.promise == promise)


def accepted(group: Group, answers: Answers, record: Numbered) -> Outcome:
    """Evaluate the second round. If it is won, the update is acknowledged."""
    return _outcome(group, answers, lambda replica: replica.record == record and replica.promise.sequence <= record.sequence)


def _outcome(group: Group, answers: Answers, is_yes: Callable[[Replica], bool]) -> Outcome:
    needed = write_quorum(group.width)
    if group.votes(answers, is_yes) >= needed:
        return Outcome.WON
    return Outcome.OUTBID if group.votes(answers) >= needed else Outcome.TOO_FEW


def is_read(group: Group, answers: Answers) -> bool:
    """Whether the answers suffice to take their newest record, or the absence of one, as the head's value."""
    with_record = group.votes(answers, lambda replica: replica.record != NOTHING)
    return with_record >= read_quorum(group.width) or group.votes(answers) >= write_quorum(group.width)


def may_join(group: Group, answers: Answers, *, is_overdue: bool = False) -> bool:
    """Whether a holder that merges these answers has caught up; see `has_caught_up`."""
    return has_caught_up(group, read_quorum(group.width), read_quorum(group.former_width), answers, is_overdue=is_overdue)
