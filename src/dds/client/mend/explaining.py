"""Why a segment is repaired now, or not yet: what is left of it, and on a ledger whose turn it is.

Decides nothing: it asks what a repair would ask (segment_mend.py), decides by what nodes decide by (protocol/lacking.py), and
says that in words. Source: docs/spec/healing.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds.client.find.network import Network
from dds.client.mend.results import ExplainedSegment
from dds.client.mend.segment_mend import Mended, look
from dds.ledger.facts import Key
from dds.ledger.records import CHAIN, NODES, PARAMS, SEGMENTS, STANDINGS, number_key
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.healing import Urgency, is_worth_it, levels
from dds.protocol.lacking import Lack, is_eager, judge, member_of
from dds.protocol.neighbours import row_of
from dds.runtime.ledger_client import LedgerClient

BY_HOME: Final = "nobody is paid for it: the daemon of the home that put it repairs it, and so does dds repair"


async def explain(
    network: Network, ledger: LedgerClient | None, segment_id: SegmentID, named: Sequence[NodeID] = (), *, encoding: bytes = b""
) -> ExplainedSegment:
    """What cannot be found out is said in `why`."""
    try:
        found = await look(network, ledger, segment_id, named, encoding=encoding)
        turn = None if ledger is None else await _turn(ledger, segment_id)
    except DDSError as error:
        return ExplainedSegment(segment_id, "unknown", None, None, None, error.message)
    health = found.urgency.text
    if turn is None:
        why = BY_HOME if found.there < found.width else "nothing is missing"
        return ExplainedSegment(segment_id, health, found.there, found.k, found.width, why)
    lack, until_ms, is_open = turn
    why = _why(found, lack, eager=is_open) + (f" ({'; '.join(found.failing)})" if found.failing else "")
    has_turn = Urgency.WHOLE < lack.urgency < Urgency.HOPELESS
    return ExplainedSegment(
        segment_id,
        health,
        found.there,
        found.k,
        found.width,
        why,
        lack.repairer if has_turn else None,
        until_ms if has_turn else None,
    )


async def _turn(ledger: LedgerClient, segment_id: SegmentID) -> tuple[Lack, int, bool] | None:
    """What the ledger has of it; until when it is whose turn it is; whether nothing waits there."""
    entry, chain, params = await ledger.find_many([(SEGMENTS, segment_id), (CHAIN, b""), (PARAMS, b"")])
    row = row_of(segment_id, entry)
    if row is None or chain is None or params is None:
        return None
    numbers = sorted(row.named)
    nodes: list[Key] = [(NODES, number_key(number)) for number in numbers]
    standings: list[Key] = [(STANDINGS, number_key(number)) for number in numbers]
    found = await ledger.find_many([*nodes, *standings]) if numbers else []
    pairs = zip(numbers, found[: len(numbers)], found[len(numbers) :], strict=True)
    lack = judge(
        row,
        {number: member_of(node, standing, params) for number, node, standing in pairs},
        chain.epoch,
        params.repair_turn_epochs,
    )
    return lack, params.genesis_ms + lack.until_epoch * params.epoch_ms, is_eager(params)


def _why(found: Mended, lack: Lack, *, eager: bool) -> str:
    if found.there == found.width:
        return "nothing is missing"
    if found.is_hopeless:
        return f"{found.k} fragments are needed and {found.there} answer: it is repaired when holders return"
    if lack.there == lack.width:
        return "the ledger still counts on all its holders: others may take the place of one that stays away"
    if lack.urgency == Urgency.HOPELESS:
        return f"only {lack.there} of its holders pass their audits, so nodes leave it alone: dds repair does it"
    if not is_worth_it(lack.urgency, 0, eager=eager):
        due = levels(lack.k, lack.width - lack.k).due
        return f"moving data costs more than waiting: nodes repair it when {due} are left"
    if lack.repairer is None:
        return "every holder that is left is of an operator that lost fragments of it: dds repair does it"
    return "it is to be repaired now, by one holder after the other until it is whole"
