"""The end of every node's capacity that new content cannot take, so that a full network can still be kept.

    new content, moves   up to 99 %
    repairs, repacks     up to 99.5 %
    upkeep               all: catalogs, heads, logs and indexes, and the repair of an endangered segment

Pure; rules and clients share it. Source: docs/spec/ledger.md, "Headroom".
"""

from __future__ import annotations

from typing import Final

from dds.ledger.records import Node
from dds.primitives.money import MILLION
from dds.wire.ledger import Reserve, ReserveUpkeep

CONTENT_HEADROOM_PPM: Final = 10_000  # of a node's capacity
REPAIR_HEADROOM_PPM: Final = 5_000  # likewise; repairs after a large loss would otherwise take all


def reserved_headroom_ppm(body: Reserve) -> int:
    if not isinstance(body, ReserveUpkeep):
        return CONTENT_HEADROOM_PPM
    return REPAIR_HEADROOM_PPM if body.is_repack else 0


def room_bytes(node: Node, headroom_ppm: int) -> int:
    """What the node can still be promised. Negative once it is within the headroom."""
    return node.capacity_bytes - node.capacity_bytes * headroom_ppm // MILLION - node.promised_bytes
