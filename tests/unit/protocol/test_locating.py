"""What a witness dials and reports, and how the nines count subnets."""

from __future__ import annotations

from dds.erasure.geometry import Geometry
from dds.ledger.location_records import LocationVote
from dds.ledger.locations import Located, with_vote
from dds.ledger.records import Standing
from dds.placement.selection import Bend, described_bends
from dds.placement.subnet import UNOBSERVED
from dds.protocol.addresses import telling_first
from dds.protocol.locating import EXTRA_MAX, PERIOD_EPOCHS, Schedule, is_news
from dds.protocol.nines import bent_subnets, stated_nines

COMMITTEE, HOME = (0, 1, 2), Located("home", "r", ())


def test_every_witness_tries_the_same_address_first() -> None:
    hosts = ["127.0.0.1", "192.168.1.2", "2a01:4f8::1", "::ffff:5.9.2.1", "5.9.1.1", "0.0.0.0", "5.9.2.1"]
    expected = ["5.9.1.1", "5.9.2.1", "2a01:4f8::1", "192.168.1.2", "127.0.0.1"]
    assert [host for host, _ in telling_first((host, 1) for host in hosts)] == expected


def test_a_witness_with_a_view_of_its_own_reports_it_once() -> None:
    vote = LocationVote(0, "lan")
    assert not is_news(HOME, LocationVote(0, "home"), None, COMMITTEE) and is_news(HOME, vote, None, COMMITTEE)
    after = with_vote(HOME, vote, COMMITTEE)
    assert not is_news(after, vote, None, COMMITTEE)
    assert is_news(after, vote, None, [0]), "the others have lost their seats"


def test_a_node_that_is_down_keeps_its_location() -> None:
    silence = LocationVote(0, UNOBSERVED)
    assert [is_news(HOME, silence, Standing(missed_in_row=missed), COMMITTEE) for missed in (0, 1)] == [True, False]


def test_every_node_has_its_turn_and_unobserved_ones_cannot_starve_each_other() -> None:
    count, schedule = 3 * EXTRA_MAX, Schedule()
    rounds = [schedule.due(count, epoch) for epoch in range(3)]
    assert max(map(len, rounds)) <= EXTRA_MAX + count // PERIOD_EPOCHS and len(set().union(*rounds)) == count
    for number in range(count):
        schedule.note(number, is_open=False)
    assert sorted(number for epoch in range(PERIOD_EPOCHS) for number in schedule.due(count, epoch)) == list(range(count))
    assert {7, count} <= set(schedule.due(count + 1, 1, moved=[7]))


def test_the_nines_count_the_loss_of_a_subnet_once_for_all_its_segments() -> None:
    def nines(fullest: int, segments: int = 1) -> float | None:
        subnets = bent_subnets(described_bends(["a note", Bend("subnet", 1, fullest).describe(6)]), 16)
        return stated_nines([(Geometry(10, 6), 16)] * segments, None, 20, [subnets] * segments)

    assert [nines(1), nines(16), nines(16, 20)] == [8.3, 1.9, 1.9]
    assert 1.9 < (nines(4) or 0) < 8.3
