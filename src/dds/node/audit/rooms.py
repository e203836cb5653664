"""A witness audits one room of a node each epoch: the holder must show a record or batch signed by the room's key.

- If it lacks data that it showed this witness before, it is asked again later in the epoch, and then reported.
- If it lacks data that other holders have, it is sent that data, and reported if it has not kept it.
- If it fails to answer twice, it only loses this witness's pass.

protocol/room_audit.py decides what is owed and shown.

Source: docs/spec/rooms.md, "Audits".
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from cachetools import FIFOCache

from dds.client.maintenance.audit.room import RoomQuestions
from dds.ledger.records import NODES, SEGMENTS, Holding, Segment, number_key, room_of
from dds.ledger_client.watch import LedgerPort
from dds.node.peers.address_lookup import Learn, dialable
from dds.primitives.errors import DDSError, FormatError, PeerRefused
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, id_text
from dds.proofs.audit import Asked
from dds.proofs.challenge import Target
from dds.protocol.audit_round import FoundLost, Unproven
from dds.protocol.room_audit import Duty, Shown, duty_of, is_met, offered, owed_bytes
from dds.runtime.logs import event
from dds.runtime.metrics import Registry
from dds.transport.client import PeerClient

SURVEYED_MAX: Final = 4  # holders; each has 7 of 16 batches, so one of four has a given batch nine times in ten
SURVEYS_KEPT_MAX: Final = 16  # per epoch, each with a batch of up to 1 MiB
DUTIES_KEPT_MAX: Final = 8  # per assignment
ASSIGNMENTS_KEPT_MAX: Final = 4096
AUDITS_AT_ONCE: Final = 8

Tell = Callable[[FoundLost | Unproven], Awaitable[None]]
Tenure = tuple[bytes, int, int, int, int]  # segment, its registration, index, node, its first epoch

_log: Final = logging.getLogger("dds.witness")


class Found(Enum):
    SHOWN = auto()
    GIVEN = auto()  # shown after the witness sent it
    EXCUSED = auto()  # the room is full
    LACKING = auto()
    SILENT = auto()


@dataclass(frozen=True, slots=True)
class _Audit:
    questions: RoomQuestions
    node: NodeID
    tenure: Tenure
    share_bytes: int


class RoomAudits:
    """A witness's room audits. `learn` gives the client a node's address, or raises PeerUnreachable."""

    def __init__(self, client: PeerClient, learn: Learn, network: str, ledger: LedgerPort, metrics: Registry) -> None:
        self._client, self._learn, self._network, self._ledger = client, learn, network, ledger
        self._surveys: OrderedDict[tuple[int, bytes], Shown] = OrderedDict()
        self._shown = FIFOCache[Tenure, list[Duty]](ASSIGNMENTS_KEPT_MAX)
        self._turns = asyncio.Semaphore(AUDITS_AT_ONCE)
        self._audited = metrics.counter("dds_audited_rooms_total", "Rooms that this witness has audited.", "outcome")

    async def check(self, asked: Asked, tell: Tell, wait: Callable[[], Awaitable[None]]) -> None:
        """`wait` gives a holder time to catch up between its two checks. Never raises."""
        segment_id, index = min(asked.rooms, key=lambda each: tagged_hash(b"dds/room-order/v1", asked.beacon, each[0]))
        try:
            found = await self._check(asked, segment_id, index, wait)
        except DDSError as error:
            event(_log, logging.WARNING, "a room is not audited", segment=id_text(segment_id), error=error)
            return
        if found is None:
            return
        self._audited.add(1, found.name.lower())
        if found in (Found.LACKING, Found.SILENT):
            what = "a holder has dropped a head or log" if found is Found.LACKING else "a holder showed no room"
            event(_log, logging.WARNING, what, node=id_text(asked.node_id), segment=id_text(segment_id))
            await tell(Unproven(asked.node_id))
        if found is Found.LACKING:
            await tell(FoundLost(asked.node_id, Target(segment_id, index, 0, 0)))

    async def _check(self, asked: Asked, segment_id: bytes, index: int, wait: Callable[[], Awaitable[None]]) -> Found | None:
        """Returns None if the holder no longer owes anything, or its address is unknown."""
        node, (entry,) = NodeID(asked.node_id), await self._ledger.find_many([(SEGMENTS, segment_id)])
        tenure, room = _tenure(segment_id, entry, index, asked.number), room_of(entry)
        if tenure is None or room is None or not await dialable(self._learn, [node]):
            return None
        audit = _Audit(
            RoomQuestions(self._client, self._network, segment_id, room), node, tenure, entry.assignments[index].bytes
        )
        async with self._turns:
            duty, offer, found = await self._first_look(audit, asked.epoch, entry)
        if found not in (Found.SHOWN, Found.EXCUSED):
            await wait()
            async with self._turns:
                found = await self._look(audit, duty, None if found is Found.GIVEN else offer)
            (entry,) = await self._ledger.find_many([(SEGMENTS, segment_id)])
            if _tenure(segment_id, entry, index, asked.number) != tenure:
                return None
        if found in (Found.SHOWN, Found.GIVEN):
            self._remember(tenure, duty)
        return found

    async def _first_look(self, audit: _Audit, epoch: int, entry: Segment) -> tuple[Duty, Shown | None, Found]:
        """Ask for something that the holder has shown before and, if it has that, for something new."""
        earlier = secrets.choice(self._shown[audit.tenure]) if audit.tenure in self._shown else None
        offer = await self._survey(audit.questions, epoch, entry)
        if earlier is not None:
            found = await self._look(audit, earlier, None)
            if found is not Found.SHOWN or earlier == duty_of(offer):
                return earlier, None, found
        return duty_of(offer), offer, await self._look(audit, duty_of(offer), offer)

    async def _look(self, audit: _Audit, duty: Duty, offer: Shown | None) -> Found:
        questions, node = audit.questions, audit.node
        try:
            shown, _ = await questions.show(node, duty)
            if is_met(duty, shown):
                return Found.SHOWN
            if offer is None:
                return Found.LACKING
            shown, is_full = await questions.show(node, duty, offered(offer))
            if is_met(duty, shown):
                return Found.GIVEN
            if is_full and is_met(duty._replace(header=None), shown):
                is_excused = await questions.shows_bytes(node, owed_bytes(questions.room, audit.share_bytes), duty.marks)
                return Found.EXCUSED if is_excused else Found.SILENT  # a truncation may have raced with the count
        except FormatError:  # a forgery, or damage on its disk
            return Found.LACKING
        except DDSError as error:
            return Found.LACKING if isinstance(error, PeerRefused) and error.remote_code == "not-found" else Found.SILENT
        return Found.LACKING

    async def _survey(self, questions: RoomQuestions, epoch: int, entry: Segment) -> Shown:
        key = epoch, questions.anchor
        if (found := self._surveys.get(key)) is None:
            numbers = [each.node for each in entry.assignments if each.state == Holding.ACTIVE]
            drawn = secrets.SystemRandom().sample(numbers, min(len(numbers), SURVEYED_MAX))
            entries = await self._ledger.find_many([(NODES, number_key(at)) for at in drawn])
            nodes = [NodeID(each.node_id) for each in entries if each is not None]
            found = self._surveys[key] = await questions.survey(await dialable(self._learn, nodes))
            while len(self._surveys) > SURVEYS_KEPT_MAX or next(iter(self._surveys), key)[0] < epoch:
                self._surveys.popitem(last=False)
        return found

    def _remember(self, tenure: Tenure, duty: Duty) -> None:
        """Keep a random sample of batches until they are truncated. The newest record and marks replace older ones."""
        earlier = self._shown.pop(tenure, [])
        marks = duty.marks.merge(mark for each in earlier for mark in each.marks)
        sequence = max(each.sequence for each in (duty, *earlier))
        headers = [each.header for each in (*earlier, duty) if each.header and each.header.end.position > marks.start.position]
        kept = list(dict.fromkeys(headers))
        if len(kept) > DUTIES_KEPT_MAX:
            del kept[secrets.randbelow(len(kept))]
        self._shown[tenure] = [Duty(sequence, marks, header) for header in kept] or [Duty(sequence, marks)]


def _tenure(segment_id: bytes, entry: Segment | None, index: int, number: int) -> Tenure | None:
    """Returns None unless the node holds this index of a paid segment."""
    if entry is None or not entry.sponsors or index >= len(entry.assignments):
        return None
    held = entry.assignments[index]
    is_held = held.node == number and held.state == Holding.ACTIVE
    return (segment_id, entry.registered_epoch, index, number, held.first_epoch) if is_held else None
