"""A paid node moves fragments of its segments out of subnets that hold more of them than the network requires.

The fragments are healthy, so this is not urgent: one pass over the index of holders a day, and none during an outage.
Source: docs/spec/locations.md, "Spreading".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from itertools import islice
from typing import Final

from dds.client.maintenance.repair.places import assigned
from dds.client.maintenance.repair.segment import repair_segment
from dds.ledger.locations import subnet_limit
from dds.ledger.records import LANES, NODES, SURVEY, number_key
from dds.ledger_client.epoch_worker import EpochWorker
from dds.ledger_client.watch import EpochClock
from dds.node.part import Part
from dds.node.repair.manifests import hand_on
from dds.node.repair.service import NodeRepair
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.repair.policy import MASS_PPM
from dds.protocol.repair.spreading import TURN_EPOCHS, to_spread
from dds.runtime.logs import event
from dds.runtime.workers import Worker

SEGMENTS_MAX: Final = 4096  # in one pass
FAILURES_MAX: Final = 8  # in a row, which end a pass: the other subnets are probably full, expensive or down
BEGIN_PART: Final = 0.5  # of the epoch: after the witnesses' reports of locations

_log: Final = logging.getLogger("dds.repair")


class Spreader(Part):
    def __init__(self, repair: NodeRepair) -> None:
        self._repair = repair

    def jobs(self) -> Mapping[str, Worker]:
        clock = EpochClock(self._repair.ledger)
        return {"repair-spread": EpochWorker(clock, self.spread, at=BEGIN_PART, following=lambda epoch: epoch + TURN_EPOCHS)}

    async def spread(self, epoch: int) -> None:
        """Make one pass. Raises DDSError if the ledger is unreachable."""
        failures = 0
        for segment_id in await self._due(epoch):
            failures = 0 if await self._spread(segment_id) else failures + 1
            if failures >= FAILURES_MAX:
                return

    async def _due(self, epoch: int) -> list[SegmentID]:
        repair = self._repair
        (survey,) = await repair.ledger.find_many([(SURVEY, b"")])
        lanes = [role for role in LANES if role in repair.node.config.roles]
        if all(subnet_limit(survey, role, 2) > 1 for role in lanes) or repair.absences.silent_ppm >= MASS_PPM:
            return []
        await repair.holders.flush()
        numbers = await asyncio.to_thread(repair.neighbours.nodes)
        entries = await repair.ledger.find_many([(NODES, number_key(number)) for number in sorted(numbers)]) if numbers else []
        nodes = {node.number: node for node in entries if node is not None}
        due = to_spread(repair.neighbours.rows(), nodes, survey, NodeID(repair.node.key.public), epoch)
        return await asyncio.to_thread(lambda: list(islice(due, SEGMENTS_MAX)))

    async def _spread(self, segment_id: SegmentID) -> bool:
        """Returns False if the segment is crowded and no fragment has moved."""
        repair, segment = self._repair, id_text(segment_id)
        try:
            known = await assigned(repair.ledger, segment_id)
            if not known.crowded and not known.pending:  # a room, or the index was out of date
                return True
            network, client = await repair.network(), repair.client
            found = await repair_segment(
                network, repair.ledger, segment_id, at_hand=client.at_hand, stripes=client.stripes, spread=True
            )
            if found.made:
                await hand_on(network, repair.node.store, {segment_id: list(found.made.values())})
        except DDSError as error:
            event(_log, logging.INFO, "not spread over subnets", segment=segment, why=error.message)
            return False
        event(_log, logging.INFO, "spreading over subnets", segment=segment, moved=len(found.made), left=found.crowded)
        return bool(found.made)
