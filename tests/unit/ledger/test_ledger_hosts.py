"""The bond chooses the ledger's hosts, and members follow only what it has chosen."""

import dataclasses
from contextlib import closing
from itertools import combinations

import pytest
from msgspec.structs import replace

from dds.engines.abci_app import Application
from dds.engines.abci_pb2 import Empty, Misbehavior, Request, RequestFinalizeBlock, Validator
from dds.engines.nats_replicas import UNNAMED, Placement, Step, next_step
from dds.engines.port import Instance
from dds.ledger.records import HOSTING, NODES, ROLLBACKS, VOTERS, NodeStatus, number_key
from dds.ledger.rules import hosts as rules
from dds.ledger.rules import voters as votes
from dds.ledger.rules.presence import count_silence
from dds.ledger.rules.voters import day_votes
from dds.ledger.state import State
from dds.ledger_client.heads import TrustedHeads
from dds.primitives.errors import IntegrityError, PeerRefused
from dds.primitives.hashing import sha256
from dds.primitives.keys import SigningKey
from dds.protocol.host_chain import LAPSE_MS, checked_nomination, follow
from dds.wire import ledger as wire
from dds.wire.codec import decode, encode
from dds.wire.ledger_api import EntriesReply, cosign_head, open_head, sign_head
from dds.wire.ledger_hosts import HostsOffer
from tests.support.engines.abci_client import Recorder
from tests.support.ledger import village as kit
from tests.support.ledger.village import BOND, FOUNDER, HOSTS, NETWORK, OPERATORS, Village

WITHOUT_OPERATORS = pytest.mark.parametrize("village", [{"operators": 0}], indirect=True)


@pytest.fixture
def village(tmp_path, request):
    made = Village(tmp_path / "ledger.sqlite", **getattr(request, "param", {}))
    with closing(made.replica):
        yield made


def keys_of(hosts):
    return frozenset(key.public for key in hosts)


def later(voters):
    """The same proof under a later head that HOSTS[8] has signed."""
    reply = decode(voters, EntriesReply)
    head = open_head(reply.head, NETWORK)[0]
    return encode(replace(reply, head=sign_head(HOSTS[8], replace(head, time_ms=head.time_ms + 60_000))))


def followed(trust, *offers):
    """The hosts that `trust` ends with, whatever the order of the answers."""
    found = {
        follow(trust, {bytes([at]): each for at, each in enumerate(order)}).signers.keys for order in (offers, offers[::-1])
    }
    (keys,) = found
    return keys


# -- votes ------------------------------------------------------------------------------------------------------------------


def test_a_change_needs_two_thirds_of_the_bond_every_new_host_and_the_outgoing_ones(village):
    hosts, proposal = village.next_hosts("abci", HOSTS[1:5]), village.propose("abci", HOSTS[1:5], OPERATORS[:2])
    assert village.send(HOSTS[1], wire.HostReady(proposal)) == "no-such-account"
    assert not village.send(kit.NODES[2], wire.VoteHosts(proposal))  # a node votes for its operator
    assert village.send(OPERATORS[0], wire.HostReady(proposal)) == "not-a-host"
    assert not any(village.send(key, wire.HostReady(proposal)) for key in HOSTS[:4])
    assert village.send(FOUNDER, village.hand_over(FOUNDER, hosts)) == "not-decided"
    assert not village.send(OPERATORS[2], wire.VoteHosts(b""))
    assert village.send(HOSTS[4], wire.HostReady(proposal)) == "not-approved"
    assert not village.send(OPERATORS[3], wire.VoteHosts(proposal)) and not village.send(HOSTS[4], wire.HostReady(proposal))
    assert village.send(OPERATORS[3], wire.VoteHosts(b"")) == "change-decided"
    assert village.send(HOSTS[1], village.hand_over(HOSTS[1], hosts)) == "not-a-host"
    assert village.send(FOUNDER, village.hand_over(HOSTS[1], hosts)) == "bad-signature"
    assert not village.changes and not village.send(FOUNDER, village.hand_over(FOUNDER, hosts))
    assert (village.last.hosts, village.last.first_height, village.proposals) == (hosts, village.replica.height + 1, ())


