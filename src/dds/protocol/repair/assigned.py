"""A segment's assignments on the ledger: which indices need a new node, and which node receives each.

A node that is already pending is used, not replaced. A reachable holder that lost its share gets it back. An unreachable holder
keeps its index until the ledger allows a replacement, or if it returns with its share; in an endangered segment it gets a
successor at once.
Source: docs/spec/repair.md, "Repairing a segment".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final, Protocol

from msgspec import structs

from dds.ledger import rent
from dds.ledger.awaited import awaited
from dds.ledger.danger import can_await_absent, is_awaited, is_endangered, needed_shape, replaceable_at_once
from dds.ledger.location_records import Survey
from dds.ledger.locations import crowding
from dds.ledger.params import Params
from dds.ledger.records import Assignment, Holding, Node, NodeStatus, Segment, receipt_contract, room_of
from dds.placement.subnet import UNOBSERVED
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.repair.absence import NodeEntries
from dds.wire.ledger import stripes_hash
from dds.wire.rooms import room_terms

JUDGED_AFTER_EPOCHS: Final = 3  # from a holder's first paid epoch until a missed audit says anything about that share


class Claims(Protocol):
    """The shares that holders claim to have."""

    def has(self, index: int, node: NodeID, /) -> bool: ...


@dataclass(frozen=True, slots=True)
class Assigned:
    """One segment's assignments, by index."""

    segment_id: SegmentID
    entry: Segment
    active: dict[int, NodeID]  # paid holders that cannot be replaced now
    pending: dict[int, NodeID]  # the ledger awaits their receipts; another node may hold the index until then
    free: frozenset[int]  # other nodes may be selected for them
    away: dict[int, NodeID]  # free indices that still have an offline holder
    waits_ms: dict[int, int]  # time until the holder can be replaced if it stays offline; absent: unknown
    urgent: frozenset[int] = frozenset()  # active indices for which anybody may request a successor
    crowded: frozenset[int] = frozenset()  # the same, because too many holders share their subnet

    def kept_by(self, node: bytes) -> Assigned:
        """As that repairer sees it: it is not away, however many audits it has missed, and gets its own share back."""
        own = {index: each for index, each in self.away.items() if each == node}
        away = {index: each for index, each in self.away.items() if index not in own}
        return replace(self, active=self.active | own, away=away, free=self.free.difference(own))

    def missing(self, holdings: Claims) -> list[int]:
        """Indices that no assigned node holds, or that are to be handed over."""
        lost = (index for index, node in self.active.items() if not holdings.has(index, node))
        return sorted({*self.to_draw(holdings), *self.pending, *lost})

    def to_draw(self, holdings: Claims) -> set[int]:
        """The indices to name in a `Redraw`: a holder that has returned with its share keeps it."""
        return {index for index in self.free if index not in self.away or not holdings.has(index, self.away[index])}

    def to_hand_over(self, holdings: Claims) -> set[int]:
        """The indices to name in a `HandOver`. The ledger's verdicts are two epochs old, so what holders answer now decides."""
        there = {index for index, node in (self.active | self.away).items() if holdings.has(index, node)}
        return set(self.urgent - there - self.pending.keys()) if is_endangered(*needed_shape(self.entry), len(there)) else set()

    def receiver(self, index: int) -> NodeID | None:
        """The node that receives a missing index; None until one has been selected."""
        return self.pending.get(index) or self.active.get(index)

    def contract(self, index: int) -> bytes:
        """The contract field of a receipt for this index."""
        draw = (awaited(self.entry).get(index) or self.entry.assignments[index]).draw
        return (
            receipt_contract(self.entry.reservation, draw) + stripes_hash(self.entry.stripes) + room_terms(room_of(self.entry))
        )


def named_by(entry: Segment, epoch: int) -> list[int]:
    """The nodes whose entries `assigned_of` needs."""
    return sorted({each.node for each in (*_held(entry).values(), *_awaited(entry, epoch).values())})


def assigned_of(segment_id: SegmentID, entry: Segment, epoch: int, params: Params, nodes: NodeEntries) -> Assigned:
    held, waits = _held(entry), _awaited(entry, epoch)
    missed = {number: 0 if standing is None else standing.missed_in_row for number, (_, standing) in nodes.items()}
    left = {index: each.expires_epoch - epoch for index, each in waits.items()}
    there = _live(held, nodes)
    away = {index: node for index, node in there.items() if missed[held[index].node] >= params.down_epochs}
    left |= {index: params.down_epochs - missed[each.node] for index, each in held.items() if index not in waits}
    if can_await_absent(*needed_shape(entry), sum(not missed[held[index].node] for index in there)):
        excused = {number for number, (_, standing) in nodes.items() if is_awaited(standing)}
        away = {index: node for index, node in away.items() if held[index].node not in excused}
    active = {index: node for index, node in there.items() if index not in away}
    waits_ms = {index: epochs * params.epoch_ms for index, epochs in left.items()}
    known = Assigned(segment_id, entry, active, _live(waits, nodes), frozenset(), away, waits_ms)
    needed = {index for index in range(len(entry.assignments)) if rent.stripes_bytes(entry.stripes, index, entry.released) > 0}
    silent = replaceable_at_once(entry, {index: missed[held[index].node] for index in there})
    urgent = frozenset(index for index in silent & active.keys() if held[index].first_epoch + JUDGED_AFTER_EPOCHS <= epoch)
    return replace(known, free=frozenset(needed - known.active.keys() - known.pending.keys()), urgent=urgent)


def crowded_of(entry: Segment, epoch: int, nodes: NodeEntries, survey: Survey | None) -> frozenset[int]:
    """The indices to move to other subnets, once the ledger has dropped the successors that are late."""
    entry = structs.replace(entry, successors=tuple(each for each in entry.successors if epoch < each.taker.expires_epoch))
    subnets = defaultdict(lambda: UNOBSERVED, {number: node.subnet for number, (node, _) in nodes.items() if node})
    standings = {index: nodes[entry.assignments[index].node][1] for index in crowding(entry, subnets, survey)}
    return frozenset(index for index, each in standings.items() if each is None or not each.missed_in_row)


def _held(entry: Segment) -> dict[int, Assignment]:
    return {index: each for index, each in enumerate(entry.assignments) if each.state not in (Holding.FREED, Holding.PENDING)}


def _awaited(entry: Segment, epoch: int) -> dict[int, Assignment]:
    return {index: each for index, each in awaited(entry).items() if epoch < each.expires_epoch}


def _live(assignments: Mapping[int, Assignment], nodes: NodeEntries) -> dict[int, NodeID]:
    """Omit faulted nodes: the next transaction on the segment frees their indices."""
    found: dict[int, Node | None] = {index: nodes[each.node][0] for index, each in assignments.items()}
    return {index: NodeID(node.node_id) for index, node in found.items() if node and node.status != NodeStatus.FAULTED}
