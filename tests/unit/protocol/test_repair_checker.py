"""A node's repair decisions under production parameters: the outage brake, the checker, the queue's cost, the workers."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from dds.ledger.params import EPOCHS_PER_YEAR, Params
from dds.ledger.records import EpochRecord, Node, NodeStatus, Standing
from dds.node.repair.workers import drain
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.neighbours import NOBODY, Neighbours, Row
from dds.protocol.repair.absence import Absences
from dds.protocol.repair.checker import Checker
from dds.protocol.repair.policy import MASS_PPM, Policy, Urgency
from dds.protocol.repair.queue import Entry, RepairQueue
from dds.storage.homes.home import NodeConfig
from dds.storage.node_state.holder_files import HolderFiles

PARAMS = Params()
LAST = b"\xff" * 32


def segment(number: int) -> SegmentID:
    return SegmentID(sha256(b"segment %d" % number))


def node_id(number: int) -> NodeID:
    return NodeID(sha256(b"node %d" % number))


class Network:
    """What a ledger says of nodes that all hold something, and one view of it. A silent node is audited until `gone_epochs`."""

    def __init__(self, nodes: int, policy: Policy | None = None, params: Params = PARAMS) -> None:
        self.params, self.nodes, self.epoch = params, nodes, 0
        self.missed: dict[int, int] = {}  # of the silent
        self.absences, self.asked = Absences(policy or Policy()), 0

    def silence(self, numbers: Iterable[int]) -> None:
        self.missed |= dict.fromkeys(numbers, 0)

    def pass_epochs(self, count: int) -> None:
        for _ in range(count):
            self.epoch += 1
            self.missed = {number: min(missed + 1, self.params.gone_epochs) for number, missed in self.missed.items()}
            freed = sum(1 << number for number, missed in self.missed.items() if missed == self.params.gone_epochs)
            audited = ((1 << self.nodes) - 1 - freed).to_bytes(self.nodes // 8 + 1, "little")
            passes = bytes(number not in self.missed for number in range(self.nodes))
            self.absences.hear(EpochRecord((0,), self.nodes, reported=1, passes=passes, audited=audited), self.params)
            self.look()

    def look(self, holders: int = 16) -> None:
        wanted = self.absences.wanted(set(range(min(holders, self.nodes))))
        self.asked = len(wanted)
        self.absences.learn({number: self._entries(number) for number in wanted}, self.params)

    def _entries(self, number: int) -> tuple[Node, Standing]:
        missed, name = self.missed.get(number, 0), str(number)
        status = NodeStatus.FAULTED if missed == self.params.gone_epochs else NodeStatus.ACTIVE
        node = Node(number, node_id(number), name.encode(), b"", ("ssn",), name, name, 0, 1, status=status)
        return node, Standing(missed_in_row=missed)

    @property
    def is_braked(self) -> bool:
        return self.absences.silent_ppm >= MASS_PPM

    def queued(self, *holders: int) -> list[Urgency]:
        """What all holders of a standard segment together put into their queues."""
        checkers = [Checker(node_id(number), self.absences) for number in holders if number != NOBODY]
        return [task.urgency for each in checkers for task in each.check([Row(segment(0), 10, holders)], self.epoch, 0)]


def test_a_hundred_nodes_that_live_a_year_do_not_put_the_brake_on() -> None:
    network, rng, failing_most = Network(100), Random(1), 0
    for _ in range(EPOCHS_PER_YEAR // 2):
        if rng.random() < 100 / EPOCHS_PER_YEAR:
            network.silence([rng.choice([each for each in range(network.nodes) if each not in network.missed])])
            network.nodes += 1
        network.pass_epochs(1)
        assert not network.is_braked
        failing_most = max(failing_most, sum(missed < PARAMS.gone_epochs for missed in network.missed.values()))
    assert failing_most > 11, "counting all that fail their audits would have put it on"


def test_an_outage_holds_back_what_is_only_due_for_three_days_and_nothing_urgent() -> None:
    network = Network(100)
    network.pass_epochs(1)
    network.silence([0, 1, 2, 3, *range(50, 66)])
    network.pass_epochs(PARAMS.down_epochs)
    two_lost, four_lost = (*range(2, 16), 0, 1), range(16)
    network.missed.pop(2), network.missed.pop(3)
    network.pass_epochs(1)
    assert network.is_braked and not network.queued(*two_lost)
    assert network.queued(*four_lost[:14], NOBODY, NOBODY) == [Urgency.URGENT]
    network.pass_epochs(2 * PARAMS.down_epochs - 1)
    assert network.is_braked
    network.pass_epochs(1)
    assert not network.is_braked and network.queued(*two_lost) == [Urgency.DUE]
    network.pass_epochs(1)
    assert network.asked == 2, "of those long gone, only its own segments' holders"


@pytest.mark.parametrize(
    ("silent", "queued"),
    [
        (3, []),
        (4, [Urgency.URGENT]),
        (6, [Urgency.AT_ONCE]),
        (7, []),
    ],
)
def test_an_endangered_segment_is_queued_after_one_missed_audit_by_a_holder_that_passed(
    silent: int, queued: list[Urgency]
) -> None:
    network = Network(20)
    network.silence(range(silent))
    network.pass_epochs(1)
    for _ in range(PARAMS.down_epochs - 2):
        checkers = [Checker(node_id(number), network.absences) for number in range(silent, 16)]
        row = Row(segment(0), 10, tuple(range(16)))
        assert [task.urgency for each in checkers for task in each.check([row], network.epoch, 0)] == queued
        assert checkers[0].is_due(row) == bool(queued) and not checkers[0].is_due(row._replace(is_room=True))
        network.pass_epochs(1)
    network.missed.clear()
    network.pass_epochs(1)
    assert not network.queued(*range(16))


def test_the_brake_comes_off_when_the_nodes_return_and_a_few_losses_are_no_outage() -> None:
    network = Network(24)
    network.silence([0, 1, 2, *range(16, 21)])
    network.pass_epochs(PARAMS.down_epochs)
    assert network.is_braked
    del network.missed[2]
    network.pass_epochs(1)
    assert not network.is_braked and network.queued(*range(16)) == [Urgency.DUE]


def test_a_node_that_starts_during_an_outage_brakes_before_it_has_heard_any_votes() -> None:
    network = Network(100)
    network.silence([0, 1, 2, *range(50, 66)])
    network.pass_epochs(PARAMS.down_epochs)
    network.absences = Absences()
    network.look(holders=55)
    assert network.absences.gone.keys() == {0, 1, 2, *range(50, 55)} and not network.queued(*range(16))


@pytest.mark.parametrize("epoch_ms", [1_000, PARAMS.epoch_ms])
def test_repair_begins_a_day_after_the_first_loss_however_long_an_epoch_is(epoch_ms: int) -> None:
    network = Network(100, params=replace(PARAMS, epoch_ms=epoch_ms))
    network.silence([1])
    network.pass_epochs(PARAMS.down_epochs - 1)
    assert not network.queued(*range(16))
    network.pass_epochs(1)
    assert network.queued(*range(16)) == [Urgency.DUE]


def test_an_operator_may_repair_with_the_first_loss_and_without_a_brake() -> None:
    config = NodeConfig("node", "network")
    assert Policy(config.repair_after_losses, config.repair_brake_periods) == Policy()
    network = Network(100, Policy(after_losses=1, brake_periods=0))
    network.silence([0, *range(50, 80)])
    network.pass_epochs(PARAMS.down_epochs)
    assert network.queued(*range(16)) == [Urgency.DUE]


def steps_of(work: Callable[[], None]) -> int:
    """Lines of Python that it runs."""
    count, before = 0, sys.gettrace()

    def trace(*_: object) -> object:
        nonlocal count
        count += 1
        return trace

    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count


def test_a_long_queue_costs_no_more_for_each_repair_than_a_short_one() -> None:
    def steps(length: int) -> int:
        queue = RepairQueue()
        for number in range(length):
            queue.see(segment(number), (Urgency.DUE, Urgency.URGENT, Urgency.HOPELESS)[number % 3], (number % 4, 4), 0)
        for _ in range(length // 6):
            queue.failed(queue.take(0).segment_id, "no room", 0)

        def one_repair() -> None:
            queue.see(segment(-1), Urgency.AT_ONCE, (0, 0), 0)
            queue.done(queue.take(0).segment_id)
            queue.failed(queue.take(0).segment_id, "no room", 0)
            queue.next_ms(), queue.is_busy(0), queue.head(8)

        return steps_of(one_repair)

    assert steps(12_000) <= steps(120) * 1.1


async def test_workers_repair_several_segments_at_a_time_and_a_slow_one_holds_up_no_other() -> None:
    queue, more, running, most = RepairQueue(), asyncio.Event(), set[SegmentID](), 0
    others_done = asyncio.Event()

    async def repair(entry: Entry) -> None:
        nonlocal most
        running.add(entry.segment_id)
        most = max(most, len(running))
        if entry.segment_id == segment(0):
            for number in range(1, 10):
                queue.see(segment(number), Urgency.DUE, (0, 0), 0)
            more.set()
            await others_done.wait()
        await asyncio.sleep(0)
        running.remove(entry.segment_id)
        queue.done(entry.segment_id)
        if len(queue.entries) == 1:
            others_done.set()

    queue.see(segment(0), Urgency.URGENT, (0, 0), 0)
    await drain(queue, repair, 4, lambda: 0, more)
    assert most == 4 and not queue.entries


def test_holders_are_remembered_on_disk_and_a_damaged_file_costs_only_its_rows(tmp_path: Path) -> None:
    rows = {segment(number): Row(segment(number), 10, tuple(range(number, number + 16))) for number in range(20)}
    Neighbours(HolderFiles(tmp_path / "holders")).replace(b"", LAST, rows)
    assert list(Neighbours(HolderFiles(tmp_path / "holders")).rows()) == sorted(rows.values())
    torn, flipped, *_ = sorted((tmp_path / "holders").iterdir())
    torn.write_bytes(b"")
    flipped.write_bytes(flipped.read_bytes()[:-1] + b"?")
    again = Neighbours(HolderFiles(tmp_path / "holders"))
    assert list(again.rows()) == sorted(rows.values())[2:]
    again.replace(b"", LAST, rows)
    assert list(Neighbours(HolderFiles(tmp_path / "holders")).rows()) == sorted(rows.values())
    again.replace(b"", LAST, {})
    assert not list((tmp_path / "holders").iterdir())


def test_holders_that_cannot_be_written_are_kept_in_memory(tmp_path: Path) -> None:
    (tmp_path / "holders").write_text("no directory")
    neighbours, row = Neighbours(HolderFiles(tmp_path / "holders")), Row(segment(0), 1, (1, 2))
    neighbours.replace(b"", LAST, {row.segment_id: row})
    assert list(neighbours.rows()) == [row]