def test_an_operator_has_one_vote_and_others_have_none(village):
    first, second = (village.propose("nats", HOSTS[at : at + 3], OPERATORS[:2]) for at in (0, 1))
    assert [each.identifier for each in village.proposals] == [second]
    assert village.send(OPERATORS[2], wire.VoteHosts(first)) == "no-such-proposal"
    assert not village.send(OPERATORS[0], wire.Transfer(HOSTS[8].public, 50 * BOND))
    assert not village.send(HOSTS[8], wire.Bond(50 * BOND, []))
    assert village.send(HOSTS[8], wire.VoteHosts(second)) == "not-an-operator"  # it has no node


@WITHOUT_OPERATORS
def test_a_proposal_with_few_votes_makes_room_and_an_old_one_expires(village, monkeypatch):
    monkeypatch.setattr(rules, "PROPOSALS_MAX", 1)
    for number in range(4):
        village.enrol(number)
    village.propose("nats", HOSTS[:3], OPERATORS[:1])
    other = wire.ProposeHosts(village.next_hosts("nats", HOSTS[1:4]), village.founders)
    assert village.send(OPERATORS[1], other) == "too-many-proposals"
    village.enrol(1, SigningKey(b"n" * 32))  # a second founder doubles its votes
    assert not village.send(OPERATORS[1], other)
    (proposal,) = village.proposals
    village.now_ms += rules.PROPOSAL_EPOCHS * 3_600_000
    assert (
        proposal.hosts == other.hosts and village.send(OPERATORS[0], wire.VoteHosts(proposal.identifier)) == "no-such-proposal"
    )


def test_hosts_that_could_not_work_or_do_not_follow_are_refused(village):
    good = village.next_hosts("nats", HOSTS[:3])
    crowded = tuple(replace(each, address="one.test:4100") for each in good.hosts)
    for wrong in (
        village.next_hosts("abci", HOSTS[:3]),
        village.next_hosts("embedded", HOSTS[:2]),
        replace(good, hosts=good.hosts[::-1]),
        replace(good, hosts=crowded),
        replace(good, hosts=(replace(good.hosts[0], address='a"b:1'), *good.hosts[1:])),
        replace(good, generation=2),
        replace(good, appointed_ms=1),
        replace(good, genesis=bytes(32)),
    ):
        assert village.send(OPERATORS[0], wire.ProposeHosts(wrong, village.founders)) == "bad-hosts"
    village.change("nats", HOSTS[:3])
    assert village.send(OPERATORS[0], wire.ProposeHosts(village.next_hosts("abci", HOSTS[:4]))) == "bad-hosts"


def test_founders_that_were_named_wrongly_block_nothing(village):
    right, village.founders = village.founders, replace(village.founders, hosts=kit.entries(HOSTS[8:]))
    proposal = village.propose("embedded", HOSTS[1:2])
    assert not village.send(HOSTS[1], wire.HostReady(proposal))
    village.founders = right
    village.change("embedded", HOSTS[1:2])


def test_only_an_engine_appoints_or_expels(village):
    appointment = wire.AppointHost(village.appointment(HOSTS[1], OPERATORS)[-1], village.founders)
    for body in (appointment, wire.ExpelHost(FOUNDER.public)):
        raw = village.signed(OPERATORS[0], body)
        assert (
            village.replica.screen([raw])[0]
            and village.replica.admit(raw)
            and not village.replica.fitting(village.now_ms, [raw])
        )


