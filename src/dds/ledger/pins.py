"""Pins tell the homes of one publisher apart, although they pay from the same contracts.

A home that starts to rely on a segment replaces the pins that its catalog knows by a new one. A release removes the known pins,
and ends the rent only if none is left. So a home cannot release what it has not heard of, however stale it is.
Source: docs/spec/ledger.md, "Pins".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from msgspec.structs import replace

from dds.ledger.segment_records import Pins, Segment
from dds.wire.pins import OVERFLOW, PIN_BYTES, PINS_MAX, UNRECORDED


def first_pin(reservation: bytes) -> bytes:
    """The pin that a segment is registered with, so that a put of new data needs no further transaction."""
    return reservation[:PIN_BYTES]


def pins_of(segment: Segment, publisher: bytes) -> tuple[bytes, ...]:
    return next((each.pins for each in segment.pins if each.publisher == publisher), (UNRECORDED,))


def with_pins(segment: Segment, publisher: bytes, pins: Iterable[bytes], sponsoring: Collection[bytes] = ()) -> Segment:
    """Set a publisher's pins. Of the other publishers, only those in `sponsoring` keep theirs."""
    kept = tuple(dict.fromkeys(pins))
    if len(kept) > PINS_MAX:
        kept = tuple(dict.fromkeys((OVERFLOW, *kept[1 - PINS_MAX :])))
    others = (each for each in segment.pins if each.publisher != publisher and each.publisher in sponsoring)
    return replace(segment, pins=(*others, Pins(publisher, kept)))
