"""Selects an epoch's committee: which witness sits for each operator, and in which order.

panel.py draws the operators. Source: docs/spec/ledger.md, "Witnesses, audits, the beacon" and "Seats".
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, auto
from typing import Final, NamedTuple

from dds.ledger.quorums import is_judged
from dds.ledger.records import EPOCHS, SEATS, NodeStatus, number_key
from dds.ledger.rules.panel import draw_panel, sample
from dds.ledger.rules.seats import WITNESS_ROLE, has_skipped, is_unseated, unheard_max, unheard_of
from dds.ledger.rules.standing import is_suspended, score_ppm
from dds.ledger.state import Member, State
from dds.primitives.hashing import tagged_hash

CLOSED_AFTER_EPOCHS: Final = 2
_COMMITTEE_TAG: Final = b"dds/committee/v1"


class Committee(NamedTuple):
    """See `EpochRecord`."""

    members: tuple[int, ...]
    weights: tuple[int, ...]
    panel_weight: int


class _Also(Enum):
    """Who may sit beside the witnesses in good standing. Both exceptions include those on an announced absence."""

    NOBODY = auto()
    SUSPENDED = auto()
    UNSEATED = auto()


def draw_committee(state: State, epoch: int, beacon: bytes) -> Committee:
    """Sample one witness per operator, weighted by bond and squared score, without replacement."""
    panel = draw_panel(state, epoch, beacon)
    fit = _fit_witnesses(state, epoch, panel.witnesses, _Also.NOBODY)
    reporting = {operator: each for operator, each in fit.items() if not has_skipped(state, each[0])}
    if 2 * sum(panel.votes[each] for each in reporting) <= sum(panel.votes.values()):
        # It takes verdicts to end a suspension or an absence, so neither may keep out the votes that those need.
        fit = _fit_witnesses(state, epoch, panel.witnesses, _Also.SUSPENDED) | reporting
    fit = fit or _fit_witnesses(state, epoch, panel.witnesses, _Also.UNSEATED)
    weights = {number_key(number): weight for number, weight in fit.values()}
    drawn = sample(weights, state.params.committee_max, tagged_hash(_COMMITTEE_TAG, beacon))
    seated = tuple(int.from_bytes(each, "big") for each in drawn)
    return Committee(seated, tuple(panel.votes[state.node(each).operator] for each in seated), sum(panel.votes.values()))


def _fit_witnesses(state: State, epoch: int, members: Iterable[Member], also: _Also) -> dict[bytes, tuple[int, int]]:
    """By operator: the number of the witness that stands for it, and its weight. That is its first eligible one.

    After an epoch without a quorum: the one heard last. If nobody reported, no absence was counted: they take turns.
    An operator has one seat whichever of its nodes fills it, so this needs no waiting.
    """
    fit: dict[bytes, list[tuple[int, int]]] = {}
    params = state.params
    may_replace = epoch >= CLOSED_AFTER_EPOCHS
    closed = state.find(EPOCHS, number_key(epoch - CLOSED_AFTER_EPOCHS)) if may_replace else None
    is_stalled = may_replace and (closed is None or not is_judged(closed, params))
    for node, operator, standing in members:
        if (node.operator in fit and not is_stalled) or node.status != NodeStatus.ACTIVE or WITNESS_ROLE not in node.roles:
            continue
        if also is not _Also.UNSEATED and is_unseated(state.find(SEATS, number_key(node.number)), params):
            continue
        if also is _Also.NOBODY and standing.absence is not None:
            continue
        is_barred = also is not _Also.SUSPENDED and is_suspended(standing, params, epoch)
        if operator is None or operator.jailed_until > epoch or is_barred:
            continue
        weight = operator.bond * score_ppm(standing, params) ** 2
        if weight:
            fit.setdefault(node.operator, []).append((node.number, weight))
    if is_stalled and closed is not None:
        for name, its in fit.items():
            least = min(unheard_of(state, number) for number, _ in its)
            tied = [each for each in its if unheard_of(state, each[0]) == least]
            # A silence that has stopped growing no longer tells the living from the dead, so they take turns.
            fit[name] = tied if least >= unheard_max(params) else tied[:1]
    return {name: its[epoch % len(its)] for name, its in fit.items()}