def test_an_appointment_needs_two_thirds_and_opens_recovery(village):
    for signers, code in ((OPERATORS[:2] * 2, "not-approved"), (OPERATORS[:3], "")):
        assert village.block(own=[wire.AppointHost(village.appointment(HOSTS[1], signers)[-1], village.founders)]) == code
    assert village.present == [HOSTS[1]] and village.replica.find(ROLLBACKS)


def test_a_silent_node_retires_with_its_vote_and_both_return(village):
    state = State(village.replica)
    for _ in range(state.params.gone_epochs):
        assert state.node(3).status == NodeStatus.ACTIVE
        count_silence(state, (0, 1, 2), 4)
    votes.count(state)
    assert (state.node(3).status, state.find(VOTERS).total, state.find(HOSTING).nodes) == (
        NodeStatus.FAULTED,
        3 * day_votes(BOND),
        3,
    )
    count_silence(state, (0, 1, 2, 3), 4)
    votes.count(state)
    assert state.node(3) == village.replica.find(NODES, number_key(3)) and state.find(VOTERS).total == 4 * day_votes(BOND)


# -- following --------------------------------------------------------------------------------------------------------------


def test_a_home_follows_every_change_from_the_founders_or_from_any_later_hosts(village):
    village.change("abci", HOSTS[1:5])
    invited = replace_configured(village)
    village.change("abci", HOSTS[2:6])
    village.block(own=[wire.AppointHost(village.appointment(HOSTS[6], OPERATORS[1:])[-1])])
    village.change("nats", HOSTS[6:9])
    for trust in (village.stranger(), invited):
        assert followed(trust, village.offer()) == keys_of(HOSTS[6:9])
    for at, change in enumerate(village.changes[1:], start=1):
        chain = (*village.changes[:at], replace(change, endorsements=change.endorsements[1:]), *village.changes[at + 1 :])
        assert followed(village.stranger(), HostsOffer(chain)) == {FOUNDER.public}


def replace_configured(village):
    return kit.Trust(NETWORK, village.replica.genesis_hash, kit.Signers.of(village.last.hosts))


def test_a_chain_from_other_founders_is_ignored(village, tmp_path):
    other = Village(tmp_path / "other.sqlite", founders=HOSTS[8:])
    with closing(other.replica):
        appointment = other.appointment(HOSTS[7], OPERATORS)
        other.change("embedded", HOSTS[7:8])
        assert followed(village.stranger(), other.offer(), HostsOffer(appointment)) == {FOUNDER.public}


@pytest.mark.parametrize("village", [{"engine": "abci", "founders": HOSTS[:4]}], indirect=True)
def test_one_validator_cannot_lead_a_home_away_by_claiming_to_be_alone(village, tmp_path):
    alone = Village(tmp_path / "alone.sqlite")
    with closing(alone.replica):
        appointment = alone.appointment(HOSTS[7], OPERATORS)
        alone.change("embedded", HOSTS[7:8])
        for offer in (alone.offer(), HostsOffer(appointment)):
            assert follow(village.stranger(), {FOUNDER.public: offer}).signers.keys == keys_of(HOSTS[:4])


def test_no_minority_appoints_a_host(village):
    for count in range(1, 5):
        for signers in combinations(OPERATORS, count):
            chosen = HOSTS[1] if count >= 3 else FOUNDER
            assert followed(village.member(), HostsOffer(village.appointment(HOSTS[1], signers))) == {chosen.public}


