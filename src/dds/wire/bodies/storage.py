"""Transactions that pay for, place and move segments."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.hashing import tagged_hash
from dds.primitives.units import N_MAX, STRIPES_PER_SEGMENT_MAX
from dds.wire.bodies.base import (
    BATCH_MAX,
    EPOCH_MAX,
    ID,
    WIDENING_STEPS_MAX,
    Amount,
    Body,
    Bytes,
    Count,
    Epoch,
    Index,
    Label,
    RawReceipt,
    SegmentList,
    Signature,
    StripeMap,
)
from dds.wire.codec import Message
from dds.wire.pins import PIN_BYTES, PINS_MAX
from dds.wire.rooms import Room
from dds.wire.segment import StripeShape

Pin = Annotated[bytes, Meta(min_length=PIN_BYTES, max_length=PIN_BYTES)]
_RUN: Final = struct.Struct(">HHHI")

# -- contracts --------------------------------------------------------------------------------------------------------------


class OpenContract(Body, frozen=True, tag=30):
    """Open a contract. A publisher has one per class, and its id is derived from both."""

    class_name: Label
    k: Annotated[int, Meta(ge=1, le=64)]
    m: Annotated[int, Meta(ge=1, lt=N_MAX)]
    term_epochs: Annotated[int, Meta(ge=1, le=EPOCH_MAX)]
    price_max: Amount  # the publisher's limit, per MiB-epoch
    deposit: Amount


class SetContract(Body, frozen=True, tag=31):
    contract: ID
    term_epochs: Annotated[int, Meta(ge=1, le=EPOCH_MAX)]
    price_max: Amount


class TopUp(Body, frozen=True, tag=32):
    """Add to a contract's escrow. Anyone may send it."""

    contract: ID
    amount: Amount


class WithdrawEscrow(Body, frozen=True, tag=33):
    """Withdraw unspent escrow."""

    contract: ID
    amount: Amount


class CancelContract(Body, frozen=True, tag=34):
    """End its sponsorships with the present epoch. Rent paid beyond that is refunded as the segments are settled."""

    contract: ID


class SetRenewing(Body, frozen=True, tag=35):
    """Turn automatic renewal from the contract's escrow on or off."""

    contract: ID
    renews: bool


class SetRenewalBudget(Body, frozen=True, tag=36):
    """The most that renewals may take from the sender's account in any 30 days. 0 turns that off."""

    limit: Amount


# -- segments ---------------------------------------------------------------------------------------------------------------


class Reserve(Body, frozen=True, tag=40):
    """Select nodes for `count` segments, and hold their space until the reservations expire."""

    contract: ID
    count: Count
    width: Annotated[int, Meta(ge=1, le=N_MAX)]  # n
    loss_tolerance: Annotated[int, Meta(ge=0, lt=N_MAX)]  # m
    fragment_bytes_max: Bytes  # of one index, all stripes


class CancelReservations(Body, frozen=True, tag=41):
    reservations: SegmentList


class StripeRun(Message, frozen=True):
    """`count` consecutive stripes of one shape."""

    count: Annotated[int, Meta(ge=1, le=STRIPES_PER_SEGMENT_MAX)]
    k: Annotated[int, Meta(ge=1, le=64)]
    m: Annotated[int, Meta(ge=0, lt=N_MAX)]
    slot_bytes: Annotated[int, Meta(ge=1, le=1 << 20)]


def stripe_runs(stripes: Sequence[StripeShape]) -> list[StripeRun]:
    """Run-length encode stripe shapes, in the canonical form that receipts refer to."""
    runs: list[StripeRun] = []
    for shape in stripes:
        last = runs[-1] if runs else None
        if last is not None and (last.k, last.m, last.slot_bytes) == (shape.k, shape.m, shape.slot_bytes):
            runs[-1] = StripeRun(last.count + 1, shape.k, shape.m, shape.slot_bytes)
        else:
            runs.append(StripeRun(1, shape.k, shape.m, shape.slot_bytes))
    return runs


def stripes_hash(stripes: Iterable[StripeRun]) -> bytes:
    """Binds a receipt to the stripes and their order. Audits locate leaves by them, so they must not change later."""
    return tagged_hash(b"dds/stripes/v1", *(_RUN.pack(run.count, run.k, run.m, run.slot_bytes) for run in stripes))


