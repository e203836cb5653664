"""The operators choose the ledger's hosts.

    proposed   ProposeHosts, VoteHosts    each operator has one vote, and may move it
    approved   Voters.approve             the new hosts join the engine, and send HostReady
    decided    every new host is ready,   and a quorum of both generations: the vote is closed
    in force   HandOverHosts              by a quorum of the outgoing hosts

The outgoing hosts sign only a decided change, so no signatures exist for one that did not happen. They sign on the ledger, so
the proof that clients follow outlives them. If the hosts are dead, operators appoint one outside the ledger, and AppointHost
records that. Source: docs/spec/hosts.md.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from dds.ledger.faults import Refused, require
from dds.ledger.host_records import (
    OBJECTION_EPOCHS,
    PROPOSAL_EPOCHS,
    Ballot,
    Hosting,
    Proposal,
    Voters,
    digest_of,
    endorsers,
    is_by_survivors,
    is_quorum,
    problem_after,
    problem_of,
    starts_engine,
)
from dds.ledger.records import ACCOUNTS, BALLOT, HOST_CHANGES, HOSTING, ROLLBACKS, VOTERS, Account, NumberOf, number_key
from dds.ledger.rules.seats import schedule_lapses
from dds.ledger.rules.upgrade import operator_of
from dds.ledger.state import State
from dds.primitives.ids import id_text
from dds.wire.ledger import (
    AppointHost,
    Endorsement,
    ExpelHost,
    HandOverHosts,
    HostChange,
    HostReady,
    HostSet,
    OpposeHosts,
    ProposeHosts,
    Tx,
    VoteHosts,
)
from dds.wire.ledger_hosts import CHANGES_MAX
from dds.wire.seal import plain_name, seal

PROPOSALS_MAX: Final = 16  # open at a time; the one with the least bond makes room
BAD_HOSTS: Final = "bad-hosts"


def propose_hosts(state: State, tx: Tx, body: ProposeHosts) -> None:
    """Proposing an open proposal again is a vote for it."""
    operator, before = voter_of(state, tx.sender), _present(state, body.founders)
    _require_next(state, before, body.hosts, is_appointment=False)
    is_same = (body.hosts.engine, body.hosts.hosts) == (before.hosts.engine, before.hosts.hosts)
    require(not is_same, "known-already", "these are the present hosts")
    new, proposals = Proposal(body.hosts, before.hosts, state.epoch + PROPOSAL_EPOCHS), _undecided(state)
    if all(each.identifier != new.identifier for each in proposals):
        proposals.append(replace(new, objections_end=state.epoch + OBJECTION_EPOCHS))
        state.emit("hosts-proposed", account=operator, detail=_words(body.hosts))
    _vote(state, proposals, operator, new.identifier)


def vote_hosts(state: State, tx: Tx, body: VoteHosts) -> None:
    operator, proposals = voter_of(state, tx.sender), _undecided(state)
    if body.proposal:
        _named(proposals, body.proposal)
    _vote(state, proposals, operator, body.proposal)


def oppose_hosts(state: State, tx: Tx, body: OpposeHosts) -> None:
    operator, proposals = voter_of(state, tx.sender), _undecided(state)
    found = _named(proposals, body.proposal)
    votes = tuple(each for each in found.votes if each != operator)
    opposed = replace(found, votes=votes, against=tuple(sorted({*found.against, operator})))
    state.emit("hosts-voted", account=operator, detail=f"against {id_text(body.proposal)[:8]}")
    _tally(state, [opposed if each is found else each for each in proposals if votes or each is not found])


def review(state: State, _ending: int, _beginning: int) -> None:
    """An epoch step: weights change without any transaction, and a proposal's hosts need their accounts."""
    for each in (state.find(BALLOT) or Ballot()).proposals:
        _open_accounts(state, each)


