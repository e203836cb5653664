"""The bodies of ledger transactions: one struct for each thing that an account can ask of the ledger.

A body is encoded as [tag, fields...]. Bodies carry no floats, no maps and no optional order: lists that are sets are strictly
ascending. ledger.py signs and opens them, and exports every name here. Source: docs/spec/ledger.md, "Transactions".
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.hashing import tagged_hash
from dds.primitives.money import AMOUNT_MAX, MILLION
from dds.primitives.units import CID_BYTES, KIB, N_MAX, STRIPES_PER_SEGMENT_MAX
from dds.wire.codec import Message
from dds.wire.rooms import Room
from dds.wire.segment import StripeShape

CONSENT_TAG: Final = b"dds/node-consent/v1"
EPOCH_MAX: Final = 1 << 40
NODES_MAX: Final = 1 << 20  # the exclusive bound on node numbers
WIDENING_STEPS_MAX: Final = 4  # encodings in one consent
BATCH_MAX: Final = 64  # segments, vouchers or losses in one transaction
RECEIPT_BYTES_MAX: Final = 1 * KIB
LABEL_CHARS_MAX: Final = 64
REGIONS_MAX: Final = 16
ROLES_MAX: Final = 8
CONTENT_SEGMENTS_MAX: Final = 256  # of an object that is endowed, or whose reads are sponsored
READ_EDGES_MAX: Final = 32  # named by one sponsor of reads
RELEASE_EPOCHS_MAX: Final = 8766  # a year: the longest period for releasing a sponsor's money
REFUSING_MAX: Final = 256  # nodes in one report of refusals

_RUN: Final = struct.Struct(">HHHI")

ID = Annotated[bytes, Meta(min_length=32, max_length=32)]
Signature = Annotated[bytes, Meta(min_length=64, max_length=64)]
Amount = Annotated[int, Meta(ge=0, le=AMOUNT_MAX)]
Epoch = Annotated[int, Meta(ge=0, le=EPOCH_MAX)]
Bytes = Annotated[int, Meta(ge=0, le=1 << 60)]  # a size
NodeNumber = Annotated[int, Meta(ge=0, lt=NODES_MAX)]
Index = Annotated[int, Meta(ge=0, lt=N_MAX)]
Label = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=LABEL_CHARS_MAX,
        pattern=r"^[\x21-\x7e]+\Z",
        description=f"a label of 1 to {LABEL_CHARS_MAX} ASCII letters, digits and punctuation, without spaces",
    ),
]
Count = Annotated[int, Meta(ge=1, le=BATCH_MAX)]
Bitmap = Annotated[bytes, Meta(max_length=NODES_MAX // 8)]  # bit i of byte i // 8, least significant first
StripeMap = Annotated[bytes, Meta(min_length=8, max_length=8)]  # bit s of the little-endian integer: stripe s
SegmentList = Annotated[list[ID], Meta(min_length=1, max_length=BATCH_MAX)]  # strictly ascending
ContentID = Annotated[bytes, Meta(min_length=CID_BYTES, max_length=CID_BYTES)]
RawReceipt = Annotated[bytes, Meta(max_length=RECEIPT_BYTES_MAX)]


class Body(Message, frozen=True):
    """Base of all transaction bodies, which `tag` distinguishes."""


# -- accounts ---------------------------------------------------------------------------------------------------------------


class Transfer(Body, frozen=True, tag=1):
    to: ID
    amount: Amount


# -- operators and their bonds ----------------------------------------------------------------------------------------------


class Bond(Body, frozen=True, tag=10):
    """Become an operator, add to its bond, or change its regions; an existing operator may add 0."""

    amount: Amount
    regions: Annotated[list[Label], Meta(max_length=REGIONS_MAX)]


class Unbond(Body, frozen=True, tag=11):
    """Start withdrawing bond. It stays slashable until the evidence window ends."""

    amount: Amount


class ReleaseBond(Body, frozen=True, tag=12):
    """Withdraw bond whose waiting period has ended."""


class FundPool(Body, frozen=True, tag=13):
    """Commit money to a node's collateral pool; the sender must be its operator."""

    node: NodeNumber
    amount: Amount


class DrainPool(Body, frozen=True, tag=14):
    """Withdraw collateral that no assignment has locked."""

    node: NodeNumber
    amount: Amount


# -- nodes ------------------------------------------------------------------------------------------------------------------


class RegisterNode(Body, frozen=True, tag=20):
    """`consent` is the node's signature over the operator's account under CONSENT_TAG, so nobody can claim another's node."""

    node_id: ID
    consent: Signature
    roles: Annotated[list[Label], Meta(min_length=1, max_length=ROLES_MAX)]  # strictly ascending
    region: Label
    subnet: Label
    capacity_bytes: Bytes
    payout: ID  # the account that receives its earnings
    ask_price: Amount  # per MiB-epoch
    term_epochs_max: Epoch
    pool: Amount  # into its collateral pool


