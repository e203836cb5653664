"""What the ledger remembers of a segment: who holds it, who pays for it, and how older rules encode that.

records.py has the table that segments lie in, and exports every name here. Source: docs/spec/ledger.md, "State".
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any, Final

from msgspec.structs import astuple

from dds.placement.roles import SSN
from dds.wire.codec import Message
from dds.wire.ledger import EPOCH_MAX, Encoding, StripeRun
from dds.wire.rooms import Room

NOBODY: Final = -1  # a node number that is none


class Holding(IntEnum):
    """An assignment's life."""

    PENDING = 0  # drawn; no receipt yet
    ACTIVE = 1  # receipted: counts for inventory, audits and pay
    DRAINING = 2  # leaving, still provable; no rule enters it yet, its number is kept for the one that will
    FREED = 3  # ended; nobody holds this index now


class Assignment(Message, frozen=True):
    """Who holds one index of a segment."""

    node: int = NOBODY
    state: int = Holding.FREED
    bytes: int = 0
    leaf_count: int = 0
    first_epoch: int = 0  # the first that it can be paid for
    settled_epoch: int = 0  # the first that it has not been settled for
    collateral: int = 0
    draw: int = 0  # 0: the reservation's; r: the segment's r-th redraw. Its receipt names receipt_contract(reservation, draw)
    expires_epoch: int = 0  # while it is pending


class Course(IntEnum):
    """What becomes of a sponsorship when its paid time ends."""

    PAID = 0  # it is renewed, or its grace begins
    GRACE = 1  # it is renewed, or it ends
    LEAVING = 2  # it ends: its publisher wants it so


class SponsorEntry(Message, frozen=True):
    """One contract's part in paying for a segment. Rules 2 count its epochs by the rent's clock (`Rent`)."""

    contract: bytes
    stripes: int  # bit s: stripe s
    price: int  # per MiB-epoch, that it pays by
    start_epoch: int  # the first that it pays for
    end_epoch: int  # the first that it does not pay for
    prepaid: int  # rent not yet paid out
    reserve: int  # for repairs; comes back at the end
    subsidy: int = 0  # of the fee burned for it: what its assignments may still earn from emission
    subsidy_rate: int = 0  # of it, an epoch, when every assignment passes
    carries: tuple[int, ...] = ()  # by index, owed and not paid: less than one base unit, in 1/(840 x 2^20) of it; or none
    part: int = 0  # rules 2: the same, of all indices together
    course: int = Course.PAID  # rules 2
    sealed: int = 0  # rules 6: of its stripes, those that it has sealed
    ceiling: int = 0  # rules 7: the highest price that it pays a holder who asks more than `price`; 0: it pays no more
    aid: int = 0  # rules 7: from the common repair reserve, for that; what is not needed goes back there
    from_pool: int = 0  # rules 7: up to so much of prepaid and reserve is the endowment's money, not the publisher's

    @property
    def own_money(self) -> int:
        """Of prepaid and reserve, the publisher's; that is spent first."""
        return max(0, self.prepaid + self.reserve - self.from_pool)

    @property
    def pool_money(self) -> int:
        return min(self.from_pool, self.prepaid + self.reserve)


class HolderAsk(Message, frozen=True):
    """Rules 7: a node that was selected although it asks more than the segment's sponsors pay."""

    node: int
    price: int  # per MiB-epoch


class Seal(Message, frozen=True):
    """Rules 6: stripes of which each holder keeps a copy of its own."""

    stripes: int  # bit s: stripe s
    since_epoch: int  # in which it was asked for
    last_epoch: int = EPOCH_MAX  # in which the last sponsor that asked for it left


class Successor(Message, frozen=True):
    """Rules 3: who is to take an index over from its holder, which has it until then."""

    index: int
    taker: Assignment  # pending
    is_forced: bool = False  # a sponsor wants it, for the holder had missed its audit: one that passes again stays


class Lost(Message, frozen=True):
    """Rules 3: an index whose holder was let go for a fault, until another one has it, or it again."""

    index: int
    node: int  # that held it last
    draw: int  # that it held it by
    withheld: int  # of its collateral
    repair: int  # of that: for who repairs it
    is_barred: bool = False  # it had answered falsely, or dropped a head or log, and does not come back
    asked_epoch: int = -1  # it is back, and is asked for a leaf of it in that epoch; -1: nobody had room to ask
    due_clock: int = -1  # of the rent's clock: when it is seen what it answered


class RoomEntry(Message, frozen=True):
    """Rules 8: the holders keep a head or a log, and no fragments."""

    room: Room
    since_epoch: int  # audits of later epochs ask for that, and for no leaves


class Former(Message, frozen=True):
    """What a segment was before it was re-encoded: challenges that were frozen before are about that."""

    segment_root: bytes
    stripes: tuple[StripeRun, ...]
    registered_epoch: int
    role: str = ""  # rules 5
    seals: tuple[Seal, ...] = ()  # rules 6
    room: RoomEntry | None = None  # rules 8


