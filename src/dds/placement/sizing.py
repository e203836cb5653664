"""Which geometry a network of a given size gets by default, and which one stored content can be upgraded to.

Below the 16 nodes of class standard, the default leaves one node spare where it can: puts, repair and graceful exit then work
while a node is down. Above them, it is the widest geometry that leaves a fifth of the nodes spare, so that the same holds while
one of five regions is down. Source: docs/manual/classes.md, "The default", and docs/manual/network.md, "Small networks".
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dds.erasure.geometry import (
    SMALL_CLASS,
    SMALL_GEOMETRIES,
    STANDARD,
    WIDE_CLASS,
    WIDE_LADDER,
    WIDE_SHORT,
    Geometry,
    stripe_shapes,
)
from dds.placement.selection import SPARES, spares_for
from dds.primitives.units import MIB

NODES_MIN: Final = SMALL_GEOMETRIES[0].n
HOLDERS_PER_SPARE_MAX: Final = 4  # in class wide
WIDE_BYTES_MIN: Final = MIB  # less is not worth a connection, a receipt and a ledger entry for each of 50 nodes


class DefaultClass(NamedTuple):
    name: str  # "small", "standard" or "wide"
    geometry: Geometry


def default_class(nodes: int, data_bytes: int | None = None) -> DefaultClass | None:
    """The default class on a network with this many storage nodes; None if they are too few for any.

    An unknown `data_bytes` (None) counts as large.
    """
    if nodes >= STANDARD.n:
        return class_within(nodes, nodes, data_bytes)
    geometry = default_geometry(nodes)
    return None if geometry is None else DefaultClass(SMALL_CLASS, geometry)


def class_within(nodes: int, available: int, data_bytes: int | None = None) -> DefaultClass:
    """The default on a network of 16 or more `nodes`, of which only `available` can take data now.

    It is the widest geometry that leaves one available node spare, and never less than standard.
    """
    fitting = [each for each in WIDE_LADDER if nodes >= nodes_for_wide(each) and available > each.n]
    if not fitting:
        return DefaultClass("standard", STANDARD)
    return DefaultClass(WIDE_CLASS, min(fitting[-1], widest_geometry(data_bytes), key=lambda each: each.k))


def widest_geometry(data_bytes: int | None) -> Geometry:
    """The default for this much data on the largest network."""
    return WIDE_SHORT if data_bytes is not None and data_bytes < WIDE_BYTES_MIN else WIDE_LADDER[-1]


def nodes_for_wide(geometry: Geometry) -> int:
    """The smallest network on which a geometry of class wide is the default."""
    return geometry.n + -(-geometry.n // HOLDERS_PER_SPARE_MAX)


def default_geometry(nodes: int) -> Geometry | None:
    """The default up to class standard, for this many registered storage nodes; None if they are too few for any."""
    if nodes >= STANDARD.n:
        return STANDARD
    if nodes < NODES_MIN:
        return None
    return max((each for each in SMALL_GEOMETRIES if each.n < nodes), default=SMALL_GEOMETRIES[0])


def width_of(geometry: Geometry, data_bytes: int) -> int:
    """The number of nodes that this much data is spread over; very little data is stored as m + 1 copies."""
    return stripe_shapes(geometry, min(max(data_bytes, 1), geometry.stripe_bytes))[0].k + geometry.m


def upgrade_class(
    nodes: int, holders: int, loss_tolerance: int, data_bytes: int, *, more_spares: bool = False
) -> DefaultClass | None:
    """The best class, up to the default, that survives more losses than a segment does now and that it can move to.

    `more_spares`: the ledger follows rules 8, under which wide reservations have more.
    """
    defaults = {default_class(count, data_bytes) for count in _DEFAULT_CHANGES if count <= nodes}
    better = [each for each in defaults if each is not None and each.geometry.m > loss_tolerance]
    widths = {each: width_of(each.geometry, data_bytes) for each in better}
    possible = [
        each
        for each, width in widths.items()
        if nodes >= nodes_to_move(holders, width, spares_for(width) if more_spares else SPARES)
    ]
    return max(possible, key=lambda each: (each.geometry.m, each.geometry.k), default=None)


def upgrade_geometry(nodes: int, holders: int, loss_tolerance: int, data_bytes: int) -> Geometry | None:
    found = upgrade_class(nodes, holders, loss_tolerance, data_bytes)
    return None if found is None else found.geometry


def nodes_to_move(holders: int, width: int, spares: int = SPARES) -> int:
    """The ledger accepts a new encoding only on nodes that do not hold the old one. It selects among all nodes, and only its
    spares can replace old holders: with more holders than spares, the network must be large enough that this is likely."""
    return holders + width if holders <= spares else -(-holders * (width + spares) // spares)


def widening_steps(loss_tolerance: int, data_bytes: int) -> list[DefaultClass]:
    """The encodings to which holders may widen a segment without its publisher, in order.

    The publisher must compute each in advance, so the intermediate defaults are skipped.
    """
    steps = DefaultClass("standard", STANDARD), DefaultClass(WIDE_CLASS, widest_geometry(data_bytes))
    return [each for each in steps if each.geometry.m > loss_tolerance]


def nodes_to_widen(holders: int, width: int, loss_tolerance: int, data_bytes: int) -> int:
    """The network size for such a step: a new put would survive as many losses, and `width` nodes hold none of the segment."""
    defaults = ((count, default_class(count, data_bytes)) for count in _DEFAULT_CHANGES)
    usual = next((count for count, each in defaults if each and each.geometry.m >= loss_tolerance), _DEFAULT_CHANGES[-1])
    return max(usual, holders + width)


_DEFAULT_CHANGES: Final = (NODES_MIN, *(each.n + 1 for each in SMALL_GEOMETRIES), STANDARD.n, *map(nodes_for_wide, WIDE_LADDER))
