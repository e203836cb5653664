"""What a session knows of the network's disks, and what that means for a put. protocol/space.py decides.

Offline nodes count, so an outage never makes a network look smaller.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from dds.client.discovery.network import Network
from dds.client.discovery.pinging import Pings
from dds.client.discovery.speeds import REUSED_MS, ask_speeds
from dds.erasure.geometry import WIDE_CLASS, Geometry
from dds.ledger.params import Params
from dds.ledger.records import Chain
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.disks import Offered, read_offered
from dds.placement.roles import SSN
from dds.placement.sizing import ANY_BYTES, OPTIONS, WIDE_BYTES_MIN, nodes_for_wide
from dds.primitives.ids import NodeID
from dds.protocol.space import Disk, Layout, depends_on_speeds, layout
from dds.protocol.speeds import HELD_BYTES_MIN, Speeds

VALID_MS: Final = 60_000  # how long a session caches the disks
SAMPLE_NODES: Final = max(OPTIONS)  # of a larger network, no more are read unless a put needs their space
CLAIMED_PART: Final = 8  # the disks are read again once a session's puts have taken this part of their free space


class Supply(NamedTuple):
    nodes: int  # storage nodes of the network
    available: int  # those that can accept data now


async def count_established(ledger: LedgerClient, chain: Chain, params: Params, enough: int) -> int:
    """Count the available nodes registered at least `vetted_epochs` ago. May stop at `enough`."""
    return supply_of(
        (await read_offered(ledger, enough=enough, registered_by=chain.epoch - params.vetted_epochs)).disks
    ).available


def supply_of(disks: Collection[Disk]) -> Supply:
    return Supply(len(disks), sum(each.is_online and each.free_bytes > 0 for each in disks))


class NodeCounts:
    """One session's cache of the disks, which saves each put round trips, and of what its puts have found out."""

    def __init__(self, clock_ms: Callable[[], int]) -> None:
        self._clock_ms = clock_ms
        self.pings = Pings()
        self._offered: dict[str, tuple[Offered, int]] = {}  # by role, with the time
        self._claimed_bytes = 0  # by the session's puts since then
        self._speeds: tuple[Speeds, int] | None = None
        self._width: tuple[Sequence[Geometry], int, int] | None = None  # the last count of answering nodes, and its time
        self._too_wide: dict[int, int] = {}  # by width, when a put last found too few nodes
        self._too_large = 0, 0  # a share for which too few nodes had room, and when

    async def offered(
        self, ledger: LedgerClient, role: str, enough: int | None = SAMPLE_NODES, share_bytes_max: int = ANY_BYTES
    ) -> Offered:
        """A disk counts as full if it lacks room for a share that was just refused, unless this put's shares are smaller."""
        cached, at_ms = self._offered.get(role, (None, 0))
        is_enough = cached is not None and (cached.is_complete or (enough is not None and len(cached.disks) >= enough))
        if cached is None or not is_enough or not self._is_recent(at_ms):
            cached = await read_offered(ledger, role, enough=enough)
            self._offered[role] = cached, self._clock_ms()
            self._claimed_bytes = 0
        share_bytes, at_ms = self._too_large
        if not share_bytes or not self._is_recent(at_ms):
            return cached
        return cached._replace(disks=[each.without_remainder(min(share_bytes, share_bytes_max)) for each in cached.disks])

    def knows(self, role: str) -> bool:
        return role in self._offered and self._is_recent(self._offered[role][1])

    async def count(self, ledger: LedgerClient, role: str, enough: int) -> int:
        return len((await self.offered(ledger, role, max(enough, SAMPLE_NODES))).disks)

    async def supply(self, ledger: LedgerClient, wanted: Geometry) -> Supply | None:
        return supply_of((await self.offered(ledger, SSN, nodes_for_wide(wanted))).disks)

    async def layout(
        self,
        network: Network,
        ledger: LedgerClient,
        role: str,
        new_bytes: int,
        object_bytes: int | None,
        avoid: Collection[NodeID] = (),
        *,
        is_upkeep: bool = False,
        share_bytes: int = 0,
        share_bytes_max: int = ANY_BYTES,
    ) -> Layout | None:
        """Lay out a put as `protocol.space.layout` does. `avoid`: nodes that do not answer.

        `is_upkeep`: it may use the part of each disk that is kept for that, so that a catalog stays as safe as what it lists.
        `share_bytes`: what each of its reservations takes of a disk. `share_bytes_max`: the most that one can take.
        """

        async def read(enough: int | None) -> Offered:
            offered = await self.offered(ledger, role, enough, share_bytes_max)
            disks = [each.without_remainder(share_bytes) for each in offered.disks]
            return offered._replace(disks=[each.with_kept_part() for each in disks] if is_upkeep else disks)

        offered = await read(SAMPLE_NODES)
        if self._claimed_bytes * CLAIMED_PART > sum(each.free_bytes for each in offered.disks):
            del self._offered[role]
            offered = await read(SAMPLE_NODES)
        found = await self._layout(network, offered, new_bytes, object_bytes, avoid)
        if not (offered.is_complete or (found and found.is_ample)):
            found = await self._layout(network, await read(None), new_bytes, object_bytes, avoid)
        if found is not None and role == SSN:
            ledger.numbers.load_bytes = found.held_bytes
        return found

    async def _layout(
        self, network: Network, offered: Offered, new_bytes: int, object_bytes: int | None, avoid: Collection[NodeID]
    ) -> Layout | None:
        disks = offered.disks
        is_large = object_bytes is None or object_bytes >= WIDE_BYTES_MIN  # a small put should not wait for more answers
        is_measured = sum(each.used_bytes for each in disks) >= HELD_BYTES_MIN * len(disks)
        if is_large and is_measured and depends_on_speeds(disks):
            speeds = await self._measured(network, [each for each in offered.ids.values() if each not in avoid])
            disks = [each._replace(bytes_per_s=speeds.get(offered.ids[each.number], each.bytes_per_s)) for each in disks]
        width_max = self.at_most(ANY_BYTES) - 1
        found = layout(disks, new_bytes, object_bytes=object_bytes, width_max=width_max)
        if found is None or found.class_name != WIDE_CLASS or not avoid:
            return found
        width_max = min(width_max, supply_of(disks).available - len(avoid) - 1)
        return layout(disks, new_bytes, object_bytes=object_bytes, width_max=width_max)

    async def _measured(self, network: Network, nodes: Sequence[NodeID]) -> Speeds:
        if self._speeds is None or not 0 <= self._clock_ms() - self._speeds[1] < REUSED_MS:
            self._speeds = await ask_speeds(network, nodes), self._clock_ms()
        return self._speeds[0]

    async def width_max(
        self, network: Network, ledger: LedgerClient, geometries: Sequence[Geometry], live: int | None = None
    ) -> int:
        """The most nodes that a put should use now, of its `geometries` from the widest down.

        The ledger notices an outage only after hours, so the nodes are pinged: a stream cannot be sent again. `live`: so many
        have just answered.
        """
        if live is not None:
            return live
        if self._width is None or self._width[0] != geometries or not self._is_recent(self._width[2]):
            pinging = asyncio.create_task(self.pings.count(network, geometries[0].n, geometries[-1].n))
            network.connections.detach(pinging)
            reachable = await pinging
            is_own_fault = reachable < geometries[-1].n  # or no geometry would fit
            self._width = geometries, geometries[0].n if is_own_fault else reachable, self._clock_ms()
        return self._width[1]

    def claim(self, stored_bytes: int) -> None:
        self._claimed_bytes += stored_bytes

    def note_too_wide(self, width: int) -> None:
        self._too_wide[width] = self._clock_ms()

    def note_too_large(self, share_bytes: int) -> None:
        self._too_large = share_bytes, self._clock_ms()

    def at_most(self, available: int) -> int:
        """Cap `available` at the widths for which puts recently found too few nodes."""
        return min([available, *(width for width, at_ms in self._too_wide.items() if self._is_recent(at_ms))])

    def _is_recent(self, at_ms: int) -> bool:
        return 0 <= self._clock_ms() - at_ms < VALID_MS

    def forget(self) -> None:
        self._offered.clear()
        self._width = None
