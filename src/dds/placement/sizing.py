"""Which geometry a network of a given size gets by default, and which one stored content can be upgraded to.

The defaults give 1 TB six nines from 7 nodes on and nine from 30, by protocol/_deaths.py. While up to a fifth of the nodes are
down, a put takes a narrower one if it must. Source: docs/manual/classes.md, "The default".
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
STANDARD_NODES_MIN: Final = 18  # with fewer spares, 10+6 waits too often for a replacement
LADDER: Final = {  # the default from so many nodes on, until class wide
    NODES_MIN: Geometry(1, 2),
    5: Geometry(2, 3),
    7: Geometry(2, 4),
    9: Geometry(3, 5),
    10: Geometry(4, 5),
    12: Geometry(5, 5),
    13: Geometry(6, 6),
    16: Geometry(8, 6),
    STANDARD_NODES_MIN: STANDARD,
}
SIX_NINES: Final = LADDER[7]  # the narrowest that has them
OUTAGE_PART: Final = 5  # puts work with a fifth of the nodes down
HOLDERS_PER_SPARE_MAX: Final = 4  # in class wide
WIDE_BYTES_MIN: Final = MIB  # less is not worth a connection, a receipt and a ledger entry for each of 50 nodes


class DefaultClass(NamedTuple):
    name: str  # "small", "standard" or "wide"
    geometry: Geometry


def default_class(nodes: int, data_bytes: int | None = None) -> DefaultClass | None:
    """The default class on a network with this many storage nodes; None if they are too few for any.

    An unknown `data_bytes` (None) counts as large.
    """
    if nodes >= STANDARD_NODES_MIN:
        return class_within(nodes, nodes, data_bytes)
    geometry = default_geometry(nodes)
    return None if geometry is None else DefaultClass(SMALL_CLASS, geometry)


def class_within(nodes: int, available: int, data_bytes: int | None = None) -> DefaultClass:
    """The default on a network of 18 or more `nodes`, of which only `available` can take data now.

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
    return next((LADDER[least] for least in reversed(LADDER) if nodes >= least), None)


def nodes_in_outage(nodes: int) -> int:
    """How many are left in the largest outage that a put must get through."""
    return nodes - -(-nodes // OUTAGE_PART)


def outage_geometries(nodes: int) -> list[Geometry]:
    """`default_geometry`, and the narrower ones that a put may take instead, widest first."""
    usual, found = default_geometry(nodes), list[Geometry]()
    for each in sorted({*LADDER.values(), Geometry(2, 2)}, key=lambda each: -each.n):
        if usual is not None and each.n <= usual.n and (not found or found[-1].n > nodes_in_outage(nodes)):
            found.append(each)
    return found


def last_resort(narrowest: Geometry, live: int, nodes: int) -> Geometry | None:
    """For a put that cannot be repeated later, when only `live` of `nodes` answer: `narrowest` with fewer data fragments.

    None if they are enough for `narrowest`, or too few for the parity that every put on such a network has.
    """
    if not min(each.m for each in (narrowest, *outage_geometries(nodes))) < live < narrowest.n:
        return None
    parity = min(narrowest.m, live - 1)
    return Geometry(live - parity, parity)


def width_of(geometry: Geometry, data_bytes: int) -> int:
    """The number of nodes that this much data is spread over; very little data is stored as m + 1 copies."""
    return stripe_shapes(geometry, min(max(data_bytes, 1), geometry.stripe_bytes))[0].k + geometry.m


def upgrade_class(
    nodes: int, holders: int, loss_tolerance: int, data_bytes: int, *, more_spares: bool = False, in_place: bool = False
) -> DefaultClass | None:
    """The best class, up to the default, that survives more losses than a segment does now and that it can move to.

    `more_spares`: the ledger follows rules 8, under which wide reservations have more. `in_place`: rules 9,
    under which the present holders may be selected again.
    """
    defaults = {default_class(count, data_bytes) for count in _DEFAULT_CHANGES if count <= nodes}
    better = [each for each in defaults if each is not None and _improves(each.geometry, loss_tolerance, data_bytes)]
    widths = {each: width_of(each.geometry, data_bytes) for each in better}
    possible = [
        each
        for each, width in widths.items()
        if in_place or nodes >= nodes_to_move(holders, width, spares_for(width) if more_spares else SPARES)
    ]
    return max(possible, key=lambda each: (each.geometry.m, each.geometry.k), default=None)


def upgrade_geometry(nodes: int, holders: int, loss_tolerance: int, data_bytes: int) -> Geometry | None:
    found = upgrade_class(nodes, holders, loss_tolerance, data_bytes)
    return None if found is None else found.geometry


def nodes_to_move(holders: int, width: int, spares: int = SPARES) -> int:
    """Before rules 9 a new encoding needs nodes that do not hold the old one. The ledger selects among all, and only its
    spares can replace old holders: with more holders than spares, the network must be large enough that this is likely."""
    return holders + width if holders <= spares else -(-holders * (width + spares) // spares)


def widening_steps(loss_tolerance: int, data_bytes: int) -> list[DefaultClass]:
    """The encodings to which holders may widen a segment without its publisher, in order.

    The publisher must compute each in advance, so most intermediate defaults are skipped.
    """
    steps = (SMALL_CLASS, SIX_NINES), ("standard", STANDARD), (WIDE_CLASS, widest_geometry(data_bytes))
    return [DefaultClass(name, each) for name, each in steps if _improves(each, loss_tolerance, data_bytes)]


def _improves(geometry: Geometry, loss_tolerance: int, data_bytes: int) -> bool:
    """A move does not split a segment, so it must fit."""
    return geometry.m > loss_tolerance and data_bytes <= geometry.segment_bytes


def nodes_to_widen(holders: int, width: int, loss_tolerance: int, data_bytes: int) -> int:
    """The network size for such a step: a new put would be as wide and survive as many losses. `holders` nodes are barred."""
    defaults = ((count, each.geometry) for count in _DEFAULT_CHANGES if (each := default_class(count, data_bytes)))
    usual = next((count for count, each in defaults if each.m >= loss_tolerance and each.n >= width), _DEFAULT_CHANGES[-1])
    return max(usual, holders + width)


_DEFAULT_CHANGES: Final = (*LADDER, *map(nodes_for_wide, WIDE_LADDER))
