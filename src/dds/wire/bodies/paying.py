"""Rules 10: payments from the account that carry their own terms. Source: docs/spec/ledger.md, "Payments"."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from dds.wire.bodies.base import BATCH_MAX, ID, Amount, Body, Epoch, Label
from dds.wire.bodies.funding import ContentPart
from dds.wire.bodies.storage import Reencode, RegisterHeld, RegisterSegments, Reserve, ReviveSegment, SealStripes
from dds.wire.codec import Message


class Prepay(Message, frozen=True, tag=116):
    """Sponsor these stripes, or extend their sponsorship. Only within `Pay`, whose end makes a repetition free."""

    contract: ID
    parts: Annotated[list[ContentPart], Meta(min_length=1, max_length=BATCH_MAX)]  # strictly ascending


Purchase = Reserve | RegisterSegments | Reencode | Prepay | SealStripes | RegisterHeld | ReviveSegment


class Pay(Body, frozen=True, tag=115):
    """Buy storage from the sender's account. The contract that the purchase names only decides how it is renewed."""

    purchase: Purchase
    price_max: Amount  # per MiB-epoch
    cost_max: Amount  # of rent, fee and repair reserve; what Reserve holds is no cost
    end_epoch: Epoch = 0  # the first unpaid one, on the rent clock
    term_epochs: Epoch = 0  # the least time from the next epoch on
    class_name: Label | None = None  # of a new or revived encoding; None: the contract's
