"""What a network's disks can store: the default geometry, the usable space and the nines. No I/O.

A segment needs n disks, so large disks can be filled only as far as the others keep up. A put takes the strongest default
geometry that fits. Source: docs/manual/classes.md, "The default" and "Usable space".
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from math import prod
from typing import Final, NamedTuple

from dds.erasure.geometry import WIDE_CLASS, Geometry
from dds.placement.sizing import (
    ANY_BYTES,
    LIGHT_BYTES_MAX,
    NODES_MIN,
    OPTIONS,
    WIDE_BYTES_MIN,
    DefaultClass,
    class_of,
    default_class,
    option_for,
    outage_geometries,
)
from dds.primitives.units import K_MAX, SLOT_BYTES_MAX, STRIPES_PER_SEGMENT_MAX
from dds.protocol.deaths import LINK_BYTES_PER_S
from dds.protocol.nines import geometry_nines
from dds.protocol.placeable import Place, assured_level, level_of, placeable

KEPT_PART: Final = 50  # of each disk counts for nothing: it is for catalogs, and for remainders that no share fits into
SMALL_KEPT_PART: Final = 20  # the same for a disk on which that would be less than one share
SHARE_BYTES_MAX: Final = STRIPES_PER_SEGMENT_MAX * SLOT_BYTES_MAX
SPARE_PART: Final = 2  # a network has a spare node if the loss of its largest disk leaves at least half of its space
SPEED_STEP: Final = 4  # speeds count in steps of this factor, so that a new measurement seldom changes the geometry
SLOWEST_BYTES_PER_S: Final = LINK_BYTES_PER_S // SPEED_STEP**2
STEP_PART: Final = 200  # a smaller put is judged as if it were this part of the usable space, so that all get one answer
ROUNDING_PART: Final = 100  # of that
DEARER_FACTOR: Final = 1.05  # a geometry counts as dearer above this; the wide ones take 4 % more than standard


class Disk(NamedTuple):
    """A storage node. One that is offline still counts, so that an outage does not make the network look smaller."""

    number: int  # on the ledger
    size_bytes: int
    used_bytes: int = 0
    bytes_per_s: int = LINK_BYTES_PER_S  # its uplink
    is_online: bool = True  # and it takes new shares
    place: Place | None = None
    is_away: bool = False  # the ledger selects it for nothing, not even for an endangered segment

    @property
    def offered_bytes(self) -> int:
        kept = max(self.size_bytes // KEPT_PART, min(self.size_bytes // SMALL_KEPT_PART, SHARE_BYTES_MAX))
        return self.size_bytes - kept

    @property
    def free_bytes(self) -> int:
        return max(0, self.offered_bytes - self.used_bytes)

    def with_kept_part(self) -> Disk:
        return self._replace(used_bytes=max(0, self.used_bytes - (self.size_bytes - self.offered_bytes)))

    def without_remainder(self, share_bytes: int) -> Disk:
        """The disk counts as full if a share of this size does not fit."""
        return self if self.free_bytes >= share_bytes else self._replace(used_bytes=max(self.used_bytes, self.offered_bytes))


@dataclass(frozen=True, slots=True)
class Layout:
    """The default for one put, and the network's figures. Sizes are of content, unless they are a disk's."""

    disks: tuple[Disk, ...]
    data_bytes: int  # of the put
    class_name: str
    geometry: Geometry  # what the put gets
    fitting: Geometry  # what it would get if all nodes were online
    usual: Geometry  # and if all were empty
    ladder: tuple[Geometry, ...]  # `fitting`, and the weaker defaults
    narrower: tuple[Geometry, ...]  # `fitting`, and those to which an outage may narrow it
    possible: tuple[Geometry, ...]  # all that a put of any size may take now
    usable_bytes: int  # in all; another disk never lowers it
    safe_bytes: int | None  # more at `geometry`, while the loss of any one node can be repaired; None without a spare node
    filled: dict[int, int]  # by number, the bytes on each disk when the usable space is used up
    held_bytes: int  # by a node then, as if it had 20 Mbit/s

    @property
    def free_bytes(self) -> int:
        """The largest put that fits now, however weak its geometry; it may exceed the usable space."""
        online = [each for each in self.disks if each.is_online]
        spaces = {each: space(each, (disk.free_bytes for disk in online)) for each in self.possible}
        most = 0
        for each in sorted(spaces, key=lambda each: -spaces[each]):
            most = max(most, reachable_space(each, online)) if spaces[each] > most else most
        return most

    @property
    def fits(self) -> bool:
        online = [each for each in self.disks if each.is_online]
        return any(holds(each, online, max(1, self.data_bytes)) for each in self.possible)

    @property
    def needs_repair_room(self) -> bool:
        return self.safe_bytes is not None and self.data_bytes > self.safe_bytes

    @property
    def is_ample(self) -> bool:
        """Whether the put fits at the usual geometry, and leaves the room for repair."""
        return self.fits and self.fitting == self.usual and not self.needs_repair_room

    @property
    def used_bytes(self) -> int:
        """An estimate, since the ledger counts only the nodes' bytes."""
        return sum(each.used_bytes for each in self.disks) * self.usable_bytes // max(1, sum(self.filled.values()))

    @property
    def limiting(self) -> tuple[int, ...]:
        """The disks that are full while others have room left that nothing can use; smallest first."""
        full = [each for each in self.disks if self.filled[each.number] >= each.offered_bytes]
        return () if len(full) == len(self.disks) else tuple(each.number for each in sorted(full, key=_size))

    @property
    def nines(self) -> float:
        """A year, for a network that is filled at `geometry` up to the room for repair, or beyond it if that is used."""
        return self.nines_at(self.geometry)

    def nines_at(self, geometry: Geometry) -> float:
        return _nines(geometry, len(self.disks), self.usable_bytes, self.held_bytes, 1 if self.safe_bytes else 0)