class SetAsk(Body, frozen=True, tag=21):
    """Change a node's price, capacity and longest term. Sent by its operator or the node."""

    node: NodeNumber
    ask_price: Amount
    capacity_bytes: Bytes  # not less than it has already committed
    term_epochs_max: Epoch


class RetireNode(Body, frozen=True, tag=22):
    """Stop new assignments; the pool can be drained when the last one has ended."""

    node: NodeNumber


class CollectPay(Body, frozen=True, tag=24):
    """Transfer a node's earnings to its payout account. Sent by its operator or the node."""

    node: NodeNumber


class SetRoles(Body, frozen=True, tag=23):
    """Change a node's roles; it keeps its shares. Sent by its operator or the node."""

    node: NodeNumber
    roles: Annotated[list[Label], Meta(min_length=1, max_length=ROLES_MAX)]  # strictly ascending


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
    """Rules 8: the most that renewals may take from the sender's account in any 30 days. 0 turns that off."""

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
    """End the contract's sponsorship of these segments with the present epoch."""

    contract: ID
    segments: SegmentList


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


class HandOver(Body, frozen=True, tag=51):
    """Select successors for indices of the sender's nodes, which hold them until the successors do.

    A sponsor of the segment may also send it for a holder that missed its last audit.
    """

    segment_id: ID
    indices: Annotated[list[Index], Meta(min_length=1, max_length=N_MAX)]  # strictly ascending


class TakeUp(Body, frozen=True, tag=52):
    """A node reclaims shares that it lost and has found again, unless another node has taken them."""

    losses: Annotated[list[Loss], Meta(min_length=1, max_length=BATCH_MAX)]  # strictly ascending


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
    """Rules 8: pay again for stripes that have ended, with the holders that still have them. Otherwise like RegisterHeld."""

    contract: ID
    epoch: Epoch
    term_epochs: Annotated[int, Meta(ge=1, le=EPOCH_MAX)]
    segment: SegmentEntry
    stripes: StripeMap  # that the contract sponsors


class ConvertAnchor(Body, frozen=True, tag=56):
    """Rules 8: turn the filler segment of this head or log into a room. Sent by one of its holders."""

    segment_id: ID
    room: Room


# -- retrieval --------------------------------------------------------------------------------------------------------------


class Deposit(Body, frozen=True, tag=60):
    """Deposit the money that backs vouchers."""

    amount: Amount


class RequestWithdrawal(Body, frozen=True, tag=61):
    amount: Amount


class Withdraw(Body, frozen=True, tag=62):
    """Withdraw deposit whose waiting period has ended."""


class RedeemVouchers(Body, frozen=True, tag=63):
    """Pay the nodes named in the vouchers. Anyone may send it, with the vouchers' grants (wire/vouchers.py)."""

    vouchers: Annotated[list[Annotated[bytes, Meta(max_length=KIB)]], Meta(min_length=1, max_length=BATCH_MAX)]
    grants: Annotated[list[Annotated[bytes, Meta(max_length=KIB)]], Meta(max_length=BATCH_MAX)]


class ContentPart(Message, frozen=True):
    """The stripes of one segment that hold part of an object."""

    segment_id: ID
    stripes: StripeMap

    @property
    def bits(self) -> int:
        return int.from_bytes(self.stripes, "little")


class SponsorReads(Body, frozen=True, tag=64):
    """Pay for everybody's reads of one object, up to `amount`. Anyone may send it."""

    content: ContentID
    parts: Annotated[list[ContentPart], Meta(min_length=1, max_length=CONTENT_SEGMENTS_MAX)]  # strictly ascending
    amount: Amount
    price_max: Amount  # per KiB
    release_epochs: Annotated[int, Meta(ge=1, le=RELEASE_EPOCHS_MAX)]
    edges: Annotated[list[NodeNumber], Meta(max_length=READ_EDGES_MAX)]  # strictly ascending
    edges_ppm: Annotated[int, Meta(ge=0, le=MILLION)]  # their combined share of the amount


class ReadClaim(Message, frozen=True):
    subject: ID
    offer_id: ID
    slot: Index
    cumulative: Amount  # for the slot, including earlier claims


class ClaimReads(Body, frozen=True, tag=65):
    """A node claims payment for the sponsored reads that it says it served."""

    claims: Annotated[list[ReadClaim], Meta(min_length=1, max_length=BATCH_MAX)]


class StopReads(Body, frozen=True, tag=66):
    """Stop releasing the sender's money for reads of this object."""

    content: ContentID


class RefundReads(Body, frozen=True, tag=67):
    """Refund the rest of a stopped sponsorship, once nodes have had time to claim."""

    content: ContentID


