"""Finds nodes for the fragments that a segment lacks: the ledger selects them, or the repairer does where nobody pays.

Reads the ledger and asks it for new nodes; what its entries mean is decided in protocol/repair/assigned.py. Where nobody pays,
nodes are selected beside the present holders by the same spread rules. Moves no data (segment.py).
"""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.client.discovery.network import Network
from dds.client.maintenance.repair.holdings import Holdings
from dds.ledger.records import CHAIN, PARAMS, SEGMENTS, UPGRADE, Upgrade
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.node_entries import node_entries
from dds.placement.draw import Draw, SpreadLimits, draw
from dds.primitives.amounts import duration_text
from dds.primitives.errors import LedgerRefused, UnavailableError
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.repair.assigned import Assigned as Assigned
from dds.protocol.repair.assigned import assigned_of, named_by
from dds.wire.ledger import HandOver, Redraw

NO_NODES: Final = "not-enough-nodes"
OVERTAKEN: Final = ("index-held", "successor-awaited", "not-held", "not-the-holder", "holder-proves")  # the entry has changed
NO_ACCOUNT: Final = "no-such-account"


@dataclass(frozen=True, slots=True)
class Place:
    """Where one missing fragment goes. `contract` and `ticket`: what its commit names and proves, where the ledger pays."""

    index: int
    node: NodeID
    contract: bytes = b""
    ticket: bytes = b""
    is_pending: bool = False  # the ledger waits for its receipt


@dataclass(slots=True)
class Places:
    """For some missing indices. `why`: in a few words, why those without a place have none."""

    found: list[Place] = field(default_factory=list)
    why: str = ""


# -- where nobody pays ------------------------------------------------------------------------------------------------------


def draw_places(network: Network, holdings: Holdings, count: int, avoid: Collection[NodeID]) -> Draw:
    """New holders beside the present ones, and spares; fewer than `count` where the network has too few nodes."""
    record, held = holdings.record, holdings.nodes
    taken = held | holdings.silent | set(avoid)
    free = [each for each in network.candidates(record.class_name) if each.node_id not in taken]
    seed = tagged_hash(b"dds/mend-draw/v1", record.segment_id, os.urandom(32))
    rules = SpreadLimits.for_loss_tolerance(record.loss_tolerance)
    return draw(free, min(count, len(free)), rules, seed, held=network.places(held))


# -- where the ledger pays --------------------------------------------------------------------------------------------------


async def assigned(ledger: LedgerClient, segment_id: SegmentID) -> Assigned:
    """
    Raises:
        UnavailableError: nobody pays for the segment. RemoteError: the ledger does not answer.
    """
    entry, chain, params, upgrade = await ledger.find_many(
        [(SEGMENTS, segment_id), (CHAIN, b""), (PARAMS, b""), (UPGRADE, b"")]
    )
    if entry is None or chain is None or params is None or not entry.sponsors:
        raise UnavailableError("it is no longer paid for", hint="if you have the files, store them again: dds put")
    nodes = await node_entries(ledger, named_by(entry, chain.epoch))
    return assigned_of(segment_id, entry, chain.epoch, params, (upgrade or Upgrade()).version, nodes)


async def paid_places(
    network: Network, ledger: LedgerClient, known: Assigned, holdings: Holdings, avoid: Collection[NodeID]
) -> Places:
    """Where the missing indices go; new nodes are drawn for those that are free.

    Raises:
        RemoteError: the ledger does not answer.
    """
    places = Places()
    if wanted := known.to_draw(holdings):
        places.why = await _select(network, ledger, Redraw, known.segment_id, sorted(wanted))
        known = await assigned(ledger, known.segment_id)
    if wanted := known.to_hand_over(holdings):
        places.why = await _select(network, ledger, HandOver, known.segment_id, sorted(wanted)) or places.why
        known = await assigned(ledger, known.segment_id)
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
        soon = f", for at least another {duration_text(max(waiting))}" if min(waiting) > 0 else ""
        places.why = f"the ledger still lists {len(waiting)} holders that do not serve it{soon}"
    return places


async def _select(
    network: Network, ledger: LedgerClient, request: type[Redraw | HandOver], segment_id: SegmentID, indices: Sequence[int]
) -> str:
    """Have nodes drawn for as many of the indices as there are nodes; why not for all, in words.

    Raises:
        UnavailableError: this key cannot ask for it.
    """
    wanted = list(indices)
    while wanted:
        try:
            await ledger.submit(network.key, request(segment_id, wanted))
        except LedgerRefused as refusal:
            if refusal.refusal in OVERTAKEN:  # a holder is back, or another repairer has had nodes selected, which will do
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
    return "no other node can accept a fragment"
