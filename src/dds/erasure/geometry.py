"""Storage classes, and the stripes that a data space is cut into.

Derives k, m and the slot size of every stripe from the class geometry and the size, so the same data space always gets the same
stripes. The placement package chooses the class and the nodes.
Source: docs/spec/segments.md, "Geometry".
"""

from __future__ import annotations

from collections.abc import Iterable
from math import comb
from typing import Final, NamedTuple

from dds.primitives.errors import InputError
from dds.primitives.units import K_MAX, N_MAX, SLOT_BYTES_MAX, SLOT_BYTES_MIN, STRIPES_PER_SEGMENT_MAX
from dds.wire.segment import StripeShape

SLOT_ALIGN_BYTES: Final = 64  # a vector register: slots of other sizes make the codec's last columns slow


class Geometry(NamedTuple):
    """k data and m parity fragments per stripe: any k of the n = k + m rebuild the data."""

    k: int
    m: int

    @property
    def n(self) -> int:
        return self.k + self.m

    @property
    def expansion(self) -> float:
        """Bytes stored for each byte of a full stripe."""
        return self.n / self.k

    @property
    def stripe_bytes(self) -> int:
        """Data bytes of a full stripe."""
        return self.k * SLOT_BYTES_MAX

    @property
    def segment_bytes(self) -> int:
        """The largest data space of a segment, its index included."""
        return STRIPES_PER_SEGMENT_MAX * self.stripe_bytes

    def __str__(self) -> str:
        return f"{self.k}+{self.m}"


STANDARD: Final = Geometry(10, 6)
HOT: Final = Geometry(10, 10)
ARCHIVE: Final = Geometry(16, 16)
ARCHIVE_SMALL: Final = Geometry(6, 6)  # a choice of the setting `archive`
SMALL_GEOMETRIES: Final = tuple(  # weakest first; placement/sizing.py says which are defaults now
    Geometry(*each) for each in ((1, 2), (2, 2), (3, 3), (2, 3), (4, 4), (2, 4), (5, 5), (4, 5), (3, 5), (8, 6), (6, 6))
)
WIDE_LADDER: Final = tuple(Geometry(3 * each, 2 * each) for each in (4, 5, 6, 8, 10))  # 12+8 to 30+20; all 1.67x
WIDE_SHORT: Final = Geometry(10, 10)  # for little data: more parity instead of more nodes
# For nodes that hold terabytes.
HEAVY_SMALL: Final = (Geometry(3, 6), Geometry(4, 8))
HEAVY_WIDE: Final = (Geometry(9, 8), Geometry(6, 12), Geometry(16, 16), Geometry(12, 24))

SMALL_CLASS: Final = "small"  # the default on a network with too few nodes for standard; upgraded as the network grows
WIDE_CLASS: Final = "wide"  # the default on a network with nodes to spare beyond standard
CUSTOM_CLASS: Final = "custom"
HOT_CLASS: Final = "hot"
ARCHIVE_CLASS: Final = "archive"
SHARES_CONTRACT: Final = "shares"  # pays for shares of any class, and never renews
CLASSES: Final = {"standard": STANDARD, HOT_CLASS: HOT, ARCHIVE_CLASS: ARCHIVE}
SIZED_CLASSES: Final = {  # chosen by the network's disks
    SMALL_CLASS: (*SMALL_GEOMETRIES, *HEAVY_SMALL),
    WIDE_CLASS: (WIDE_SHORT, *WIDE_LADDER, *HEAVY_WIDE),
}
ARCHIVES: Final = {str(each): each for each in (ARCHIVE, ARCHIVE_SMALL)}  # by their names in a network's configuration
ARCHIVE_NARROWEST: Final = Geometry(2, 4)
ARCHIVE_GEOMETRIES: Final = tuple(  # the archive nodes' disks choose among these
    each for each in (STANDARD, *SIZED_CLASSES[SMALL_CLASS], *SIZED_CLASSES[WIDE_CLASS]) if each.m >= ARCHIVE_NARROWEST.m
)


def custom_geometry(k: int, m: int) -> Geometry:
    """Validate a geometry that a user chose.

    Raises:
        InputError: k outside 1..64, no parity at all, or more than 128 fragments.
    """
    if not 1 <= k <= K_MAX:
        raise InputError(f"k must be 1 to {K_MAX}, not {k}")
    if m < 1 or k + m > N_MAX:
        raise InputError(f"m must be 1 to {N_MAX - k} for k = {k}, not {m}", hint="k + m is the number of nodes needed")
    return Geometry(k, m)


def contract_class(name: str, k: int, m: int) -> str:
    """The name of the contract that pays for this class: each custom, small or wide geometry has its own."""
    return f"{name}-{k}-{m}" if name == CUSTOM_CLASS or name in SIZED_CLASSES else name


def built_in_contracts() -> list[str]:
    """The names of all contracts that puts can open, except those of custom geometries."""
    sized = (contract_class(name, *each) for name, geometries in SIZED_CLASSES.items() for each in geometries)
    return [*CLASSES, *sized, SHARES_CONTRACT]