class SegmentEntry(Message, frozen=True):
    reservation: ID
    segment_id: ID
    segment_root: ID
    encoding_hash: ID  # SHA-256 of the encoding record's payload
    stripes: Annotated[list[StripeRun], Meta(min_length=1, max_length=STRIPES_PER_SEGMENT_MAX)]
    receipts: Annotated[list[RawReceipt], Meta(max_length=N_MAX)]  # by ascending index; each names reservation || stripes_hash


class RegisterSegments(Body, frozen=True, tag=42):
    segments: Annotated[list[SegmentEntry], Meta(min_length=1, max_length=BATCH_MAX)]


class AddReceipts(Body, frozen=True, tag=43):
    """Activate pending assignments. Anyone may send it."""

    segment_id: ID
    receipts: Annotated[list[RawReceipt], Meta(min_length=1, max_length=N_MAX)]


class Sponsor(Body, frozen=True, tag=44):
    """Pay for stripes that are already stored; their rent is split among their sponsors."""

    contract: ID
    segment_id: ID
    stripes: StripeMap


class Unsponsor(Body, frozen=True, tag=45):
    """End the contract's sponsorship of these segments after the notice period."""

    contract: ID
    segments: SegmentList


class KnownPins(Message, frozen=True):
    """The pins on a segment that the sender's catalog accounts for."""

    segment_id: ID
    pins: Annotated[list[Pin], Meta(max_length=PINS_MAX)]


class PinSegments(Body, frozen=True, tag=111):
    """Start to rely on segments that the sender sponsors. `pin` replaces the known pins."""

    pin: Pin
    segments: Annotated[list[KnownPins], Meta(min_length=1, max_length=BATCH_MAX)]  # strictly ascending


class PinDrafts(PinSegments, frozen=True, tag=109):
    """The same for a put that is not finished either, so that a draft stays one."""


class ReleaseSegments(Body, frozen=True, tag=112):
    """Remove the known pins. Where the sender has no other, its sponsorships end as by Unsponsor."""

    segments: Annotated[list[KnownPins], Meta(min_length=1, max_length=BATCH_MAX)]  # strictly ascending


class SetNotice(Body, frozen=True, tag=37):
    """Choose how long the sender's releases take. A shorter period begins only after the present one."""

    epochs: Annotated[int, Meta(ge=0, le=EPOCH_MAX)]


class EraseSegments(Body, frozen=True, tag=38):
    """What the sender has released or let expire here is kept for at most the default notice period from now."""

    segments: SegmentList
    epochs_max: Epoch = EPOCH_MAX  # less, if a restore has interrupted an erasure's notice


class ExtendSegments(Body, frozen=True, tag=46):
    """Pay for `epochs` more from the contract's escrow. Sent by its publisher, or by anyone if it has an endowment."""

    contract: ID
    segments: SegmentList
    epochs: Annotated[int, Meta(ge=1, le=EPOCH_MAX)]


class Settle(Body, frozen=True, tag=47):
    """Pay the rent that is due for these segments and close what has ended. Anyone may send it, at any time."""

    segments: SegmentList


class Redraw(Body, frozen=True, tag=48):
    """Select new nodes for indices without a holder."""

    segment_id: ID
    indices: Annotated[list[Index], Meta(min_length=1, max_length=N_MAX)]


class ReportLoss(Body, frozen=True, tag=49):
    """A node reports that it has lost shares."""

    losses: Annotated[list[Loss], Meta(min_length=1, max_length=BATCH_MAX)]


class Loss(Message, frozen=True):
    segment_id: ID
    index: Index


class Reencode(Body, frozen=True, tag=50):
    """Re-encode a stored segment under another contract of its publisher: new geometry and nodes, the same segment id.

    Every index needs a receipt. The old assignments then end, and their unused rent is refunded.
    """

    segment: SegmentEntry


class Rebalance(Body, frozen=True, tag=57):
    """Like `HandOver` by the holder, but only to a node that is much emptier than the network."""

    segment_id: ID
    index: Index

    @property
    def indices(self) -> list[int]:
        return [self.index]


class HandOver(Body, frozen=True, tag=51):
    """Select successors for indices of the sender's nodes, which hold them until the successors do.

    A sponsor of the segment may also send it for a holder that missed its last audit.
    """

    segment_id: ID
    indices: Annotated[list[Index], Meta(min_length=1, max_length=N_MAX)]  # strictly ascending


