"""The table of default geometries, by the number of nodes and what each holds. protocol/space.py applies it to real disks.

The defaults give 1 TB six nines from 7 nodes on and nine from 30, by protocol/deaths.py. While up to a fifth of the nodes are
down, a put takes a narrower one if it must. Source: docs/manual/classes.md, "The default".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from dds.erasure.geometry import (
    SIZED_CLASSES,
    SMALL_GEOMETRIES,
    STANDARD,
    WIDE_LADDER,
    WIDE_SHORT,
    Geometry,
    stripe_shapes,
)
from dds.primitives.units import MIB

NODES_MIN: Final = SMALL_GEOMETRIES[0].n
STANDARD_NODES_MIN: Final = 18  # with fewer spares, 10+6 waits too often for a replacement
SIX_NINES_NODES_MIN: Final = 7
OUTAGE_PART: Final = 5  # puts work with a fifth of the nodes down
HOLDERS_PER_SPARE_MAX: Final = 4  # in class wide
WIDE_BYTES_MIN: Final = MIB  # less is not worth a connection, a receipt and a ledger entry for each of 50 nodes
ANY_BYTES: Final = 1 << 62


class DefaultClass(NamedTuple):
    name: str  # "small", "standard" or "wide"
    geometry: Geometry


class Option(NamedTuple):
    geometry: Geometry
    held_bytes_max: int  # by each node, at 20 Mbit/s; with more, repairs take too long for six nines


def _row(*options: tuple[int, int, int] | tuple[int, int]) -> tuple[Option, ...]:
    return tuple(Option(Geometry(k, m), held_gb[0] * 10**9 if held_gb else ANY_BYTES) for k, m, *held_gb in options)


# From so many nodes on: k, m, and the GB on each node up to which it serves. The last of a row has no stronger alternative
# within three bytes a byte.
OPTIONS: Final = {
    NODES_MIN: _row((1, 2)),
    5: _row((2, 3)),
    SIX_NINES_NODES_MIN: _row((2, 4)),
    9: _row((3, 5)),
    10: _row((4, 5, 1300), (3, 6)),
    12: _row((5, 5, 1100), (3, 6)),
    13: _row((6, 6, 1900), (4, 8)),
    16: _row((8, 6, 1500), (4, 8)),
    STANDARD_NODES_MIN: _row((10, 6, 1100), (9, 8, 3900), (4, 8)),
    19: _row((10, 6, 1100), (9, 8, 4200), (6, 12)),
    21: _row((10, 6, 1100), (9, 8, 3700), (10, 10, 7500), (6, 12)),
    25: _row((12, 8, 2600), (10, 10, 6900), (6, 12)),
    30: _row((12, 8, 2500), (15, 10, 4600), (10, 10, 6700), (6, 12)),
    32: _row((15, 10, 4200), (10, 10, 6200), (6, 12)),
    38: _row((18, 12, 3100), (16, 16, 6300), (12, 24)),
    50: _row((24, 16, 3900), (16, 16, 6200), (12, 24)),
    63: _row((30, 20, 5600), (12, 24)),
}
LIGHT_BYTES_MAX: Final = min(row[0].held_bytes_max for row in OPTIONS.values())  # no smaller disk needs more parity
LADDER: Final = {nodes: row[0].geometry for nodes, row in OPTIONS.items() if nodes <= STANDARD_NODES_MIN}


def class_of(geometry: Geometry, data_bytes: int | None = None) -> DefaultClass:
    """The class in which a default geometry stores this much data. An unknown `data_bytes` (None) counts as large."""
    if geometry.k > WIDE_SHORT.k and data_bytes is not None and data_bytes < WIDE_BYTES_MIN:
        geometry = WIDE_SHORT if geometry.expansion <= WIDE_SHORT.expansion else OPTIONS[25][-1].geometry
    return DefaultClass(next((name for name, each in SIZED_CLASSES.items() if geometry in each), "standard"), geometry)


def option_for(row: Sequence[Option], held_bytes: int) -> Option:
    return next((each for each in row if held_bytes <= each.held_bytes_max), row[-1])


def default_class(nodes: int, data_bytes: int | None = None, *, held_bytes: int = 0) -> DefaultClass | None:
    """The default on so many equal storage nodes, each of which will hold `held_bytes`; None if they are too few for any."""
    row = next((OPTIONS[least] for least in reversed(OPTIONS) if nodes >= least), None)
    return None if row is None else class_of(option_for(row, held_bytes).geometry, data_bytes)


def class_within(nodes: int, available: int, data_bytes: int | None = None) -> DefaultClass:
    """The default without a ledger, if only `available` of the `nodes` can take data now.

    It is the widest geometry that leaves one available node spare, and never less than standard.
    """
    fitting = [each for each in WIDE_LADDER if nodes >= nodes_for_wide(each) and available > each.n]
    return class_of(fitting[-1] if fitting else STANDARD, data_bytes)


def widest_geometry(data_bytes: int | None) -> Geometry:
    """The default for this much data on the largest network of lightly loaded nodes."""
    return class_of(WIDE_LADDER[-1], data_bytes).geometry


def nodes_for_wide(geometry: Geometry) -> int:
    """The smallest network on which a geometry of class wide is the default for lightly loaded nodes."""
    return geometry.n + -(-geometry.n // HOLDERS_PER_SPARE_MAX)


def default_geometry(nodes: int) -> Geometry | None:
    """The default up to class standard, for this many lightly loaded nodes; None if they are too few for any."""
    found = default_class(min(nodes, STANDARD_NODES_MIN))
    return None if found is None else found.geometry


def nodes_in_outage(nodes: int) -> int:
    """How many are left in the largest outage that a put must get through."""
    return nodes - -(-nodes // OUTAGE_PART)


def outage_geometries(nodes: int, ladder: Sequence[Geometry] = ()) -> list[Geometry]:
    """The first of `ladder`, and the narrower ones that a put may take in an outage of so many nodes, widest first.

    Without a `ladder`, it begins with `default_geometry`.
    """
    ladder = ladder or [each for least, each in reversed(LADDER.items()) if least <= nodes]
    found = list(ladder[:1])
    for each in sorted({*ladder, Geometry(2, 2)}, key=lambda each: (-each.n, -each.m)):
        if found and min(nodes_in_outage(nodes), STANDARD.n) < found[-1].n > each.n:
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


def log_geometry(default: Geometry, available: int) -> Geometry:
    """A write to a log needs m + 1 holders, which at k = 1 are all. One more keeps the parity, and lets any one be off."""
    return Geometry(2, default.m) if default.k == 1 and available > default.n else default


def width_of(geometry: Geometry, data_bytes: int) -> int:
    """The number of nodes that this much data is spread over; very little data is stored as m + 1 copies."""
    return stripe_shapes(geometry, min(max(data_bytes, 1), geometry.stripe_bytes))[0].k + geometry.m


def upgrade_class(loss_tolerance: int, data_bytes: int, ladder: Sequence[Geometry]) -> DefaultClass | None:
    """The best of `ladder`, the defaults that the disks have room for, that survives more losses than a segment does now."""
    defaults = set(map(class_of, ladder))
    better = [each for each in defaults if each is not None and _improves(each.geometry, loss_tolerance, data_bytes)]
    return max(better, key=lambda each: (each.geometry.m, each.geometry.k), default=None)


def widening_steps(loss_tolerance: int, data_bytes: int, *, held_bytes: int = 0) -> list[DefaultClass]:
    """The encodings to which holders may widen a segment without its publisher, in order.

    The publisher must compute each in advance, so most intermediate defaults are skipped.
    """
    steps = list[DefaultClass]()
    for nodes in (SIX_NINES_NODES_MIN, STANDARD_NODES_MIN, max(OPTIONS)):
        step = class_of(option_for(OPTIONS[nodes], held_bytes).geometry, data_bytes)
        if _improves(step.geometry, steps[-1].geometry.m if steps else loss_tolerance, data_bytes):
            steps.append(step)
    return steps


def _improves(geometry: Geometry, loss_tolerance: int, data_bytes: int) -> bool:
    """A move does not split a segment, so it must fit."""
    return geometry.m > loss_tolerance and data_bytes <= geometry.segment_bytes
