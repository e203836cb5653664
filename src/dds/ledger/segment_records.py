"""The ledger's record of a segment: its holders, its sponsors, and their canonical encoding.

records.py defines the table of segments, and exports every name here. Source: docs/spec/ledger.md, "State".
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any, Final

from msgspec.structs import astuple

from dds.placement.roles import SSN
from dds.wire.codec import Message
from dds.wire.ledger import EPOCH_MAX, Encoding, StripeRun
from dds.wire.rooms import Room

NOBODY: Final = -1  # the node number for "no node"


class Holding(IntEnum):
    """An assignment's state."""

    PENDING = 0  # selected; no receipt yet
    ACTIVE = 1  # has a receipt: counts for inventory, audits and pay
    DRAINING = 2  # reserved for a leaving holder; no rule uses it yet
    FREED = 3  # ended; the index has no holder


class Assignment(Message, frozen=True):
    """The holder of one index of a segment."""

    node: int = NOBODY
    state: int = Holding.FREED
    bytes: int = 0
    leaf_count: int = 0
    first_epoch: int = 0  # the first epoch that can be paid
    settled_epoch: int = 0  # only migrations read it
    collateral: int = 0
    draw: int = 0  # 0: the reservation's; r: the segment's r-th redraw. Its receipt names receipt_contract(reservation, draw)
    expires_epoch: int = 0  # while it is pending


class Course(IntEnum):
    """What happens to a sponsorship when its paid time ends."""

    PAID = 0  # it is renewed, or its grace period begins
    GRACE = 1  # it is renewed, or it ends
    LEAVING = 2  # it ends, at its publisher's request


class SponsorEntry(Message, frozen=True):
    """One contract's sponsorship of a segment. Its epochs are values of the rent clock (`Rent`)."""

    contract: bytes
    stripes: int  # bit s: stripe s
    price: int  # per MiB-epoch
    start_epoch: int  # the first paid epoch
    end_epoch: int  # the first unpaid epoch
    prepaid: int  # rent not yet paid out
    reserve: int  # for repairs; refunded at the end
    subsidy: int = 0  # only migrations read this and the next two
    subsidy_rate: int = 0
    carries: tuple[int, ...] = ()
    part: int = 0  # the fraction of a base unit that it owes, in 1/(840 x 2^20)
    course: int = Course.PAID
    sealed: int = 0  # the stripes for which it requested sealing
    ceiling: int = 0  # the most that it pays a holder that asks more than `price`; 0: no more than `price`
    aid: int = 0  # money for that from the common repair reserve, to which the rest returns
    from_pool: int = 0  # up to this much of prepaid and reserve is the endowment's, not the publisher's
    from_account: int = 0  # up to this much of the publisher's part came from its account, and returns there
    has_notice: bool = False  # it was released, and its contract counts it as leaving
    cut_epochs: int = 0  # prepaid beyond the end of its notice
    is_final: bool = False  # it has a full notice, or is erased, so its end does not count as an expiry
    kept_epochs: int = 0  # if final: the part of the notice after `end_epoch`, which is unpaid
    erased_by: int = 0  # if erased: the epoch, not a value of the rent clock, in which it ends at the latest
    is_cancelled: bool = False  # its notice began with its contract's cancellation

    @property
    def prepaid_end(self) -> int:
        """Its end before it was released. Taking the release back is free up to there."""
        return self.end_epoch + self.cut_epochs

    @property
    def account_money(self) -> int:
        return min(self.from_account, self.own_money)

    @property
    def own_money(self) -> int:
        """The publisher's part of prepaid and reserve, which is spent first."""
        return max(0, self.prepaid + self.reserve - self.from_pool)

    @property
    def pool_money(self) -> int:
        return min(self.from_pool, self.prepaid + self.reserve)


class HolderAsk(Message, frozen=True):
    """A node that was selected although it asks more than the segment's sponsors pay."""

    node: int
    price: int  # per MiB-epoch


