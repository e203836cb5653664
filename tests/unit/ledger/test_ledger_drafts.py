"""What no finished put has needed is released with a short notice, and nothing else is."""

import pytest

from dds.ledger.pins import pins_of
from dds.ledger.records import SEGMENTS
from dds.ledger.rules.rates import rent_of
from dds.wire import ledger as wire
from tests.support.ledger.ledger_committee import small_params
from tests.support.ledger.ledger_storage import ALL, Storage
from tests.unit.ledger.test_ledger_notice import NOTICE, YEAR, discarded, join, wait
from tests.unit.ledger.test_ledger_payments import ONE, buy, reserve, uploaded

PIN = [wire.KnownPins(ONE, [])]


def opened():
    ledger = Storage(params=small_params(grace_ms=7 * small_params().epoch_ms))
    ledger.open()
    return ledger


def register(ledger, kind, term=YEAR):
    buy(ledger, kind([uploaded(ledger, reserve(ledger, term_epochs=term))]), term_epochs=term)


def notice_of_release(ledger):
    wait(ledger, 3)
    ledger.ok(ledger.anna, wire.ReleaseSegments([wire.KnownPins(ONE, list(pins_of(ledger.segment(), ledger.anna.public)))]))
    return ledger.segment().sponsors[0].end_epoch - rent_of(ledger.state).clock - 1


@pytest.mark.parametrize(
    ("kind", "pins", "notice"),
    [
        (wire.RegisterDrafts, [], 1),
        (wire.RegisterDrafts, [wire.PinDrafts], 1),
        (wire.RegisterDrafts, [wire.PinSegments], NOTICE),
        (wire.RegisterDrafts, [wire.PinSegments, wire.PinDrafts], NOTICE),
        (wire.RegisterSegments, [wire.PinDrafts], NOTICE),
    ],
)
def test_only_a_draft_that_was_never_finished_has_the_short_notice(kind, pins, notice):
    ledger = opened()
    register(ledger, kind)
    for pin in pins:
        ledger.ok(ledger.anna, pin(b"a laptop", PIN))
    assert notice_of_release(ledger) == notice


def test_a_released_draft_frees_its_nodes_and_can_be_a_draft_again():
    ledger = opened()
    for _ in range(2):
        register(ledger, wire.RegisterDrafts)
        assert notice_of_release(ledger) == 1
        wait(ledger, 5)
        assert not any(ledger.node(each).promised_bytes for each in ledger.storing)
        assert discarded(ledger) <= ledger.epoch


def test_another_publisher_neither_ends_a_draft_nor_shares_its_short_notice():
    ledger = opened()
    register(ledger, wire.RegisterDrafts)
    join(ledger, ALL, YEAR)
    wait(ledger, 3)
    ledger.ok(ledger.bert, wire.PinSegments(b"a friend", PIN))
    ledger.ok(ledger.bert, wire.Unsponsor(ledger.contract_id(ledger.bert), [ONE]))
    assert ledger.segment().sponsors[1].end_epoch == rent_of(ledger.state).clock + 1 + NOTICE
    assert notice_of_release(ledger) == 1


def test_an_expired_segment_that_nodes_still_keep_does_not_come_back_as_a_draft():
    ledger = opened()
    register(ledger, wire.RegisterSegments, term=2)
    ledger.ok(ledger.anna, wire.SetRenewing(ledger.contract_id(), False))
    wait(ledger, 20)
    assert ledger.state.find(SEGMENTS, ONE) is None
    register(ledger, wire.RegisterDrafts)
    assert notice_of_release(ledger) == NOTICE
