"""Whether enough of an epoch's witnesses agree: by their seats and, from rules 10 on, by their operators' earned votes.

Pure, so that the rules, repairers and alarms agree. Source: docs/spec/ledger.md, "Earned votes".
"""

from __future__ import annotations

from dds.ledger.params import Params
from dds.ledger.records import EpochRecord
from dds.primitives.money import MILLION, mul_div_ceil


def quorum(params: Params, members: int) -> int:
    """How many of a committee have to agree."""
    return mul_div_ceil(members, params.quorum_ppm, MILLION)


def weight_of(record: EpochRecord, places: int) -> int:
    """The earned votes of some witnesses. Bit i of `places` stands for `record.committee[i]`."""
    return sum(weight for place, weight in enumerate(record.weights) if places >> place & 1)


def has_most_votes(record: EpochRecord, places: int) -> bool:
    """Whether these witnesses have over half of the panel's votes. Before rules 10 there is no panel, and any have enough."""
    return not record.panel_weight or 2 * weight_of(record, places) > record.panel_weight


def are_quorum(record: EpochRecord, places: int, params: Params) -> bool:
    return places.bit_count() >= quorum(params, len(record.committee)) and has_most_votes(record, places)


def is_judged(record: EpochRecord, params: Params) -> bool:
    """Whether enough witnesses have reported on the epoch."""
    return bool(record.reported) and are_quorum(record, record.reported, params)