def _open_accounts(state: State, proposal: Proposal) -> None:
    """The hosts of a proposal that passes send transactions of their own."""
    if _voters(state).approve(proposal, proposal.objections_end):
        for key in sorted(proposal.hosts.keys | proposal.before.keys):
            if state.find(ACCOUNTS, key) is None:
                state.put(ACCOUNTS, key, Account())


def _vote(state: State, proposals: Iterable[Proposal], operator: bytes, chosen: bytes) -> None:
    voters, kept = _voters(state), []
    for each in proposals:
        votes = {*each.votes, operator} if each.identifier == chosen else set(each.votes) - {operator}
        against = set(each.against) - {operator} if chosen in (b"", each.identifier) else each.against
        if votes:
            kept.append(replace(each, votes=tuple(sorted(votes)), against=tuple(sorted(against))))
    if len(kept) > PROPOSALS_MAX:
        weakest = min(reversed(kept), key=lambda each: voters.bond_of(each.votes))
        require(weakest.identifier != chosen, "too-many-proposals", f"{PROPOSALS_MAX} proposals with more bond are open")
        kept.remove(weakest)
    state.emit("hosts-voted", account=operator, detail=f"for {id_text(chosen)[:8]}" if chosen else "withdrawn")
    _tally(state, kept)


def host_ready(state: State, tx: Tx, body: HostReady) -> None:
    proposals = _undecided(state)
    found = _named(proposals, body.proposal)
    require(tx.sender in found.hosts.keys | found.before.keys, "not-a-host", "the proposal does not name the sender")
    require(_voters(state).approve(found, state.epoch), "not-approved", "less than two thirds of the bond are for it")
    require(tx.sender not in found.ready, "known-already", "the host is ready already")
    ready = replace(found, ready=tuple(sorted((*found.ready, tx.sender))))
    _tally(state, [ready if each is found else each for each in proposals])


def _tally(state: State, proposals: list[Proposal]) -> None:
    voters = _voters(state)
    for each in proposals:
        _open_accounts(state, each)
    for each in [each for each in proposals if voters.approve(each, state.epoch)]:
        # Outgoing hosts report too: founders that were named wrongly would never sign, and block every later proposal.
        if each.newcomers.issubset(each.ready) and is_quorum(each.hosts, each.ready) and is_quorum(each.before, each.ready):
            proposals = [replace(each, is_decided=True)]
            state.emit("hosts-decided", detail=_words(each.hosts))
    state.put(BALLOT, b"", Ballot(tuple(proposals)))


def hand_over_hosts(state: State, tx: Tx, body: HandOverHosts) -> None:
    found = _named((state.find(BALLOT) or Ballot()).proposals, body.proposal)
    require(found.is_decided, "not-decided", "the change is not decided yet")
    require(tx.sender in found.before.keys, "not-a-host", "the sender is not a present host")
    require(all(each.key != tx.sender for each in found.endorsements), "known-already", "the host has signed already")
    is_start = starts_engine(found.before, found.hosts)
    require(bool(body.first_height) == is_start, BAD_HOSTS, "exactly a change that starts an engine names its first block")
    change = HostChange(found.hosts, body.first_height, (Endorsement(tx.sender, body.signature),))
    require(bool(endorsers(change, plain_name(state.chain.network))), "bad-signature", "the signature is for another change")
    endorsements = (*found.endorsements, *change.endorsements)
    if is_quorum(found.before, [each.key for each in endorsements]):
        _put_in_force(state, found.before, replace(change, endorsements=endorsements))
    else:
        state.put(BALLOT, b"", Ballot((replace(found, endorsements=endorsements),)))


def appoint_host(state: State, _tx: Tx, body: AppointHost) -> None:
    """Also opens recovery: the old host may have made blocks that no node kept."""
    change, before = body.change, _present(state, body.founders)
    require(change.is_appointment, BAD_HOSTS, "the change is not an appointment")
    _require_next(state, before, change.hosts, is_appointment=True)
    network = plain_name(state.chain.network)
    is_declared = is_by_survivors(change, network)
    require(
        is_declared or _voters(state).have_appointed(change, network),
        "not-approved",
        "less than two thirds of the bond have signed it",
    )
    _put_in_force(state, before.hosts, change)
    if is_declared:
        schedule_lapses(state, change.hosts.appointed_ms)
    until = state.epoch + state.params.recovery_epochs
    state.put(ROLLBACKS, b"", NumberOf(until))
    state.emit("recovery-open", detail=f"until epoch {until}")


