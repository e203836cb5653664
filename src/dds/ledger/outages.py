"""What counts as an outage of the ledger or its witnesses, and which shares may be claimed after one. Pure.

Source: docs/spec/repair.md, "Without the ledger".
"""

from __future__ import annotations

from typing import Final

from dds.ledger.params import Params
from dds.ledger.records import Segment, Standing, Verdicts, room_of
from dds.primitives.hashing import tagged_hash
from dds.wire.ledger import stripes_hash
from dds.wire.rooms import room_terms

OUTAGE_EPOCHS: Final = 3  # in a row without a verdict; a restart of all witnesses costs fewer
CLAIM_EPOCHS: Final = 24 * 7  # after an outage


def after_verdict(before: Verdicts, epoch: int) -> Verdicts:
    return Verdicts(epoch, epoch if epoch - before.last_epoch > OUTAGE_EPOCHS else before.resumed_epoch)


def are_claims_open(verdicts: Verdicts | None, epoch: int) -> bool:
    return verdicts is not None and 0 <= verdicts.resumed_epoch <= epoch < verdicts.resumed_epoch + CLAIM_EPOCHS


def was_lost_in_outage(holder: Standing, verdicts: Verdicts, params: Params) -> bool:
    """Whether a holder has missed several audits since the outage, and passed none."""
    has_passed = any(run.first + run.count > verdicts.resumed_epoch for run in holder.runs[-1:])
    return holder.missed_in_row > params.missed_in_row_free and not has_passed


def provisional_contract(segment: Segment) -> bytes:
    """The contract field in the commit of a provisional share. The ledger accepts no receipt with it."""
    return (
        tagged_hash(b"dds/provisional/v1", segment.reservation) + stripes_hash(segment.stripes) + room_terms(room_of(segment))
    )
