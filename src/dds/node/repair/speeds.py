"""A paid node measures how fast the other holders of its segments upload, and asks them about itself.

A probe is one repair read of one fragment, so it takes the path and the priority of a real repair, and nodes of every release
serve it. protocol/speeds.py decides when one is due. Source: docs/spec/repair.md, "Speeds".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from itertools import islice
from typing import Final

from dds.client.discovery.segments import open_segment
from dds.client.discovery.speeds import ask_speeds
from dds.client.transfer.fragment import FETCH_TIMEOUT_S
from dds.node.part import Part
from dds.node.repair.service import NodeRepair
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, id_text
from dds.protocol.speeds import FRESH_MS, HELD_BYTES_MIN, SAMPLE_BYTES_MIN
from dds.runtime.logs import event
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.node_state.speeds import FILE_NAME, load_samples, save_samples
from dds.transport.routes import Request, Response, Route, message_response
from dds.wire.api import FOR_REPAIR
from dds.wire.discovery import SIGNED_RECORD_BYTES_MAX
from dds.wire.segment import FragmentRecord
from dds.wire.speeds import SPEEDS_MAX, SPEEDS_PATH, SPEEDS_REPLY_BYTES_MAX, NodeSpeed, SpeedsReply

ROUND_S: Final = 3600.0
ROUND_PROBES_MAX: Final = 8
SEGMENTS_SEARCHED_MAX: Final = 64  # for a fragment that is large enough

_log: Final = logging.getLogger("dds.repair")


class SpeedProber(Part):
    """`held_bytes` returns what the node stores."""

    def __init__(self, repair: NodeRepair, held_bytes: Callable[[], int]) -> None:
        self._repair = repair
        self._held_bytes = held_bytes
        self._own_id = NodeID(repair.node.key.public)
        self._meter = repair.client.speeds
        self._file = repair.node.repairs_file.with_name(FILE_NAME)
        self._meter.samples = load_samples(self._file)
        self._failed_ms: dict[NodeID, int] = {}
        self._own_bytes_per_s: int | None = None  # as others have measured it
        self._asked_ms = 0

    def routes(self) -> Sequence[Route]:
        return [Route("GET", SPEEDS_PATH, self._report, max_reply_bytes=SPEEDS_REPLY_BYTES_MAX)]

    def jobs(self) -> Mapping[str, Worker]:
        first = Wait(ROUND_S * (1 + self._own_id[0] / 256))  # or nodes that start together would probe together
        return {"repair-speeds": Worker(self._round, Wait(ROUND_S), first=first, tolerate=logging.INFO)}

    def health(self) -> Mapping[str, object]:
        return {} if self._own_bytes_per_s is None else {"measured_upload_bytes_per_s": self._own_bytes_per_s}

    async def _report(self, _request: Request) -> Response:
        speeds = islice(self._meter.speeds().items(), SPEEDS_MAX)
        return message_response(SpeedsReply(tuple(NodeSpeed(*each) for each in speeds)))

    async def _round(self) -> None:
        if self._held_bytes() < HELD_BYTES_MIN or not self._repair.may_work() or not (ring := self._ring()):
            return
        await self._measure(dict(ring[:SPEEDS_MAX]))
        if self._own_bytes_per_s is None or abs(wall_clock_ms() - self._asked_ms) >= FRESH_MS:
            self._asked_ms = wall_clock_ms()
            said = await ask_speeds(await self._repair.network(), [node for node, _ in reversed(ring)])
            self._own_bytes_per_s = said.get(self._own_id, self._own_bytes_per_s)

    def _ring(self) -> list[tuple[NodeID, int]]:
        """The other holders and their numbers, from this node's successor on. So no two nodes begin with the same one."""
        members = self._repair.absences.members.items()
        others = [(each.node_id, number) for number, each in members if each.node_id != self._own_id and not each.is_gone]
        return sorted(others, key=lambda each: (each[0] < self._own_id, each[0]))

    async def _measure(self, numbers: Mapping[NodeID, int]) -> None:
        absences, now_ms = self._repair.absences, wall_clock_ms()
        self._meter.keep(numbers, now_ms)
        self._failed_ms = {node: at_ms for node, at_ms in self._failed_ms.items() if abs(now_ms - at_ms) < FRESH_MS}
        is_near = any(absences.params.down_epochs <= 2 * absences.silent.get(number, 0) for number in numbers.values())
        due = self._meter.due(list(numbers), now_ms, is_rebuild_near=is_near)
        due = [node for node in due if numbers[node] not in absences.silent and node not in self._failed_ms]
        for node in due[:ROUND_PROBES_MAX]:
            if self._repair.queue.is_busy(wall_clock_ms()):  # a probe needs the link to itself
                break
            try:
                if (row := await asyncio.to_thread(self._fragment_of, numbers[node], now_ms // FRESH_MS)) is not None:
                    await self._probe(node, row)
                    continue
            except DDSError as error:
                event(_log, logging.INFO, "speed not measured", node=id_text(node), why=error.message)
            self._failed_ms[node] = now_ms
        if due:
            await asyncio.to_thread(save_samples, self._file, deepcopy(self._meter.samples))

    def _fragment_of(self, number: int, day: int) -> FragmentRecord | None:
        """A large fragment that this node holds. It is another each day, in case the node has lost one."""
        node, found = self._repair.node, list[FragmentRecord]()
        for row in islice((row for row in self._repair.neighbours.rows() if number in row.holders), SEGMENTS_SEARCHED_MAX):
            held = node.store.segment(row.segment_id)
            if len(held) == 1 and (segment := open_segment(held[0][0], row.segment_id, node.config.network)) is not None:
                fragments = segment.record.fragments_of(row.holders.index(number))
                found += [each for _, each in fragments[:1] if each.size >= SAMPLE_BYTES_MIN]
        return found[day % len(found)] if found else None

    async def _probe(self, node: NodeID, row: FragmentRecord) -> None:
        client, now = (await self._repair.network()).client, asyncio.get_running_loop().time
        await client.get(node, "/v1/node", max_bytes=SIGNED_RECORD_BYTES_MAX, timeout_s=FETCH_TIMEOUT_S)  # connects
        path, began_s = f"/v1/fragments/{row.root.hex()}{FOR_REPAIR}", now()
        data = await client.get(node, path, range=(0, row.size), max_bytes=row.size, timeout_s=FETCH_TIMEOUT_S)
        self._meter.probed(node, len(data), now() - began_s, wall_clock_ms())
