"""Verifies audit answers: which of the challenged leaves a message proves.

Checks each statement against the ledger's facts about its segment. Pure, bounded and total: hostile bytes give a verdict, never
an exception. protocol/audit_round.py acts on the verdicts.
Source: docs/spec/proofs.md, "Verification".
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum

from dds.erasure.fragment_tree import leaf_range, verify_leaf
from dds.primitives.errors import FormatError
from dds.primitives.merkle import leaf_hash, verify_path
from dds.proofs.challenge import SegmentFacts, Target, spot_of
from dds.wire.audit import LeafStatement, open_answer, open_message, open_statement, statement_digest
from dds.wire.segment import EncodingRecord


class Leaf(Enum):
    """The verdict on one leaf."""

    PASS = "pass"  # noqa: S105 - no password
    WRONG = "wrong"  # the node signed wrong bytes
    MISSING = "missing"  # the node said nothing about it


class Outcome(Enum):
    """The verdict on a node and epoch."""

    PASS = "pass"  # noqa: S105 - no password
    FAIL = "fail"  # it was reachable, but lacked challenged data
    OFFLINE = "offline"  # it never answered
    UNKNOWN = "unknown"  # undecided: our own fault, or it had the leaf but sent no answer


@dataclass(frozen=True, slots=True)
class Asked:
    """One node's challenge in one epoch, with the facts needed to verify its answer."""

    network: str
    epoch: int
    beacon: bytes
    number: int
    node_id: bytes
    targets: tuple[Target, ...]  # distinct, ascending
    segments: Mapping[bytes, SegmentFacts]  # for every target, room and scanned share
    scan: tuple[tuple[bytes, int, int], ...] = ()  # segment id, index and the stripes left out of each share; ascending
    rooms: tuple[tuple[bytes, int], ...] = ()  # segment id and index of the rooms that were sampled; ascending

    @property
    def proofs(self) -> int:
        """The number of proofs needed to pass: one per target, then the scan. With only rooms, any signed answer."""
        return len(self.targets) + bool(self.scan) or int(bool(self.rooms))


@dataclass(frozen=True, slots=True)
class Judged:
    """What one message proved. `problem` is the reason if the whole message was refused."""

    passed: frozenset[Target] = frozenset()
    wrong: tuple[tuple[Target, bytes], ...] = ()  # false statements about challenged leaves, as sent
    unasked: int = 0  # statements about other leaves, or unreadable
    signed: bytes = b""  # the signed answer, as sent
    problem: str = ""

    def verdict(self, target: Target) -> Leaf:
        if target in self.passed:
            return Leaf.PASS
        return Leaf.WRONG if any(target == each for each, _ in self.wrong) else Leaf.MISSING


def target_named(statement: LeafStatement) -> Target:
    return Target(statement.segment_id, statement.index, statement.stripe, statement.leaf)


def statement_of(encoding: EncodingRecord, target: Target, stored: bytes, path: Sequence[bytes]) -> LeafStatement:
    """A holder's statement about a leaf that it read; padding beyond the fragment's end is cut off."""
    record = encoding.records[target.stripe][target.index]
    first, behind = leaf_range(record.size, target.leaf)
    tree = encoding.tree()
    position = sum(len(row) for row in encoding.records[: target.stripe]) + target.index
    return LeafStatement(
        encoding.segment_id,
        tree.root,
        target.index,
        target.stripe,
        target.leaf,
        stored[: behind - first],
        record.root,
        list(path),
        tree.path(position),
    )


def statement_holds(statement: LeafStatement, facts: SegmentFacts) -> bool:
    """Whether the leaf is what the segment's root commits to at that place."""
    spot = spot_of(facts.stripes, statement.stripe, statement.index)
    if spot is None or statement.segment_root != facts.segment_root:
        return False
    record = spot.record(statement.fragment_root)
    return verify_leaf(record, statement.leaf, statement.data, statement.path) and verify_path(
        leaf_hash(record.pack()), spot.position, spot.records, statement.record_path, facts.segment_root
    )


def verify(raw: bytes, asked: Asked) -> Judged:
    """Verify an encoded AuditMessage. A leaf stated twice, once correctly and once wrongly, counts as wrong."""
    try:
        message = open_message(raw)
        answer = open_answer(message.signed, asked.network)
    except FormatError as error:
        return Judged(problem=error.message)
    if answer.node_id != asked.node_id:
        return Judged(problem="the answer is from another node")
    if answer.epoch != asked.epoch or answer.beacon != asked.beacon:
        return Judged(problem=f"the answer is for epoch {answer.epoch}, not for epoch {asked.epoch} and its beacon")
    if [statement_digest(each) for each in message.statements] != answer.statements:
        return Judged(problem="the statements differ from the signed ones")
    return _judge(message.statements, message.signed, asked)


def _judge(statements: Iterable[bytes], signed: bytes, asked: Asked) -> Judged:
    passed: set[Target] = set()
    wrong: list[tuple[Target, bytes]] = []
    unasked = 0
    wanted = frozenset(asked.targets)
    for raw in statements:
        statement = _readable(raw)
        target = None if statement is None else target_named(statement)
        if statement is None or target not in wanted:
            unasked += 1
        elif statement_holds(statement, asked.segments[target.segment_id]):
            passed.add(target)
        else:
            wrong.append((target, raw))
    return Judged(frozenset(passed.difference(target for target, _ in wrong)), tuple(wrong), unasked, signed)


def _readable(raw: bytes) -> LeafStatement | None:
    try:
        return open_statement(raw)
    except FormatError:
        return None
