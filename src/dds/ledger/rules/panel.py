"""An epoch's panel: the operators whose earned votes count towards its verdicts.

An operator stays on the panel while its witness is silent, unseated or suspended, because a host can cause all three by
dropping transactions. committee.py seats the panel's witnesses. Source: docs/spec/ledger.md, "Earned votes".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from dds.ledger.records import LAPSES, NodeStatus, number_key
from dds.ledger.rules import voters
from dds.ledger.rules.seats import WITNESS_ROLE
from dds.ledger.rules.standing import is_gone
from dds.ledger.state import Member, State
from dds.placement.selection import WEIGHT_MAX, Candidate, SpreadLimits, draw
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID

_PANEL_TAG: Final = b"dds/panel/v1"
_NEWCOMERS_TAG: Final = b"dds/panel-newcomers/v1"


class Panel(NamedTuple):
    votes: Mapping[bytes, int]  # by operator
    witnesses: Sequence[Member]  # that may cast them


def draw_panel(state: State, epoch: int, beacon: bytes) -> Panel:
    witnesses = _witnesses(state, epoch)
    if not witnesses:
        return Panel({}, ())
    earned, recent = _votes(state, witnesses, epoch)
    present = [each for each in witnesses if not _abstains(each, epoch)]
    if any(earned[node.operator] for node, _, _ in present):  # or jail and absence would leave the verdicts to newcomers
        witnesses = present
    operators = dict.fromkeys(node.operator for node, _, _ in witnesses)
    established = {each: earned[each] for each in operators if earned[each]}
    newcomers = {each: recent[each] for each in operators if not earned[each]}

    size = state.params.committee_max
    places = min(len(newcomers), voters.newcomers_max(len(established)), size * voters.NEWCOMERS_PERCENT_MAX // 100)
    drawn = sample(established, size - places, tagged_hash(_PANEL_TAG, beacon))
    admitted = sample(newcomers, places, tagged_hash(_NEWCOMERS_TAG, beacon))
    # The drawn stand in for the rest. Otherwise one large operator could outweigh a sample of many small ones.
    proxy = (sum(established.values()) - sum(earned[each] for each in drawn)) // len(drawn)
    capped = voters.with_newcomers(
        Counter({each: earned[each] + proxy for each in drawn}), Counter({each: recent[each] for each in drawn + admitted})
    )
    votes = {each: capped.get(each, 0) for each in drawn + admitted}
    return Panel(votes, [each for each in witnesses if each[0].operator in votes])


def _witnesses(state: State, epoch: int) -> list[Member]:
    """The bonded witnesses that have not left, are not gone, and have not lapsed after an appointment."""
    found: list[Member] = [
        (node, operator, standing)
        for node, operator, standing in state.members()
        if WITNESS_ROLE in node.roles
        and node.status == NodeStatus.ACTIVE
        and operator is not None
        and operator.bond > 0
        and not is_gone(standing, state.params)
    ]
    lapses = state.find_all(LAPSES, [number_key(node.number) for node, _, _ in found])
    return [each for each, lapse in zip(found, lapses, strict=True) if lapse is None or epoch < lapse.number] or found


def _abstains(witness: Member, epoch: int) -> bool:
    """Jail and an announced absence both take the operator's own signature, so no host can cause them."""
    _, operator, standing = witness
    is_jailed = operator is not None and operator.jailed_until > epoch
    return is_jailed or (standing.absence is not None and epoch < standing.absence.end_epoch)


def _votes(state: State, witnesses: Sequence[Member], epoch: int) -> tuple[Counter[bytes], Counter[bytes]]:
    """By operator: its established votes, and its votes as a newcomer. If all are newcomers, the oldest are established."""
    earned, recent = voters.earned_by(state, {node.operator: operator.bond for node, operator, _ in witnesses if operator})
    if not earned.total():
        first = min(node.registered_epoch for node, _, _ in witnesses)
        before = max(first + voters.FOUNDING_EPOCHS, epoch - voters.NEWCOMER_DAYS * voters.DAY_EPOCHS)
        for each in dict.fromkeys(node.operator for node, _, _ in witnesses if node.registered_epoch < before):
            earned[each] = max(voters.day_votes(max(1, state.params.bond_min)), recent.pop(each, 0))
    return earned, recent


def sample(weights: Mapping[bytes, int], count: int, seed: bytes) -> list[bytes]:
    """Up to `count` of the keys, by weight and without replacement."""
    surplus = max(0, max(weights.values(), default=0).bit_length() - (WEIGHT_MAX.bit_length() - 1))
    pool = [Candidate(NodeID(key), "", key.hex(), "", max(1, weight >> surplus)) for key, weight in weights.items()]
    count = min(len(pool), count)
    free = SpreadLimits(per_region=max(1, count), per_operator=1, per_subnet=max(1, count))
    return list(draw(pool, count, free, seed, spares=0).chosen)
