"""The request with which a witness audits the holder of a room.

    POST /v1/rooms     RoomRequest -> RoomReply

Everything in it but the anchor is signed by the key of the head or log. Source: docs/spec/rooms.md, "Audits".
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import KIB
from dds.wire.codec import Message
from dds.wire.heads import SignedRecord
from dds.wire.log import FETCHED_MAX, Batch, Digest, Envelope, Number
from dds.wire.rooms import Room

MESSAGE_BYTES_MAX: Final = 1152 * KIB  # the largest batch, with marks and a fence


class Replica(Message, frozen=True):
    """A part of a head or log."""

    record: SignedRecord = b""  # of a head
    fence: Envelope = b""
    marks: Annotated[tuple[Envelope, ...], Meta(max_length=2)] = ()
    batches: Annotated[tuple[Batch, ...], Meta(max_length=FETCHED_MAX)] = ()


class RoomRequest(Message, frozen=True):
    """The holder stores `offer`, and then shows its record or its marks, and the requested batches."""

    anchor: Digest
    room: Room
    wanted: tuple[Number, Number] | None = None  # the id of one batch
    point: Number | None = None  # else: batches from this number on, modulo how many it has
    count: Annotated[int, Meta(ge=1, le=FETCHED_MAX)] = 1  # the most batches to show
    with_bodies: bool = True
    is_written: bool = False  # the sender has seen a record or mark; a holder with none must catch up
    offer: Replica | None = None  # only from the epoch's witnesses


class RoomReply(Message, frozen=True):
    shown: Replica
    is_full: bool = False  # the holder stores all that it is paid for, and takes no batch from a witness
