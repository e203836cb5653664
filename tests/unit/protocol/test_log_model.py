"""The log's rules against random histories: writers that are cut off at any request, and go on after others have opened it."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest

from dds.protocol.log import NO_FENCE, Marks, Replica, Tail, chain, marks_of, partial_chain, survey_quorum, tail_of
from dds.wire.log import Header, Mark, Point, Verified

WIDTH, COPIES = 4, 2
HISTORIES, STEPS = 400, 120


@dataclass
class Holder:
    epoch: int = 0
    marks: Marks = Marks()  # noqa: RUF009 - immutable
    batches: set[Header] = field(default_factory=set)

    def take(self, epoch: int, marks: Marks, batch: Header | None) -> bool:
        if epoch < self.epoch:
            return False
        self.epoch, self.marks = epoch, self.marks.merge(marks)
        self.batches = {each for each in (*self.batches, batch) if each and each.end.position > self.marks.start.position}
        return True

    def report(self) -> Replica:
        return Replica(NO_FENCE, self.marks, max(self.batches, key=lambda each: each.id, default=None))


@dataclass
class History:
    rng: random.Random
    without: str  # a rule that writers skip
    holders: list[Holder] = field(default_factory=lambda: [Holder() for _ in range(WIDTH)])
    promised: set[Header] = field(default_factory=set)  # acknowledged, or replayed to a writer

    def writer(self, epoch: int) -> Iterator[None]:
        """Yields before each request. Ends when it is fenced."""

        def write(marks: Marks, batch: Header | None) -> Iterator[None]:
            for holder in self.rng.sample(self.holders, COPIES):
                yield
                if not holder.take(epoch, marks, batch):
                    raise LookupError

        answers = []
        for holder in self.rng.sample(self.holders, survey_quorum(WIDTH, COPIES) - (self.without == "quorum")):
            yield
            if self.without != "fence" and not holder.take(epoch, Marks(), None):
                return
            answers.append(holder.report())
        tail, marks = tail_of(answers), marks_of(answers)
        if tail.header is not None and self.without != "write-back":
            yield from write(marks, tail.header)
        start = marks.start
        for serial in range(STEPS):
            if self.rng.random() < 0.3 or not serial:
                if serial:
                    start = Point(self.rng.randint(start.position, tail.end.position))
                marks = marks.merge([Verified(Mark(epoch, serial, tail.parent, start, tail.end, b""), b"")])
                yield from write(marks, None)
                self.promised |= {tail.header} if tail.header else set()
            else:
                batch = Header(epoch, tail.parent, tail.end, Point(tail.end.position + self.rng.randint(1, 2)), bytes(32))
                yield from write(marks, batch)
                self.promised.add(batch)
                tail = Tail(epoch, batch.end, batch)

    def is_intact(self) -> bool:
        """Whether a quorum finds every promised batch that was not truncated."""
        asked = self.rng.sample(self.holders, survey_quorum(WIDTH, COPIES))
        answers = [holder.report() for holder in asked]
        start, tail = marks_of(answers).start, tail_of(answers)
        found = chain([each for holder in asked for each in holder.batches], tail, start)
        kept = {each for each in self.promised if each.end.position > start.position}
        return found is not None and start.position <= tail.end.position and kept <= set(found)

    def run(self) -> bool:
        writers: list[Iterator[None]] = []
        for step in range(1, STEPS):
            if not writers or self.rng.random() < 0.1:
                writers = [*writers[-1:], self.writer(step)]
            writer = writers[0] if self.rng.random() < 0.3 else writers[-1]
            try:
                next(writer)
            except StopIteration, LookupError:
                writers.remove(writer)
            if not self.is_intact():
                return False
        return True


def test_no_history_loses_an_acknowledged_record() -> None:
    assert [seed for seed in range(HISTORIES // 4) if not History(random.Random(seed), "").run()] == []


@pytest.mark.parametrize("rule", ["quorum", "fence", "write-back"])
def test_each_rule_is_needed(rule: str) -> None:
    assert not all(History(random.Random(seed), rule).run() for seed in range(HISTORIES))


def test_a_partial_chain_names_the_missing_positions_and_skips_abandoned_batches() -> None:
    def header(epoch: int, parent: int, begin: int, end: int) -> Header:
        return Header(epoch, parent, Point(begin), Point(end), bytes(32))

    first, abandoned, third, fifth = header(1, 0, 2, 4), header(1, 1, 4, 5), header(2, 2, 5, 7), header(2, 2, 8, 9)
    found = partial_chain([first, abandoned, third, fifth], Tail(2, Point(11)), Point(0))
    assert found == ([first, third, fifth], [range(2), range(4, 5), range(7, 8), range(9, 11)])
