"""Which geometry a network of a given size gets by default, and which one stored content can be upgraded to.

Below the 16 nodes of class standard, the default leaves one node spare where it can: puts, repair and graceful exit then work
while a node is down. Source: docs/manual/network.md, "Small networks".
"""

from __future__ import annotations

from typing import Final

from dds.erasure.geometry import SMALL_GEOMETRIES, STANDARD, Geometry, stripe_shapes
from dds.placement.draw import SPARES

NODES_MIN: Final = SMALL_GEOMETRIES[0].n


def default_geometry(nodes: int) -> Geometry | None:
    """For so many registered storage nodes; None if they are too few for any."""
    if nodes >= STANDARD.n:
        return STANDARD
    if nodes < NODES_MIN:
        return None
    return max((each for each in SMALL_GEOMETRIES if each.n < nodes), default=SMALL_GEOMETRIES[0])


def width_of(geometry: Geometry, data_bytes: int) -> int:
    """The nodes that so much data is spread over: a little is kept as m + 1 copies."""
    return stripe_shapes(geometry, min(max(data_bytes, 1), geometry.stripe_bytes))[0].k + geometry.m


def upgrade_geometry(nodes: int, holders: int, loss_tolerance: int, data_bytes: int) -> Geometry | None:
    """The best geometry, up to the default, that survives more losses than a segment does now and that it can move to."""
    default = default_geometry(nodes)
    better = [each for each in (*SMALL_GEOMETRIES, STANDARD) if default and each <= default and each.m > loss_tolerance]
    return max((each for each in better if nodes >= nodes_to_move(holders, width_of(each, data_bytes))), default=None)


def nodes_to_move(holders: int, width: int) -> int:
    """The ledger accepts a new encoding only on nodes that do not hold the old one. It selects among all nodes, and only its
    spares can replace old holders: with more holders than spares, the network must be large enough that this is likely."""
    return holders + width if holders <= SPARES else -(-holders * (width + SPARES) // SPARES)
