"""The log's rules against random histories in which it moves, holders are replaced or restored, or its writer is put back.

Every request is a step of its own, and every survey hears a random part of the nodes. Each rule is dropped once, and an
acknowledged record must then be lost.
"""

from __future__ import annotations

import random
from collections.abc import Generator, Iterator
from dataclasses import dataclass, replace
from itertools import count

import pytest

from dds.primitives.ids import NodeID
from dds.protocol.group import FIRST, Encoding, Group, Holder
from dds.protocol.log import (
    NO_MARK,
    Marks,
    Progress,
    Replica,
    Tail,
    chain,
    copies_on,
    highest_fence,
    is_behind,
    may_join,
    renewed_epoch,
    tail_of,
    votes,
)
from dds.wire.log import Fence, Header, Point, Verified
from dds.wire.standing import Seat, Standing

NODES = [NodeID(bytes([number])) for number in range(6)]
WIDTH, COPIES, QUORUM = 3, 2, 2
HISTORIES, STEPS, CHECK_EVERY, MOVES_MAX = 40, 200, 5, 2


@dataclass(frozen=True)
class Disk:
    epoch: int = 0
    sealed: int = 0
    batches: frozenset[Header] = frozenset()
    joined: bytes = FIRST
    seat: Seat | None = None

    @property
    def tail(self) -> Header | None:
        return max(self.batches, key=lambda each: each.id, default=None)


