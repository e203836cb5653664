"""Stores packs while some nodes are down or hung: S3 clients time out quickly, and some do not retry.

Nodes are pinged before and during puts. A put avoids unreachable nodes, and if the default geometry no longer fits it uses
fewer data fragments with the same parity. Source: docs/spec/buckets.md, "Outages".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import replace
from math import inf
from typing import Any, Final

from dds.client.discovery._pinging import is_reachable
from dds.client.discovery.network import Network
from dds.client.payment.put_payment import NO_NODES
from dds.client.results import PutOptions
from dds.erasure.geometry import ARCHIVE_CLASS, CUSTOM_CLASS, STANDARD, Geometry, class_geometry
from dds.placement.policy import AUTO
from dds.placement.selection import SPARES
from dds.placement.sizing import default_geometry, outage_geometries
from dds.primitives.errors import LedgerRefused, NotEnoughNodes
from dds.primitives.ids import NodeID
from dds.runtime.tasks import cancel_all

SURVEY_EVERY_S: Final = 0.5  # while puts run
SURVEY_NODES_MAX: Final = 64  # a larger network seldom selects many hung nodes, and has spares for them
SILENCE_S_MIN: Final = 0.75  # the least wait for the rest, after half of the nodes have answered
SILENCE_FACTOR: Final = 3  # or this multiple of the time that the first half took


class Outage:
    def __init__(self, network: Network, options: PutOptions) -> None:
        self._network, self._options = network, options
        self._unreachable: frozenset[NodeID] = frozenset()
        self._survey: asyncio.Task[None] | None = None
        self._pings: dict[NodeID, asyncio.Task[bool]] = {}  # still running
        self._surveyed_s = -inf
        self._needed = 0  # the most nodes that a put has needed: the ledger may know more than this session

    async def put(self, attempt: Callable[[PutOptions], Coroutine[Any, Any, object]]) -> bool:
        """Run `attempt`, and retry once with a narrower geometry if too few nodes answer. Returns whether the geometry was
        narrowed. A class that the user named is never changed.
        """
        if not self._may_survey():
            await attempt(self._options)
            return False
        await asyncio.wait([self._start_survey(is_due=True)])  # one round trip, which saves sending everything twice
        options = self._fitted()
        first = asyncio.create_task(attempt(options))
        try:
            must_narrow = await self._watch(first, options)
        finally:
            await cancel_all([first])
        if must_narrow and (first.cancelled() or first.exception()):
            await attempt(options := self._fitted())
        else:
            first.result()
        return options.class_name != self._options.class_name

    async def is_over(self) -> bool:
        """Whether a put would have its full width now."""
        if self._options.class_name != AUTO or not self._may_survey():
            return True
        await asyncio.wait([self._start_survey(is_due=True)])
        usual, live = self._usual_and_live()
        return usual is not None and live >= usual.n

    def _may_survey(self) -> bool:
        return self._options.class_name != ARCHIVE_CLASS and len(self._network.storing_nodes()) <= SURVEY_NODES_MAX

    async def _watch(self, put: asyncio.Task[object], options: PutOptions) -> bool:
        """Wait until the put ends or too few nodes answer. Returns whether a narrower geometry would fit then."""
        while True:
            running = [put] if self._survey is None or self._survey.done() else [put, self._survey]
            await asyncio.wait(
                running, timeout=self._network.connections.wait_s(SURVEY_EVERY_S), return_when=asyncio.FIRST_COMPLETED
            )
            if has_failed := put.done():
                if not (needed := _nodes_needed(put.exception())):
                    return False
                self._needed = max(self._needed, needed)
            survey = self._start_survey(is_due=has_failed)
            await asyncio.wait([survey] if has_failed else [survey, put], return_when=asyncio.FIRST_COMPLETED)
            if (self._fitted().k or inf) < (options.k or inf):
                return True
            if has_failed:
                return False

    async def close(self) -> None:
        await cancel_all([] if self._survey is None else [self._survey])
        await cancel_all(self._pings.values())

    def _fitted(self) -> PutOptions:
        (usual, live), options = self._usual_and_live(), replace(self._options, avoid=self._unreachable)
        if usual is not None and live >= usual.n:
            return options
        if usual is None or options.class_name != AUTO or live <= self._parity_min(usual):
            return self._options
        m = min(usual.m, live - 1)
        return replace(options, class_name=CUSTOM_CLASS, k=live - m, m=m)

    def _parity_min(self, usual: Geometry) -> int:
        """As for any other put during an outage."""
        return min(each.m for each in (usual, *outage_geometries(len(self._network.storing_nodes()))))

    def _usual_and_live(self) -> tuple[Geometry | None, int]:
        """Return the geometry without an outage, and the number of nodes that could take a fragment, without archive nodes."""
        options, network = self._options, self._network
        archiving, others = ({each.node_id for each in network.candidates(name)} for name in (ARCHIVE_CLASS, AUTO))
        nodes = set(network.storing_nodes()) - (archiving - others)
        if options.class_name == AUTO:
            count = max(len(nodes), self._needed)
            is_standard = count >= STANDARD.n and network.configured_ledger() is None
            return STANDARD if is_standard else default_geometry(count), len(nodes - self._unreachable)
        return class_geometry(options.class_name, options.k, options.m), len(nodes - self._unreachable)

    def _start_survey(self, *, is_due: bool = False) -> asyncio.Task[None]:
        """Start a survey if one is due, and return the latest."""
        is_due = is_due or asyncio.get_running_loop().time() >= self._surveyed_s + SURVEY_EVERY_S
        if self._survey is None or (is_due and self._survey.done()):
            self._survey = asyncio.create_task(self._find_unreachable())
        return self._survey

    async def _find_unreachable(self) -> None:
        """Find the unreachable nodes. A node with an outstanding ping is not asked again. If more are unreachable than spares
        can replace, the result is ignored: this machine's link is the likelier cause.
        """
        nodes, now = self._network.storing_nodes(), asyncio.get_running_loop().time
        asked = {node: asyncio.create_task(self._ask(node)) for node in nodes if node not in self._pings}
        self._pings |= asked
        waiting, answers, began = set(asked.values()), 0, now()
        while waiting and 2 * answers < len(nodes):
            done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            answers += sum(task.result() for task in done)
        if waiting:
            await asyncio.wait(waiting, timeout=max(SILENCE_S_MIN, SILENCE_FACTOR * (now() - began)))
        failed = {node for node, task in asked.items() if task.done() and not task.result()}
        silent = frozenset(failed | self._pings.keys()).intersection(nodes)
        silent = silent if len(silent) <= SPARES else frozenset()
        for node in silent.intersection(asked):  # so that the log's commit does not wait for it either
            self._network.ranking.struck(node, now())
        self._unreachable, self._surveyed_s = silent, now()

    async def _ask(self, node: NodeID) -> bool:
        try:
            return await is_reachable(self._network, node)
        finally:
            del self._pings[node]


def _nodes_needed(error: BaseException | None) -> int:
    """Return how many nodes a failed put needed, or 0 if it failed for another reason."""
    if not (isinstance(error, NotEnoughNodes) or (isinstance(error, LedgerRefused) and error.refusal == NO_NODES)):
        return 0
    needed = error.fields.get("needed")
    return needed if isinstance(needed, int) else 1
