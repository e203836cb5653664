"""Absence and rebalancing on the ledger's real rules: what a volunteer gets, and that a cheat gets no more."""

from random import Random

import pytest

from dds.ledger.awaited import awaited
from dds.ledger.danger import can_await_absent
from dds.ledger.params import Params
from dds.ledger.records import SEGMENTS
from dds.ledger.rules.absence import suspended_until
from dds.ledger.rules.rebalancing import BALANCED, REST_EPOCHS, is_at_rest
from dds.ledger.rules.standing import is_suspended, standing_of
from dds.ledger.rules.weights import Wanted, screen
from dds.node.exit.shedding import DAILY_PART
from dds.primitives.units import MIB
from dds.wire.ledger import CONSENT_TAG, AnnounceAbsence, Bond, PauseIntake, Rebalance, Redraw, RegisterNode, SetAsk, StripeRun
from tests.sim.test_ledger_attackers import HONEST, MALLORY, holders
from tests.support.ledger import ledger_arena
from tests.support.ledger.ledger_arena import BOND, POOL, PRICE, WITNESSES, Arena, arena_params

DAY = 24
MINE = WITNESSES
AS_IN_PRODUCTION = (
    "vetted_epochs",
    "vetted_audits",
    "offline_epochs",
    "gone_epochs",
    "downtime_window_epochs",
    "downtime_windows",
)


def network(storers=6, segments=8):
    params = arena_params(**{name: getattr(Params(), name) for name in AS_IN_PRODUCTION})
    arena = Arena(storers, owners={MINE: "publisher 0"}, params=params)
    arena.tick()
    arena.open(HONEST, term=3000)
    for _ in range(segments):
        arena.store(HONEST)
    arena.turn(4)
    return arena


def shares(arena, number=MINE):
    return [
        (name, at) for name, each in arena.entries(SEGMENTS) for at, one in enumerate(each.assignments) if one.node == number
    ]


def announce(arena, epochs):
    return arena.do(arena.node_key(MINE), AnnounceAbsence(MINE, epochs))


def stay_off(arena, epochs):
    """Repairers replace the node as soon as the ledger lets them."""
    arena.down.add(MINE)
    for _ in range(epochs):
        arena.turn()
        for name, index in shares(arena):
            if arena.do(HONEST, Redraw(name, [index])).ok:
                arena.add_receipts(HONEST, name)
    arena.down.clear()


def is_selectable(arena):
    return arena.node_key(MINE).public in {
        each.node_id for each in screen(arena.state, Wanted("ssn", MIB, PRICE, 1)).candidates
    }


def fines(arena):
    return sum(each.amount for each in arena.events if each.name in ("slash", "slash-bond") and each.node == MINE)