class History:
    def __init__(self, seed: int, event: str, without: str) -> None:
        self.rng, self.event, self.without, self.numbers = random.Random(seed), event, without, count(1)
        self.group = Group(WIDTH, tuple(Holder(*each) for each in enumerate(NODES[:WIDTH])), 0, Encoding(b"0", 0, COPIES))
        self.disks = {node: Disk(seat=self.seat(self.group, node)) for node in NODES}
        self.roots = {node: (b"0",) if node in self.group.nodes else () for node in NODES}
        self.sure, self.snapshots = set(self.group.nodes), dict(self.disks)
        self.acknowledged: set[Header] = set()
        self.is_put_back = False

    def seat(self, group: Group, node: NodeID) -> Seat | None:
        place = group.place_of(node)
        return place and group.encoding and Seat(group.encoding.root, group.encoding.epoch, place.share, WIDTH, QUORUM)

    def answer(self, node: NodeID) -> Replica:
        disk = self.disks[node]
        standing = Standing(node in self.sure or self.without == "doubt", False, disk.seat, self.roots[node])
        return Replica(Verified(Fence(disk.epoch), b""), Marks(), disk.tail, frozenset(), disk.joined, standing)

    def ask(
        self, nodes: list[NodeID], epoch: int = 0, sealed: int = 0
    ) -> Generator[None, None, tuple[dict[NodeID, Replica], frozenset[Header]]]:
        answers, batches = {}, frozenset[Header]()
        for node in (node for node in nodes if self.roots[node] and self.rng.random() < 0.85):
            yield
            disk = self.disks[node]
            self.disks[node] = replace(disk, epoch=max(disk.epoch, epoch), sealed=max(disk.sealed, sealed))
            answers[node], batches = self.answer(node), batches | disk.batches
        return answers, batches

    def write(self, nodes: list[NodeID], writer: Progress, batch: Header) -> Generator[None, None, dict[NodeID, Replica]]:
        acked = {}
        for node in nodes:
            yield
            disk = self.disks[node]
            if self.without != "refusal" and is_behind(writer, disk.tail, NO_MARK.value):
                raise LookupError
            if disk.sealed < writer.epoch >= disk.epoch:
                batches = disk.batches | {batch} if batch.id not in {each.id for each in disk.batches} else disk.batches
                self.disks[node] = replace(disk, epoch=writer.epoch, batches=batches)
                acked[node] = self.answer(node)
        return acked

    def writer(self) -> Iterator[None]:
        """It reads the ledger only after a fence."""
        epoch, tail = 1000 * next(self.numbers), None
        while True:
            answers, _ = yield from self.ask(self.group.nodes, epoch := renewed_epoch(epoch))
            if votes(group := self.group, answers) < QUORUM:
                continue
            preferred = self.rng.sample(group.nodes, COPIES)
            if tail is None:
                found = tail_of(answers.values())
                if (
                    found.header
                    and copies_on(group, (yield from self.write(preferred, Progress(epoch, None), found.header))) < COPIES
                ):
                    continue
                tail = found
            remembered = tail
            while True:
                if self.is_put_back:
                    tail, self.is_put_back = remembered, False
                batch = Header(epoch, tail.parent, tail.end, Point(tail.end.position + 1), b"%32d" % next(self.numbers))
                if (
                    copies_on(group, (yield from self.write(preferred, Progress(epoch, tail.end.position, batch), batch)))
                    < COPIES
                ):
                    break
                self.acknowledged.add(batch)
                tail = Tail(epoch, batch.end)

    def compare(self, node: NodeID) -> Iterator[None]:
        if (place := (group := self.group).place_of(node)) is None:
            return
        is_new = place.assignment not in (FIRST, self.disks[node].joined)
        answers, batches = yield from self.ask(NODES)
        epoch = highest_fence(each.fence for each in answers.values()).value.epoch
        if node not in answers or not may_join(group, COPIES, COPIES, answers):
            return
        if is_new and self.without != "seal":
            answers, batches = yield from self.ask(list(answers), sealed=epoch)
        if may_join(group, COPIES, COPIES, answers):
            disk = self.disks[node]
            self.disks[node] = Disk(
                max(disk.epoch, epoch), disk.sealed, disk.batches | batches, place.assignment, self.seat(group, node)
            )
            self.sure.add(node)

    def change(self) -> None:
        group, name = self.group, b"%d" % next(self.numbers)
        assert group.encoding is not None
        if self.event == "move" and group.encoding.epoch < MOVES_MAX:  # some nodes are in both groups
            holders = tuple(Holder(share, node, name) for share, node in enumerate(self.rng.sample(NODES, WIDTH)))
            self.group = Group(WIDTH, holders, WIDTH, Encoding(name, group.encoding.epoch + 1, COPIES), group.encoding)
        elif self.event == "replace" and (spare := next((node for node in NODES if not self.roots[node]), None)):
            if self.sure.issuperset(group.nodes):
                self.group = group._replace(holders=(*group.holders[1:], Holder(group.holders[0].share, spare, name)))
        elif self.event == "restore" and self.sure.issuperset(group.nodes):
            node = self.rng.choice(group.nodes)
            if not self.acknowledged.issuperset(self.disks[node].batches):  # restoring takes longer than a write waits
                return
            self.disks[node] = self.rng.choice([self.snapshots[node], Disk()])
            self.sure.discard(node)
        self.is_put_back = self.event == "put back"
        for holder in set(self.group.holders) - set(group.holders):
            self.roots[holder.node] += (name if self.event == "move" else group.encoding.root,)
            self.sure.discard(holder.node)

    def is_intact(self) -> bool:
        """Whether a random quorum, if it is one, finds every acknowledged batch."""
        answers = {node: self.answer(node) for node in self.rng.sample(self.group.nodes, QUORUM)}
        if votes(self.group, answers) < QUORUM:
            return True
        found = chain([each for node in answers for each in self.disks[node].batches], tail_of(answers.values()), Point())
        return found is not None and self.acknowledged <= set(found)

    def run(self) -> bool:
        actors = {None: self.writer()} | {node: iter(()) for node in NODES}
        for step in range(STEPS):
            if self.rng.random() < 0.03:
                self.change()
            who = self.rng.choice([None, None, *(node for node in self.group.nodes if node not in self.sure)])
            try:
                next(actors[who])
            except StopIteration, LookupError:
                actors[who] = self.writer() if who is None else self.compare(who)
            if not step % CHECK_EVERY and not self.is_intact():
                return False
        return True


@pytest.mark.parametrize("event", ["move", "replace", "restore", "put back"])
def test_no_history_loses_an_acknowledged_record(event: str) -> None:
    histories = [History(seed, event, "") for seed in range(HISTORIES)]
    assert [seed for seed, history in enumerate(histories) if not history.run()] == []
    assert sum(len(history.acknowledged) for history in histories) > 10 * HISTORIES


@pytest.mark.parametrize(
    ("event", "rule"), [("move", "seal"), ("replace", "seal"), ("restore", "doubt"), ("put back", "refusal")]
)
def test_each_rule_is_needed(event: str, rule: str) -> None:
    assert not all(History(seed, event, rule).run() for seed in range(10 * HISTORIES))
