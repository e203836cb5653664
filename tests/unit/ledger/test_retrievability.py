"""Unreadable holders, abstaining witnesses, and outages that cost no bond. Source: docs/spec/ledger.md."""

import pytest

from dds.client.discovery.survival import by_audits
from dds.ledger.records import EPOCHS, NODES, OPERATORS, STANDINGS, number_key
from dds.ledger.rules.rates import rent_of
from dds.ledger.rules.standing import is_offline, is_unreadable, standing_of
from dds.ledger.rules.witnesses import EXCUSES_SAVED_MAX, abstention, beacon_commitment, beacon_of
from dds.primitives.hashing import sha256
from dds.protocol.lookup import Presence
from dds.protocol.repair.absence import Absences
from dds.wire import ledger as wire
from tests.support.ledger.ledger_arena import BOND
from tests.unit.ledger.test_earned_votes import ANNA, DAY, is_held, network, stored


def holding(witnesses, **options):
    """Returns the arena, a segment, and the holder of its first index."""
    arena = network(witnesses, 4, **options)
    name = stored(arena)
    return arena, name, arena.segment(name).assignments[0].node


def record_of(arena, epoch):
    return arena.state.find(EPOCHS, number_key(epoch))


def play(arena, epochs, *, unread=(), by=(), abstaining=(), against=(), losses=()):
    """`by` cannot read from `unread`. `against` pass nobody."""
    for _ in range(epochs):
        for number in set(arena.seats()) - arena.down:
            passed = abstention(record_of(arena, arena.epoch)) if number in abstaining else arena.passed()
            report = wire.WitnessReport(arena.epoch, b"\0" if number in against else passed, list(losses), b"", b"")
            arena.ok(arena.node_key(number), report)
            if number in by:
                arena.ok(arena.node_key(number), wire.ReportRefusals(arena.epoch, sorted(unread)))
        for number in set(unread) - arena.down:
            arena.ok(arena.node_key(number), wire.Heartbeat())
        arena._heartbeats()
        arena.tick()


def progress(arena, number):
    standing = standing_of(arena.state, number)
    return standing.passed, standing.missed_in_row


