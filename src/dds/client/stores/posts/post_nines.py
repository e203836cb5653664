"""The durability that a put states for a post in the log. Source: docs/manual/classes.md, "Nines"."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

from dds.client.discovery.network import Network
from dds.client.discovery.ways import part_of
from dds.client.read.locations import locations_of
from dds.client.replicated.log.writer import Log
from dds.client.write.holder_places import places_of
from dds.ledger.params import Params
from dds.ledger_client.disks import known_spares
from dds.placement.policy import FALLBACK_CLASS
from dds.placement.subnet import UNOBSERVED, counted_subnets
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.protocol.safety import assess, fatal_losses


class PostNines:
    """A post needs one of its copies, and the log's anchor."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self.located: Log | None = None  # the opening for which the subnets were read; None: read them again
        self.fatal_losses: list[str] | None = None  # of the post that `of` was last called for
        self.relay_losses: int | None = None  # likewise
        self._locating = asyncio.Lock()
        self._subnets: dict[NodeID, str] = {}
        self._last: tuple[object, float | None] = None, None  # what it was computed from, and the result

    async def locate(self, opened: Log) -> None:
        """Read the holders' subnets from the ledger, unless that was done for this opening of the log."""
        async with self._locating:
            if opened is not self.located and (ledger := self._network.configured_ledger()) is not None:
                with suppress(DDSError):  # then the subnets that the nodes declare count
                    found = await locations_of(ledger, opened.holders.group.nodes)
                    self._subnets = {node: subnet for node, (_, subnet) in found.items()}
            self.located = opened

    def of(self, log: Log, params: Params) -> float | None:
        """The nines of the post that was appended last."""
        holders, nodes = log.holders, self._network.lane_size(FALLBACK_CLASS)
        copies, width = holders.copies, holders.group.width
        needed = (
            part_of(self._network, 1, copies, holders.preferred, copies),
            part_of(self._network, width - copies + 1, width, holders.group.nodes, width),
        )
        ledger = self._network.configured_ledger()
        inputs = needed, holders.group, self._subnets, params, nodes, ledger and dict(ledger.numbers.disks)
        if inputs == self._last[0]:
            return self._last[1]
        safety = assess(needed)
        self.relay_losses = safety.relay_losses
        places = (places_of(self._network, each) for each in (holders.preferred, holders.group.nodes))
        self.fatal_losses = fatal_losses(zip((each.k for each in needed), places, strict=True))
        subnets = map(self._by_subnet, (holders.preferred, holders.group.nodes))
        spares = known_spares(ledger, FALLBACK_CLASS, nodes) if ledger else None
        self._last = inputs, safety.nines(params, nodes, subnets, ledger.numbers.held_bytes if ledger else 0, None, spares)
        return self._last[1]

    def _by_subnet(self, nodes: Sequence[NodeID]) -> Counter[str]:
        known = self._subnets
        declared = {each.node_id: each.subnet for each in self._network.places(node for node in nodes if node not in known)}
        return Counter(counted_subnets([known.get(node) or declared.get(node, UNOBSERVED) for node in nodes]))