class Seal(Message, frozen=True):
    """Stripes of which each holder keeps a sealed copy."""

    stripes: int  # bit s: stripe s
    since_epoch: int  # when it was requested
    last_epoch: int = EPOCH_MAX  # when the last sponsor that requested it left


class Successor(Message, frozen=True):
    """The node that is to take over an index; the holder keeps it until then."""

    index: int
    taker: Assignment  # pending
    is_forced: bool = False  # requested by another after a missed audit; cancelled if the holder passes again


class Lost(Message, frozen=True):
    """An index whose holder was released for a fault, until it is repaired or taken back."""

    index: int
    node: int  # the failed holder
    draw: int  # of its assignment
    withheld: int  # of its collateral
    repair: int  # the repairer's part of that
    is_barred: bool = False  # it answered falsely, or dropped a head or log, and cannot take the index back
    asked_epoch: int = -1  # after it took the index back: the epoch of its challenge; -1: the list was full
    due_clock: int = -1  # the rent clock at which its answer is checked


class RoomEntry(Message, frozen=True):
    """The holders keep a head or a log, and no fragments."""

    room: Room
    since_epoch: int  # audits of later epochs check the room instead of leaves


class Former(Message, frozen=True):
    """A segment's previous encoding, to which challenges frozen before the re-encoding refer."""

    segment_root: bytes
    stripes: tuple[StripeRun, ...]
    registered_epoch: int
    role: str = ""
    seals: tuple[Seal, ...] = ()
    room: RoomEntry | None = None


class MoveVote(Message, frozen=True):
    """A holder's vote for the segment's other encoding."""

    node: int
    epoch: int


class Lease(Message, frozen=True):
    """One holder's right to move a segment, and the nodes that were selected for it."""

    identifier: bytes  # replaces a reservation id in receipts
    segment_id: bytes
    mover: bytes  # node id
    price: int  # per MiB-epoch, of the new encoding
    expires_epoch: int
    chosen: tuple[int, ...]  # node numbers by index
    spares: tuple[int, ...]
    asks: tuple[HolderAsk, ...] = ()  # widening: the selected nodes that ask more than `price`


class Tiering(Message, frozen=True):
    """A publisher's consent that the holders move a segment to the archive and back. Or widen it, or
    boost it. During a boost, `after_epochs`, `returns` and `later` hold the consent that it suspends.
    """

    contract: bytes
    after_epochs: int  # without reads, before it is archived; 0: the consent is to widen
    present: Encoding
    other: Encoding
    returns: int = 0  # from the archive, so far
    votes: tuple[MoveVote, ...] = ()
    lease: Lease | None = None  # the latest for this encoding; it may have expired
    later: tuple[Encoding, ...] = ()  # the wider ones after `other`
    boost_until: int = 0  # the epoch in which a boost ends; 0: the consent is of another kind

    @property
    def widens(self) -> bool:
        return not (self.after_epochs or self.boost_until)

    @property
    def is_boosted(self) -> bool:
        """Whether the segment has the wider encoding of a boost, so that the next move is its return."""
        return self.boost_until > 0 and min(run.m for run in self.present.stripes) > min(run.m for run in self.other.stripes)


class Pins(Message, frozen=True):
    """One publisher's pins on a segment (pins.py)."""

    publisher: bytes
    pins: tuple[bytes, ...]


class Notice(Message, frozen=True):
    """The notice period that an account has chosen (notice.py)."""

    epochs: int
    since_epoch: int
    former_epochs: int  # holds until then


class Lapse(Message, frozen=True):
    """How long nodes keep the stripes of a sponsorship that has ended."""

    publisher: bytes  # empty: several
    stripes: int
    until_epoch: int  # an epoch, not a value of the rent clock
    is_final: bool  # as in SponsorEntry