def layout(
    disks: Sequence[Disk],
    data_bytes: int = 0,
    *,
    object_bytes: int | None = None,
    width_max: int = ANY_BYTES,
) -> Layout | None:
    """Lay out a put of `data_bytes` of new content; None if the disks are too few for any default.

    `object_bytes`: its size with what is stored already, since little data gets fewer nodes. `width_max`: the most nodes
    that it should use, if fewer answer than the ledger finds online.
    """
    if len(disks) < NODES_MIN:
        return None
    rows = [row for nodes, row in reversed(OPTIONS.items()) if nodes <= len(disks)]
    best = _best(list(_fillings(disks)))
    held_bytes = best.held_bytes
    ladder = _distinct(option_for(row, held_bytes).geometry for row in rows)
    overloaded = [each.geometry for row in rows for each in reversed(row) if each.held_bytes_max < held_bytes]
    permitted = _distinct((*ladder, best.geometry))
    defaults = _distinct((*permitted, *overloaded))
    free = [each.free_bytes for each in disks]
    fitting = [each for each in defaults if holds(each, disks, max(1, data_bytes))]
    chosen = _strongest(disks, permitted, fitting, data_bytes, best) if fitting else defaults[0]
    is_past_safety = bool(fitting) and safe_space(fitting[0], disks) == 0  # what is stored needs its room for repair too
    below = [each for each in ladder if each.n < chosen.n and each.m <= chosen.m]
    with_room = sum(map(bool, free))
    sized = [class_of(each, object_bytes).geometry for each in (chosen, *below)]
    narrower = outage_geometries(max(with_room, chosen.n), _distinct(sized))
    online = [each for each in disks if each.is_online]
    name, geometry = _online(narrower, online, data_bytes if fitting else 0, width_max, held_bytes)
    is_complete = sum(each.free_bytes > 0 for each in disks if each.is_online) == with_room
    return Layout(
        disks=tuple(disks),
        data_bytes=data_bytes,
        class_name=name,
        geometry=geometry,
        fitting=narrower[0],
        usual=class_of(ladder[0], object_bytes).geometry,
        ladder=tuple(_distinct(sized)),
        narrower=tuple(narrower),
        possible=tuple(defaults if is_complete else narrower),
        usable_bytes=best.usable_bytes,
        safe_bytes=0 if is_past_safety else safe_space(geometry, disks),
        filled=_filled(disks, ladder[0], best),
        held_bytes=best.held_bytes,
    )