@WITHOUT_OPERATORS
@pytest.mark.parametrize("after_ms", [1, 10 * LAPSE_MS])
def test_an_operator_that_once_held_all_the_bond_cannot_appoint_from_that_state(village, after_ms):
    village.enrol(0)
    old = HostsOffer(village.appointment(HOSTS[8], OPERATORS[:1], after_ms))
    founders, village.founders = village.founders, replace(village.founders, hosts=kit.entries([FOUNDER, HOSTS[8]]))
    padded = village.appointment(HOSTS[8], OPERATORS[:1], after_ms, [FOUNDER])  # it names its own key among the founders
    village.founders, forged = founders, later(village.voters())
    for number in (1, 2, 3):
        village.enrol(number)
    assert followed(village.member(), HostsOffer(padded, forged)) == {FOUNDER.public}
    assert followed(village.member(), old, old, old) == {FOUNDER.public}
    assert followed(village.stranger(), old, old, village.offer()) == {FOUNDER.public}
    with pytest.raises(IntegrityError):
        checked_nomination(village.member(), old.changes, HOSTS[7].public)
    village.block(own=[wire.AppointHost(village.appointment(HOSTS[1], OPERATORS[1:])[-1], village.founders)])
    assert followed(village.stranger(), old, old, village.offer()) == {HOSTS[1].public}
    village.change("nats", HOSTS[1:4])
    assert followed(village.stranger(), old, village.offer()) == followed(village.member(), old) == keys_of(HOSTS[1:4])


@WITHOUT_OPERATORS
def test_a_former_host_cannot_take_members_back(village, tmp_path):
    for number in range(4):
        village.enrol(number)
    village.change("nats", HOSTS[1:4])
    forged = Village(tmp_path / "forged.sqlite", operators=0)
    with closing(forged.replica):
        forged.now_ms += 100 * LAPSE_MS
        forged.enrol(0)  # in its history no other operator exists
        appointed = HostsOffer(forged.appointment(HOSTS[8], OPERATORS[:1]), forged.voters())
        for host in HOSTS[6:9]:
            forged.change("embedded", [host], OPERATORS[:1])
        assert followed(village.member(), appointed, forged.offer()) == keys_of(HOSTS[1:4])
        assert followed(village.stranger(), appointed, village.offer()) == keys_of(HOSTS[1:4])


def test_an_appointment_that_was_held_back_lapses_when_the_ledger_runs_on(village):
    withheld = HostsOffer(village.appointment(HOSTS[8], OPERATORS))
    village.now_ms += LAPSE_MS
    village.block()
    assert followed(village.member(), withheld, village.offer()) == {FOUNDER.public}
    assert followed(village.stranger(), withheld, withheld, village.offer()) == {HOSTS[8].public}  # the old host came back


def test_of_two_appointments_everybody_ends_with_the_later(village):
    first, second = (HostsOffer(village.appointment(HOSTS[at], OPERATORS[at - 1 :], at)) for at in (1, 2))
    misled = follow(village.member(), {b"": first})
    assert misled.signers.keys == {HOSTS[1].public}
    assert followed(misled, second) == followed(village.stranger(), first, second) == {HOSTS[2].public}
    assert followed(follow(village.member(), {b"": second}), first) == {HOSTS[2].public}


# -- engines ----------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("village", [{"engine": "abci", "founders": HOSTS[:4]}], indirect=True)
def test_cometbft_is_told_of_a_change_and_of_a_validator_that_signed_twice(village):
    application = Application(village.replica, Recorder(), instance=Instance(founders=tuple(keys_of(HOSTS[:4]))))

    def updates(*txs, accused=()):
        misbehavior = [Misbehavior(validator=Validator(address=sha256(key.public)[:20])) for key in accused]
        asked = RequestFinalizeBlock(txs=txs, misbehavior=misbehavior, height=village.replica.height + 1)
        answer = application.answer(Request(finalize_block=asked)).finalize_block
        application.answer(Request(commit=Empty()))
        assert len(answer.tx_results) == len(txs)
        return {each.pub_key.ed25519: each.power for each in answer.validator_updates}

    assert updates(accused=[FOUNDER, FOUNDER, HOSTS[8]]) == {FOUNDER.public: 0}
    assert updates(accused=[FOUNDER]) == {}
    assert village.send(OPERATORS[0], wire.ProposeHosts(village.next_hosts("abci", HOSTS[:5]), village.founders)) == "bad-hosts"
    hosts, proposal = village.next_hosts("abci", HOSTS[1:5]), village.propose("abci", HOSTS[1:5])
    assert not any(village.send(key, wire.HostReady(proposal)) for key in HOSTS[1:5])
    signed = [village.signed(key, village.hand_over(key, hosts)) for key in HOSTS[1:4]]
    assert updates(*signed[:2]) == {} and updates(signed[2]) == {HOSTS[4].public: 10}


