"""Whether enough of an epoch's witnesses agree: by their seats and by their operators' earned votes.

Pure, so that the rules, repairers and alarms agree. Source: docs/spec/ledger.md, "Earned votes".
"""

from __future__ import annotations

from typing import Final

from dds.ledger.params import Params
from dds.ledger.records import EpochRecord
from dds.primitives.money import MILLION, mul_div_ceil

WITNESSES_MIN: Final = 2  # against a node's service: however small the committee, one witness is never enough


def quorum(params: Params, members: int) -> int:
    """How many of a committee have to agree."""
    return mul_div_ceil(members, params.quorum_ppm, MILLION)


def weight_of(record: EpochRecord, places: int) -> int:
    """The earned votes of some witnesses. Bit i of `places` stands for `record.committee[i]`."""
    return sum(weight for place, weight in enumerate(record.weights) if places >> place & 1)


def has_most_votes(record: EpochRecord, places: int) -> bool:
    """Whether these witnesses have over half of the panel's votes. In an epoch without a panel, any have enough."""
    return not record.panel_weight or 2 * weight_of(record, places) > record.panel_weight


def are_quorum(record: EpochRecord, places: int, params: Params) -> bool:
    return places.bit_count() >= quorum(params, len(record.committee)) and has_most_votes(record, places)


def is_judged(record: EpochRecord, params: Params) -> bool:
    """Whether enough witnesses have reported on the epoch."""
    return are_quorum(record, record.reported, params) and can_pass(record, voters_of(record), params)


def voters_of(record: EpochRecord) -> int:
    """The positions that have reported and not abstained."""
    return record.reported & ~record.abstained


def passes_needed(record: EpochRecord, params: Params) -> int:
    """The quorum for a pass. Only a signed abstention lowers it; silence, which a host can cause, does not."""
    return quorum(params, len(record.committee) - record.abstained.bit_count())


def can_pass(record: EpochRecord, places: int, params: Params) -> bool:
    """Whether these witnesses are a quorum of those that have not abstained. That can pay a node, but never penalize one."""
    cast = record.panel_weight - weight_of(record, record.abstained)
    has_votes = not record.panel_weight or 2 * weight_of(record, places) > cast
    return bool(places) and places.bit_count() >= passes_needed(record, params) and has_votes


def seat_majority(record: EpochRecord) -> int:
    """How many witnesses it takes to say whether a node serves readers."""
    return max(WITNESSES_MIN, len(record.committee) // 2 + 1)


def are_majority(record: EpochRecord, places: int) -> bool:
    return places.bit_count() >= seat_majority(record) and has_most_votes(record, places)


def unreadable_in(record: EpochRecord) -> set[int]:
    """The nodes that most seats and most earned votes could not read from in an open epoch."""
    return {number for number, places in record.unread if are_majority(record, places)}
