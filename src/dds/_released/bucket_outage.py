"""The released module `dds.client.buckets.outage`. Buckets use `Storing.in_a_hurry`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

from dds.client.discovery._pinging import SILENCE_FACTOR, SILENCE_S_MIN, SURVEY_EVERY_S, SURVEY_NODES_MAX, Pings
from dds.client.discovery.network import Network
from dds.client.results import PutOptions
from dds.erasure.geometry import ARCHIVE_CLASS, CUSTOM_CLASS, STANDARD, class_geometry
from dds.placement.policy import AUTO
from dds.placement.sizing import default_geometry, last_resort
from dds.primitives.errors import LedgerRefused, NotEnoughNodes

__all__ = ["SILENCE_FACTOR", "SILENCE_S_MIN", "SURVEY_EVERY_S", "SURVEY_NODES_MAX", "Outage"]


class Outage:
    def __init__(self, network: Network, options: PutOptions) -> None:
        self._network = network
        self._options = options
        self._pings = Pings()

    async def put(self, attempt: Callable[[PutOptions], Awaitable[object]]) -> bool:
        """Run `attempt` on the nodes that answer, and once more if those change. Returns whether it was narrowed."""
        options = await self._fitted()
        try:
            await attempt(options)
        except (NotEnoughNodes, LedgerRefused):
            if options == (options := await self._fitted()):
                raise
            await attempt(options)
        return options.class_name != self._options.class_name

    async def is_over(self) -> bool:
        return (await self._fitted()).class_name == self._options.class_name

    async def close(self) -> None:
        """The pings end with the network's connections."""

    async def _fitted(self) -> PutOptions:
        options = self._options
        if options.class_name == ARCHIVE_CLASS or (found := await self._pings.survey(self._network)) is None:
            return options
        avoiding = replace(options, avoid=found.silent)
        if options.class_name != AUTO:
            return avoiding if found.live >= class_geometry(options.class_name, options.k, options.m).n else options
        usual = (self._network.configured_ledger() and default_geometry(found.known)) or STANDARD
        if found.live >= usual.n:
            return avoiding
        narrow = last_resort(usual, found.live, found.known)
        return options if narrow is None else replace(avoiding, class_name=CUSTOM_CLASS, k=narrow.k, m=narrow.m)