# -- endowments -------------------------------------------------------------------------------------------------------------


class Endow(Body, frozen=True, tag=70):
    """Give non-refundable money for the rent of a contract's segments. Anyone may send it."""

    contract: ID
    amount: Amount


class SpendEndowment(Body, frozen=True, tag=71):
    """Move the amount that the elapsed epochs allow from the endowment into the contract's escrow. Anyone may send it."""

    contract: ID


class EndowContent(Body, frozen=True, tag=72):
    """Give non-refundable money for the rent of these stripes only. Anyone may send it."""

    content: ContentID
    parts: Annotated[list[ContentPart], Meta(min_length=1, max_length=CONTENT_SEGMENTS_MAX)]  # strictly ascending
    amount: Amount
    manifest_key: ID  # the signer of the manifest that nodes must keep


# -- witnesses --------------------------------------------------------------------------------------------------------------


class LossFound(Message, frozen=True):
    node: NodeNumber
    segment_id: ID
    index: Index


class WitnessReport(Body, frozen=True, tag=80):
    """A witness's one report per epoch: the results of the audits of `epoch`, and its contribution to the beacon."""

    epoch: Epoch  # the audited epoch
    passed: Bitmap  # the nodes that proved every challenged leaf
    losses: Annotated[list[LossFound], Meta(max_length=BATCH_MAX)]  # strictly ascending; each was rechecked
    commit: Annotated[bytes, Meta(max_length=32)]  # SHA-256 commitment of the secret for the present epoch's round; or empty
    reveal: Annotated[bytes, Meta(max_length=32)]  # the secret of the last round; or empty

    @property
    def is_vote(self) -> bool:
        """A report that holds a reveal and nothing else says nothing about `epoch`."""
        return bool(self.passed or self.losses or self.commit or not self.reveal)


class SubmitEvidence(Body, frozen=True, tag=81):
    """Submit self-contained evidence (wire/evidence.py); the reporter is paid if it is valid."""

    evidence: Annotated[bytes, Meta(max_length=64 * KIB)]


class Heartbeat(Body, frozen=True, tag=82):
    """Rules 7: the sender, a node, is running."""


class ReportRefusals(Body, frozen=True, tag=83):
    """Rules 7: the sender, a witness of `epoch`, could not read from these nodes as an ordinary reader."""

    epoch: Epoch
    nodes: Annotated[list[NodeNumber], Meta(min_length=1, max_length=REFUSING_MAX)]  # strictly ascending


# -- tiering (rules 7) ------------------------------------------------------------------------------------------------------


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


class ForbidMoves(Body, frozen=True, tag=102):
    segments: SegmentList


class VoteMoves(Body, frozen=True, tag=103):
    """A holder votes to move these segments to their other encodings, based on its read counts."""

    segments: SegmentList


class BeginMove(Body, frozen=True, tag=104):
    """Select nodes for the other encoding. Sent by the holder whose turn it is."""

    segment_id: ID


class FinishMove(Body, frozen=True, tag=105):
    segment_id: ID
    receipts: Annotated[list[RawReceipt], Meta(max_length=N_MAX)]  # by ascending index; each names the lease || stripes_hash


# -- rules ------------------------------------------------------------------------------------------------------------------


class AcceptRules(Body, frozen=True, tag=90):
    """An operator or one of its nodes declares support for the rules up to `version`. Enough support activates them."""

    version: Annotated[int, Meta(ge=1, le=1 << 16)]


AnyBody = (
    Transfer
    | Bond
    | Unbond
    | ReleaseBond
    | FundPool
    | DrainPool
    | RegisterNode
    | SetAsk
    | RetireNode
    | SetRoles
    | CollectPay
    | OpenContract
    | SetContract
    | TopUp
    | WithdrawEscrow
    | CancelContract
    | SetRenewing
    | SetRenewalBudget
    | Reserve
    | CancelReservations
    | RegisterSegments
    | AddReceipts
    | Sponsor
    | Unsponsor
    | ExtendSegments
    | Settle
    | Redraw
    | ReportLoss
    | Reencode
    | HandOver
    | TakeUp
    | SealStripes
    | ReportRollback
    | RegisterHeld
    | ReviveSegment
    | ConvertAnchor
    | Deposit
    | RequestWithdrawal
    | Withdraw
    | RedeemVouchers
    | SponsorReads
    | ClaimReads
    | StopReads
    | RefundReads
    | Endow
    | EndowContent
    | SpendEndowment
    | WitnessReport
    | SubmitEvidence
    | Heartbeat
    | ReportRefusals
    | SetMoveBudget
    | AllowMoves
    | AllowWidening
    | ForbidMoves
    | VoteMoves
    | BeginMove
    | FinishMove
    | AcceptRules
)