@pytest.fixture
def wide(monkeypatch):
    for name, value in {"STRIPES": (StripeRun(2, 2, 3, MIB // 2),), "WIDTH": 5}.items():
        monkeypatch.setattr(ledger_arena, name, value)


def test_a_suspension_ends_by_the_stated_epoch_and_within_two_days():
    stay_off(arena := network(), 60)
    arena.turn(6)
    standing = standing_of(arena.state, MINE)
    assert is_suspended(standing, arena.params, arena.epoch)
    wait = suspended_until(standing, arena.params, arena.epoch) - arena.epoch
    assert 6 + wait <= 2 * DAY
    arena.turn(wait)
    assert not is_suspended(standing_of(arena.state, MINE), arena.params, arena.epoch)
    assert is_selectable(arena)


def test_an_announced_fortnight_costs_only_its_pay(wide):
    arena = network()
    held, rich = shares(arena), arena.wealth(MALLORY)
    assert announce(arena, 14 * DAY).ok and not is_selectable(arena)
    stay_off(arena, 14 * DAY)
    assert 0 <= arena.wealth(MALLORY) - rich < 3 * PRICE * len(held), "only the epochs before it"
    arena.turn(4)
    assert shares(arena) == held and not fines(arena) and is_selectable(arena)
    arena.assert_sound()


def test_data_that_cannot_wait_is_repaired_as_soon_as_without_an_announcement():
    plain, told = network(), network()
    announce(told, 14 * DAY)
    for arena in plain, told:
        stay_off(arena, DAY + 3)
        assert not shares(arena)
    assert plain.named("redrawn")[0].epoch == told.named("redrawn")[0].epoch
    assert fines(plain) > 0 == fines(told)
    assert [can_await_absent(10, 16, left) for left in (15, 14, 13)] == [True, True, False]


@pytest.mark.parametrize("is_wide", [False, True])
def test_announcing_before_vanishing_saves_nothing(request, is_wide):
    if is_wide:
        request.getfixturevalue("wide")
    plain, told = network(), network()
    announce(told, 3 * DAY)
    for arena in plain, told:
        stay_off(arena, 5 * DAY)
        arena.assert_sound()
    assert fines(told) >= fines(plain) > 0 and told.wealth(MALLORY) <= plain.wealth(MALLORY)


def test_absences_are_limited_and_cannot_be_stretched_or_announced_late():
    arena = network(segments=0)
    assert arena.do(HONEST, AnnounceAbsence(MINE, DAY)).code == "not-the-operator"
    assert announce(arena, 14 * DAY + 1).code == "absence-too-long"
    for _ in range(2):
        assert announce(arena, 14 * DAY).ok
        arena.turn(DAY)
        assert announce(arena, 14 * DAY).code == "absence-too-long"
        arena.turn(14 * DAY)
    assert announce(arena, 1).code == "absence-too-long"
    stay_off(late := network(), 8)
    assert announce(late, DAY).code == "already-absent"


def test_a_paused_node_gets_nothing_new_and_is_still_paid():
    arena = network()
    assert not arena.do(HONEST, PauseIntake(MINE, True)).ok
    for is_paused in True, False:
        arena.ok(arena.node_key(MINE), PauseIntake(MINE, is_paused))
        rich = arena.wealth(MALLORY)
        arena.turn(3)
        assert is_selectable(arena) != is_paused and arena.wealth(MALLORY) > rich


# -- rebalancing ------------------------------------------------------------------------------------------------------------


def join(arena, owner="publisher 3", price=PRICE * 9 // 10):
    number = arena.storing.stop
    arena.owners[number], arena.storing = owner, range(WITNESSES, number + 1)
    operator, key = arena.operator(number), arena.node_key(number)
    consent = key.sign_tagged(CONSENT_TAG, arena.state.chain.network, operator.public)
    arena.ok(operator, Bond(BOND, ["r0", "r1", "r2"]))
    place = f"r{number % 3}", f"net-{number}"
    arena.ok(operator, RegisterNode(key.public, consent, ["ssn"], *place, 1 << 34, operator.public, price, 10_000, POOL))
    return number


def quiet_days(arena, days, daily_part=DAILY_PART):
    """Every node offers its daily part. Returns the number of shares moved."""
    moved, random = 0, Random(1)
    for _ in range(days):
        arena.turn(DAY)
        for number in arena.storing:
            own, left = shares(arena, number), arena.state.node(number).promised_bytes // daily_part
            for name, index in random.sample(own, len(own)):
                if left >= 0 and is_at_rest(arena.segment(name), arena.epoch):
                    if (done := arena.do(arena.node_key(number), Rebalance(name, index))).code == BALANCED:
                        break
                    arena.add_receipts(HONEST, name)
                    moved, left = moved + done.ok, left - MIB * done.ok
    return moved


def test_a_late_joiner_holds_half_its_share_after_60_quiet_days_and_nothing_moves_twice():
    arena = network(12, 150)
    arena.turn(REST_EPOCHS)
    late, fair = join(arena), 450 / 13
    moved = quiet_days(arena, 60)
    print(f"the joiner holds {(held := len(shares(arena, late)))} of a fair {fair:.0f} shares; {moved} were moved")
    assert fair / 2 <= held <= fair and moved <= 1.5 * held
    assert quiet_days(arena, 25) <= 2 and not arena.named("slash") and not arena.named("repair-pay")
    arena.assert_sound()


def test_a_crowd_of_new_nodes_gets_little_and_never_two_shares_of_a_segment():
    arena = network(6, 60)
    arena.turn(REST_EPOCHS)
    crowd = {join(arena) for _ in range(9)}
    assert 0 < quiet_days(arena, 20, daily_part=1) <= 180 * 0.05 + 1, "while unvetted"
    assert quiet_days(arena, 50, daily_part=1) > 20
    assert max(len(crowd.intersection(holders(arena, name))) for name, _ in arena.entries(SEGMENTS)) == 1


def test_only_the_holder_rebalances_and_the_publisher_pays_nothing_for_it():
    arena, twin = network(3), network(3)
    (name, index), own = shares(arena)[0], arena.node_key(MINE)
    late, _ = join(arena, price=2 * PRICE), join(twin, price=2 * PRICE)
    assert arena.do(own, Rebalance(name, index)).code == "not-at-rest"
    for each in arena, twin:
        each.turn(REST_EPOCHS)
    assert not arena.do(own, Rebalance(name, index)).ok, "the only taker is dearer"
    for each in arena, twin:
        each.ok(each.node_key(late), SetAsk(late, PRICE * 9 // 10, 1 << 34, 10_000))
    assert arena.do(arena.node_key(late), Rebalance(name, index)).code == "not-the-holder"
    arena.ok(own, Rebalance(name, index))
    assert awaited(arena.segment(name))[index].node == late and MINE in holders(arena, name), "until the taker has it"
    arena.add_receipts(HONEST, name)
    assert late in holders(arena, name)
    for each in arena, twin:
        each.turn(10)
        each.close_out(HONEST)
    assert arena.wealth(HONEST) >= twin.wealth(HONEST)