class MoveVote(Message, frozen=True):
    """Rules 7: a holder's read count called for the segment's other encoding."""

    node: int
    epoch: int


class Lease(Message, frozen=True):
    """Rules 7: one holder's right to move a segment, and the nodes that were selected for it."""

    identifier: bytes  # stands for a reservation: receipts name it
    segment_id: bytes
    mover: bytes  # node id
    price: int  # per MiB-epoch, of the new encoding
    expires_epoch: int
    chosen: tuple[int, ...]  # node numbers by index
    spares: tuple[int, ...]
    asks: tuple[HolderAsk, ...] = ()  # rules 8, widening: of the selected nodes that ask more than `price`


class Tiering(Message, frozen=True):
    """Rules 7: a publisher's consent that the holders move a segment to the archive and back. Rules 8: or widen it."""

    contract: bytes
    after_epochs: int  # without reads, until it goes to the archive; 0: the consent is to widen
    present: Encoding
    other: Encoding
    returns: int = 0  # from the archive, so far
    votes: tuple[MoveVote, ...] = ()
    lease: Lease | None = None  # the last one of this encoding; it may have expired
    later: tuple[Encoding, ...] = ()  # rules 8: the wider ones after `other`

    @property
    def widens(self) -> bool:
        return not self.after_epochs


class Segment(Message, frozen=True):
    segment_root: bytes
    encoding_hash: bytes
    reservation: bytes
    price: int  # per MiB-epoch: collateral goes by it, and who joins pays by it
    loss_tolerance: int
    stripes: tuple[StripeRun, ...]
    released: int  # bit s: nobody sponsors stripe s any more
    assignments: tuple[Assignment, ...]  # by index
    sponsors: tuple[SponsorEntry, ...]
    registered_epoch: int  # since when root and stripes are what they are
    redraws: int = 0  # ever made
    role: str = SSN  # of the nodes that it is drawn among
    former: Former | None = None  # its last encoding before this one
    charged: int = -1  # rules 2: the rent's clock when its sponsors were charged last; -1: as rules 1 keep it
    successors: tuple[Successor, ...] = ()  # rules 3, by index
    lost: tuple[Lost, ...] = ()  # rules 3, by index
    drawn: tuple[int, ...] = ()  # rules 4: nodes of its redraws that have not come, the latest last
    seals: tuple[Seal, ...] = ()  # rules 6
    asks: tuple[HolderAsk, ...] = ()  # rules 7
    tiering: Tiering | None = None  # rules 7
    room: RoomEntry | None = None  # rules 8


class Ended(Message, frozen=True):
    """Rules 8: what is left of a segment that nobody pays for any more."""

    segment: Segment  # its encoding, and the node and draw of each last holder
    until_clock: int  # of the rent's clock: then this is deleted too
    is_removed: bool  # its last sponsors ended it on purpose


def room_of(segment: Segment | None) -> Room | None:
    return None if segment is None or segment.room is None else segment.room.room


def audited_room(segment: Segment | Former, epoch: int) -> Room | None:
    """What the audits of `epoch` ask for in place of leaves. A conversion does not change the epoch's own challenges."""
    return segment.room.room if segment.room is not None and segment.room.since_epoch < epoch else None


def segment_fields(segment: Segment) -> list[Any]:
    """The fields to encode: those that later rules added are left out while they are empty."""
    fields = list(astuple(segment))
    if (former := segment.former) is not None and former.room is None:
        fields[_FORMER] = astuple(former)[: -1 if former.seals else -2 if former.role else -3]
    if segment.tiering is not None:
        fields[_TIERING] = _tiering_fields(segment.tiering)
    if segment.charged < 0:
        fields[_SPONSORS] = [astuple(entry)[: _FIRST_FIELDS[SponsorEntry]] for entry in segment.sponsors]
        return fields[: _FIRST_FIELDS[Segment]]
    fields[_SPONSORS] = [_sponsor_fields(entry) for entry in segment.sponsors]
    while not fields[-1] and len(fields) > _RATED_FIELDS:
        fields.pop()
    return fields


def _tiering_fields(tiering: Tiering) -> list[Any]:
    fields = list(astuple(tiering))
    if tiering.lease is not None and not tiering.lease.asks:
        fields[_LEASE] = astuple(tiering.lease)[:-1]
    return fields if tiering.later else fields[:-1]


def _sponsor_fields(entry: SponsorEntry) -> tuple[Any, ...]:
    fields = astuple(entry)
    unused = 0 if entry.from_pool else 1 if entry.ceiling or entry.aid else 3 if entry.sealed else 4
    return fields[: len(fields) - unused]


_FIRST_FIELDS: Final[dict[type[Message], int]] = {Segment: 13, SponsorEntry: 10}  # that rules 1 know
_RATED_FIELDS: Final = 14  # of a segment, that rules 2 write
_FORMER: Final = Segment.__struct_fields__.index("former")
_TIERING: Final = Segment.__struct_fields__.index("tiering")
_LEASE: Final = Tiering.__struct_fields__.index("lease")
_SPONSORS: Final = Segment.__struct_fields__.index("sponsors")
