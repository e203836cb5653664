"""Transactions that pay for reads, and endowments that pay for storage."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from dds.primitives.money import MILLION
from dds.primitives.units import KIB
from dds.wire.bodies.base import (
    BATCH_MAX,
    CONTENT_SEGMENTS_MAX,
    ID,
    READ_EDGES_MAX,
    RELEASE_EPOCHS_MAX,
    Amount,
    Body,
    ContentID,
    Index,
    NodeNumber,
    StripeMap,
)
from dds.wire.codec import Message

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
    segment_root: ID | None = None  # of the encoding that numbers these stripes; None: the present one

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