class TakeUp(Body, frozen=True, tag=52):
    """A node reclaims shares that it lost and has found again, unless another node has taken them."""

    losses: Annotated[list[Loss], Meta(min_length=1, max_length=BATCH_MAX)]  # strictly ascending


class ClaimShare(Body, frozen=True, tag=113):
    """After an outage of the ledger or its witnesses, a node registers a share that was rebuilt on it meanwhile."""

    share: Loss
    segment_root: ID


class SealStripes(Body, frozen=True, tag=53):
    """Require every holder to keep a sealed copy of these stripes while the contract sponsors them."""

    contract: ID
    segment_id: ID
    stripes: StripeMap


class ReportRollback(Body, frozen=True, tag=54):
    """Report that the ledger has lost blocks, or has replaced another ledger. Sent by an operator or one of its nodes."""


class RegisterHeld(Body, frozen=True, tag=55):
    """After a rollback: register a segment with the nodes that still hold it, under the sender's contract."""

    contract: ID
    epoch: Epoch  # for which the receipts were signed
    term_epochs: Annotated[int, Meta(ge=1, le=EPOCH_MAX)]  # paid now; renewals use the contract's term
    segment: SegmentEntry  # its `reservation` is records.recovery_id


class ReviveSegment(Body, frozen=True, tag=110):
    """Pay again for stripes that have ended, with the holders that still have them. Otherwise like RegisterHeld."""

    contract: ID
    epoch: Epoch
    term_epochs: Annotated[int, Meta(ge=1, le=EPOCH_MAX)]
    segment: SegmentEntry
    stripes: StripeMap  # that the contract sponsors


class ConvertAnchor(Body, frozen=True, tag=56):
    """Turn the filler segment of this head or log into a room. Sent by one of its holders."""

    segment_id: ID
    room: Room


# -- tiering ------------------------------------------------------------------------------------------------------


class SetMoveBudget(Body, frozen=True, tag=100):
    """Set the total budget for moves of the sender's segments. 0 stops them."""

    amount: Amount
    archive_rent_ppm: Annotated[int, Meta(ge=0, le=1 << 40)]  # the most that archive rent may be, relative to current rent


class Encoding(Message, frozen=True):
    """One encoding of a segment, fixed exactly by its hashes."""

    class_name: Label
    segment_root: ID
    encoding_hash: ID
    stripes: Annotated[list[StripeRun], Meta(min_length=1, max_length=STRIPES_PER_SEGMENT_MAX)]
    signature: Signature  # the publisher's, over the encoding record, so that holders and readers never see the mover


class AllowMoves(Body, frozen=True, tag=101):
    """The publisher allows the holders to move a segment between these two encodings."""

    contract: ID
    segment_id: ID
    present: Encoding
    other: Encoding
    after_epochs: Annotated[int, Meta(ge=1, le=EPOCH_MAX)]  # without reads, before it is archived


class AllowWidening(Body, frozen=True, tag=106):
    """The publisher allows the holders to re-encode a segment to each of these in turn, paid from its renewal budget."""

    contract: ID
    segment_id: ID
    present: Encoding
    wider: Annotated[list[Encoding], Meta(min_length=1, max_length=WIDENING_STEPS_MAX)]


class BoostSegment(Body, frozen=True, tag=107):
    """The publisher has the holders keep a segment in a wider encoding for a while, paid from its move budget."""

    contract: ID
    segment_id: ID
    present: Encoding
    other: Encoding  # the wider one; once the segment has that, the one that it returns to
    until_epoch: Annotated[int, Meta(ge=1, le=EPOCH_MAX)]


class ForbidMoves(Body, frozen=True, tag=102):
    segments: SegmentList


class VoteMoves(Body, frozen=True, tag=103):
    """A holder votes to move these segments to their other encodings, based on its read counts."""

    segments: SegmentList


class BeginMove(Body, frozen=True, tag=104):
    """Select nodes for the other encoding. Sent by the holder whose turn it is."""

    segment_id: ID


class WidenRoom(Body, frozen=True, tag=114):
    """A holder takes the lease to move a room to the geometry that fits the network now. FinishMove completes that."""

    segment_id: ID


class FinishMove(Body, frozen=True, tag=105):
    segment_id: ID
    receipts: Annotated[list[RawReceipt], Meta(max_length=N_MAX)]  # by ascending index; each names the lease || stripes_hash