def test_once_hosts_have_signed_together_a_head_needs_a_quorum(village):
    heads, head = TrustedHeads([key.public for key in HOSTS[:4]], NETWORK, None), village.replica.head()
    own, *others = (sign_head(key, head) for key in HOSTS[:5])
    assert heads.accept(FOUNDER.public, cosign_head(own, others[:2]), 0) == head
    forged = sign_head(HOSTS[2], replace(head, height=9))
    for few in ([], others[:1], [others[0]] * 2, [others[0], others[3]], [others[0], forged]):
        with pytest.raises(PeerRefused, match="3 must"):
            heads.accept(FOUNDER.public, cosign_head(own, few) if few else own, 0)


@pytest.mark.parametrize(
    ("replicas", "servers", "hosts", "step"),
    [
        ("ABC", "ABC", "ABC", None),
        ("ABc", "ABcD", "ABCD", Step(replicas=4)),
        ("ABC", "ABCd", "ABCD", None),
        ("ABcD", "ABcD", "ABD", Step(expel="C")),
        ("ABCd", "ABCD", "ABD", None),
        ("ABCD", "ABD", "ABD", Step(replicas=3)),
        ("ABCDE", "ABCDEF", "ABCDEF", None),
        ("ABCDe", "ABCDeF", "ABCDEF", Step(relieve="E")),
    ],
)
def test_replicas_follow_the_hosts_one_safe_step_at_a_time(replicas, servers, hosts, step):
    """A letter is a server; it is lower case if that lags or is offline."""
    groups = [{name.upper(): name.isupper() for name in names} for names in (replicas, servers)]
    found = Placement("A", *groups, len(replicas), abandoned=("E",) if "e" in servers else ())
    assert next_step(found, hosts, set(groups[1]) - set(hosts)) == step
    assert next_step(found, hosts, ()) != Step(expel="C")


def test_an_unnamed_server_is_removed_only_once_it_cannot_be_a_host():
    servers = {"A": True, "B": True, "D": True, (unnamed := UNNAMED + "x"): False}
    found = Placement("A", servers, servers, 4)
    assert next_step(found, "ABCD", [unnamed]) is None
    assert next_step(found, "ABD", [unnamed]) == Step(expel=unnamed)


def test_survivors_without_two_thirds_are_followed_only_by_those_who_accept_them(village):
    village.block()
    member, stranger = village.member(), village.stranger()
    assert village.block(own=[wire.AppointHost(village.appointment(HOSTS[1], OPERATORS[:2])[-1], village.founders)])
    chain = village.appointment(HOSTS[1], [*OPERATORS[:2], HOSTS[1]])
    assert not village.block(own=[wire.AppointHost(chain[-1], village.founders)])
    assert followed(member, HostsOffer(chain)) == followed(stranger, HostsOffer(chain)) == {FOUNDER.public}
    village.change("nats", HOSTS[1:4])
    assert followed(dataclasses.replace(member, changes=chain), village.offer()) == keys_of(HOSTS[1:4])
    assert followed(member, village.offer()) == {FOUNDER.public}


def test_a_founder_that_appoints_itself_is_not_followed_by_its_members_unasked(village):
    village.block()
    member = village.member()
    assert not village.block(own=[wire.AppointHost(village.appointment(FOUNDER, [FOUNDER])[-1], village.founders)])
    offers = {FOUNDER.public: village.offer()}
    hosting = village.member().voters.hosting
    assert follow(member, offers).lacks_appointment(hosting)
    assert not follow(village.stranger(), offers).lacks_appointment(hosting)
