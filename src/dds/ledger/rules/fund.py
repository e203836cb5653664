"""The network's fund. Anybody fills it by a transfer, and the operators spend it by the vote that chooses hosts.

Source: docs/spec/hosts.md, "The fund".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger import money
from dds.ledger.faults import require
from dds.ledger.host_records import FUND, OBJECTION_EPOCHS, PROPOSAL_EPOCHS, Payout, Payouts, Voters
from dds.ledger.records import PAYOUTS, VOTERS
from dds.ledger.rules.hosts import voter_of
from dds.ledger.state import State
from dds.primitives.ids import id_text
from dds.primitives.money import format_tokens
from dds.wire.ledger import ProposePayout, Tx, VotePayout

PAYOUTS_MAX: Final = 64  # open at a time; the one with the fewest votes makes room


def propose_payout(state: State, tx: Tx, body: ProposePayout) -> None:
    """Proposing an open proposal again is a vote for it."""
    operator, balance = voter_of(state, tx.sender), money.balance(state, FUND)
    require(body.amount > 0 and body.to != FUND, "nothing-to-move", "a payout must move at least one base unit")
    require(body.amount <= balance, "insufficient-balance", f"the fund has only {format_tokens(balance)}")
    new = Payout(body.to, body.amount, body.purpose, state.epoch + PROPOSAL_EPOCHS, state.epoch + OBJECTION_EPOCHS)
    proposals = _open(state)
    proposals.setdefault(new.identifier, new)
    _vote(state, proposals, operator, VotePayout(new.identifier, agrees=True))


def vote_payout(state: State, tx: Tx, body: VotePayout) -> None:
    operator, proposals = voter_of(state, tx.sender), _open(state)
    require(body.proposal in proposals, "no-such-proposal", f"there is no open proposal {id_text(body.proposal)[:8]}")
    _vote(state, proposals, operator, body)


def review(state: State, _ending: int, beginning: int) -> None:
    """An epoch step."""
    if proposals := _open(state):
        _settle(state, list(proposals.values()), beginning)


def _open(state: State) -> dict[bytes, Payout]:
    return {each.identifier: each for each in (state.find(PAYOUTS) or Payouts()).proposals}


def _vote(state: State, proposals: dict[bytes, Payout], operator: bytes, vote: VotePayout) -> None:
    found, voters = proposals[vote.proposal], state.find(VOTERS) or Voters()
    votes, against = set(found.votes) - {operator}, set(found.against) - {operator}
    (votes if vote.agrees else against).add(operator)
    proposals[vote.proposal] = replace(found, votes=tuple(sorted(votes)), against=tuple(sorted(against)))
    if len(proposals) > PAYOUTS_MAX:
        weakest = min(reversed(proposals), key=lambda each: voters.bond_of(proposals[each].votes))
        require(weakest != vote.proposal, "too-many-proposals", f"{PAYOUTS_MAX} proposals with as many votes are open")
        del proposals[weakest]
    state.emit("payout-voted", account=operator, detail=f"{'for' if vote.agrees else 'against'} {id_text(vote.proposal)[:8]}")
    _settle(state, [each for each in proposals.values() if each.votes], state.epoch)


def _settle(state: State, proposals: list[Payout], epoch: int) -> None:
    """Pay what is approved, oldest first. A payout that the fund cannot cover stays open until it expires."""
    voters, kept = state.find(VOTERS) or Voters(), []
    for each in proposals:
        if voters.approve(each, epoch) and each.amount <= money.balance(state, FUND):
            detail = f"payout {id_text(each.identifier)[:8]} from the fund"
            money.debit(state, FUND, each.amount, "sent", detail=detail)
            money.credit(state, each.to, each.amount, "received", detail=detail)
        elif epoch < each.expires_epoch:
            kept.append(each)
    state.put(PAYOUTS, b"", Payouts(tuple(kept)))