def default_contracts() -> list[str]:
    """The names of the contracts of the geometries that the network's size chooses between."""
    return [name for name in built_in_contracts() if name not in (HOT_CLASS, ARCHIVE_CLASS, SHARES_CONTRACT)]


def class_geometry(name: str, k: int | None = None, m: int | None = None) -> Geometry:
    """The geometry of a storage class. `k` and `m` apply to "custom", "small", "wide" and "archive".

    Raises:
        InputError: an unknown class, or k and m are not allowed for it or out of bounds.
    """
    if name == CUSTOM_CLASS:
        if k is None or m is None:
            raise InputError("class custom needs both k and m")
        return custom_geometry(k, m)
    if k and m and (k, m) in SIZED_CLASSES.get(name, ()):
        return Geometry(k, m)
    if k and m and name == ARCHIVE_CLASS and (k, m) in ARCHIVE_GEOMETRIES:
        return Geometry(k, m)
    if k is not None or m is not None:
        raise InputError(f"class {name} has a fixed k and m", hint="use class custom to choose them")
    if name not in CLASSES:
        raise InputError(f"unknown storage class {name!r}", hint="classes: " + ", ".join([*CLASSES, CUSTOM_CLASS]))
    return CLASSES[name]


def full_stripe(geometry: Geometry) -> StripeShape:
    k, m = geometry
    return StripeShape(k, m, SLOT_BYTES_MAX, k * SLOT_BYTES_MAX)


def last_stripe(geometry: Geometry, rest_bytes: int) -> StripeShape:
    """The stripe for the remainder after the full ones: 0 < `rest_bytes` < k MiB.

    Slots shrink with the remainder, so that little data still spreads over k nodes. Under 4 KiB per slot, copies are cheaper
    than requests to k nodes, and the stripe becomes k = 1 with m + 1 verbatim copies.
    """
    k, m = geometry
    assert 0 < rest_bytes < geometry.stripe_bytes
    if k == 1 or rest_bytes < k * SLOT_BYTES_MIN:
        return StripeShape(1, m, rest_bytes, rest_bytes)
    return StripeShape(k, m, _round_up(-(-rest_bytes // k), SLOT_ALIGN_BYTES), rest_bytes)


def stripe_shapes(geometry: Geometry, data_bytes: int) -> list[StripeShape]:
    """The stripes of `data_bytes` of data space, in order."""
    assert data_bytes >= 0
    full, rest = divmod(data_bytes, geometry.stripe_bytes)
    shapes = [full_stripe(geometry)] * full
    return [*shapes, last_stripe(geometry, rest)] if rest else shapes


def stripes_max(geometry: Geometry, data_bytes: int) -> list[StripeShape]:
    """An upper bound, per node and in total, on the stripes of any data space of 1 to `data_bytes` bytes.

    The space used is not monotonic: once the remainder is large enough to be coded instead of copied, its slots are small. If
    there are full stripes, the last counts as equally wide, since nodes are selected and paid by the segment's largest
    fragment.
    """
    full, rest = divmod(data_bytes, geometry.stripe_bytes)
    if not rest:
        return [full_stripe(geometry)] * full
    last = last_stripe(geometry, rest)
    copy_bytes = min(rest, geometry.k * SLOT_BYTES_MIN - 1)  # the largest copies of any smaller size
    if full:
        slot = max(last.slot_bytes, copy_bytes)
        return [*[full_stripe(geometry)] * full, StripeShape(geometry.k, geometry.m, slot, rest)]
    more = copy_bytes - last.slot_bytes
    return [last, StripeShape(1, geometry.m, more, more)] if more > 0 else [last]


def copies_excess_bytes(geometry: Geometry) -> int:
    """The most that a last stripe takes beyond its proportional share, expressed as data space and rounded up."""
    k, m = geometry
    copy_bytes = k * SLOT_BYTES_MIN - 1
    return max(-(-(m + 1) * copy_bytes * k // geometry.n) - copy_bytes, k * SLOT_ALIGN_BYTES)


def stored_bytes(shapes: Iterable[StripeShape]) -> int:
    """The total fragment bytes of these stripes, which nodes store and are paid for."""
    return sum((shape.k + shape.m) * shape.slot_bytes for shape in shapes)


def storage_expansion(geometry: Geometry, data_bytes: int) -> float:
    """Bytes stored for each of `data_bytes` of data space, padding and copies included."""
    return stored_bytes(stripe_shapes(geometry, data_bytes)) / data_bytes


def loss_probability(geometry: Geometry, node_loss: float) -> float:
    """The probability of losing one stripe if each node fails independently with probability `node_loss`, without repair.

    A binomial tail: more than m of n. Independence is an assumption; print it with every figure.
    """
    k, m = geometry
    n = k + m
    return sum(comb(n, lost) * node_loss**lost * (1 - node_loss) ** (n - lost) for lost in range(m + 1, n + 1))


def _round_up(value: int, step: int) -> int:
    return -(-value // step) * step
