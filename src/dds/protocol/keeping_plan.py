"""Compares what a catalog wants with what the ledger pays for, and returns the payments, pins and releases between them.

No I/O: client/objects/planner.py reads the records and sends the transactions. Source: docs/spec/catalog.md, "The plan".
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Set
from dataclasses import dataclass, field
from enum import Enum, auto

from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.protocol.keeping import SLACK_EPOCHS, is_broken, live_pins, running
from dds.protocol.terms import LedgerSnapshot, Needs, own_end, paid_until_ms
from dds.wire.pins import UNRECORDED


class Stays(Enum):
    """Why a vacated segment is not released."""

    ONLY_COPY = auto()  # an object that has left it is not yet paid for in its new place
    NEEDED = auto()
    HELD = auto()
    UNREAD = auto()  # an object whose layout is unknown may need it
    ELSEWHERE = auto()  # another home has pinned or claimed it


@dataclass(frozen=True, slots=True)
class Listed:
    """An object with a live reference."""

    needs: Needs | None  # None: its layout is unknown
    until_ms: int
    is_pinned: bool = True  # not if it has its segments to itself, or if only another home may release them


@dataclass(frozen=True, slots=True)
class Pins:
    """Which of the key's pins on the ledger stand for objects that this catalog knows."""

    publisher: bytes
    known: Mapping[SegmentID, Collection[bytes]]  # a segment that it omits is older than pins
    exclusive: Collection[SegmentID] = ()  # the owner or the role says that no other home uses these
    claimed: Collection[SegmentID] = ()  # by another home, before there were pins

    def own(self, books: LedgerSnapshot, segment_id: SegmentID) -> set[bytes]:
        live = live_pins(books, self.publisher, segment_id)
        return live if segment_id in self.exclusive else live.intersection(self.known.get(segment_id, [UNRECORDED]))

    def is_relied_on_elsewhere(self, books: LedgerSnapshot, segment_id: SegmentID) -> bool:
        others = live_pins(books, self.publisher, segment_id) - self.own(books, segment_id)
        return bool(running(books, segment_id)) and (bool(others) or segment_id in self.claimed)


@dataclass(frozen=True, slots=True)
class Records:
    """The part of a catalog that is examined. `objects` must include every listed object that `vacated` names."""

    objects: Mapping[CID, Listed]
    vacated: Mapping[SegmentID, Collection[CID]]  # the only evidence for a release, with the objects that have left each
    pins: Pins
    needed: Set[SegmentID] = frozenset()  # by listed objects that `objects` omits
    held: Set[SegmentID] = frozenset()  # by running operations, or rescued
    unread: Set[SegmentID] = frozenset()  # may be needed by an object whose layout is unknown


@dataclass(frozen=True, slots=True)
class Plan:
    payments: dict[CID, int] = field(default_factory=dict)  # the time to which each object must be extended
    unsafe: set[CID] = field(default_factory=set)  # those, and all others whose layout is not known to keep their promise
    pins: set[SegmentID] = field(default_factory=set)  # needed, and open to another home's release
    releases: dict[SegmentID, set[bytes]] = field(default_factory=dict)  # with the pins to remove; the last ends the rent
    staying: dict[SegmentID, Stays] = field(default_factory=dict)  # the other vacated segments are then no longer paid

    def kept(self, *reasons: Stays) -> set[SegmentID]:
        return {at for at, why in self.staying.items() if why in reasons}


def plan(records: Records, books: LedgerSnapshot) -> Plan:
    """`books` needs the segments of the objects, and the vacated ones that are neither needed nor held.

    A copy is released only by a later plan than the one that pays for its replacement, so a refused payment loses nothing.
    """
    found = Plan()
    pins = records.pins
    needed = set(records.needed)
    for cid, each in records.objects.items():
        if each.needs and is_broken(books, each.needs, each.until_ms):
            found.payments[cid] = max(each.until_ms, soonest_end_ms(books))
        if cid in found.payments or each.needs is None or _depends_on_others(books, each.needs, each.until_ms):
            found.unsafe.add(cid)
        needed.update(each.needs or ())
    _pay_for_neighbours(records, found)
    shared = {at for each in records.objects.values() if each.is_pinned for at in each.needs or ()}
    found.pins.update(at for at in shared - records.held if _lacks_pin(books, pins, at))
    for at, leavers in records.vacated.items():
        reasons = {
            Stays.ONLY_COPY: not found.unsafe.isdisjoint(leavers),
            Stays.NEEDED: at in needed,
            Stays.HELD: at in records.held,
            Stays.UNREAD: at in records.unread,
        }
        if why := next((why for why, applies in reasons.items() if applies), None):
            found.staying[at] = why
            continue
        if pins.is_relied_on_elsewhere(books, at):
            found.staying[at] = Stays.ELSEWHERE
        own = pins.own(books, at)
        if running(books, at) and at not in pins.claimed and (own or at not in found.staying):
            found.releases[at] = own
    return found


def soonest_end_ms(books: LedgerSnapshot) -> int:
    """The earliest end of a payment, which is enough to take a release back."""
    return paid_until_ms(books.params, books.epoch + SLACK_EPOCHS + 1)


def _pay_for_neighbours(records: Records, found: Plan) -> None:
    """A payment that joins a segment takes precedence over those of others, so it must keep the promises that they kept."""
    while waiting := found.unsafe - found.payments.keys():
        paid = {at for cid in found.payments for at in records.objects[cid].needs or ()}
        if not (joined := [cid for cid in waiting if not paid.isdisjoint(records.objects[cid].needs or ())]):
            return
        found.payments.update({cid: records.objects[cid].until_ms for cid in joined})


def _depends_on_others(books: LedgerSnapshot, needs: Needs, until_ms: int) -> bool:
    """Whether only others pay for a part of a promise. They may leave."""
    return books.params.epoch_of(until_ms) > books.epoch + SLACK_EPOCHS and own_end(books, needs) is None


def _lacks_pin(books: LedgerSnapshot, pins: Pins, segment_id: SegmentID) -> bool:
    """Whether it has only pins that this catalog does not know. A pin would end a draft, which is left to its put."""
    segment = books.segments.get(segment_id)
    if segment is None or segment.room is not None or segment.draft_of == pins.publisher:
        return False
    return pins.is_relied_on_elsewhere(books, segment_id) and not pins.own(books, segment_id)
