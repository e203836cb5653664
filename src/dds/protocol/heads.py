"""Decides what the replicas of a head keep, and what their answers prove to a writer, a reader or a new holder. No I/O.

A head is a single-value Paxos register (Rystsov, CASPaxos, 2018) whose ballot is the IPNS sequence. Its acceptors are the
holders of one segment, and the ledger says who they are. A writer checks each round against the holders *after* that round, and
a replacement votes only once it has caught up. tests/unit/protocol/test_heads_model.py checks these rules exhaustively.

Source: docs/spec/heads.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from dds.ledger.records import Holding, Segment, receipt_contract
from dds.primitives.ids import NodeID
from dds.wire.heads import NOTHING, Numbered
from dds.wire.ledger import StripeRun

RANDOM_BITS: Final = 20  # at the end of a sequence; with the seconds before them it stays exact in JSON
FIRST: Final = b""  # the assignment of a holder that has had its share since the anchor was stored


class Replica(NamedTuple):
    """What one holder keeps of a head."""

    promise: Numbered = NOTHING
    record: Numbered = NOTHING
    joined: bytes = FIRST  # the latest assignment for which it has caught up

    def merge(self, promise: Numbered, record: Numbered) -> Replica:
        """A record is kept even below the promise: it only does not count as accepted then."""
        newer = promise if promise.sequence > self.promise.sequence else self.promise
        return Replica(newer, max(self.record, record), self.joined)

    @property
    def sequence(self) -> int:
        return max(self.promise.sequence, self.record.sequence)


EMPTY: Final = Replica()
Answers = Mapping[NodeID, Replica]  # of nodes that have a share of the anchor


class Holder(NamedTuple):
    share: int  # its fragment index
    node: NodeID
    assignment: bytes = FIRST


class Group(NamedTuple):
    """The holders of an anchor of `width` shares. `former_width`: before it was re-encoded on other nodes, else 0."""

    width: int
    holders: tuple[Holder, ...]
    former_width: int = 0

    @property
    def nodes(self) -> list[NodeID]:
        return list(dict.fromkeys(each.node for each in self.holders))

    def votes(self, answers: Answers, is_yes: Callable[[Replica], bool] = lambda replica: True) -> int:
        """For how many shares a holder that may vote says yes."""
        answered = ((each, answers[each.node]) for each in self.holders if each.node in answers)
        return len({each.share for each, replica in answered if may_vote(each, replica) and is_yes(replica)})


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


def may_vote(holder: Holder, replica: Replica) -> bool:
    return holder.assignment in (FIRST, replica.joined)


def next_sequence(highest: int, now_ms: int, random: int) -> int:
    """Above `highest`. The clock puts a head that expired and is created again above what readers remember of it."""
    return max((highest >> RANDOM_BITS) + 1, now_ms // 1000) << RANDOM_BITS | random % (1 << RANDOM_BITS)


def merged(replicas: Iterable[Replica], into: Replica = EMPTY) -> Replica:
    for each in replicas:
        into = into.merge(each.promise, each.record)
    return into


def prepared(group: Group, answers: Answers, promise: Numbered) -> Outcome:
    """The first round. If it is won, the newest record among the answers includes every acknowledged update."""
    if any(each.record.sequence >= promise.sequence for each in answers.values()):
        return Outcome.OUTBID
    return _outcome(group, answers, lambda replica: replica.promise == promise)


def accepted(group: Group, answers: Answers, record: Numbered) -> Outcome:
    """The second round. If it is won, the update is acknowledged."""
    return _outcome(group, answers, lambda replica: replica.record == record and replica.promise.sequence <= record.sequence)


def _outcome(group: Group, answers: Answers, is_yes: Callable[[Replica], bool]) -> Outcome:
    needed = write_quorum(group.width)
    if group.votes(answers, is_yes) >= needed:
        return Outcome.WON
    return Outcome.OUTBID if group.votes(answers) >= needed else Outcome.TOO_FEW


def is_read(group: Group, answers: Answers) -> bool:
    """Whether the newest record among the answers, or the lack of any, can be taken for the head."""
    with_record = group.votes(answers, lambda replica: replica.record != NOTHING)
    return with_record >= read_quorum(group.width) or group.votes(answers) >= write_quorum(group.width)


def may_join(group: Group, answers: Answers) -> bool:
    """Whether a replacement that merges these answers has caught up. `group` must have been read before they were asked for."""
    if group.votes(answers) >= read_quorum(group.width):
        return True
    nodes = set(group.nodes)
    if group.former_width and len(answers.keys() - nodes) >= read_quorum(group.former_width):
        return True
    # The quorum is gone for good. What all holders have together is the most that can still be recovered.
    return len(nodes & answers.keys()) == group.width and merged(answers.values()).record != NOTHING


def registered_group(entry: Segment, node_ids: Mapping[int, NodeID]) -> Group:
    """From the anchor's entry on the ledger. `node_ids`: of its active assignments, by node number."""
    holders = tuple(
        Holder(
            share, node_ids[each.node], receipt_contract(entry.reservation, each.draw) if each.draw or entry.former else FIRST
        )
        for share, each in enumerate(entry.assignments)
        if each.state == Holding.ACTIVE
    )
    return Group(_width(entry.stripes), holders, _width(entry.former.stripes) if entry.former else 0)


def _width(stripes: Iterable[StripeRun]) -> int:
    return max(run.k + run.m for run in stripes)


def claimed_group(claims: Mapping[NodeID, tuple[int, bytes]]) -> Group | None:
    """Without a ledger: from the width and the shares that each node says it has. None if nobody has any."""
    widths = Counter(width for width, shares in claims.values() if shares)
    if not widths:
        return None
    width = max(widths, key=lambda each: (widths[each], each))
    return Group(width, tuple(Holder(shares[0], node) for node, (said, shares) in claims.items() if shares and said == width))
