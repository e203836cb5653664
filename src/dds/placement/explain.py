"""Explains a node selection by replaying it and giving a reason for every node. Pure.

`selection.py` picks the nodes, and the code that screened the candidates says why a node was excluded (on a ledger,
`ledger/rules/weights.py`). A `Drawing` holds all inputs of a selection, so anyone can replay it with `redo`.
Source: docs/spec/placement.md, "Explaining a selection".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from dds.placement.observed import draw_observed
from dds.placement.selection import RULES, SPARES, WEIGHT_MAX, Bend, Candidate, Draw, Regions, SpreadLimits, draw
from dds.primitives.ids import NodeID
from dds.primitives.money import MILLION


class Reason(StrEnum):
    """Why a node was not a candidate; the first that applies, in this order."""

    NOT_ACTIVE = "not-active"
    WRONG_ROLE = "wrong-role"
    NO_BOND = "no-bond"
    JAILED = "jailed"
    HOLDS = "holds"
    OFFLINE = "offline"
    NO_ROOM = "no-room"
    ASK = "ask-above-price"
    TERM = "term-too-short"
    NO_COLLATERAL = "no-collateral"
    SUSPENDED = "suspended"
    USED_UP = "used-up"
    NOT_DEALT = "not-dealt"


TEXTS: Final = {
    Reason.NOT_ACTIVE: "takes no new data: it is leaving, or was penalized",
    Reason.WRONG_ROLE: "does not have the role that stores this class",
    Reason.NO_BOND: "its operator has no bond",
    Reason.JAILED: "its operator is jailed",
    Reason.HOLDS: "holds a fragment of this segment already, or has lost one",
    Reason.OFFLINE: "is offline: the ledger has not heard from it for too long",
    Reason.NO_ROOM: "has no room for a fragment of this size",
    Reason.ASK: "asks more than the price",
    Reason.TERM: "accepts only shorter terms",
    Reason.NO_COLLATERAL: "has too little free collateral",
    Reason.SUSPENDED: "is suspended: it was down too often",
    Reason.USED_UP: "had no space or collateral left after earlier selections of the same transaction",
    Reason.NOT_DEALT: "was eligible, but not in the sample from which the nodes were selected",
}

BRIEF: Final = {  # phrases that follow a number of nodes
    Reason.NOT_ACTIVE: "retiring or penalized",
    Reason.WRONG_ROLE: "with a different role",
    Reason.NO_BOND: "whose operator has no bond",
    Reason.JAILED: "whose operator is jailed",
    Reason.HOLDS: "holding or having lost a fragment",
    Reason.OFFLINE: "offline",
    Reason.NO_ROOM: "without enough space",
    Reason.ASK: "asking more than the price",
    Reason.TERM: "accepting only shorter terms",
    Reason.NO_COLLATERAL: "without enough free collateral",
    Reason.SUSPENDED: "suspended for downtime",
    Reason.USED_UP: "full after earlier selections",
    Reason.NOT_DEALT: "not sampled for this selection",
}


@dataclass(frozen=True, slots=True)
class LeftOut:
    """A node that was not a candidate."""

    node_id: NodeID
    reason: Reason


@dataclass(frozen=True, slots=True)
class Drawing:
    """All inputs of a node selection, and its result."""

    pool: tuple[Candidate, ...]
    left_out: tuple[LeftOut, ...]
    n: int
    loss_tolerance: int
    seed: bytes
    found: Draw
    role: str = ""
    held: tuple[Candidate, ...] = ()  # already have fragments of the segment
    unvetted: frozenset[NodeID] = field(default_factory=frozenset)  # new nodes in the pool, with reduced weight
    regions: Regions | None = None  # of the whole network, if the pool is a sample
    shares_ppm: Mapping[NodeID, int] = field(default_factory=dict)  # if the pool is a sample: shares of the network's weight
    is_observed: bool = False  # the subnets are those that witnesses have observed


@dataclass(frozen=True, slots=True)
class NodePlace:
    """A node in a selection. `full` names its labels that were at their limit when the selection ended."""

    node_id: NodeID
    region: str
    operator: str
    subnet: str
    weight_ppm: int  # of the weight of all candidates
    is_vetted: bool
    full: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Risk:
    """A relaxed rule, and the risk that results."""

    rule: str
    limit: int
    worst: int
    survives: int  # further losses after the fullest label fails; negative: that alone loses data
    text: str


@dataclass(frozen=True, slots=True)
class Explanation:
    """A selection's inputs, and the reasons for its result."""

    role: str
    seed: bytes
    rules: SpreadLimits
    loss_tolerance: int
    candidates: int
    is_dealt: bool  # the candidates are a sample; the other eligible nodes are left out as `not-dealt`
    chosen: tuple[NodePlace, ...]  # in index order
    spares: tuple[NodePlace, ...]
    not_drawn: tuple[NodePlace, ...]
    left_out: tuple[LeftOut, ...]
    risks: tuple[Risk, ...]
    region_aim: int
    region_worst: int