def expel_host(state: State, _tx: Tx, body: ExpelHost) -> None:
    hosting = state.find(HOSTING) or Hosting()
    require(body.key not in hosting.expelled, "known-already", "the host is expelled already")
    state.put(HOSTING, b"", replace(hosting, expelled=(*hosting.expelled, body.key)))
    proposals = (state.find(BALLOT) or Ballot()).proposals
    state.put(BALLOT, b"", Ballot(tuple(each for each in proposals if each.is_decided or body.key not in each.hosts.keys)))
    state.emit("host-expelled", detail=id_text(body.key))


def _put_in_force(state: State, before: HostSet, change: HostChange) -> None:
    if not before.generation:
        state.put(HOST_CHANGES, number_key(0), HostChange(before))
    state.put(HOST_CHANGES, number_key(change.hosts.generation), change)
    state.put(HOSTING, b"", replace(state.find(HOSTING) or Hosting(), present=change.hosts, digest=digest_of(change)))
    state.delete(BALLOT, b"")
    state.emit("hosts-changed", detail=_words(change.hosts))


# -- checks -----------------------------------------------------------------------------------------------------------------


def _voters(state: State) -> Voters:
    return state.find(VOTERS) or Voters()


def voter_of(state: State, sender: bytes) -> bytes:
    try:
        operator = operator_of(state, sender)
    except Refused:
        operator = b""
    problem = "only a bonded operator that has a node can vote, once that node has been in service for a day"
    require(_voters(state).bond_of([operator]) > 0, "not-an-operator", problem)
    return operator


def _present(state: State, founders: HostSet | None) -> HostChange:
    """The last change. Before the first, the founders as the sender names them: the real ones must agree, or be replaced."""
    present = (state.find(HOSTING) or Hosting()).present
    if present is not None:
        return state.get(HOST_CHANGES, number_key(present.generation), BAD_HOSTS, "change")
    if founders is None or (founders.generation, founders.appointed_ms, founders.previous) != (0, 0, b""):
        raise Refused(BAD_HOSTS, "the first change must name the founders")
    is_ours = seal(plain_name(state.chain.network), founders.genesis) == state.chain.network
    require(is_ours and not problem_of(founders), BAD_HOSTS, problem_of(founders) or "the founders are of another ledger")
    return HostChange(founders)


def _require_next(state: State, before: HostChange, hosts: HostSet, *, is_appointment: bool) -> None:
    problem = problem_after(before, hosts, is_appointment=is_appointment)
    require(not problem, BAD_HOSTS, problem)
    require(hosts.generation < CHANGES_MAX, BAD_HOSTS, f"the hosts have changed {CHANGES_MAX} times")
    is_clean = hosts.keys.isdisjoint((state.find(HOSTING) or Hosting()).expelled)
    require(is_clean, BAD_HOSTS, "a host that has signed two blocks at one height cannot stay or return")


def _undecided(state: State) -> list[Proposal]:
    proposals = (state.find(BALLOT) or Ballot()).open_in(state.epoch)
    require(not any(each.is_decided for each in proposals), "change-decided", "a change of hosts is taking effect")
    return proposals


def _named(proposals: Iterable[Proposal], identifier: bytes) -> Proposal:
    found = next((each for each in proposals if each.identifier == identifier), None)
    if found is None:
        raise Refused("no-such-proposal", f"there is no open proposal {id_text(identifier)[:8]}")
    return found


def _words(hosts: HostSet) -> str:
    return f"generation {hosts.generation} on {hosts.engine}: {', '.join(id_text(each.key)[:8] for each in hosts.hosts)}"
