"""Finds nodes for a segment's missing fragments. The ledger selects them or, on an unpaid network, the repairer does.

Reads the ledger and asks it for new nodes; protocol/repair/assigned.py interprets its entries. On an unpaid network, the usual
spread rules select nodes alongside the current holders. segment.py moves the data.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.maintenance.repair.holdings import Holdings
from dds.client.objects.expiry import UNLISTED_HINT
from dds.ledger.records import CHAIN, PARAMS, SEGMENTS, SURVEY
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.node_entries import node_entries
from dds.placement.selection import Draw, SpreadLimits, draw
from dds.primitives.amounts import duration_text
from dds.primitives.errors import LedgerRefused, UnavailableError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.text import counted
from dds.protocol.repair.assigned import Assigned, assigned_of, crowded_of, named_by
from dds.protocol.repair.checker import NO_TAKER
from dds.wire.ledger import HandOver, Redraw

NO_NODES: Final = "not-enough-nodes"
OVERTAKEN: Final = ("index-held", "successor-awaited", "not-held", "not-the-holder", "holder-proves")  # the entry has changed
NO_ACCOUNT: Final = "no-such-account"


@dataclass(frozen=True, slots=True)
class Place:
    """The destination of one missing fragment. On a paid network, its commit names `contract` and presents `ticket`."""

    index: int
    node: NodeID
    contract: bytes = b""
    ticket: bytes = b""
    is_pending: bool = False  # the ledger waits for its receipt


@dataclass(slots=True)
class Places:
    """The destinations of missing indices. `why` briefly explains any that have none."""

    found: list[Place] = field(default_factory=list)
    why: str = ""


# -- unpaid networks --------------------------------------------------------------------------------------------------------


def draw_places(network: Network, holdings: Holdings, count: int, avoid: Collection[NodeID]) -> Draw:
    """Select new holders and spares alongside the current ones. Returns fewer than `count` if the network has too few nodes."""
    record, held = holdings.record, holdings.nodes
    taken = held | holdings.silent | set(avoid)
    free = [each for each in network.candidates(record.class_name) if each.node_id not in taken]
    seed = tagged_hash(b"dds/mend-draw/v1", record.segment_id, os.urandom(32))
    rules = SpreadLimits.for_loss_tolerance(record.loss_tolerance)
    return draw(free, min(count, len(free)), rules, seed, held=network.places(held))


# -- paid networks ----------------------------------------------------------------------------------------------------------


async def assigned(ledger: LedgerClient, segment_id: SegmentID, repairer: bytes = b"") -> Assigned:
    """Read a segment's assignments from the ledger.

    Raises:
        UnavailableError: the segment is not paid for. RemoteError: the ledger is unreachable.
    """
    entry, chain, params, survey = await ledger.find_many([(SEGMENTS, segment_id), (CHAIN, b""), (PARAMS, b""), (SURVEY, b"")])
    if entry is None or chain is None or params is None or not entry.sponsors:
        raise UnavailableError("it is no longer paid for", hint=UNLISTED_HINT)
    nodes = await node_entries(ledger, named_by(entry, chain.epoch))
    known = assigned_of(segment_id, entry, chain.epoch, params, nodes).kept_by(repairer)
    return replace(known, crowded=crowded_of(entry, chain.epoch, nodes, survey))


async def paid_places(
    network: Network, ledger: LedgerClient, known: Assigned, holdings: Holdings, avoid: Collection[NodeID]
) -> Places:
    """Return destinations for the missing indices, and have the ledger select nodes for unassigned ones.

    Raises:
        RemoteError: the ledger is unreachable.
    """
    places = Places()
    if wanted := known.to_draw(holdings):
        places.why = await _select(network, ledger, Redraw, known.segment_id, sorted(wanted))
        known = await assigned(ledger, known.segment_id, network.key.public)
    if wanted := known.to_hand_over(holdings):
        places.why = await _select(network, ledger, HandOver, known.segment_id, sorted(wanted)) or places.why
        known = await assigned(ledger, known.segment_id, network.key.public)
    _, ticket = await ledger.proven([(SEGMENTS, known.segment_id)])
    waiting: list[int] = []
    for index in known.missing(holdings):
        node = known.receiver(index)
        if node is None:
            continue
        if node in holdings.silent or node in avoid:
            waiting.append(known.waits_ms.get(index, 0))
            continue
        places.found.append(Place(index, node, known.contract(index), ticket, index in known.pending))
    if waiting:
        soon = (
            f"in {duration_text(max(waiting))} at the earliest" if min(waiting) > 0 else "once the ledger counts it as failed"
        )
        places.why = f"{counted(len(waiting), 'unresponsive holder')} may still come back, and can be replaced {soon}"
    return places


async def request_spread(network: Network, ledger: LedgerClient, known: Assigned) -> None:
    """Have the ledger select successors in other subnets for as many crowded indices as possible. Raises as `_select`."""
    await _select(network, ledger, HandOver, known.segment_id, sorted(known.crowded))


async def _select(
    network: Network, ledger: LedgerClient, request: type[Redraw | HandOver], segment_id: SegmentID, indices: Sequence[int]
) -> str:
    """Have the ledger select nodes for as many indices as possible. Returns the reason if some got none.

    Raises:
        UnavailableError: this key has no account.
    """
    wanted = list(indices)
    while wanted:
        try:
            await ledger.submit(network.key, request(segment_id, wanted))
        except LedgerRefused as refusal:
            if refusal.refusal in OVERTAKEN:  # a holder is back, or another repairer's selection will do
                return ""
            if refusal.refusal == NO_ACCOUNT:
                raise UnavailableError(
                    "this home has no ledger account, which is needed to have new nodes selected",
                    hint="any payment to it opens the account; see: dds wallet show",
                ) from None
            if refusal.refusal != NO_NODES:
                raise
            wanted.pop()
        else:
            return "" if len(wanted) == len(indices) else "too few other nodes can accept a fragment"
    return NO_TAKER
