"""The ledger remembers the holders of an ended segment for longer than nodes keep its data.

The ledger selected those nodes, so a payment may reinstate them (rules/recovery.py), but no others.
Source: docs/spec/ledger.md, "Reviving".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger import queues
from dds.ledger.records import CONTRACTS, ENDED, RENT, Assignment, Course, Ended, Holding, Rent, Segment, number_key
from dds.ledger.state import State
from dds.primitives.ids import ID_BYTES

REMEMBERED_GRACES: Final = 12  # times `grace_ms`: nodes keep expired shares for 60 days


def remember_ended(state: State, segment_id: bytes, segment: Segment) -> None:
    """Record `segment` as it was just before its last sponsors left."""
    params, clock = state.params, (state.find(RENT) or Rent()).clock
    until = clock + 1 + REMEMBERED_GRACES * params.grace_ms // params.epoch_ms
    contracts = state.find_all(CONTRACTS, [entry.contract for entry in segment.sponsors])
    is_removed = all(
        entry.course == Course.LEAVING or contract is None or contract.cancelled_epoch >= 0
        for entry, contract in zip(segment.sponsors, contracts, strict=True)
    )
    state.put(ENDED, segment_id, Ended(remains(segment), until, is_removed))
    queues.append(state, _queue_key(until), segment_id)


def remains(segment: Segment) -> Segment:
    """Its encoding, and the node and draw of each holder."""
    holders = tuple(
        Assignment(each.node, each.state, draw=each.draw) if each.state == Holding.ACTIVE else Assignment()
        for each in segment.assignments
    )
    bare = replace(segment, assignments=holders, sponsors=(), successors=(), lost=(), drawn=(), seals=(), asks=(), tiering=None)
    return replace(bare, pins=(), draft_of=b"")


def forget_ended(state: State, clock: int) -> None:
    """Delete the records that expire when the rent clock reaches `clock`."""
    for segment_id in list(queues.take(state, _queue_key(clock), ID_BYTES)):
        if (found := state.find(ENDED, segment_id)) is not None and found.until_clock <= clock:
            state.delete(ENDED, segment_id)


def _queue_key(clock: int) -> bytes:
    return b"E" + number_key(clock)
