"""When segments are repaired, in which order, and by whom."""

import pytest

from dds.client.maintenance.repair.explain import _why
from dds.client.maintenance.repair.segment import SegmentReport
from dds.placement.turns import order_of_turn, whose_turn
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.neighbours import NOBODY, Neighbours, Row
from dds.protocol.repair.health import Member, judge
from dds.protocol.repair.policy import Levels, Urgency, is_worth_it, levels, live_count, risk, urgency
from dds.protocol.repair.queue import RETRY_MS_MAX, RETRY_MS_MIN, RepairQueue

HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("k", "m", "expected"),
    [
        (10, 6, Levels(15, 12, 11)),
        (10, 10, Levels(19, 13, 11)),
        (16, 16, Levels(27, 21, 17)),
        (1, 6, Levels(6, 3, 2)),
        (18, 12, Levels(27, 22, 19)),
        (1, 1, Levels(1, 1, 1)),
        (4, 2, Levels(5, 5, 5)),
        (4, 0, Levels(4, 4, 4)),
    ],
)
def test_how_much_may_be_missing_before_anything_is_moved(k, m, expected):
    assert levels(k, m) == expected


def test_a_segment_becomes_more_urgent_with_each_loss_until_it_is_hopeless():
    seen = [urgency(10, 6, there) for there in range(16, 8, -1)]
    u = Urgency
    assert seen == [u.WHOLE, u.DUE, u.DUE, u.DUE, u.URGENT, u.AT_ONCE, u.AT_ONCE, u.HOPELESS]
    for k, m in [(1, 1), (1, 4), (3, 2), (10, 6), (64, 64)]:
        ranks = [urgency(k, m, there) for there in range(k + m, k - 2, -1)]
        assert ranks == sorted(ranks) and ranks[0] == u.WHOLE and ranks[-1] == u.HOPELESS


def test_while_much_of_the_network_is_silent_only_what_could_be_lost_is_moved():
    assert is_worth_it(Urgency.DUE, silent_ppm=20_000)
    assert not is_worth_it(Urgency.DUE, silent_ppm=350_000)
    assert not is_worth_it(Urgency.WAITING, silent_ppm=350_000, eager=True)
    assert is_worth_it(Urgency.URGENT, silent_ppm=350_000)
    assert not is_worth_it(Urgency.WAITING, 0) and is_worth_it(Urgency.WAITING, 0, eager=True)
    assert not any(is_worth_it(each, 0, eager=True) for each in (Urgency.WHOLE, Urgency.HOPELESS))


def test_a_segment_that_one_blow_could_end_comes_before_one_that_lost_more():
    spread = risk(10, 12, ["eu", "us", "asia"] * 4)
    crowded = risk(10, 13, ["eu"] * 8 + ["us"] * 5)
    assert crowded < spread


def test_everybody_has_a_turn_and_the_first_differs_from_segment_to_segment():
    nodes = [NodeID(bytes([at]) * 32) for at in range(10)]
    segment = SegmentID(b"s" * 32)
    assert [whose_turn(segment, 1, nodes, passed, 2) for passed in range(0, 20, 2)] == order_of_turn(segment, 1, nodes)
    assert whose_turn(segment, 1, nodes, 0, 2) == whose_turn(segment, 1, nodes[::-1], 1, 2)
    first = {whose_turn(SegmentID(bytes([at]) * 32), 1, nodes, 0, 2) for at in range(100)}
    assert len(first) == len(nodes)
    assert whose_turn(segment, 1, [], 0, 2) is None


def seen(queue, name, urgency, risk=(0, 0), now_ms=0):
    queue.see(SegmentID(name * 32), urgency, risk, now_ms)


def test_the_most_endangered_segment_is_taken_first_and_by_one_repairer():
    queue = RepairQueue()
    seen(queue, b"a", Urgency.DUE, (2, 4))
    seen(queue, b"b", Urgency.AT_ONCE, (-3, 1), now_ms=HOUR_MS)
    seen(queue, b"c", Urgency.DUE, (-1, 4), now_ms=HOUR_MS)
    seen(queue, b"d", Urgency.WAITING)
    taken = [queue.take(HOUR_MS) for _ in range(4)]
    assert [None if each is None else each.segment_id[:1] for each in taken] == [b"b", b"c", b"a", None]
    queue.done(SegmentID(b"b" * 32))
    assert queue.take(HOUR_MS) is None and len(queue.entries) == 2


def test_what_fails_waits_longer_each_time_and_never_longer_than_the_most():
    queue, now_ms, waits = RepairQueue(), 0, []
    seen(queue, b"a", Urgency.DUE)
    for _ in range(20):
        assert queue.take(now_ms) is not None
        queue.failed(SegmentID(b"a" * 32), "no room", now_ms)
        assert queue.take(now_ms) is None
        waits.append(queue.next_ms() - now_ms)
        now_ms = queue.next_ms()
    assert waits[:3] == [RETRY_MS_MIN, 2 * RETRY_MS_MIN, 4 * RETRY_MS_MIN] and waits[-1] == RETRY_MS_MAX
    assert queue.take(-10 * RETRY_MS_MAX) is not None, "a clock that was ahead must not put it off for ever"


