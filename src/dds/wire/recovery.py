"""Messages that ask a node for receipts with which its segments can be registered again (docs/spec/wire.md)."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import KIB, STRIPES_PER_SEGMENT_MAX
from dds.wire.codec import Message
from dds.wire.ledger import ID, Epoch, RawReceipt, StripeRun

RECOVERY_PATH: Final = "/v1/recovery"
SEGMENTS_MAX: Final = 32  # in one request
SHARES_MAX: Final = 4 * SEGMENTS_MAX  # in one reply
REQUEST_BYTES_MAX: Final = 2 * KIB
REPLY_BYTES_MAX: Final = SHARES_MAX * 2 * KIB


class RecoveryRequest(Message, frozen=True):
    contract: ID  # the contract that will pay
    epoch: Epoch
    segments: Annotated[list[ID], Meta(min_length=1, max_length=SEGMENTS_MAX)]


class HeldShare(Message, frozen=True):
    encoding_hash: ID
    stripes: Annotated[list[StripeRun], Meta(min_length=1, max_length=STRIPES_PER_SEGMENT_MAX)]
    receipt: RawReceipt


class RecoveryReply(Message, frozen=True):
    shares: Annotated[list[HeldShare], Meta(max_length=SHARES_MAX)]
