"""Earned votes, the fund, claims after an outage, and rooms that widen without their owners."""

import pytest
from msgspec.structs import replace

from dds.content.anchors import ROOM_UNIT_BYTES, anchor_sizes, find_anchor
from dds.erasure.geometry import Geometry
from dds.ledger import money, rent
from dds.ledger.awaited import awaited
from dds.ledger.host_records import FUND, OBJECTION_EPOCHS, PROPOSAL_EPOCHS, Payout
from dds.ledger.outages import CLAIM_EPOCHS
from dds.ledger.params import HOUR_MS
from dds.ledger.records import OPERATORS as OPERATOR_TABLE
from dds.ledger.records import PAYOUTS, SEGMENTS, STANDINGS, UPGRADE, VOTERS, Standing, number_key
from dds.ledger.rules import voters
from dds.ledger.rules.room_widening import blank_record
from dds.ledger.state import State
from dds.primitives.hashing import sha256
from dds.wire import ledger as wire
from dds.wire.rooms import Room, room_terms
from tests.support.ledger.ledger_committee import key_of
from tests.support.ledger.ledger_storage import ROOT, Storage
from tests.support.ledger.village import BOND, HOSTS, OPERATORS, Village

ROOM = Room(sha256(b"key"))
ANCHOR = find_anchor(ROOM).segment
FRIEND = key_of("friend").public


@pytest.fixture
def village(tmp_path):
    """Founded as the guide does it, by three members."""
    made = Village(tmp_path / "ledger.sqlite", operators=0)
    for number in range(3):
        made.enrol(number)
    yield made
    made.replica.close()


def join(village, name, bond=BOND):
    key, node = key_of(name), key_of(f"node of {name}")
    consent = node.sign_tagged(wire.CONSENT_TAG, State(village.replica).chain.network, key.public)
    assert not village.send(OPERATORS[3], wire.Transfer(key.public, bond)) and not village.send(key, wire.Bond(bond, ["here"]))
    assert not village.send(key, wire.RegisterNode(node.public, consent, ["ssn"], "here", "here", 1 << 40, key.public, 1, 9, 0))
    return key


def after_service(village, days):
    """The voters, if each node had passed its audits for so many days."""
    state = State(village.replica)
    for number, count in enumerate(days):
        state.put(STANDINGS, number_key(number), Standing(passed=24 * count))
    voters.count(state)
    return state.find(VOTERS)


# -- votes ------------------------------------------------------------------------------------------------------------------


def test_more_bond_buys_no_vote(village):
    before = village.replica.find(VOTERS)
    assert not village.send(OPERATORS[0], wire.Bond(90 * BOND, []))
    assert village.replica.find(VOTERS) == before and before.are_majority([each.public for each in OPERATORS[:2]])


@pytest.mark.parametrize(("after_days", "percent_max"), [(0, 65), (8, 30)])
def test_many_new_operators_outvote_nobody_for_a_month(village, after_days, percent_max):
    village.now_ms += after_days * 24 * HOUR_MS
    rich = [join(village, f"rich {number}") for number in range(40)]
    assert not any(village.send(each, wire.AcceptRules(10)) for each in rich)
    assert not State(village.replica).find(UPGRADE).next_version
    assert village.send(rich[-1], wire.VoteHosts(b"")) == "not-an-operator"
    found = after_service(village, [29] * 43)
    assert 0 < 100 * found.bond_of([each.public for each in rich]) <= percent_max * found.total


def test_weight_grows_with_passed_audits_for_ninety_days(village):
    found = after_service(village, [30, 90, 900])
    young, full, old = (found.bond_of([each.public]) for each in OPERATORS[:3])
    assert 3 * young == full == old


@pytest.mark.parametrize("is_opposed", [False, True])
def test_two_fifths_block_a_change_of_hosts_only_if_they_vote_against_it(village, is_opposed):
    other, _ = join(village, "fourth"), join(village, "fifth")
    ready = wire.HostReady(village.propose("nats", HOSTS[1:4]))
    if is_opposed:
        assert not village.send(other, wire.OpposeHosts(ready.proposal))
    village.now_ms += (OBJECTION_EPOCHS - 1) * HOUR_MS
    assert village.send(HOSTS[1], ready) == "not-approved"
    village.now_ms += HOUR_MS
    assert village.send(HOSTS[1], ready) == ("not-approved" if is_opposed else "")