def test_a_segment_that_has_become_more_urgent_does_not_wait_out_an_earlier_failure():
    queue = RepairQueue()
    seen(queue, b"a", Urgency.DUE)
    queue.failed(queue.take(0).segment_id, "who was drawn does not answer", 0)
    seen(queue, b"a", Urgency.DUE)
    assert queue.take(0) is None
    seen(queue, b"a", Urgency.AT_ONCE)
    assert queue.take(0) is not None


def test_a_hopeless_segment_takes_nobodys_time_and_returns_with_its_holders():
    queue = RepairQueue()
    seen(queue, b"a", Urgency.AT_ONCE)
    queue.take(0)
    queue.failed(SegmentID(b"a" * 32), "too few", 0)
    seen(queue, b"a", Urgency.HOPELESS)
    assert queue.take(HOUR_MS) is None and queue.next_ms() is None
    assert [each.problem for each in queue.hopeless()] == ["too few"]
    seen(queue, b"a", Urgency.AT_ONCE)
    assert queue.take(0) is not None and not queue.hopeless()
    queue.done(SegmentID(b"a" * 32))
    assert not queue.entries


def test_a_queue_that_is_full_keeps_the_most_endangered(monkeypatch):
    monkeypatch.setattr("dds.protocol.repair.queue.ENTRIES_MAX", 3)
    queue = RepairQueue()
    for name, how in [(b"a", Urgency.DUE), (b"b", Urgency.AT_ONCE), (b"c", Urgency.URGENT), (b"d", Urgency.URGENT)]:
        seen(queue, name, how)
    assert sorted(each[:1] for each in queue.entries) == [b"b", b"c", b"d"]


TURN = 4  # epochs


def members_of(*labels: tuple[str, bool]) -> dict[int, Member]:
    """By number; each `label` is its operator, region and subnet; whether it is gone."""
    return {
        number: Member(NodeID(bytes([number]) * 32), label.encode(), label, label, is_gone)
        for number, (label, is_gone) in enumerate(labels)
    }


def test_holders_that_answer_and_miss_their_audits_are_named_as_the_reason_for_waiting():
    row = Row(SegmentID(b"s" * 32), 2, (0, 1, 2, 3))
    lack = judge(row, members_of(("anna", True), ("bert", True), ("carl", True), ("dora", False)), 0, TURN)
    found = SegmentReport(row.segment_id, Urgency.AT_ONCE, k=2, width=4, loss_tolerance=2, share_bytes=1, before=3, there=3)
    assert _why(found, lack).startswith("only 1 of its holders pass their audits")


def test_an_operator_that_lost_a_fragment_has_a_turn_only_if_all_have_lost_one():
    members = members_of(("anna", True), ("anna", False), ("bert", False), ("carl", False))
    row = Row(SegmentID(b"s" * 32), 2, (0, 1, 2, 3, NOBODY))
    found = [judge(row, members, epoch, TURN) for epoch in range(100)]
    assert {lack.repairer for lack in found} == {members[2].node_id, members[3].node_id}
    assert all(lack.repairer == found[lack.until_epoch - 1].repairer for lack in found[: 100 - TURN])
    assert (found[0].there, found[0].width, found[0].urgency) == (3, 5, Urgency.AT_ONCE)
    all_lost = members_of(("anna", True), ("anna", False), ("bert", True), ("bert", False))
    turns = {judge(row, all_lost, epoch, TURN).repairer for epoch in range(2 * TURN)}
    assert turns == {all_lost[1].node_id, all_lost[3].node_id}


def test_the_operator_of_a_holder_that_was_let_go_has_a_turn_only_where_nobody_else_is_left() -> None:
    members, kept = members_of(("anna", False), ("anna", False), ("bert", False)), Neighbours()
    rows = [Row(SegmentID(b"s" * 32), 1, (NOBODY, 1, 2), (0,)), Row(SegmentID(b"s" * 31 + b"t"), 1, (NOBODY, 1), (0,))]
    kept.replace(b"", b"t", {row.segment_id: row for row in rows})
    turns = [{judge(row, members, epoch, TURN).repairer for epoch in range(2 * TURN)} for row in kept.rows()]
    assert turns == [{members[2].node_id}, {members[1].node_id}]


def test_two_fragments_on_one_node_are_no_redundancy() -> None:
    assert live_count({0: "a", 1: "a", 2: "b"}, k=1) == 2
    assert live_count({0: "ab", 1: "a", 2: "bc"}, k=1) == 3
    assert live_count({0: "a", 1: "a"}, k=2) == 2, "it can still be read"
