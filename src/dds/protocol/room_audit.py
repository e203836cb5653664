"""Decides what the holder of a room must show a witness, and whether it has. No I/O.

A duty consists only of data that the head's or log's key has signed and that the witness has. So the witness can supply it to a
holder that lags or that the writer skipped. A holder fails only if it drops data that it was given or has shown. Source:
docs/spec/rooms.md, "Audits".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from dds.protocol.log import NO_FENCE, Marks
from dds.wire.heads import NOTHING, Numbered, verify_record
from dds.wire.log import Fence, Header, Mark, Verified, VerifiedBatch, charged_bytes, verified, verify_batch
from dds.wire.room_audit import Replica
from dds.wire.rooms import Room


class Shown(NamedTuple):
    """A holder's answer, verified."""

    record: Numbered = NOTHING
    fence: Verified[Fence] = NO_FENCE
    marks: Marks = Marks()
    headers: tuple[Header, ...] = ()
    batches: tuple[VerifiedBatch, ...] = ()  # of these headers, if bodies were asked for


class Duty(NamedTuple):
    """The data that a holder must show, unless it shows newer data from the writer."""

    sequence: int = 0  # of a head's record
    marks: Marks = Marks()
    header: Header | None = None  # of one batch


def open_replica(room: Room, network: str, replica: Replica, *, with_bodies: bool = True) -> Shown:
    """Verify a replica; raises FormatError or IntegrityError if any part is not signed by the room's key."""
    key = room.key
    if not room.log_bytes:
        return Shown(verify_record(key, replica.record))
    batches = tuple(verify_batch(key, network, each) for each in replica.batches if with_bodies)
    headers = [each.header for each in batches] or [
        verified(key, network, each.header, Header).value for each in replica.batches
    ]
    fence = verified(key, network, replica.fence, Fence) if replica.fence else NO_FENCE
    return Shown(
        NOTHING, fence, Marks().merge(verified(key, network, raw, Mark) for raw in replica.marks), (*headers,), batches
    )


def newest(answers: Sequence[Shown]) -> Shown:
    """The highest record, fence and marks of these, with the first of their headers that is not truncated."""
    marks = Marks().merge(mark for each in answers for mark in each.marks)
    live = [header for each in answers for header in each.headers if header.end.position > marks.start.position]
    fence = max((each.fence for each in answers), key=lambda each: each.value.epoch, default=NO_FENCE)
    return Shown(max((each.record for each in answers), default=NOTHING), fence, marks, (*live[:1],))


def is_disputed(header: Header, answers: Iterable[Shown]) -> bool:
    """Whether the writer has signed another batch with the same id. The holders settle that; an audit must spread neither."""
    return any(other.id == header.id and other != header for each in answers for other in each.headers)


def duty_of(offer: Shown) -> Duty:
    return Duty(offer.record.sequence, offer.marks, offer.batches[0].header if offer.batches else None)


def offered(offer: Shown) -> Replica:
    return Replica(offer.record.raw, offer.fence.raw, offer.marks.raw, tuple(each.raw for each in offer.batches))


def is_met(duty: Duty, shown: Shown) -> bool:
    if shown.record.sequence < duty.sequence or shown.marks.merge(duty.marks) != shown.marks:
        return False
    header = duty.header
    if header is None or header.end.position <= shown.marks.start.position:
        return True
    return any(each.header.id == header.id for each in shown.batches)


def owed_bytes(room: Room, share_bytes: int) -> int:
    """The most bytes of batches that a holder must show, since a writer can sign any number."""
    return min(room.log_bytes, share_bytes)


def live_bytes(shown: Shown, marks: Marks) -> dict[tuple[int, int], int]:
    """The charged size of each batch, by id, that neither these marks nor the holder's own truncate."""
    start = shown.marks.merge(marks).start.position
    return {each.header.id: charged_bytes(each.raw.body) for each in shown.batches if each.header.end.position > start}