class Widening:
    """Decides to what stored segments may widen now, one after the other. Each that does takes space from the next.

    Widening never uses the room for repair.
    """

    def __init__(self, disks: Sequence[Disk]) -> None:
        self._disks = disks
        self._step_bytes = max(1, sum(each.free_bytes for each in disks) // max(1, len(disks)) // STEP_PART)
        self._taken_bytes = 0
        self._layouts: dict[tuple[int, bool], Layout | None] = {}  # thousands of segments need only a few

    def layout(self, data_bytes: int, object_bytes: int) -> Layout | None:
        key = -(-(self._taken_bytes + data_bytes) // self._step_bytes), object_bytes < WIDE_BYTES_MIN
        if key not in self._layouts:
            self._layouts[key] = layout(self._disks, key[0] * self._step_bytes, object_bytes=object_bytes)
        return self._layouts[key]

    def geometries(self, data_bytes: int, object_bytes: int) -> tuple[Geometry, ...]:
        """The defaults that have room for it, strongest first."""
        found = self.layout(data_bytes, object_bytes)
        return found.ladder if found is not None and found.fits and not found.needs_repair_room else ()

    def take(self, data_bytes: int) -> None:
        self._taken_bytes += data_bytes


def depends_on_speeds(disks: Sequence[Disk]) -> bool:
    """Whether slow uplinks could change the geometry."""
    has_options = any(len(row) > 1 for nodes, row in OPTIONS.items() if nodes <= len(disks))
    least_bytes = LIGHT_BYTES_MAX * SLOWEST_BYTES_PER_S // LINK_BYTES_PER_S
    return has_options and any(each.size_bytes > least_bytes for each in disks)


def space(geometry: Geometry, sizes: Iterable[int]) -> int:
    """The content that fits into disks of these sizes at one geometry."""
    return geometry.k * level_of(sizes, geometry.n)


def safe_space(geometry: Geometry, disks: Sequence[Disk]) -> int | None:
    """How much more fits while the others can take over any one disk's shares; None if the network has no spare node."""
    by_size = sorted(disks, key=_size)
    sizes = [each.offered_bytes for each in by_size]
    without_largest = space(geometry, sizes[:-1])
    if without_largest * SPARE_PART < space(geometry, sizes) or not without_largest:
        return None
    used_bytes = sum(each.used_bytes for each in disks) * geometry.k // geometry.n
    most = max(0, min(_repairable(geometry, by_size) - used_bytes, space(geometry, (each.free_bytes for each in disks))))
    if not most or _has_takers(geometry, disks, most):
        return most
    steps = bisect_left(range(STEP_PART), True, key=lambda step: not _has_takers(geometry, disks, most * step // STEP_PART))
    return most * max(0, steps - 1) // STEP_PART


def spare_nodes(disks: Sequence[Disk], network_nodes: int, width: int, more_bytes: int = 0) -> int | None:
    """How many of the largest disks may be lost while the others that are online have room for all shares.

    Further repairs wait for new nodes. None if the number of nodes is the only limit. `disks` may be a sample of the network.
    `more_bytes`: shares that they do not show yet.
    """
    sizes = sorted((each.offered_bytes for each in disks if each.is_online), reverse=True)
    nodes = max(1, network_nodes, len(disks))
    used_bytes = max(1, sum(each.used_bytes for each in disks) + more_bytes * len(disks) // nodes)
    spare = bisect_left(range(1, len(sizes)), True, key=lambda lost: width * level_of(sizes[lost:], width) < used_bytes)
    return None if spare >= len(disks) - width else spare * nodes // len(disks)


def _has_takers(geometry: Geometry, disks: Sequence[Disk], more_bytes: int) -> bool:
    """Whether, after so much more content, the fullest disks can take a share of each segment that all others hold already.

    The sum of the free space does not show that. The ledger does not say who holds what, so holders count as independent.
    """
    level = level_of((each.free_bytes for each in disks), geometry.n)
    added = [min(each.free_bytes, level) * more_bytes // (level * geometry.k) for each in disks]
    after = sorted((each.free_bytes - more, each.used_bytes + more) for each, more in zip(disks, added, strict=True))
    share_bytes = max(1, sum(used for _, used in after) // geometry.n)  # of all segments, one share each
    fullest = after[: len(disks) - geometry.n]
    stuck_bytes = max(used for _, used in after) * prod(max(0.0, 1 - used / share_bytes) for _, used in fullest)
    return stuck_bytes <= sum(free for free, _ in fullest) + share_bytes // STEP_PART


def reachable_space(geometry: Geometry, disks: Sequence[Disk]) -> int:
    """The largest put for which the ledger's selection finds nodes on these disks, which are in the order of their joining.

    The estimate has a margin that a newcomer can set off, so it is also made without the newest nodes that are not vetted.
    """
    sizes = tuple(each.free_bytes for each in disks)
    places = tuple(each.place for each in disks)
    most = placeable(geometry, sizes, places)
    for count in reversed(range(len(disks))):
        if (newest := places[count]) is None or newest.is_vetted or space(geometry, sizes[:count]) <= most:
            break
        most = max(most, placeable(geometry, sizes[:count], places[:count]))
    return most


def holds(geometry: Geometry, disks: Sequence[Disk], data_bytes: int) -> bool:
    """Whether a put finds nodes to its end. Only one that comes close to the limit needs the costly estimate."""
    free = [each.free_bytes for each in disks]
    if data_bytes <= geometry.k * assured_level(free, geometry.n):
        return True
    return data_bytes <= space(geometry, free) and data_bytes <= reachable_space(geometry, disks)


def _repairable(geometry: Geometry, by_size: Sequence[Disk]) -> int:
    """The content at which empty disks can still replace the largest. Vetting is ignored, since it ends."""
    sizes = tuple(each.offered_bytes for each in by_size)
    places = tuple(each.place and each.place._replace(is_vetted=True) for each in by_size)
    total = space(geometry, sizes)
    without_largest = space(geometry, sizes[:-1])
    assured = geometry.k * assured_level(sizes[:-1], geometry.n)
    if assured == without_largest:
        return assured
    reached = min(placeable(geometry, sizes[:-1], places[:-1]), placeable(geometry, sizes, places) * without_largest // total)
    return max(assured, reached)


class _Filling(NamedTuple):
    """One way to fill the network: a geometry on its largest disks."""

    usable_bytes: int
    held_bytes: int
    geometry: Geometry
    disks: Sequence[Disk]


def _fillings(disks: Sequence[Disk]) -> Iterator[_Filling]:
    """Each option of the table, on as many of the largest disks as its row is for, and up to the load that it bears.

    Another disk can only improve each of these or add more, so it never lowers the best.
    """
    by_size = sorted(disks, key=_size, reverse=True)
    speeds = sorted((_speed(each) for each in disks), reverse=True)
    for nodes, following in reversed(list(zip_longest(OPTIONS, list(OPTIONS)[1:], fillvalue=ANY_BYTES))):
        largest = by_size[: following - 1]
        speed = sum(speeds[: following - 1])
        for geometry, held_bytes_max in OPTIONS[nodes] if nodes <= len(disks) else ():
            stored = geometry.n * level_of((each.offered_bytes for each in largest), geometry.n)
            borne = min(stored, held_bytes_max * speed // LINK_BYTES_PER_S)
            yield _Filling(borne * geometry.k // geometry.n, stored * LINK_BYTES_PER_S // speed, geometry, largest)


def _best(fillings: Sequence[_Filling]) -> _Filling:
    """The first that stores the most, apart from rounding."""
    most = max(each.usable_bytes for each in fillings)
    return next(each for each in fillings if each.usable_bytes + K_MAX >= most)._replace(usable_bytes=most)


def _strongest(
    disks: Sequence[Disk], defaults: list[Geometry], fitting: list[Geometry], data_bytes: int, best: _Filling
) -> Geometry:
    """The first of `fitting` after which the rest of the usable space can still be used.

    Without that condition, a newcomer whose disk permits a dearer geometry would make the network smaller.
    """
    free = [each.free_bytes for each in disks]
    # Counting too little content is the safe error: a geometry that was given up then never looks affordable again.
    dearest = max((*(each for each in defaults if each.n > best.geometry.n), defaults[0], best.geometry), key=_expansion)
    used_bytes = sum(each.used_bytes for each in disks) * dearest.k // dearest.n
    step = max(data_bytes, best.usable_bytes // STEP_PART)

    def reach(geometry: Geometry) -> int:
        level = level_of(free, geometry.n)
        added = min(step, level * geometry.k)
        left = [each - min(each, level) * added // (level * geometry.k) for each in free]
        return used_bytes + added + max(space(each, left) for each in defaults) + step // ROUNDING_PART

    def keeps_space(geometry: Geometry) -> bool:
        return geometry.expansion <= best.geometry.expansion * DEARER_FACTOR or reach(geometry) >= best.usable_bytes

    if best.geometry not in fitting[1:]:
        return fitting[0]
    found = next(filter(keeps_space, fitting))
    if found.m >= best.geometry.m:
        return found
    return max(found, best.geometry, key=lambda each: _nines(each, len(disks), best.usable_bytes, best.held_bytes))


def _online(
    narrower: Sequence[Geometry], disks: Sequence[Disk], data_bytes: int, width_max: int, held_bytes: int
) -> DefaultClass:
    """The widest for which enough nodes are online, with the spares that it usually has; or else the narrowest."""
    usual = default_class(len(disks), held_bytes=held_bytes)
    for each in map(class_of, narrower):
        has_spares = len(disks) > each.geometry.n if each.name == WIDE_CLASS else usual and usual.geometry.n >= each.geometry.n
        if has_spares and each.geometry.n <= width_max and holds(each.geometry, disks, data_bytes):
            return each
    return class_of(narrower[-1] if any(each.free_bytes for each in disks) else narrower[0])


def _filled(disks: Sequence[Disk], usual: Geometry, best: _Filling) -> dict[int, int]:
    """Puts fill the disks at the usual geometry first, and the larger ones then as far as the best filling does."""
    level = level_of((each.offered_bytes for each in disks), usual.n)
    if usual.k * level < best.usable_bytes:
        level = max(level, level_of((each.offered_bytes for each in best.disks), best.geometry.n))
    return {each.number: min(each.offered_bytes, level) for each in disks}


def _speed(disk: Disk) -> int:
    """Its uplink, rounded to a step. A faster one than usual saves no parity, since nobody knows that it will last."""
    speed = LINK_BYTES_PER_S
    while speed > SLOWEST_BYTES_PER_S and disk.bytes_per_s**2 * SPEED_STEP < speed**2:
        speed //= SPEED_STEP
    return speed


def _nines(geometry: Geometry, nodes: int, content_bytes: int, held_bytes: int, spare: int | None = None) -> float:
    segments = content_bytes // geometry.segment_bytes + 1
    return geometry_nines(geometry, segments, nodes, held_bytes, spare)


def _distinct(geometries: Iterable[Geometry]) -> list[Geometry]:
    return list(dict.fromkeys(geometries))


def _size(disk: Disk) -> int:
    return disk.size_bytes


def _expansion(geometry: Geometry) -> float:
    return geometry.expansion
