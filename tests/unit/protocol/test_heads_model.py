"""Every interleaving of two writers, three holders and a replacement, decided by protocol/heads.py.

A record's bytes list the updates that it includes. A writer asks any nodes in any order, the replaced holder too, which goes on
answering, and may stop for ever at any step. Each rule is dropped once, and an update must then be lost.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from itertools import combinations
from typing import NamedTuple

import pytest

from dds.primitives.ids import NodeID
from dds.protocol.group import Holder
from dds.protocol.heads import (
    Group,
    Outcome,
    Replica,
    accepted,
    is_read,
    may_join,
    merged,
    next_sequence,
    prepared,
    read_quorum,
    write_quorum,
)
from dds.wire.heads import NOTHING, Numbered

NODES = OLD, B, C, NEW = [NodeID(bytes([number])) for number in range(4)]
BEFORE = Group(3, (Holder(0, OLD), Holder(1, B), Holder(2, C)))
AFTER = Group(3, (Holder(0, NEW, b"redraw"), Holder(1, B), Holder(2, C)))
QUORUM = 2

Heard = frozenset[tuple[NodeID, Replica]]


class Writer(NamedTuple):
    promise: Numbered
    record: Numbered = NOTHING  # from its second round on
    heard: Heard = frozenset()
    end: str = ""


class World(NamedTuple):
    replicas: tuple[Replica, ...] = (Replica(),) * len(NODES)
    writers: tuple[Writer, ...] = (Writer(Numbered(1, b"a")), Writer(Numbered(2, b"b")))
    is_replaced: bool = False
    joining: Heard = frozenset()

    @property
    def group(self) -> Group:
        return AFTER if self.is_replaced else BEFORE


def put(items: tuple, at: int, item: object) -> tuple:
    return (*items[:at], item, *items[at + 1 :])


@cache
def wins(writer: Writer, group: Group, dropped: str) -> bool:
    answers, is_first = dict(writer.heard), writer.record == NOTHING
    if dropped == f"reading the ledger after round {2 - is_first}" and OLD in answers:
        group = BEFORE
    if dropped == "catching up":
        group = group._replace(holders=tuple(Holder(each.share, each.node) for each in group.holders))
    if dropped == "promises":
        answers = {node: replica._replace(promise=writer.promise) for node, replica in answers.items()}
    return (prepared(group, answers, writer.promise) if is_first else accepted(group, answers, writer.record)) is Outcome.WON


def writer_steps(world: World, at: int, dropped: str) -> Iterator[World]:
    writer = world.writers[at]
    answers, is_first = dict(writer.heard), writer.record == NOTHING
    if len(answers) < QUORUM:
        for node in sorted(set(NODES[: 3 + world.is_replaced]) - answers.keys()):
            replica = world.replicas[node[0]].merge(writer.promise if is_first else NOTHING, writer.record)
            after = writer._replace(heard=writer.heard | {(node, replica)})
            if len(after.heard) == QUORUM and not (wins(after, world.group, dropped) or wins(after, AFTER, dropped)):
                after = Writer(writer.promise, writer.record, end="outbid")
            yield world._replace(replicas=put(world.replicas, node[0], replica), writers=put(world.writers, at, after))
    elif wins(writer, world.group, dropped):
        record = Numbered(writer.promise.sequence, merged(answers.values()).record.raw + writer.promise.raw)
        after = Writer(writer.promise, record) if is_first else Writer(writer.promise, writer.record, end="acknowledged")
        yield world._replace(writers=put(world.writers, at, after))


def replacement_steps(world: World, dropped: str) -> Iterator[World]:
    own, answers = world.replicas[NEW[0]], dict(world.joining)
    if not world.is_replaced:
        yield world._replace(is_replaced=True)
    elif not own.joined:
        for node in [each for each in (B, C) if each not in answers][:1]:  # in one order: B and C are alike
            yield world._replace(joining=world.joining | {(node, world.replicas[node[0]])})
        if may_join(AFTER, answers | {NEW: own}):
            joined = merged(answers.values(), own._replace(joined=b"redraw"))
            joined = joined._replace(promise=own.promise) if dropped == "inheriting promises" else joined
            yield world._replace(replicas=put(world.replicas, NEW[0], joined), joining=frozenset())


def has_lost_an_update(world: World) -> bool:
    """Whether a later record, or a read that begins now, lacks an acknowledged update."""
    acknowledged = [writer for writer in world.writers if writer.end == "acknowledged"]
    if not acknowledged:
        return False
    reads = ({node: world.replicas[node[0]] for node in nodes} for nodes in combinations(NODES, QUORUM))
    read = [merged(answers.values()).record for answers in reads if is_read(world.group, answers)]
    return any(
        writer.promise.raw not in record.raw
        for writer in acknowledged
        for record in [*read, *(other.record for other in world.writers if other.record > writer.record)]
    )


def explore(dropped: str = "") -> Iterator[World]:
    seen, frontier = {World()}, [World()]
    while frontier:
        yield (world := frontier.pop())
        steps = list(replacement_steps(world, dropped))
        for at, writer in enumerate(world.writers):
            steps += () if writer.end else writer_steps(world, at, dropped)
        frontier += [each for each in steps if each not in seen and not seen.add(each)]


def test_no_interleaving_loses_an_acknowledged_update() -> None:
    worlds = list(explore())
    assert not [world for world in worlds if has_lost_an_update(world)]
    both = [world for world in worlds if all(writer.end == "acknowledged" for writer in world.writers)]
    assert any(world.replicas[NEW[0]].joined and world.replicas[NEW[0]].record.raw == b"ab" for world in both)


@pytest.mark.parametrize(
    "dropped",
    ["promises", "catching up", "inheriting promises", "reading the ledger after round 1", "reading the ledger after round 2"],
)
def test_without_any_one_rule_an_update_is_lost(dropped: str) -> None:
    assert any(map(has_lost_an_update, explore(dropped)))


def test_quorums_overlap_at_every_width() -> None:
    assert (write_quorum(16), read_quorum(16)) == (10, 7)
    for width in range(1, 129):
        assert write_quorum(width) <= width < min(2 * write_quorum(width), write_quorum(width) + read_quorum(width))


def test_a_sequence_grows_whatever_the_clock_says_and_is_exact_in_json() -> None:
    first = next_sequence(0, 4_000_000_000_000, (1 << 64) - 1)
    assert first < next_sequence(first, 0, 0) < 1 << 53