def test_the_fund_pays_once_and_never_for_half_of_the_votes():
    ledger = Storage(storers=2)
    first, second = Payout(FRIEND, 60, "", 0, 0).identifier, Payout(FRIEND, 50, "", 0, 0).identifier
    ledger.ok(ledger.anna, wire.Transfer(FUND, 100))
    assert ledger.send(ledger.anna, wire.ProposePayout(FRIEND, 1)).code == "not-an-operator"
    assert ledger.send(ledger.bert, wire.ProposePayout(FRIEND, 101)).code == "insufficient-balance"
    for key in (*ledger.operators[:3], ledger.nodes[0]):
        ledger.ok(key, wire.ProposePayout(FRIEND, 60))
        ledger.ok(key, wire.ProposePayout(FRIEND, 50))
    ledger.to_epoch(OBJECTION_EPOCHS + 1, stepping=False)
    assert money.balance(ledger.state, FRIEND) == 0
    ledger.ok(ledger.operators[3], wire.VotePayout(first, True))
    ledger.ok(ledger.operators[3], wire.VotePayout(second, True))
    assert ledger.send(ledger.operators[4], wire.VotePayout(first, True)).code == "no-such-proposal"
    ledger.to_epoch(PROPOSAL_EPOCHS, stepping=False)
    assert (money.balance(ledger.state, FRIEND), money.balance(ledger.state, FUND)) == (60, 40)
    assert not ledger.state.find(PAYOUTS).proposals
    ledger.assert_sound()


# -- claims -----------------------------------------------------------------------------------------------------------------


def stored():
    ledger = Storage()
    ledger.open(term=1000)
    _, holders = ledger.store()
    ledger.pass_until(4)
    return ledger, holders, next(each for each in ledger.storing if each not in holders)


def miss(ledger, epochs, *numbers):
    end = ledger.epoch + epochs
    ledger.pass_until(end, missing=dict.fromkeys(range(end), numbers))


def claim(ledger, number, index, root=ROOT):
    return ledger.send(ledger.nodes[number], wire.ClaimShare(wire.Loss(sha256(b"one"), index), root)).code


def test_a_share_is_claimed_only_from_a_holder_that_has_not_returned_after_an_outage():
    ledger, holders, other = stored()
    miss(ledger, 6, holders[0])
    assert claim(ledger, other, 0) == "no-outage"
    ledger.pass_until(ledger.epoch + 2)
    ledger.to_epoch(ledger.epoch + 30)
    miss(ledger, 2, holders[0])
    assert claim(ledger, other, 0) == "index-held"
    miss(ledger, 5, *holders[:2])
    assert claim(ledger, other, 1) == claim(ledger, other, 2) == "index-held"
    assert (claim(ledger, holders[2], 0), claim(ledger, other, 0, bytes(32))) == ("node-twice", "other-encoding")
    assert (claim(ledger, 0, 0), claim(ledger, other, 3)) == ("not-eligible", "index-released")
    assert claim(ledger, other, 0) == ""
    ledger.pass_until(ledger.epoch + 4)
    ledger.ok(ledger.nodes[other], wire.CollectPay(other))
    assert ledger.earned()[other] > 0 and ledger.node(other).pool_locked > 0 and not ledger.named("slash")
    ledger.assert_sound()


def test_claims_end_a_week_after_the_outage_and_keep_the_spread_rules():
    ledger, holders, other = stored()
    ledger.to_epoch(30)
    miss(ledger, 6, holders[0])
    ledger.state.put_node(replace(ledger.node(other), subnet=ledger.node(holders[1]).subnet))
    ledger.state.keep()
    assert claim(ledger, other, 0) == "not-eligible"
    miss(ledger, CLAIM_EPOCHS, holders[0])
    assert claim(ledger, other, 0) == "no-outage"


@pytest.mark.parametrize("outsider", [0, 1, None])
def test_a_share_goes_to_its_own_operator_only_if_no_other_has_a_node(outsider):
    ledger = Storage(storers=5)
    ledger.open(term=1000)
    _, holders = ledger.store()
    ledger.pass_until(4)
    spares, operator = [each for each in ledger.storing if each not in holders], ledger.node(holders[0]).operator
    own = (holders[0], *(each for at, each in enumerate(spares) if at != outsider))
    ledger.state.put(OPERATOR_TABLE, operator, replace(ledger.state.find(OPERATOR_TABLE, operator), nodes=own))
    ledger.state.keep()
    code = ledger.send(ledger.nodes[holders[0]], wire.HandOver(sha256(b"one"), [0])).code
    assert code == ""
    if outsider is not None:
        assert awaited(ledger.state.find(SEGMENTS, sha256(b"one")))[0].node == spares[outsider]


