"""What becomes of a share that was rebuilt during an outage. No I/O. Source: docs/spec/repair.md, "Without the ledger"."""

from __future__ import annotations

from typing import NamedTuple

from dds.ledger.awaited import members
from dds.ledger.outages import are_claims_open, was_lost_in_outage
from dds.ledger.params import Params
from dds.ledger.records import Holding, Segment, Standing, Verdicts
from dds.protocol.garbage_collection import has_passed_lately


class Settling(NamedTuple):
    """What a node does about a provisional share once verdicts have resumed."""

    is_over: bool = False  # its index has a sound holder, so the garbage collector decides on the share
    may_claim: bool = False
    may_repair: bool = False  # in the usual way, unless a claim succeeds


def settling(
    entry: Segment, index: int, own: int | None, standing: Standing, verdicts: Verdicts | None, epoch: int, params: Params
) -> Settling:
    """`own`: the node's number. `standing`: of the index's holder, if it has one."""
    holder, is_lost, is_gone = entry.assignments[index], True, True
    if holder.state == Holding.ACTIVE:
        if holder.node == own or has_passed_lately(standing, holder, epoch, params):
            return Settling(is_over=True)
        is_lost = verdicts is not None and was_lost_in_outage(standing, verdicts, params)
        is_gone = standing.missed_in_row >= params.down_epochs
    return Settling(may_claim=is_lost and are_claims_open(verdicts, epoch) and own not in members(entry), may_repair=is_gone)
