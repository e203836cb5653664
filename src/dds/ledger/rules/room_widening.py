"""When holders may widen a room, and to what. Pure, so that nodes and rules agree.

A room has no fragments, so anybody can derive its next encoding, and it needs no consent.
Source: docs/spec/rooms.md, "Widening".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from dds.content.anchors import anchor_sizes, is_room
from dds.erasure.geometry import Geometry, stored_bytes, stripe_shapes
from dds.ledger.params import Params
from dds.ledger.records import Contract, Course, Endowment, Node, NodeStatus, Segment, Standing, contract_id
from dds.ledger.rules.standing import is_unavailable
from dds.ledger.tiering import total_bytes
from dds.placement.roles import SSN
from dds.primitives.ids import SegmentID
from dds.wire.rooms import Room, blank_records
from dds.wire.segment import EncodingRecord


class Step(NamedTuple):
    nodes: int  # that the network needs for it
    class_name: str
    geometry: Geometry


# The defaults of placement/sizing.py, spelled out: a ledger's rules must not change with them.
STEPS: Final = (
    Step(5, "small", Geometry(2, 3)),
    Step(7, "small", Geometry(2, 4)),
    Step(9, "small", Geometry(3, 5)),
    Step(10, "small", Geometry(4, 5)),
    Step(12, "small", Geometry(5, 5)),
    Step(13, "small", Geometry(6, 6)),
    Step(16, "small", Geometry(8, 6)),
    Step(18, "standard", Geometry(10, 6)),
    Step(25, "wide", Geometry(10, 10)),
)
DEFAULT_CLASSES: Final = ("small", "standard", "wide")
CONTRACT_NAMES: Final = (
    *(f"small-{each.geometry.k}-{each.geometry.m}" for each in STEPS if each.class_name == "small"),
    *("standard", "hot", "wide-10-10", "wide-12-8", "wide-15-10", "wide-18-12", "wide-24-16", "wide-30-20"),
)
TERM_EPOCHS_MIN: Final = 4  # that each sponsor has left: a move charges the two open epochs


class Census(NamedTuple):
    """Storage nodes that are online, counted up to the last step."""

    nodes: int
    established: int


class Payers(NamedTuple):
    contracts: Sequence[Contract]  # the room's sponsors
    endowments: Sequence[Endowment | None]  # theirs
    siblings: Sequence[Contract | None]  # of `sibling_ids`


def census_of(members: Iterable[tuple[Node, Standing]], params: Params, epoch: int) -> Census:
    nodes = established = 0
    for node, standing in members:
        if (
            node.status == NodeStatus.ACTIVE
            and SSN in node.roles
            and node.term_epochs_max
            and not is_unavailable(standing, params)
        ):
            nodes += 1
            established += node.genesis or node.registered_epoch + params.vetted_epochs <= epoch
        if established >= STEPS[-1].nodes:
            break
    return Census(nodes, established)


def sibling_ids(first_sponsor: Contract) -> list[bytes]:
    """The contracts under which the room's owner may have stored what the room leads to."""
    return [contract_id(first_sponsor.publisher, name) for name in CONTRACT_NAMES]


def is_widening(segment: Segment) -> bool:
    """Whether the segment's `tiering` is a room's lease, and not a publisher's consent."""
    return segment.room is not None and segment.tiering is not None and segment.tiering.widens


def is_movable(segment: Segment, epoch: int) -> bool:
    if segment.room is None or segment.role != SSN or segment.released or segment.registered_epoch >= epoch:
        return False
    log_bytes, end = segment.room.room.log_bytes, segment.charged + TERM_EPOCHS_MIN
    is_paid = bool(segment.sponsors) and all(each.course == Course.PAID and each.end_epoch >= end for each in segment.sponsors)
    return is_paid and (not log_bytes or is_room(log_bytes)) and (segment.tiering is None or is_widening(segment))


def wider_steps(segment: Segment, nodes: int) -> list[Step]:
    return [each for each in STEPS if each.nodes <= nodes and each.geometry.m > segment.loss_tolerance]


def next_step(segment: Segment, census: Census, payers: Payers) -> Step | None:
    """The geometry for a movable room; None if it stays.

    New nodes count only once the owner has stored something that survives more than the room. Otherwise a burst of newcomers
    could draw all rooms to itself. An endowment was sized for the present rent, so that must not rise.
    """
    assert segment.room is not None
    if not any(each.class_name.partition("-")[0] in DEFAULT_CLASSES for each in payers.contracts):
        return None
    is_weakest = any(each and each.segments and each.m > segment.loss_tolerance for each in payers.siblings)
    own = (payers.contracts[0], *payers.siblings)
    is_weakest |= any(each and each.segments and each.widest_m > segment.loss_tolerance for each in own)
    steps = wider_steps(segment, census.nodes if is_weakest else census.established)
    if any(each and each.pool for each in payers.endowments):
        size, most = sum(anchor_sizes(segment.room.room.log_bytes)), total_bytes(segment.stripes)
        steps = [each for each in steps if stored_bytes(stripe_shapes(each.geometry, size)) <= most]
    return max(steps, default=None)


def blank_record(segment_id: bytes, room: Room, class_name: str, geometry: Geometry) -> EncodingRecord:
    block_bytes, index_bytes = anchor_sizes(room.log_bytes)
    shapes = tuple(stripe_shapes(geometry, block_bytes + index_bytes))
    return EncodingRecord(SegmentID(segment_id), class_name, block_bytes, index_bytes, shapes, blank_records(room.key, shapes))
