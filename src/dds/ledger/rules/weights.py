"""The candidates for an assignment, their weights, and the reason why each other node is excluded.

`placement/selection.py` selects from them under the spread rules. This loops over all nodes once per reservation. Explanations
run the same code, so they give the reason that was actually used.
Source: docs/spec/ledger.md, "Reputation, weights, the draw".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from dds.ledger import rent
from dds.ledger.headroom import room_bytes
from dds.ledger.params import Params
from dds.ledger.records import Node, NodeStatus, Standing
from dds.ledger.rules.serving import serving_ppm
from dds.ledger.rules.standing import is_offline, is_suspended, is_vetted, score_ppm
from dds.ledger.state import Member, State
from dds.placement.explain import LeftOut, Reason
from dds.placement.roles import STORAGE_ROLES
from dds.placement.selection import WEIGHT_MAX, Candidate
from dds.primitives.ids import NodeID
from dds.primitives.money import MILLION, mul_div_ceil

TIB: Final = 1 << 40


@dataclass(frozen=True, slots=True)
class Wanted:
    """A selection's requirements for a node."""

    role: str
    fragment_bytes: int
    price: int  # per MiB-epoch
    term_epochs: int
    even_paused: bool = False  # for a share that the node has already, and as the last resort of an endangered segment
    headroom_ppm: int = 0  # of the node's capacity, which must stay free

    def collateral(self, params: Params) -> int:
        """The free collateral that a node needs for one fragment."""
        return rent.collateral(params, self.fragment_bytes, self.price)


@dataclass(frozen=True, slots=True)
class Screened:
    """All nodes: the candidates in order of their numbers, and the others with the reason for their exclusion."""

    candidates: tuple[Candidate, ...]
    left_out: tuple[LeftOut, ...]
    unvetted: frozenset[NodeID]  # of the candidates


def screen(state: State, wanted: Wanted, exclude: Collection[int] = (), *, ask_max: int = 0) -> Screened:
    """Find the nodes that can take a fragment as wanted, except the node numbers in `exclude`, which already hold one.

    Asks up to `ask_max` pass too; collateral still follows the price. Unvetted nodes together weigh at most
    `unvetted_share_ppm` of the total, but still fill a selection if the vetted ones cannot.
    """
    params, epoch, collateral = state.params, state.epoch, wanted.collateral(state.params)
    wanted = replace(wanted, price=max(wanted.price, ask_max))
    able: list[Member] = []
    left_out: list[LeftOut] = []
    for member in state.members():
        reason = refusal(member, wanted, collateral, params, epoch, exclude)
        if reason is None:
            able.append(member)
        else:
            left_out.append(LeftOut(NodeID(member[0].node_id), reason))
    weights, unvetted = weigh(able, params, epoch, bond_needs(state))
    candidates = tuple(candidate_of(node, weight) for (node, _, _), weight in zip(able, weights, strict=True))
    return Screened(candidates, tuple(left_out), frozenset(candidates[at].node_id for at in unvetted))


def candidate_of(node: Node, weight: int) -> Candidate:
    return Candidate(NodeID(node.node_id), node.region, node.operator.hex(), node.subnet, weight)


def refusal(
    member: Member, wanted: Wanted, collateral: int, params: Params, epoch: int, exclude: Collection[int] = ()
) -> Reason | None:
    """Why this node is not a candidate in `epoch`; None if it is one."""
    node, operator, standing = member
    return (
        Reason.NOT_ACTIVE
        if node.status != NodeStatus.ACTIVE
        else Reason.WRONG_ROLE
        if wanted.role not in node.roles
        else Reason.NO_BOND
        if operator is None or operator.bond <= 0
        else Reason.JAILED
        if operator.jailed_until > epoch
        else Reason.HOLDS
        if node.number in exclude
        else Reason.OFFLINE
        if is_offline(standing, params) or standing.absence is not None
        else Reason.NO_ROOM
        if room_bytes(node, wanted.headroom_ppm) < max(1, wanted.fragment_bytes)
        or (standing.is_paused and not wanted.even_paused)
        else Reason.ASK
        if node.ask_price > wanted.price
        else Reason.TERM
        if node.term_epochs_max < wanted.term_epochs
        else Reason.NO_COLLATERAL
        if node.pool_free < collateral
        else Reason.SUSPENDED
        if is_suspended(standing, params, epoch)
        else None
    )


def weigh(able: Sequence[Member], params: Params, epoch: int, needs: Mapping[bytes, int]) -> tuple[list[int], list[int]]:
    """The selection weights of these active storage nodes in `epoch`, and the positions of the unvetted ones.

    `needs` is the result of `bond_needs`.
    """
    weights = [
        _weight(node, operator.bond if operator else 0, needs[node.operator], reputation_ppm(standing, params), params)
        for node, operator, standing in able
    ]
    unvetted = [at for at, (node, _, standing) in enumerate(able) if not is_vetted(node, standing, params, epoch)]
    return _scaled(weights, unvetted, params.unvetted_share_ppm), unvetted


def reputation_ppm(standing: Standing, params: Params) -> int:
    """The reputation used in selection: the audit score times the serving score."""
    return score_ppm(standing, params) * serving_ppm(standing) // MILLION


def bond_needs(state: State) -> dict[bytes, int]:
    """The bond that each operator needs for the total capacity of its active nodes, in both storage roles."""
    offered: defaultdict[bytes, int] = defaultdict(int)
    active, stores_nothing = int(NodeStatus.ACTIVE), STORAGE_ROLES.isdisjoint
    for node in state.nodes():
        if node.status == active and not stores_nothing(node.roles):
            offered[node.operator] += node.capacity_bytes
    per_tib = state.params.bond_need_per_tib
    return {operator: mul_div_ceil(capacity, per_tib, TIB) for operator, capacity in offered.items()}


def _weight(node: Node, bond: int, need: int, score: int, params: Params) -> int:
    """A node's unscaled weight, comparable only within one selection."""
    room = min(node.capacity_bytes - node.promised_bytes, params.weight_cap_bytes)
    return room * score * score * bond // need if bond < need else room * score * score


def _scaled(weights: list[int], unvetted: Sequence[int], unvetted_ppm: int) -> list[int]:
    """Reduce the unvetted nodes' weights to their share, then scale all weights to fit WEIGHT_MAX."""
    new = sum([weights[at] for at in unvetted])
    vetted = sum(weights) - new
    up, down = unvetted_ppm * vetted, (MILLION - unvetted_ppm) * new
    for at in unvetted if vetted and up < down else ():
        weights[at] = weights[at] * up // down
    surplus = max(0, max(weights, default=0).bit_length() - (WEIGHT_MAX.bit_length() - 1))
    return [weight >> surplus or 1 for weight in weights]
