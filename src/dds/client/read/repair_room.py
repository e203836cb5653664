"""Adds to `stat` what the nodes' free space means for repairs. protocol/repair_room.py decides."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from dds.client.results import ContentStat, SegmentStat
from dds.erasure.geometry import Geometry
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.disks import known_spares, read_offered
from dds.placement.roles import storage_role
from dds.protocol.nines import SpareNodes
from dds.protocol.repair_room import Lack, Stored, lack_of_room, lack_text, nines_without_repair

SAMPLE_PER_FRAGMENT: Final = 2  # nodes that are read first; all are, only if those lack room


async def with_repair_room(
    stat: ContentStat,
    needed: Sequence[SegmentStat],
    ledger: LedgerClient,
    lane_nodes: int,
    nines_with: Callable[[SpareNodes], float | None],
) -> ContentStat:
    """`needed`: the segments that its nines cover. `nines_with`: those nines, given the spare nodes.

    Raises:
        DDSError: the ledger cannot be read.
    """
    segments = [
        Stored(
            Geometry(each.k, max(0, each.n - each.k)),
            each.live,
            each.encoded_bytes // max(1, each.n),
            {one.node for one in each.holders},
        )
        for each in needed
    ]
    roles = [storage_role(each.class_name) for each in needed]
    lack = Lack(set(), set())
    for role in sorted(set(roles)):
        places = [at for at, each in enumerate(roles) if each == role]
        found = await _lack(ledger, role, [segments[at] for at in places])
        lack.stuck.update(places[at] for at in found.stuck)
        lack.exposed.update(places[at] for at in found.exposed)
    if stat.nines is None:
        return stat

    def spare_nodes(width: int) -> int | None:
        if any(segments[at].geometry.n == width for at in lack.stuck | lack.exposed):
            return 0
        classes = {each.class_name for each in needed if each.n == width}
        found = (known_spares(ledger, name, lane_nodes)(width) for name in classes)
        return min((each for each in found if each is not None), default=None)

    nines = nines_with(spare_nodes) or 0.0
    if lack.stuck:
        width = max(segments[at].geometry.n for at in lack.stuck)
        nines = min(nines, nines_without_repair((segments[at] for at in lack.stuck), width))
    stuck = {needed[at].segment for at in lack.stuck}
    return replace(
        stat,
        segments=[replace(each, lacks_room=each.segment in stuck) for each in stat.segments],
        nines=nines,
        unrepairable_segments=len(stuck),
        room_warning=lack_text(lack),
    )


async def _lack(ledger: LedgerClient, role: str, segments: Sequence[Stored]) -> Lack:
    enough: int | None = SAMPLE_PER_FRAGMENT * max(each.geometry.n for each in segments)
    while True:
        offered = await read_offered(ledger, role, enough=enough)
        online = {offered.ids[disk.number]: disk for disk in offered.disks if disk.is_online}
        lack = lack_of_room(segments, online)
        if enough is None or offered.is_complete or not any(lack):
            return lack
        enough = None
