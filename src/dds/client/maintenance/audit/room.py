"""Asks the holders of a room for what its key has signed. Source: docs/spec/rooms.md, "Audits"."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.protocol.log import Marks
from dds.protocol.room_audit import Duty, Shown, is_disputed, live_bytes, newest, open_replica
from dds.runtime.tasks import gather_all
from dds.transport.client import PeerClient
from dds.wire.log import FETCHED_MAX, LISTED_MAX
from dds.wire.room_audit import MESSAGE_BYTES_MAX, Replica, RoomReply, RoomRequest
from dds.wire.rooms import ROOMS_PATH, Room

TIMEOUT_S: Final = 20.0
PAGES_MAX: Final = 64  # read from a holder that claims to be full; the largest log has 49 pages of the smallest batches


@dataclass(frozen=True, slots=True)
class RoomQuestions:
    """Queries about one room. Methods that take a node raise RemoteError, or FormatError for data not signed by its key."""

    client: PeerClient
    network: str
    anchor: bytes
    room: Room

    async def show(self, node: NodeID, duty: Duty, offer: Replica | None = None) -> tuple[Shown, bool]:
        """Send the offer; return what the node then has of the duty, and whether it claims to be full."""
        wanted = None if duty.header is None else tuple(duty.header.id)
        return await self._ask(node, wanted=wanted, is_written=duty != Duty(), offer=offer)

    async def sample(self, node: NodeID) -> Shown:
        """Fetch the node's record, or its marks and a random batch."""
        return (await self._ask(node, point=secrets.randbelow(LISTED_MAX)))[0]

    async def shows_bytes(self, node: NodeID, wanted_bytes: int, marks: Marks) -> bool:
        """Whether the node returns at least `wanted_bytes` of untruncated batches."""
        sizes, point = dict[tuple[int, int], int](), 0
        for _ in range(PAGES_MAX):
            shown, _ = await self._ask(node, point=point, count=FETCHED_MAX)
            before, point = len(sizes), point + len(shown.batches)
            sizes |= live_bytes(shown, marks)
            if len(sizes) == before or sum(sizes.values()) >= wanted_bytes:
                break
        return sum(sizes.values()) >= wanted_bytes

    async def survey(self, holders: Sequence[NodeID]) -> Shown:
        """Fetch the newest record or marks among these holders, and one random batch. Never raises."""
        answers = await self._ask_all(holders, point=secrets.randbelow(LISTED_MAX), with_bodies=False)
        found = newest(list(answers.values()))
        for header in found.headers:
            others = [node for node, each in answers.items() if all(other.id != header.id for other in each.headers)]
            rivals = await self._ask_all(others, wanted=tuple(header.id), with_bodies=False)
            if not is_disputed(header, [*answers.values(), *rivals.values()]):
                source = [node for node, each in answers.items() if header in each.headers][:1]
                given = (await self._ask_all(source, wanted=tuple(header.id))).values()
                return found._replace(batches=tuple(one for each in given for one in each.batches if one.header == header)[:1])
        return found

    async def _ask_all(self, nodes: Sequence[NodeID], **question: Any) -> dict[NodeID, Shown]:
        """Return the answers of the nodes that respond, in the order given."""

        async def ask(node: NodeID) -> Shown | None:
            try:
                return (await self._ask(node, **question))[0]
            except DDSError:
                return None

        answers = await gather_all([ask(node) for node in nodes])
        return {node: answer for node, answer in zip(nodes, answers, strict=True) if answer is not None}

    async def _ask(self, node: NodeID, **question: Any) -> tuple[Shown, bool]:
        asked = RoomRequest(self.anchor, self.room, **question)
        reply = await self.client.call(node, ROOMS_PATH, asked, RoomReply, max_bytes=MESSAGE_BYTES_MAX, timeout_s=TIMEOUT_S)
        shown = await asyncio.to_thread(open_replica, self.room, self.network, reply.shown, with_bodies=asked.with_bodies)
        return shown, reply.is_full
