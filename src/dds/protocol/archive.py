"""The geometry of class archive, and whether a move between the two lanes keeps a segment's nines. No I/O.

protocol/space.py fits a geometry to disks; here it gets those of the archive nodes. Source: docs/spec/tiering.md, "Geometry".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from dds.erasure.geometry import (
    ARCHIVE_CLASS,
    ARCHIVE_GEOMETRIES,
    ARCHIVE_NARROWEST,
    SIZED_CLASSES,
    STANDARD,
    Geometry,
)
from dds.ledger.records import Segment
from dds.placement.roles import ARCHIVE_ASK_DIVISOR, ASN, SSN, role_word
from dds.protocol.nines import stated_nines
from dds.protocol.space import Disk, layout
from dds.wire.ledger import StripeRun

ARCHIVE_NODES_MIN: Final = ARCHIVE_NARROWEST.n + 1
SAVING_PART: Final = 3  # a consent given in advance aims to save a third of the rent

_CLASSES: Final[dict[str, dict[Geometry, str]]] = {  # what each lane's defaults are called
    SSN: {each: name for name, geometries in SIZED_CLASSES.items() for each in geometries} | {STANDARD: "standard"},
    ASN: dict.fromkeys(ARCHIVE_GEOMETRIES, ARCHIVE_CLASS),
}


def archive_geometry(disks: Sequence[Disk], data_bytes: int = 0) -> Geometry:
    """The geometry for a put of `data_bytes` on these archive nodes; on too few, the one that they will get first.

    Nobody widens an archive put later, so it does not narrow in an outage, and never goes below four losses.
    """
    found = layout(disks, data_bytes, object_bytes=data_bytes or None)
    return found.fitting if found is not None and found.fitting in ARCHIVE_GEOMETRIES else ARCHIVE_NARROWEST


def usual_archive_geometry(disks: Sequence[Disk], data_bytes: int = 0) -> Geometry:
    """The same if space were no limit."""
    found = layout(disks, object_bytes=data_bytes or None)
    return found.usual if found is not None and found.usual in ARCHIVE_GEOMETRIES else ARCHIVE_NARROWEST


def geometry_of(stripes: Sequence[StripeRun]) -> Geometry:
    """The first stripe is the widest."""
    return Geometry(stripes[0].k, stripes[0].m)


def is_archiving(entry: Segment) -> bool:
    """Whether the segment's next automatic move leads into the archive."""
    return entry.tiering is not None and entry.role == SSN and entry.tiering.other.class_name == ARCHIVE_CLASS


def class_in(role: str, geometry: Geometry) -> str:
    """The class of a geometry that `Lanes` has chosen."""
    return ARCHIVE_CLASS if role == ASN else _CLASSES[role][geometry]


@dataclass(frozen=True, slots=True)
class Lanes:
    """The disks of the storage nodes and of the archive nodes. `role` always names the lane that a segment moves to."""

    storage: Sequence[Disk]
    archive: Sequence[Disk]

    def obstacle(self, present: Geometry, other: Geometry, role: str = ASN) -> str:
        """Why a move from `present` to `other` would be unsafe now; empty if it keeps the nines."""
        nodes, kind = len(self._disks(role)), role_word(role)
        if nodes < other.n:
            return f"{other} needs {other.n + 1} {kind} nodes, but the network has {nodes}"
        in_both = len({each.number for each in self.storage} & {each.number for each in self.archive})
        if other == present and nodes - in_both < other.n:  # the same fragments must go to other nodes
            return f"{other} needs {other.n} {kind} nodes that do not have both roles, but the network has {nodes - in_both}"
        now, then = self._present_nines(present, role), self._nines(other, nodes)
        return "" if then >= now else f"{other} on {nodes} {kind} nodes has {then} nines a year instead of {now}"

    def consent_obstacle(self, entry: Segment) -> str:
        """The `obstacle` to a segment's next automatic move. Only archiving can have one: a return restores what it had."""
        if entry.tiering is None or not is_archiving(entry):
            return ""
        return self.obstacle(geometry_of(entry.stripes), geometry_of(entry.tiering.other.stripes))

    def target(self, present: Geometry, data_bytes: int, role: str = ASN) -> Geometry | None:
        """The lane's default if it keeps the nines, or else the cheapest geometry that does; None if there is none."""
        disks = self._disks(role)
        safe = [
            each
            for each in _CLASSES[role]
            if each.n < len(disks) and data_bytes <= each.segment_bytes and not self.obstacle(present, each, role)
        ]
        usual = layout(disks, data_bytes, object_bytes=data_bytes) if safe else None
        if usual is not None and usual.fitting in safe:
            return usual.fitting
        return min(safe, key=lambda each: (each.expansion, each.n), default=None)

    def later_target(self, present: Geometry, data_bytes: int) -> Geometry | None:
        """For an archive that is still too small: the geometry that saves rent and keeps the nines on the fewest nodes."""
        now, ranked = self._present_nines(present, ASN), []
        for each in ARCHIVE_GEOMETRIES:
            counts = range(each.n + 1, 2 * each.n + 1) if data_bytes <= each.segment_bytes else ()
            if nodes := next((count for count in counts if self._nines(each, count) >= now), 0):
                is_dear = SAVING_PART * each.expansion > (SAVING_PART - 1) * ARCHIVE_ASK_DIVISOR * present.expansion
                ranked.append((is_dear, nodes, each.expansion, each))
        return min(ranked)[-1] if ranked else None

    def weakest(self, present: Iterable[Geometry], role: str) -> Geometry:
        """The geometry that bounds the nines of an object with these segments."""
        return min(present, key=lambda each: self._present_nines(each, role))

    def _disks(self, role: str) -> Sequence[Disk]:
        return self.archive if role == ASN else self.storage

    def _present_nines(self, present: Geometry, role: str) -> float:
        return self._nines(present, len(self._disks(SSN if role == ASN else ASN)))

    def _nines(self, geometry: Geometry, nodes: int) -> float:
        """Both lanes count as loaded like the fuller one. Otherwise archiving would stop when half of the content had moved."""
        held_bytes = max(sum(each.used_bytes for each in disks) // max(1, len(disks)) for disks in (self.storage, self.archive))
        return stated_nines([(geometry, geometry.n)], None, nodes, held_bytes=held_bytes) or 0.0
