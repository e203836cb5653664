"""Whom a segment's later draws pass over."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from dds.ledger.awaited import awaited
from dds.ledger.rules.standing import record_miss
from dds.wire.ledger import HandOver, Loss, Redraw, ReportLoss
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import Storage
from tests.unit.ledger.test_ledger_succession import ONE, away, bring, holders


def stored(storers: int = 6) -> tuple[Storage, list[int]]:
    """One segment of three indices, each node in a region of its own; and who holds nothing."""
    ledger = Storage(storers, params=replace(small_params(), reservation_epochs=1, down_epochs=5, gone_epochs=500))
    ledger.to_epoch(1)
    for number in ledger.storing:
        move(ledger, number, f"region-{number}")
    ledger.open(term=30)
    ledger.store()
    ledger.pass_until(6)
    return ledger, [number for number in ledger.storing if number not in holders(ledger)]


def move(ledger: Storage, number: int, region: str) -> None:
    ledger.state.put_node(replace(ledger.node(number), region=region))
    ledger.state.keep()
    ledger.commit()


def crowd(ledger: Storage, numbers: list[int]) -> None:
    """Into a region that has its part of the segment."""
    for number in numbers:
        move(ledger, number, ledger.node(holders(ledger)[2]).region)


def lose(ledger: Storage, *indices: int) -> None:
    for index in indices:
        ledger.ok(ledger.nodes[holders(ledger)[index]], ReportLoss([Loss(ONE, index)]))


def drawn_in_vain(ledger: Storage, body: Redraw | HandOver, times: int) -> list[int]:
    sender, drawn = ledger.bert if isinstance(body, Redraw) else ledger.nodes[holders(ledger)[0]], []
    for _ in range(times):
        ledger.ok(sender, body)
        drawn += [each.node for each in awaited(ledger.segment()).values()]
        ledger.pass_until(ledger.epoch + 1)
    ledger.assert_sound()
    return drawn


@pytest.mark.parametrize("kind", [Redraw, HandOver])
def test_who_did_not_come_is_drawn_again_only_after_all_others(kind):
    ledger, (dead, *others) = stored()
    crowd(ledger, others)
    loser = holders(ledger)[0]
    if kind is Redraw:
        lose(ledger, 0)
    last = [loser] if kind is Redraw else []  # a failed holder comes after all others
    turns = 3 + len(last)
    drawn = drawn_in_vain(ledger, kind(ONE, [0]), 2 * turns)
    assert drawn[0] == dead and sorted(drawn[1:3]) == others and drawn[3:] == last + drawn[:turns]


def test_where_too_few_others_are_left_those_that_are_get_their_turn():
    ledger, free = stored()
    crowd(ledger, free[2:])
    lose(ledger, 0, 1)
    drawn = drawn_in_vain(ledger, Redraw(ONE, [0, 1]), 2)
    assert sorted(drawn[:2]) == free[:2] and set(drawn[2:]).isdisjoint(free[:2])


def test_a_holder_that_died_and_was_replaced_is_not_drawn_for_the_next_loss():
    ledger, _ = stored(storers=5)
    dead = holders(ledger)[0]
    away(ledger, dead, 8)
    ledger.ok(ledger.bert, Redraw(ONE, [0]))
    assert bring(ledger, 0).ok
    ledger.state.put_node(replace(ledger.node(dead), capacity_bytes=1 << 40))
    (alive,) = set(ledger.storing) - {dead, *holders(ledger)}
    ledger.state.put_node(replace(ledger.node(alive), capacity_bytes=1 << 20))  # by weight it would hardly be drawn
    ledger.state.keep()
    ledger.commit()
    lose(ledger, 1)
    assert drawn_in_vain(ledger, Redraw(ONE, [1]), 1) == [alive]
    assert ledger.segment().drawn == (alive,), "who has come is forgotten"


def test_who_lost_the_index_has_a_turn_when_the_only_other_node_did_not_come():
    ledger, (dead,) = stored(storers=4)
    loser = holders(ledger)[0]
    lose(ledger, 0)
    assert drawn_in_vain(ledger, Redraw(ONE, [0]), 2) == [dead, loser]


def test_no_spread_rule_bends_for_a_missed_audit():
    ledger, (missed, *others) = stored()
    record_miss(ledger.state, missed, ledger.epoch - 2)
    crowd(ledger, others)
    lose(ledger, 0)
    assert drawn_in_vain(ledger, Redraw(ONE, [0]), 1) == [missed]


def test_a_segment_remembers_so_many_and_no_more(monkeypatch):
    monkeypatch.setattr("dds.ledger.rules.skipped_nodes.REMEMBERED_MAX", 2)
    ledger, _ = stored()
    lose(ledger, 0)
    drawn = drawn_in_vain(ledger, Redraw(ONE, [0]), 3)
    assert list(ledger.segment().drawn) == drawn[1:]


def test_a_node_that_leaves_is_not_drawn_when_the_paid_time_is_about_to_end():
    ledger, (leaving,) = stored(storers=4)
    ledger.state.put_node(replace(ledger.node(leaving), term_epochs_max=0))
    ledger.state.keep()
    ledger.commit()
    ledger.pass_until(ledger.segment().sponsors[0].end_epoch)
    assert ledger.send(ledger.nodes[holders(ledger)[0]], HandOver(ONE, [0])).code == "not-enough-nodes"


def test_what_is_paid_for_longer_than_any_node_offers_is_repaired():
    ledger, _ = stored()
    for number in ledger.storing:
        ledger.state.put_node(replace(ledger.node(number), term_epochs_max=5))
    ledger.state.keep()
    ledger.commit()
    lose(ledger, 0)
    assert ledger.send(ledger.bert, Redraw(ONE, [0])).ok
