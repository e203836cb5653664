"""The candidates for an assignment, their weights, and the reason why each other node is excluded.

`placement/draw.py` makes the selection under the spread rules. This loops over all nodes once per reservation. Explanations run
the same code, so they give the reason that was actually used.
Source: docs/spec/ledger.md, "Reputation, weights, the draw".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from dds.ledger import rent
from dds.ledger.params import Params
from dds.ledger.records import Node, NodeStatus, Standing
from dds.ledger.rules.serving import serving_ppm
from dds.ledger.rules.standing import is_offline, is_suspended, is_vetted, score_ppm
from dds.ledger.state import Member, State
from dds.placement.draw import WEIGHT_MAX, Candidate
from dds.placement.explain import LeftOut, Reason
from dds.placement.roles import STORAGE_ROLES
from dds.primitives.ids import NodeID
from dds.primitives.money import MILLION, mul_div_ceil

TIB: Final = 1 << 40


@dataclass(frozen=True, slots=True)
class Wanted:
    """What a draw asks of a node."""

    role: str
    fragment_bytes: int
    price: int  # per MiB-epoch
    term_epochs: int

    def collateral(self, params: Params) -> int:
        """What a node must have free to take one fragment."""
        return rent.collateral(params, self.fragment_bytes, self.price)


@dataclass(frozen=True, slots=True)
class Screened:
    """Every node: those that may be drawn in the order of their numbers, those that may not with the reason."""

    candidates: tuple[Candidate, ...]
    left_out: tuple[LeftOut, ...]
    unvetted: frozenset[NodeID]  # of the candidates


def screen(state: State, wanted: Wanted, exclude: Collection[int] = (), *, ask_max: int = 0) -> Screened:
    """Who can take a fragment as wanted; `exclude` are node numbers that hold one already. `ask_max`: asks up to this
    pass too. Collateral goes by the price.

    Unvetted nodes together weigh at most `unvetted_share_ppm` of all; where vetted ones cannot fill a draw, it takes unvetted
    ones however little they weigh, for nobody else is left to be drawn.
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
    """Why this node is no candidate in `epoch`; None: it is one."""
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
        if is_offline(standing, params)
        else Reason.NO_ROOM
        if node.capacity_bytes - node.promised_bytes < max(1, wanted.fragment_bytes)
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
    """How likely each of these active storage nodes is to be drawn among them in `epoch`; the places of those not vetted.

    `needs`: what `bond_needs` says.
    """
    weights = [
        _weight(node, operator.bond if operator else 0, needs[node.operator], reputation_ppm(standing, params), params)
        for node, operator, standing in able
    ]
    unvetted = [at for at, (node, _, standing) in enumerate(able) if not is_vetted(node, standing, params, epoch)]
    return _scaled(weights, unvetted, params.unvetted_share_ppm), unvetted


def reputation_ppm(standing: Standing, params: Params) -> int:
    """What selection goes by: the audit score times the serving score."""
    return score_ppm(standing, params) * serving_ppm(standing) // MILLION


def bond_needs(state: State) -> dict[bytes, int]:
    """By operator the bond that its active storage nodes ask for, of whatever role: one bond stands for all they declare."""
    offered: defaultdict[bytes, int] = defaultdict(int)
    active, stores_nothing = int(NodeStatus.ACTIVE), STORAGE_ROLES.isdisjoint
    for node in state.nodes():
        if node.status == active and not stores_nothing(node.roles):
            offered[node.operator] += node.capacity_bytes
    per_tib = state.params.bond_need_per_tib
    return {operator: mul_div_ceil(capacity, per_tib, TIB) for operator, capacity in offered.items()}


def _weight(node: Node, bond: int, need: int, score: int, params: Params) -> int:
    """Not scaled yet: comparable among the candidates of one draw."""
    room = min(node.capacity_bytes - node.promised_bytes, params.weight_cap_bytes)
    return room * score * score * bond // need if bond < need else room * score * score


def _scaled(weights: list[int], unvetted: Sequence[int], unvetted_ppm: int) -> list[int]:
    """The unvetted ones' weights cut to their share, then all of them to what a draw takes."""
    new = sum([weights[at] for at in unvetted])
    vetted = sum(weights) - new
    up, down = unvetted_ppm * vetted, (MILLION - unvetted_ppm) * new
    for at in unvetted if vetted and up < down else ():
        weights[at] = weights[at] * up // down
    surplus = max(0, max(weights, default=0).bit_length() - (WEIGHT_MAX.bit_length() - 1))
    return [weight >> surplus or 1 for weight in weights]