class Segment(Message, frozen=True):
    segment_root: bytes
    encoding_hash: bytes
    reservation: bytes
    price: int  # per MiB-epoch; determines collateral and what a new sponsor pays
    loss_tolerance: int
    stripes: tuple[StripeRun, ...]
    released: int  # bit s: stripe s has no sponsor any more
    assignments: tuple[Assignment, ...]  # by index
    sponsors: tuple[SponsorEntry, ...]
    registered_epoch: int  # when root and stripes last changed
    redraws: int = 0  # ever made
    role: str = SSN  # of the nodes that may hold it
    former: Former | None = None  # its previous encoding
    charged: int = -1  # the rent clock at the last charge; -1: it awaits migration
    successors: tuple[Successor, ...] = ()  # by index
    lost: tuple[Lost, ...] = ()  # by index
    drawn: tuple[int, ...] = ()  # selected replacements that have sent no receipt, the latest last
    seals: tuple[Seal, ...] = ()
    asks: tuple[HolderAsk, ...] = ()
    tiering: Tiering | None = None
    room: RoomEntry | None = None
    pins: tuple[Pins, ...] = ()
    lapses: tuple[Lapse, ...] = ()
    draft_of: bytes = b""  # the publisher that registered it, until a put that needs it has finished


class Ended(Message, frozen=True):
    """The remains of a segment that is no longer paid for."""

    segment: Segment  # its encoding, and the node and draw of each last holder
    until_clock: int  # the rent clock at which this record is deleted
    is_removed: bool  # its last sponsors ended it on purpose


def put_at(assignments: tuple[Assignment, ...], index: int, new: Assignment) -> tuple[Assignment, ...]:
    return (*assignments[:index], new, *assignments[index + 1 :])


def room_of(segment: Segment | None) -> Room | None:
    return None if segment is None or segment.room is None else segment.room.room


def audited_room(segment: Segment | Former, epoch: int) -> Room | None:
    """The room that the audits of `epoch` check instead of leaves. A conversion does not change its own epoch's challenges."""
    return segment.room.room if segment.room is not None and segment.room.since_epoch < epoch else None


def segment_fields(segment: Segment) -> list[Any]:
    """The fields to encode: trailing ones are left out while they are empty."""
    fields = list(astuple(segment))
    if (former := segment.former) is not None and former.room is None:
        fields[_FORMER] = astuple(former)[: -1 if former.seals else -2 if former.role else -3]
    if segment.tiering is not None:
        fields[_TIERING] = _tiering_fields(segment.tiering)
    fields[_SPONSORS] = [_sponsor_fields(entry) for entry in segment.sponsors]
    while not fields[-1] and len(fields) > _RATED_FIELDS:
        fields.pop()
    return fields


def whole_fields(segment: Segment) -> list[Any]:
    """As a replaced encoding keeps it: only an unused `is_cancelled` is left out, which rules 11 do not have."""
    fields = list(astuple(segment))
    fields[_SPONSORS] = [astuple(entry)[: None if entry.is_cancelled else -1] for entry in segment.sponsors]
    return fields


def _tiering_fields(tiering: Tiering) -> list[Any]:
    fields = list(astuple(tiering))
    if tiering.lease is not None and not tiering.lease.asks:
        fields[_LEASE] = astuple(tiering.lease)[:-1]
    return fields if tiering.boost_until else fields[: -1 if tiering.later else -2]


def _sponsor_fields(entry: SponsorEntry) -> tuple[Any, ...]:
    if entry.has_notice:
        return astuple(entry)[: None if entry.is_cancelled else -1 if entry.erased_by else -2]
    fields = astuple(entry)[:-6]
    if entry.from_account:
        return fields
    unused = 1 if entry.from_pool else 2 if entry.ceiling or entry.aid else 4 if entry.sealed else 5
    return fields[: len(fields) - unused]


_RATED_FIELDS: Final = 14  # always encoded
_FORMER: Final = Segment.__struct_fields__.index("former")
_TIERING: Final = Segment.__struct_fields__.index("tiering")
_LEASE: Final = Tiering.__struct_fields__.index("lease")
_SPONSORS: Final = Segment.__struct_fields__.index("sponsors")
