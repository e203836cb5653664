"""Payments from the account that carry their own terms. Source: docs/spec/ledger.md, "Payments"."""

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


class ReserveUpkeep(Reserve, frozen=True, tag=117):
    """For what keeps or removes stored content. It may use the nodes' headroom. Only within `Pay`."""

    is_repack: bool  # may be large, so it gets no more than a repair


class RegisterDrafts(RegisterSegments, frozen=True, tag=118):
    """Segments of an unfinished put, whose release has a short notice until PinSegments. Only within `Pay`."""


Purchase = (
    Reserve | ReserveUpkeep | RegisterSegments | RegisterDrafts | Reencode | Prepay | SealStripes | RegisterHeld | ReviveSegment
)


class Pay(Body, frozen=True, tag=115):
    """Buy storage from the sender's account. The contract that the purchase names only decides how it is renewed."""

    purchase: Purchase
    price_max: Amount  # per MiB-epoch
    cost_max: Amount  # of rent, fee and repair reserve; what Reserve holds is no cost
    end_epoch: Epoch = 0  # the first unpaid one, on the rent clock
    term_epochs: Epoch = 0  # the least time from the next epoch on
    class_name: Label | None = None  # of a new or revived encoding; None: the contract's
