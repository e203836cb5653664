"""Which segments cannot be repaired because the nodes that could take their fragments are full, and what that leaves of the
nines. The wait for a new node is in deaths.py. Source: docs/manual/storing.md, "A full network".
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from dds.erasure.geometry import Geometry
from dds.ledger import rent
from dds.ledger.awaited import members
from dds.ledger.danger import is_in_danger
from dds.ledger.headroom import REPAIR_HEADROOM_PPM
from dds.ledger.records import Holding, Segment
from dds.primitives.ids import NodeID
from dds.primitives.money import share_ppm
from dds.primitives.text import counted
from dds.protocol.deaths import Conditions, loss_before_repair
from dds.protocol.durability import YEAR_DAYS
from dds.protocol.plan import nines_of
from dds.protocol.space import Disk

REMEDY: Final = "add a node, raise a node's capacity (dds node set --capacity) or remove content; repairs then resume"


class Stored(NamedTuple):
    geometry: Geometry
    live: int  # fragments
    share_bytes: int  # on one holder
    holders: Collection[NodeID]  # live or not


class Lack(NamedTuple):
    """Positions of segments."""

    stuck: set[int]  # they have lost fragments that no node has room for
    exposed: set[int]  # they are complete, but no node has room for a fragment that they may lose


def lack_of_room(segments: Sequence[Stored], online: Mapping[NodeID, Disk]) -> Lack:
    """The segments' repairs compete for the room, the weakest first. Those of other objects show only once they have begun."""
    free = {node: disk.size_bytes - disk.used_bytes for node, disk in online.items()}
    headroom = {node: share_ppm(disk.size_bytes, REPAIR_HEADROOM_PPM) for node, disk in online.items()}
    found = Lack(set(), set())
    for at, (geometry, live, size, holders) in sorted(enumerate(segments), key=lambda each: each[1].live - each[1].geometry.k):
        if live < geometry.k:  # room would not help
            continue
        missing = geometry.n - live
        may_fill = is_in_danger(geometry.k, geometry.n, live)
        others = [node for node in free if node not in holders]
        able = [node for node in others if free[node] - (0 if may_fill else headroom[node]) >= size]
        for node in sorted(able, key=free.__getitem__, reverse=True)[:missing] if missing > 0 else ():
            free[node] -= size
        if len(able) < min(len(others), max(1, missing)):
            (found.stuck if missing > 0 else found.exposed).add(at)
    return found


def awaits_node(entry: Segment, disks: Iterable[Disk]) -> bool:
    """Whether none of these disks, which are all of its lane, could become a new holder.

    It errs towards no. A node that the entry awaits has the share among its promised bytes already.
    """
    holders = {each.node for each in entry.assignments if each.state not in (Holding.FREED, Holding.PENDING)}
    sizes = (rent.stripes_bytes(entry.stripes, index, entry.released) for index in range(len(entry.assignments)))
    share_bytes, named = min(filter(None, sizes), default=0), members(entry)
    others = (each for each in disks if not each.is_away and each.number not in holders)
    return not any(each.number in named or each.size_bytes - each.used_bytes >= share_bytes for each in others)


def nines_without_repair(segments: Iterable[Stored], nodes: int) -> float:
    """Of keeping them for a year in which their holders die as usual, rounded down to a tenth."""
    given = Conditions(nodes, wait_days=YEAR_DAYS, replaced_days=0)
    kinds = Counter((each.geometry, each.live) for each in segments)
    loss = sum(loss_before_repair(geometry, live, count, given, 0) for (geometry, live), count in kinds.items())
    return math.floor(10 * nines_of(min(1.0, loss))) / 10


def lack_text(lack: Lack) -> str | None:
    if lack.stuck:
        return f"{counted(len(lack.stuck), 'segment')} cannot be repaired, because no node has room: {REMEDY}"
    if lack.exposed:
        return f"no node has room to repair {counted(len(lack.exposed), 'segment')} after a loss: {REMEDY}"
    return None
