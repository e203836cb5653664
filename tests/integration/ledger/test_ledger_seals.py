"""What it costs to have stripes sealed, who gets that, and for how long they are scanned."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.records import Segment, SponsorEntry
from dds.ledger.rules.rates import earned
from dds.ledger.seals import due_stripes, following_sponsors
from dds.primitives.money import TOKEN
from dds.wire.codec import encode
from dds.wire.ledger import CancelContract, Endow, ExtendSegments, SealStripes, SetContract, Settle
from tests.integration.node.test_scans import scanned_soon, scans
from tests.support.ledger.ledger_storage import ALL, SLOT, STRIPES, TERM
from tests.support.ledger.rated_ledger import holders
from tests.unit.ledger.test_ledger_reencoding import ONE, Archive, done

FIRST = (1).to_bytes(8, "little")


def sealing(ledger: Archive, stripes: int = ALL, key: object = None) -> str:
    """Why it was refused."""
    return ledger.send(key or ledger.anna, SealStripes(ledger.contract_id(key), ONE, stripes.to_bytes(8, "little"))).code


def left_out(ledger: Archive) -> set[int]:
    return {stripes for scan, _ in scans(ledger).values() for _, _, stripes in scan}


def today(ledger: Archive) -> int:
    return ledger.state.chain.lane("ssn").price


def test_holders_are_paid_for_sealing_once_and_a_quarter_more_rent() -> None:
    ledger = scanned_soon()
    _, chosen = ledger.store(without=[2])
    work, reserve = rent.rent(2 * SLOT, today(ledger), 1_440), ledger.state.chain.repair_reserve
    ledger.open(ledger.bert)
    ledger.sponsor(ledger.bert)
    assert sealing(ledger) == sealing(ledger, key=ledger.bert) == ""
    assert [earned(ledger.state, each) for each in chosen] == [work, work, 0]
    assert ledger.state.chain.repair_reserve == reserve + work
    assert {each.price for each in ledger.segment().sponsors} == {-(-today(ledger) * 5 // 4)}
    ledger.assert_sound()


def test_only_a_sponsor_asks_for_its_own_stripes() -> None:
    assert (
        encode(SealStripes(b"c" * 32, b"s" * 32, FIRST))
        == b"\x945\xc4 " + b"c" * 32 + b"\xc4 " + b"s" * 32 + b"\xc4\x08" + FIRST
    )
    ledger = scanned_soon()
    ledger.stored_at(3)
    ledger.open(ledger.bert)
    ledger.sponsor(ledger.bert, 0b01)
    assert ledger.send(ledger.anna, SealStripes(ledger.contract_id(ledger.bert), ONE, FIRST)).code == "not-the-publisher"
    assert [sealing(ledger, each, ledger.bert) for each in (0, ALL, 1, 1)] == [
        "no-stripes",
        "not-sponsored",
        "",
        "sealed-already",
    ]
    ledger.ok(ledger.anna, SetContract(ledger.contract_id(), TERM, 1))
    assert sealing(ledger) == "price-above-limit"


@pytest.mark.parametrize("by", ["escrow", "endowment", "extending"])
def test_more_time_is_sealed_and_as_dear(by: str) -> None:
    ledger = scanned_soon()
    ledger.stored_at(3)
    assert sealing(ledger, 0b01) == ""
    end = ledger.segment().sponsors[0].end_epoch
    if by == "endowment":
        ledger.ok(ledger.anna, Endow(ledger.contract_id(), TOKEN))
        ledger.ok(ledger.anna, CancelContract(ledger.contract_id()))
    if by == "extending":
        ledger.ok(ledger.anna, ExtendSegments(ledger.contract_id(), [ONE], 5_000))
    while ledger.segment().sponsors[0].end_epoch <= end:
        ledger.pass_until(ledger.epoch + 1)
    assert ledger.segment().sponsors[0].price == pytest.approx(today(ledger) * 9 / 8, rel=0.03)
    ledger.pass_until(ledger.epoch + 2)
    assert left_out(ledger) == {0b10}
    ledger.assert_sound()


def test_each_stripe_has_its_own_time_and_is_scanned_to_the_end_of_its_sponsors_last_epoch(rules_11) -> None:
    """Only under those rules does a cancellation end a sponsorship within an epoch."""
    ledger = scanned_soon()
    ledger.stored_at(3)
    ledger.open(ledger.bert)
    ledger.sponsor(ledger.bert)
    for stripes, key in ((0b01, None), (0b10, ledger.bert)):
        assert sealing(ledger, stripes, key) == "" and not scans(ledger)
        ledger.pass_until(ledger.epoch + 1)
    assert left_out(ledger) == {0b10} and set(scans(ledger)) == set(holders(ledger))
    ledger.pass_until(6)
    ledger.ok(ledger.bert, CancelContract(ledger.contract_id(ledger.bert)))
    ledger.ok(ledger.bert, Settle([ONE]))
    assert len(ledger.segment().sponsors) == 1 and left_out(ledger) == {0}
    ledger.pass_until(7)
    done(ledger.reencode())
    assert left_out(ledger) == {0b10}
    assert ledger.send(ledger.anna, SealStripes(ledger.archive, ONE, FIRST)).code == "sealed-already"


@given(st.lists(st.lists(st.integers(0, 7), min_size=1, max_size=5), max_size=6), st.integers(0, 2))
def test_what_is_due_stands_while_an_epoch_lasts_and_the_entry_stays_small(epochs: list[list[int]], seal_epochs: int) -> None:
    segment = Segment(b"", b"", b"", 1, 1, STRIPES, 0, (), (), 0)
    for epoch, (before, wishes) in enumerate(pairwise([[0], *epochs])):
        due = due_stripes(segment, epoch, seal_epochs)
        assert due == before[-1] if seal_epochs < 2 else not due & ~before[-1]
        for sealed in wishes:
            segment = following_sponsors(
                replace(segment, sponsors=(SponsorEntry(b"", 7, 1, 0, 9, 0, 0, sealed=sealed),)), epoch
            )
            assert due_stripes(segment, epoch, seal_epochs) == due and len(segment.seals) <= 2 * 3