def count_left_out(left_out: Iterable[LeftOut]) -> str:
    """`2 offline, 1 asking more than the price`, in the order of the reasons; empty if no node was left out."""
    counts = Counter(each.reason for each in left_out)
    return ", ".join(f"{counts[reason]} {BRIEF[reason]}" for reason in Reason if counts[reason])


def redo(drawing: Drawing) -> Draw:
    """Replay the selection.

    Raises:
        NotEnoughNodes: the pool is too small to have produced it.
    """
    rules, spares = SpreadLimits.for_loss_tolerance(drawing.loss_tolerance), max(SPARES, len(drawing.found.spares))
    select = draw_observed if drawing.is_observed else draw
    return select(drawing.pool, drawing.n, rules, drawing.seed, spares=spares, held=drawing.held, regions=drawing.regions)


def explain(drawing: Drawing) -> Explanation:
    """Give the reason for every node of the selection."""
    rules, found = SpreadLimits.for_loss_tolerance(drawing.loss_tolerance), drawing.found
    by_id = {each.node_id: each for each in drawing.pool}
    total = sum(_weight(each) for each in by_id.values())
    chosen = [by_id[node] for node in found.chosen]
    full = _full_labels([*drawing.held, *chosen], rules, found)

    def place(each: Candidate) -> NodePlace:
        labels = tuple(rule for rule in RULES if getattr(each, rule) in full[rule])
        share = drawing.shares_ppm.get(each.node_id, 0) if drawing.shares_ppm else _weight(each) * MILLION // total
        return NodePlace(
            each.node_id, each.region, each.operator, each.subnet, share, each.node_id not in drawing.unvetted, labels
        )

    asked = {*found.chosen, *found.spares}
    return Explanation(
        role=drawing.role,
        seed=drawing.seed,
        rules=rules,
        loss_tolerance=drawing.loss_tolerance,
        candidates=len(by_id),
        is_dealt=bool(drawing.shares_ppm),
        chosen=tuple(place(each) for each in chosen),
        spares=tuple(place(by_id[node]) for node in found.spares),
        not_drawn=tuple(place(each) for node, each in sorted(by_id.items()) if node not in asked),
        left_out=drawing.left_out,
        risks=tuple(risk_of(bend, drawing.loss_tolerance) for bend in found.bends),
        region_aim=found.region_aim,
        region_worst=max(Counter(each.region for each in (*drawing.held, *chosen)).values(), default=0),
    )


def risk_of(bend: Bend, m: int) -> Risk:
    return Risk(bend.rule, bend.limit, bend.worst, m - bend.worst, bend.describe(m))


def _weight(each: Candidate) -> int:
    return min(max(each.weight, 1), WEIGHT_MAX)


def _full_labels(holders: Sequence[Candidate], rules: SpreadLimits, found: Draw) -> dict[str, set[str]]:
    """By rule, the labels that were at their limit when the selection ended; a relaxed rule's limit is its worst count."""
    limits = {"subnet": rules.per_subnet, "operator": rules.per_operator} | {bend.rule: bend.worst for bend in found.bends}
    limits["region"] = found.region_limit or rules.per_region
    counts = {rule: Counter(getattr(each, rule) for each in holders) for rule in RULES}
    return {rule: {label for label, count in counts[rule].items() if count >= limits[rule]} for rule in RULES}
