"""Proofs of possession on the wire: POST /v1/folds, FoldRequest -> FoldReply (docs/spec/proofs.md, "Possession")."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.hashing import tagged_hash
from dds.primitives.units import KIB, N_MAX, STRIPES_PER_SEGMENT_MAX
from dds.wire.codec import Message
from dds.wire.ledger import ID

FOLD_BYTES: Final = 64
FOLD_MESSAGE_BYTES_MAX: Final = KIB

Stripe = Annotated[int, Meta(ge=0, lt=STRIPES_PER_SEGMENT_MAX)]


class FoldRequest(Message, frozen=True):
    segment_id: ID
    segment_root: ID
    index: Annotated[int, Meta(ge=0, lt=N_MAX)]
    stripes: Annotated[tuple[Stripe, ...], Meta(min_length=1, max_length=STRIPES_PER_SEGMENT_MAX)]  # strictly ascending
    nonce: ID


class FoldReply(Message, frozen=True):
    fold: Annotated[bytes, Meta(min_length=FOLD_BYTES, max_length=FOLD_BYTES)]


def fold_seed(asker: bytes, nonce: bytes) -> bytes:
    """The seed depends on the requester, so a holder that forwards the request gets the answer to a different one."""
    return tagged_hash(b"dds/fold/v1", asker, nonce)