# -- unreadable holders -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_off", [False, True])
def test_an_unreadable_holder_is_replaced_when_one_that_is_off_would_be_and_pays_as_much(is_off):
    arena, name, node = holding(4)
    passed, collateral = progress(arena, node)[0] + 1, arena.segment(name).assignments[0].collateral  # one epoch is open
    arena.down = {node} if is_off else set()
    play(arena, DAY, unread=[node], by=range(3))
    assert not arena.do(ANNA, wire.Redraw(name, [0])).ok and not arena.named("slash")
    play(arena, 1, unread=[node], by=range(3))
    assert progress(arena, node) == (passed, DAY)
    assert is_unreadable(standing_of(arena.state, node)) != is_off
    arena.ok(ANNA, wire.Redraw(name, [0]))
    assert [event.amount for event in arena.named("slash")] == [collateral // 4] and not arena.named("slash-bond")
    arena.assert_sound()


@pytest.mark.parametrize(
    ("days", "by", "is_found"),
    [
        ((), (0, 1, 2), True),
        ((), (0, 1), False),
        ((90, 30, 30, 30), (1, 2, 3), False),
        ((90, 30, 30, 30), (0, 1), False),
    ],
)
def test_it_takes_most_seats_and_most_votes_to_find_a_holder_unreadable(days, by, is_found):
    arena, _, node = holding(4, days=days)
    passed = progress(arena, node)[0]
    play(arena, 4, unread=[node], by=by)
    assert progress(arena, node) == ((passed + 1, 3) if is_found else (passed + 4, 0))


def test_a_holder_is_paid_again_for_the_first_epoch_in_which_a_majority_can_read_it():
    arena, _, node = holding(5)
    passed = progress(arena, node)[0] + 1
    play(arena, 4, unread=[node], by=range(4))
    arena.down = {4}
    play(arena, 3, unread=[node], by=(0, 1))
    assert progress(arena, node) == (passed, 4), "an even split neither pays it nor resets the wait"
    arena.down = set()
    play(arena, 2, unread=[node], by=(0, 1))
    assert progress(arena, node) == (passed + 1, 0) and not standing_of(arena.state, node).unreadable


def test_a_node_that_is_switched_off_and_on_is_not_called_unreadable():
    arena, _, node = holding(4)
    for down in (), [node], (), [node], [node], [node], ():
        arena.down = set(down)
        play(arena, 1, unread=[node], by=range(4))
        assert not is_unreadable(standing_of(arena.state, node))


def test_a_replaced_holder_stays_offline_despite_its_heartbeats_until_it_can_be_reached():
    arena, name, node = holding(4)
    play(arena, DAY + 1, unread=[node], by=range(4))
    arena.ok(ANNA, wire.Redraw(name, [0]))
    play(arena, 2 * DAY, unread=[node], by=range(4))
    standing = standing_of(arena.state, node)
    assert standing.silent <= 1 and is_offline(standing, arena.params) and not arena.named("node-online")
    play(arena, 2)
    assert not is_offline(standing_of(arena.state, node), arena.params)


def test_repairers_count_an_unreadable_holder_as_gone_and_owners_do_not_write_its_share_off():
    arena, _, node = holding(4)
    play(arena, 15 * DAY, unread=[node], by=range(4))
    absences, standing = Absences(), arena.state.find(STANDINGS, number_key(node))
    absences.hear(record_of(arena, arena.epoch - 1), arena.params)
    absences.learn({node: (arena.state.find(NODES, number_key(node)), standing)}, arena.params)
    assert node in absences.gone
    assert by_audits(standing, arena.params, arena.epoch, is_audited=True) is Presence.UNKNOWN


# -- abstention -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("count", [3, 4, 6])
def test_the_witnesses_that_can_be_reached_keep_the_nodes_paid(count):
    arena, _, node = holding(7)
    passed, clock = progress(arena, node)[0], rent_of(arena.state).clock
    play(arena, 2 * DAY, abstaining=range(count))
    assert progress(arena, node) == (passed + 2 * DAY, 0) and rent_of(arena.state).clock == clock + 2 * DAY
    assert len(arena.seats()) == 7 and not arena.named("slash-bond")
    arena.assert_sound()


@pytest.mark.parametrize(("abstaining", "off"), [(range(7), ()), (range(3), (3, 4))])
def test_nobody_is_charged_for_an_epoch_in_which_no_node_could_pass(abstaining, off):
    arena, _, node = holding(7)
    arena.down = set(off)
    play(arena, 1, abstaining=abstaining)
    before = progress(arena, node), rent_of(arena.state).clock
    play(arena, 4, abstaining=abstaining)
    assert (progress(arena, node), rent_of(arena.state).clock) == before


@pytest.mark.parametrize(
    ("days", "abstaining"),
    [((), (0, 1, 2)), ((30, 30, 90, 90, 90), (2, 3)), ((90, 90, 30, 30, 30), (0, 1)), ((90, 90, 30, 30, 30), (2, 3, 4))],
)
def test_abstentions_give_no_minority_the_power_to_fail_a_node(days, abstaining):
    arena, name, node = holding(5, days=days)
    play(arena, 2 * DAY, abstaining=abstaining, against=set(range(5)).difference(abstaining))
    assert progress(arena, node)[1] == 0 and is_held(arena, name)
    assert not is_offline(standing_of(arena.state, node), arena.params)


def test_what_abstaining_witnesses_find_themselves_still_counts():
    arena, name, node = holding(7)
    other = arena.segment(name).assignments[1].node
    arena.down = {node}
    play(arena, 3, abstaining=range(4), unread=[node], by=range(7))
    assert progress(arena, node)[1] == 2
    play(arena, 1, abstaining=range(4), losses=[wire.LossFound(other, name, 1)])
    assert [event.node for event in arena.named("slash")] == [other]


# -- outages ----------------------------------------------------------------------------------------------------------------


def witness(arena, off=(), keeping=()):
    """One epoch of reports with commitments and reveals, as real witnesses send them. `keeping` report without revealing."""
    due, passed = record_of(arena, max(0, arena.epoch - 2)), arena.passed()
    for number in set(record_of(arena, arena.epoch - 1).committee).difference(off):
        key, secret = arena.node_key(number), sha256(bytes([number]))
        commit = beacon_commitment(key.public, secret)
        reveal = secret if due is not None and commit in due.commits and number not in keeping else b""
        arena.ok(key, wire.WitnessReport(arena.epoch - 1, passed, [], commit, reveal))
    arena.tick()


def test_a_witness_and_a_holder_that_are_off_8_to_12_hours_each_night_are_not_fined():
    arena = network(4, 3)
    name = stored(arena, term=90 * DAY)
    arena.tick()
    for _ in range(2 * EXCUSES_SAVED_MAX * DAY):
        day, hour = divmod(arena.epoch, DAY)
        arena.down = {0, 4} if hour < 8 + day % 5 else set()
        if hour == 13:  # when it has missed the most
            assert not arena.do(ANNA, wire.Redraw(name, [0, 1, 2])).ok
        witness(arena, arena.down)
    assert arena.state.find(OPERATORS, arena.operator(0).public).bond == BOND and not arena.named("slash-bond")
    assert is_held(arena, name) and not arena.named("slash") and not arena.named("unseated")


def without_excuses(spent):
    arena = network(5)
    arena.tick()
    for _ in range(EXCUSES_SAVED_MAX + 1):
        witness(arena)
        for number in spent:
            witness(arena, [number])
    for _ in range(3):
        witness(arena)
    return arena


@pytest.mark.parametrize(("spent", "has_choice"), [((), True), ((0,), False), ((1, 2, 0), True)])
def test_a_witness_without_excuses_cannot_choose_the_beacon_while_the_others_have_most_votes(spent, has_choice):
    told, withheld = (without_excuses(spent) for _ in range(2))
    witness(told)
    witness(withheld, [0])
    assert (beacon_of(told.state, told.epoch) != beacon_of(withheld.state, withheld.epoch)) == has_choice
    assert not withheld.named("slash-bond")


def test_a_witness_that_reports_and_keeps_its_secret_is_still_fined():
    arena = without_excuses([0])
    witness(arena, keeping=[0])
    assert [event.node for event in arena.named("slash-bond")] == [0]
