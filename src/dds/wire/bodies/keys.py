"""What a root does with its working keys. All are safe to repeat. Source: docs/spec/ledger.md, "Working keys"."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.wire.bodies.base import BATCH_MAX, ID, Amount, Body, Epoch, Label, SegmentList, Signature
from dds.wire.bodies.storage import SegmentEntry

KEY_CONSENT_TAG: Final = b"dds/key-consent/v1"


class AddKey(Body, frozen=True, tag=2):
    """`consent` is the key's signature over the root's account. The root derives the key again from `name` and `salt`."""

    account: ID
    consent: Signature
    name: Label
    salt: Annotated[bytes, Meta(max_length=32)]


class RevokeKey(Body, frozen=True, tag=3):
    """Freeze a working key, or move the root itself. The heir gets all but the segments."""

    account: ID
    heir: ID
    classes: Annotated[list[Label], Meta(max_length=BATCH_MAX)]  # of contracts, which the ledger cannot list
    since_ms: Amount | None = None  # settings that the key has changed since then are set back
    passes_budget: bool = True  # False: its renewal budget ends, as a build key's must not become its owner's


class MoveSegments(Body, frozen=True, tag=4):
    """Pass a revoked account's sponsorships to its heir. `take_back` undoes their releases and erasures."""

    account: ID
    heir: ID
    segments: SegmentList
    take_back: bool


class RestoreEncoding(Body, frozen=True, tag=5):
    """Give a segment the first encoding that a revoked key has replaced since that time."""

    account: ID
    since_ms: Amount
    epoch: Epoch
    segment: SegmentEntry  # as in ReviveSegment; the receipts name the account instead of a contract