def test_a_reservation_records_relaxed_rules_as_numbers():
    ledger = Storage()
    ledger.open()
    found = ledger.reservation(ledger.reserve()[0])
    assert (found.bends, found.relaxed) == ((), ((2, 1, 3),))


# -- rooms ------------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("log_bytes", [0, ROOM_UNIT_BYTES, 5 * ROOM_UNIT_BYTES])
def test_an_anchors_sizes_need_no_filler(log_bytes):
    anchor = find_anchor(Room(ROOM.key, log_bytes))
    assert anchor_sizes(log_bytes) == (anchor.block_bytes, len(anchor.index_raw))


def receipts(ledger, numbers, identifier, root, stripes, room=ROOM):
    terms = {"contract": identifier + wire.stripes_hash(stripes) + room_terms(room), "segment_id": ANCHOR, "segment_root": root}
    sizes = {"fragment_bytes": rent.stripes_bytes(stripes, 0), "leaf_count": rent.leaf_count(stripes, 0)}
    return [ledger.receipt(index, number, b"", **terms, **sizes) for index, number in enumerate(numbers)]


def with_room(storers):
    ledger, record = Storage(storers), blank_record(ANCHOR, ROOM, "standard", Geometry(2, 1))
    for key in ledger.anna, ledger.bert:
        ledger.open(key, term=40)
    (reservation,), stripes = ledger.reserve(), wire.stripe_runs(record.stripes)
    holders = ledger.reservation(reservation).chosen
    signed = receipts(ledger, holders, reservation, record.root(), stripes)
    ledger.ok(
        ledger.anna, wire.RegisterSegments([wire.SegmentEntry(reservation, ANCHOR, record.root(), ROOT, stripes, signed)])
    )
    ledger.pass_until(3)
    return ledger, [ledger.nodes[each] for each in holders]


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_room_of_twice_the_size_keeps_its_sponsors_ends_and_costs_them_nothing(is_shared):
    ledger, (mover, other, _) = with_room(7)
    if is_shared:
        ledger.ok(ledger.bert, wire.Sponsor(ledger.contract_id(ledger.bert), ANCHOR, (1).to_bytes(8, "little")))
    assert ledger.send(ledger.anna, wire.WidenRoom(ANCHOR)).code == "not-held"
    ledger.ok(mover, wire.WidenRoom(ANCHOR))
    assert ledger.send(other, wire.WidenRoom(ANCHOR)).code == "move-leased"
    old, escrow = ledger.state.find(SEGMENTS, ANCHOR), ledger.contract().escrow
    terms = old.tiering.lease.chosen, old.tiering.lease.identifier, old.tiering.other.segment_root, old.tiering.other.stripes
    assert ledger.send(mover, wire.FinishMove(ANCHOR, receipts(ledger, *terms, room=None))).code == "bad-receipt"
    assert ledger.send(mover, wire.FinishMove(ANCHOR, receipts(ledger, *terms)[1:])).code == "not-all-receipts"
    ledger.ok(mover, wire.FinishMove(ANCHOR, receipts(ledger, *terms)))
    new = ledger.state.find(SEGMENTS, ANCHOR)
    assert (new.loss_tolerance, new.tiering, new.pins, ledger.contract().escrow) == (4, None, old.pins, escrow)
    assert [each.end_epoch for each in new.sponsors] == [each.end_epoch for each in old.sponsors]
    ledger.assert_sound()
    ledger.pass_until(50)
    ledger.assert_sound()


def test_a_room_stays_on_too_few_nodes_and_if_its_endowment_would_not_cover_it():
    few, endowed = with_room(4), with_room(7)
    endowed[0].ok(endowed[0].anna, wire.Endow(endowed[0].contract_id(), 1000))
    assert [ledger.send(holders[0], wire.WidenRoom(ANCHOR)).code for ledger, holders in (few, endowed)] == ["room-stays"] * 2


def test_data_is_never_widened_without_consent():
    ledger, holders, _ = stored()
    assert ledger.send(ledger.nodes[holders[0]], wire.WidenRoom(sha256(b"one"))).code == "room-stays"
