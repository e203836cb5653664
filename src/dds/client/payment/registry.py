"""How many storage nodes the ledger has registered. Offline nodes count, so an outage never makes a network look smaller.

For the default class it also counts those that can take data now.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from dds.client.discovery._pinging import Pings
from dds.client.discovery.network import Network
from dds.erasure.geometry import STANDARD, WIDE_LADDER, Geometry
from dds.ledger.params import Params
from dds.ledger.records import CHAIN, NODES, PARAMS, STANDINGS, UPGRADE, Chain, Node, NodeStatus, Standing, Upgrade, number_key
from dds.ledger.rules.market import wide_ask_max
from dds.ledger.rules.standing import is_gone, is_suspended, is_unavailable
from dds.ledger.versions import Rules
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import SSN
from dds.placement.sizing import default_geometry, nodes_for_wide
from dds.primitives.units import SLOT_BYTES_MAX

PAGE_NODES: Final = 20  # one request settles the usual case, and its reply fits TCP's initial window
LARGE_VALID_MS: Final = 3_600_000  # how long a session caches a sufficient count
SMALL_VALID_MS: Final = 60_000
SURVEYED_NODES_MAX: Final = 1_024  # entries read for one count of the available nodes


class Supply(NamedTuple):
    nodes: int  # storage nodes of the network
    available: int  # those that can accept data now


async def count_nodes(ledger: LedgerClient, role: str, enough: int) -> int:
    """Count the nodes of a role that have neither left nor been expelled. May stop at `enough`."""
    count = first = 0
    while count < enough:
        numbers = range(first, max(first * 2, enough, PAGE_NODES))
        chain, *page = await ledger.find_many([(CHAIN, b""), *((NODES, number_key(number)) for number in numbers)])
        if chain is not None:
            ledger.numbers.count = chain.nodes
        count += sum(_stores(node, role) for node in page if node)
        if page[-1] is None:
            break
        first = numbers.stop
    return count


async def count_supply(ledger: LedgerClient, wanted: Geometry) -> Supply:
    """Count nodes until there are enough for `wanted`, a geometry of class wide. Nodes long offline do not count."""
    nodes = available = first = 0
    enough = nodes_for_wide(wanted)
    while first < min(ledger.numbers.count, SURVEYED_NODES_MAX) and (nodes < enough or available <= wanted.n):
        numbers = range(first, min(max(first * 2, enough), ledger.numbers.count))
        entries = [(table, number_key(number)) for number in numbers for table in (NODES, STANDINGS)]
        chain, params, upgrade, *page = await ledger.find_many([(CHAIN, b""), (PARAMS, b""), (UPGRADE, b""), *entries])
        rules = (upgrade or Upgrade()).version
        for node, found in zip(page[::2], page[1::2], strict=True):
            standing = found or Standing()
            if node is not None and _stores(node, SSN) and not is_gone(standing, params):
                nodes += 1
                available += _is_available(node, standing, chain, params, rules)
        first = numbers.stop
    return Supply(nodes, available)


async def count_established(ledger: LedgerClient, chain: Chain, params: Params, enough: int) -> int:
    """For widening, count the available nodes registered at least `vetted_epochs` ago. May stop at `enough`."""
    count = 0
    for first in range(0, min(chain.nodes, SURVEYED_NODES_MAX), enough):
        numbers = range(first, min(first + enough, chain.nodes))
        page = await ledger.find_many([(table, number_key(number)) for number in numbers for table in (NODES, STANDINGS)])
        for node, standing in zip(page[::2], page[1::2], strict=True):
            if node is not None and (node.genesis or node.registered_epoch + params.vetted_epochs <= chain.epoch):
                count += _stores(node, SSN) and _is_available(node, standing or Standing(), chain, params, Rules.V8)
        if count >= enough:
            break
    return count


def _stores(node: Node, role: str) -> bool:
    return node.status == NodeStatus.ACTIVE and role in node.roles and node.term_epochs_max > 0


def _is_available(node: Node, standing: Standing, chain: Chain, params: Params, rules: int) -> bool:
    """Check the common conditions of ledger/rules/weights.py. The others show when the ledger refuses the reservation."""
    is_out = is_unavailable(standing, params) or is_suspended(standing, params, chain.epoch)
    has_room = node.capacity_bytes - node.promised_bytes >= SLOT_BYTES_MAX and node.pool_free > 0
    return not is_out and has_room and node.ask_price <= wide_ask_max(chain.lane(SSN), params, rules)


class NodeCounts:
    """One session's cache of `count_nodes` and `count_supply`, which saves each put round trips."""

    def __init__(self, clock_ms: Callable[[], int]) -> None:
        self._clock_ms = clock_ms
        self.pings = Pings()
        self._counts: dict[tuple[str, int], tuple[int, int]] = {}
        self._supplies: dict[Geometry, tuple[Supply, int]] = {}
        self._width: tuple[Sequence[Geometry], int, int] | None = None  # the last `width_max`, and its time
        self._too_wide: dict[int, int] = {}  # by width, when a put last found too few nodes

    async def count(self, ledger: LedgerClient, role: str, enough: int) -> int:
        if (cached := self._counts.get((role, enough))) is not None:
            count, at_ms = cached
            if 0 <= self._clock_ms() - at_ms < (LARGE_VALID_MS if count >= enough else SMALL_VALID_MS):
                return count
        count = await count_nodes(ledger, role, enough)
        self._counts[role, enough] = count, self._clock_ms()
        return count

    async def supply(self, ledger: LedgerClient, wanted: Geometry) -> Supply | None:
        """Call after `count`. Returns None if the network is too small for class wide."""
        if ledger.numbers.count < nodes_for_wide(WIDE_LADDER[0]):
            return None
        return await self._supply(ledger, wanted)

    async def _supply(self, ledger: LedgerClient, wanted: Geometry) -> Supply:
        cached = self._supplies.get(wanted)
        if cached is None or not self._is_recent(cached[1]):
            cached = self._supplies[wanted] = await count_supply(ledger, wanted), self._clock_ms()
        return cached[0]

    async def width_max(
        self, network: Network, ledger: LedgerClient, geometries: Sequence[Geometry], live: int | None = None
    ) -> int:
        """The most nodes that a default put should use now, given its `outage_geometries`. Call after `count`.

        The ledger lists a dead node for 30 days, so the default follows those that it finds online. It notices an outage only
        after hours, so the nodes are pinged too: a stream cannot be sent again. `live`: so many have just answered.
        """
        usual = geometries[0]

        async def online() -> int:
            return (default_geometry((await self._supply(ledger, STANDARD)).available) or usual).n

        if live is not None:
            return self.at_most(min(await online(), live) + 1) - 1
        if self._width is None or self._width[0] != geometries or not self._is_recent(self._width[2]):
            pinging = asyncio.create_task(self.pings.count(network, usual.n, geometries[-1].n))
            network.connections.detach(pinging)
            width = await online()
            reachable = await pinging
            is_own_fault = reachable < geometries[-1].n  # or no geometry would fit
            self._width = geometries, width if is_own_fault else min(width, reachable), self._clock_ms()
        return self.at_most(self._width[1] + 1) - 1

    def note_too_wide(self, width: int) -> None:
        self._too_wide[width] = self._clock_ms()

    def at_most(self, available: int) -> int:
        """Cap `available` at the widths for which puts recently found too few nodes."""
        return min([available, *(width for width, at_ms in self._too_wide.items() if self._is_recent(at_ms))])

    def _is_recent(self, at_ms: int) -> bool:
        return 0 <= self._clock_ms() - at_ms < SMALL_VALID_MS

    def forget(self) -> None:
        self._counts.clear()
        self._supplies.clear()
        self._width = None
