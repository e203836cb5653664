"""Reuses fragments of ended segments that nodes still hold, when the same files are put again.

A put does not revive an ended segment: it is registered again with a new node selection and new receipts. A node that is
selected again commits its existing fragments without an upload (docs/spec/wire.md, "Storing"). Decides which selected nodes
keep their index; segment_sender.py uploads whatever they turn out to lack.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from dds.client.discovery.holders import indices_held
from dds.client.discovery.network import Network
from dds.erasure.stripes import EncodedStripe
from dds.placement.selection import Draw
from dds.primitives.ids import FragmentRoot, NodeID
from dds.runtime.tasks import gather_all
from dds.wire.segment import EncodingRecord


@dataclass(frozen=True, slots=True)
class EndedSegment:
    """An expired segment. `places`: the fragment index that each node still claims to hold."""

    record: EncodingRecord
    places: dict[NodeID, int]

    def begins_with(self, stripe: EncodedStripe) -> bool:
        """Whether a new segment that starts with this stripe may be the same segment."""
        return [each.root for each in self.record.records[0]] == [each.root for each in stripe.records]

    def in_place(self, order: Draw) -> Draw:
        """Reorder the selected nodes so that each keeps the index that it holds. The others stay in their order."""
        width = len(order.chosen)
        kept = {self.places[node]: node for node in order.chosen if self.places.get(node, width) < width}
        others = iter([node for node in order.chosen if node not in kept.values()])
        return Draw(tuple(kept.get(index) or next(others) for index in range(width)), order.spares, order.bends)

    def there(self) -> dict[NodeID, frozenset[FragmentRoot]]:
        """Return the fragment roots that each node holds."""
        held = {node: self.record.fragments_of(index) for node, index in self.places.items()}
        return {node: frozenset(each.root for _, each in rows) for node, rows in held.items()}


async def look_for_ended(network: Network, record: EncodingRecord, holders: Sequence[NodeID]) -> EndedSegment:
    """Ask the former `holders`, given by index, which fragments they still have."""
    nodes = list(dict.fromkeys(holders))
    said = await gather_all([indices_held(network, node, record.segment_id) for node in nodes])
    return EndedSegment(record, {node: indices[0] for node, indices in zip(nodes, said, strict=True) if indices})
