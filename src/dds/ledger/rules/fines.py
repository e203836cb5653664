"""Fines for what a node's key has signed, limited so that a stolen key cannot ruin the operator.

They come from that node's part of the bond, and reward nobody: a thief could report itself from any account.
Source: docs/spec/ledger.md, "Slashing and evidence".
"""

from __future__ import annotations

from msgspec.structs import replace

from dds.ledger.records import FINES, OPERATORS, Fines, Node, NodeStatus, number_key
from dds.ledger.rules.slashing import Cause, jail, take_stake
from dds.ledger.rules.standing import is_gone
from dds.ledger.state import State
from dds.primitives.money import MILLION, mul_div_ceil


def convict(state: State, ppm: int, epoch: int, cause: Cause) -> None:
    """Fine and jail for an offence of `epoch`. All that a node signs until its term ends costs one fine: the heaviest."""
    node = state.node(cause.node)
    fines = _fines_of(state, node.number)
    # A key cannot be revoked, so retiring the node must end the series of terms.
    if not fines.term_end or (epoch >= fines.term_end and node.status == NodeStatus.ACTIVE):
        fines = Fines(fines.total, state.epoch + max(1, state.params.jail_epochs), _part_left(state, node))
        jail(state, node.operator)
    if ppm > fines.term_ppm:
        due = mul_div_ceil(fines.term_part, ppm - fines.term_ppm, MILLION)
        fines = replace(fines, term_ppm=ppm, total=fines.total + take_stake(state, node.operator, due, cause))
    state.put(FINES, number_key(node.number), fines)


def fine(state: State, ppm: int, cause: Cause) -> None:
    """Fine for a fault that carries no jail term."""
    node = state.node(cause.node)
    fines = _fines_of(state, node.number)
    taken = take_stake(state, node.operator, mul_div_ceil(_part_left(state, node), ppm, MILLION), cause)
    state.put(FINES, number_key(node.number), replace(fines, total=fines.total + taken))


def _part_left(state: State, offender: Node) -> int:
    """The nodes in service have equal parts of the stake before their fines, and each pays its own."""
    operator = state.get(OPERATORS, offender.operator, "no-such-operator", "operator")
    paid = {
        node.number: _fines_of(state, node.number).total
        for node, _, standing in state.members_of(operator.nodes)
        if node.number == offender.number or (node.status == NodeStatus.ACTIVE and not is_gone(standing, state.params))
    }
    stake = operator.bond + sum(part.amount for part in operator.unbonding)
    return max(0, (stake + sum(paid.values())) // len(paid) - paid[offender.number])


def _fines_of(state: State, number: int) -> Fines:
    return state.find(FINES, number_key(number)) or Fines()
