"""Slashing: how much is taken, from which balance, and how it is distributed.

Decides the split (reporters, repair reserve, burn), who cannot be paid as a reporter, and the order in which an operator's
balances are used. A fault is established elsewhere: by a quorum of witnesses (`witnesses.py`), by evidence (`evidence.py`) or
by the node's own report (`segments.py`).
Source: docs/spec/ledger.md, "Slashing and evidence".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from dds.ledger.money import burn, credit
from dds.ledger.records import NOBODY, OPERATORS, Node, NodeStatus, Operator, Unbonding
from dds.ledger.state import State
from dds.primitives.money import share_ppm


@dataclass(frozen=True, slots=True)
class Cause:
    """The reason for a slash, as all its events state it."""

    reason: str
    evidence: bytes = b""
    node: int = NOBODY
    segment: bytes = b""
    index: int = -1

    def emit(self, state: State, name: str, amount: int) -> None:
        state.emit(
            name,
            amount=amount,
            node=self.node,
            segment=self.segment,
            index=self.index,
            detail=self.reason,
            evidence=self.evidence,
        )


def take_collateral(
    state: State,
    number: int,
    amount: int,
    reporters: Sequence[bytes],
    *,
    reason: str,
    evidence: bytes,
    segment: bytes = b"",
    index: int = -1,
    is_withheld: bool = False,
) -> int:
    """Slash `amount` of a node's locked collateral. `reporters` are the accounts that share the reward.

    The caller lowers the assignment's own collateral by as much. With `is_withheld`, the amount left after the reward is
    returned for the caller to hold.
    """
    node = state.node(number)
    assert 0 <= amount <= node.pool_locked
    state.put_node(replace(node, pool_locked=node.pool_locked - amount))
    cause = Cause(reason, evidence, number, segment, index)
    if not is_withheld:
        _share_collateral(state, node.operator, amount, reporters, cause)
        return 0
    cause.emit(state, "slash", amount)
    return amount - _pay_reporters(state, node.operator, _reporters_part(state, amount), reporters, cause)


def take_unlocked(state: State, number: int, due: int, *, reason: str) -> None:
    """Slash an amount from a node's free pool, and the rest from its operator's bond."""
    node = state.node(number)
    free = min(due, node.pool_free)
    if free:
        state.put_node(replace(node, pool_free=node.pool_free - free))
        _share_collateral(state, node.operator, free, (), Cause(reason, node=number))
    take_stake(state, node.operator, due - free, Cause(reason, node=number))


def take_stake(state: State, operator: bytes, due: int, cause: Cause) -> int:
    """Burn up to `due` of an operator's bond, and then of its latest unbonding parts. Returns the amount taken."""
    found = state.find(OPERATORS, operator) or Operator()
    stake = found.bond + sum(part.amount for part in found.unbonding)
    amount = min(due, stake)
    if amount:
        bond = max(0, found.bond - amount)
        unbonding = _shortened(found.unbonding, amount - (found.bond - bond))
        state.put(OPERATORS, operator, replace(found, bond=bond, unbonding=unbonding))
        cause.emit(state, "slash-bond", amount)
        _burn(state, amount, cause)
    return amount


def fault_node(state: State, number: int, ppm: int, reason: str, evidence: bytes = b"", *, since: int | None = None) -> None:
    """Mark a node as faulted: it gets no new data or audits, and each of its assignments loses `ppm` when it is freed.

    Of two faults, the heavier counts. `since` is the epoch in which the fault became known; by default the present one.
    """
    node = state.node(number)
    if node.status == NodeStatus.FAULTED and node.fault_ppm >= ppm:
        return
    known = state.epoch if since is None else since
    first = node.fault_epoch if node.status == NodeStatus.FAULTED else known
    state.put_node(replace(node, status=int(NodeStatus.FAULTED), fault_epoch=first, fault_ppm=ppm, fault_reason=reason))
    state.emit("node-faulted", node=number, detail=reason, evidence=evidence)


def jail(state: State, operator: bytes) -> None:
    """Exclude an operator from node selection and committees for a while; a longer existing sentence stands."""
    found = state.find(OPERATORS, operator)
    if found is not None:
        until = max(found.jailed_until, state.epoch + state.params.jail_epochs)
        state.put(OPERATORS, operator, replace(found, jailed_until=until))
        state.emit("jailed", detail=f"operator {operator.hex()[:16]} until epoch {until}")


# -- distribution -----------------------------------------------------------------------------------------------------------


def _share_collateral(state: State, operator: bytes, amount: int, reporters: Sequence[bytes], cause: Cause) -> None:
    """Pay the reporters and the repair reserve, and burn the rest."""
    if not amount:
        return
    cause.emit(state, "slash", amount)
    paid = _pay_reporters(state, operator, _reporters_part(state, amount), reporters, cause)
    repair = share_ppm(amount, state.params.slash_repair_ppm)
    if repair:
        state.set_chain(repair_reserve=state.chain.repair_reserve + repair)
        cause.emit(state, "slash-to-repair", repair)
    _burn(state, amount - paid - repair, cause)


def _reporters_part(state: State, amount: int) -> int:
    return share_ppm(amount, state.params.slash_reporter_ppm)


def _shortened(parts: tuple[Unbonding, ...], amount: int) -> tuple[Unbonding, ...]:
    """Take `amount` from `parts` (in release order), the last first, and drop emptied ones."""
    left: list[Unbonding] = []
    for part in reversed(parts):
        taken = min(amount, part.amount)
        amount -= taken
        if part.amount > taken:
            left.append(replace(part, amount=part.amount - taken))
    assert amount == 0
    return tuple(reversed(left))


def _pay_reporters(state: State, operator: bytes, share: int, reporters: Sequence[bytes], cause: Cause) -> int:
    """Split `share` evenly and return the amount paid. The parts of the offender's own accounts are not paid."""
    each_once = list(dict.fromkeys(reporters))
    if not each_once:
        return 0
    each = share // len(each_once)
    own = _accounts_of(state, operator)
    paid = 0
    for account in each_once:
        if account not in own:
            credit(
                state,
                account,
                each,
                "slash-share",
                node=cause.node,
                segment=cause.segment,
                index=cause.index,
                detail=cause.reason,
                evidence=cause.evidence,
            )
            paid += each
    return paid


def _accounts_of(state: State, operator: bytes) -> set[bytes]:
    """The operator, its nodes and their payout accounts. Other accounts of the same person cannot be recognized."""
    found = state.find(OPERATORS, operator)
    nodes: list[Node] = [state.node(number) for number in found.nodes] if found else []
    return {operator} | {node.node_id for node in nodes} | {node.payout for node in nodes}


def _burn(state: State, amount: int, cause: Cause) -> None:
    burn(
        state,
        amount,
        "slash-burned",
        node=cause.node,
        segment=cause.segment,
        index=cause.index,
        detail=cause.reason,
        evidence=cause.evidence,
    )
