"""A release ends the rent only if it knows every pin of its sender."""

import pytest
from msgspec.structs import replace

from dds.ledger.pins import first_pin, pins_of
from dds.ledger.records import SEGMENTS, Course
from dds.primitives.hashing import sha256
from dds.wire.ledger import KnownPins, PinSegments, ReleaseSegments, Sponsor
from dds.wire.pins import OVERFLOW, PINS_MAX, UNRECORDED
from tests.support.ledger.ledger_storage import ALL
from tests.unit.ledger import test_ledger_revival as ended
from tests.unit.ledger.test_ledger_reencoding import Archive
from tests.unit.ledger.test_ledger_tiering import Tiered

ONE, LAPTOP, SERVER = sha256(b"one"), b"a laptop", b"a server"


def stored():
    ledger = Archive()
    ledger.store()
    return ledger, first_pin(ledger.segment().reservation)


def pin(new, *known):
    return PinSegments(new, [KnownPins(ONE, list(known))])


def release(ledger, *known, key=None):
    """Returns for each sponsor whether it is leaving."""
    ledger.ok(key or ledger.anna, ReleaseSegments([KnownPins(ONE, list(known))]))
    ledger.assert_sound()
    return [each.course == Course.LEAVING for each in ledger.segment().sponsors]


@pytest.mark.parametrize("order", [1, -1])
def test_of_two_homes_the_last_release_ends_the_rent(order):
    ledger, first = stored()
    ledger.ok(ledger.anna, pin(LAPTOP))
    assert [release(ledger, each) for each in (first, LAPTOP)[::order]] == [[False], [True]]


def test_a_home_that_knows_only_a_replaced_pin_releases_nothing():
    ledger, first = stored()
    ledger.ok(ledger.anna, pin(LAPTOP, first))
    ledger.ok(ledger.anna, pin(SERVER, first))
    assert pins_of(ledger.segment(), ledger.anna.public) == (LAPTOP, SERVER)
    assert release(ledger, first, UNRECORDED) == [False]
    assert release(ledger, LAPTOP, SERVER) == [True]


def test_a_release_covers_all_contracts_of_its_sender_and_no_other_publisher():
    ledger, first = stored()
    assert ledger.send(ledger.bert, pin(LAPTOP, first)).code == "not-sponsored"
    ledger.open(ledger.bert)
    ledger.sponsor(ledger.bert)
    ledger.ok(ledger.anna, Sponsor(ledger.archive, ONE, ALL.to_bytes(8, "little")))
    ledger.ok(ledger.bert, pin(LAPTOP, first))
    assert release(ledger, LAPTOP) == [False, False, False]
    assert release(ledger, first) == [True, False, True]
    assert release(ledger, LAPTOP, key=ledger.bert) == [True, True, True]


def test_pins_are_bounded_and_those_that_do_not_fit_still_protect():
    ledger, first = stored()
    pins = [number.to_bytes(8, "big") for number in range(1, PINS_MAX + 3)]
    for each in pins:
        ledger.ok(ledger.anna, pin(each))
    assert len(pins_of(ledger.segment(), ledger.anna.public)) == PINS_MAX
    assert release(ledger, first, *pins[1 - PINS_MAX :]) == [False]
    assert release(ledger, OVERFLOW) == [True]


def test_pins_outlast_a_new_encoding():
    ledger, first = stored()
    ledger.pass_until(ledger.epoch + 2)
    assert not ledger.reencode().code
    assert pins_of(ledger.segment(), ledger.anna.public) == (first,)


def test_a_stored_sponsorship_without_recorded_pins_counts_as_a_pin():
    ledger, _ = stored()
    ledger.state.put(SEGMENTS, sha256(b"one"), replace(ledger.segment(), pins=()))
    ledger.state.keep()
    ledger.ok(ledger.anna, pin(LAPTOP))
    assert [release(ledger, each) for each in (LAPTOP, UNRECORDED)] == [[False], [True]]


def test_pins_outlast_a_move_by_the_holders():
    before = (ledger := Tiered()).segment().pins
    ledger.move()
    assert before and ledger.segment().pins == before


def test_a_revived_segment_begins_without_pins():
    ledger, holders = ended.stored()
    ended.run_out(ledger)
    ledger.ok(ledger.anna, ended.revival(ledger, holders))
    assert release(ledger) == [True]
