"""Graceful exit from an unpaid network: each share is copied to another node, selected as for a repair.

Without a ledger there is no list of holders, so they are queried segment by segment. A share that another node also holds is
done, so an interrupted exit resumes. The local shares are kept; the node can be switched off once all exist elsewhere.
Source: docs/spec/repair.md, "Graceful exit".
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Final

from dds.client.discovery.segments import Segment, open_segment
from dds.client.maintenance.repair.holdings import look_at
from dds.client.maintenance.repair.new_share import NewShare
from dds.client.maintenance.repair.places import Place, draw_places
from dds.node.exit.graceful import SEGMENTS_AT_ONCE, GracefulExit
from dds.node.exit.handover import TOO_FEW, copy_share
from dds.node.repair.manifests import hand_on
from dds.node.repair.own_client import OwnClient, RepairContext
from dds.primitives.errors import DDSError
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID, SegmentID
from dds.storage.node_state.exit_state import ExitFiles

AGAIN_S: Final = 600.0  # before retrying a handover
TAKERS_MAX: Final = 3  # nodes tried for one share in one pass
DAMAGED: Final = "they are damaged on this node: 'dds repair' rebuilds them from other nodes"


class UnpaidExit(GracefulExit):
    def __init__(self, files: ExitFiles, node: RepairContext, client: OwnClient) -> None:
        super().__init__(files)
        self._node, self._client = node, client

    async def stay(self) -> None:
        """An unpaid exit is not announced, so there is nothing to undo."""

    async def go_on(self) -> float:
        store, waiting, newcomers = self._node.store, Counter[str](), dict[SegmentID, list[NodeID]]()
        after, rest = SegmentID(b""), store.stats().hold_count
        self.note(left=rest, empty_epoch=-1, problem="")
        while rows := await asyncio.to_thread(store.segments_after, after, SEGMENTS_AT_ONCE):
            for after, _ in rows:
                if not self.files.is_wished():
                    return 0.0
                for raw, indices in await asyncio.to_thread(store.segment, after):
                    opened = open_segment(raw, after, self._node.config.network)
                    for index in indices if opened is not None else ():
                        assert opened is not None
                        rest = max(0, rest - 1)
                        taker, size, problem = await copy_elsewhere(self._node, self._client, opened, index)
                        waiting.update([problem] if problem else [])
                        newcomers.setdefault(after, []).extend([taker] if taker else [])
                        self.count(taker is not None, size, rest + waiting.total(), 0, waiting)
        if newcomers := {segment: nodes for segment, nodes in newcomers.items() if nodes}:
            await hand_on(await self._client.network(), store, newcomers)
        if not waiting:
            self.emptied(0)
        return AGAIN_S


async def copy_elsewhere(
    node: RepairContext, client: OwnClient, segment: Segment, index: int
) -> tuple[NodeID | None, int, str]:
    """Copy this node's share. Returns the new holder, the bytes sent and any problem; neither if already copied."""
    network, record, own = await client.network(), segment.record, NodeID(node.key.public)
    try:
        encoding_hash = sha256(record.encode())
        found = await look_at(network, segment.segment_id, (), encoding_hash=encoding_hash, known=segment.encoding)
    except DDSError as error:
        return None, 0, error.message
    for at in range(record.width):
        found.drop(at, own)
    if found.holders.get(index):
        return None, 0, ""
    drawn = draw_places(network, found, TAKERS_MAX, {own})
    problem = TOO_FEW
    for taker in drawn.chosen:
        share = NewShare(network, Place(index, NodeID(taker)), record, segment.encoding)
        if not await copy_share(share, client.at_hand):
            return None, 0, DAMAGED
        if not share.problem and await share.commit(None, b""):
            return NodeID(taker), sum(each.size for _, each in record.fragments_of(index)), ""
        problem = share.problem
    return None, 0, problem
