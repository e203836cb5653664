"""Finds out which nodes answer now. Peers and the ledger keep listing a dead node for hours."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from math import inf
from typing import Final, NamedTuple

from dds.client.discovery.connections import PING_REPLY_BYTES_MAX, PING_TIMEOUT_S
from dds.client.discovery.network import Network
from dds.erasure.geometry import ARCHIVE_CLASS
from dds.placement.policy import FALLBACK_CLASS
from dds.placement.selection import SPARES
from dds.platforms.shielding import shielded
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.wire.discovery import NODE_PATH

STRAGGLERS_S: Final = 3.0  # a machine that is switched off refuses nothing
SURVEY_EVERY_S: Final = 0.5  # while hurried puts run
SURVEY_NODES_MAX: Final = 64  # a larger network seldom selects many hung nodes, and has spares for them
SILENCE_S_MIN: Final = 0.75  # a survey's least wait for the rest, after half of the nodes have answered
SILENCE_FACTOR: Final = 3  # or this multiple of the time that the first half took


class Survey(NamedTuple):
    known: int  # storage nodes, without those that only archive
    live: int  # those of them that answer
    silent: frozenset[NodeID]


async def is_reachable(network: Network, node: NodeID) -> bool:
    try:
        timeout_s = network.connections.wait_s(PING_TIMEOUT_S)
        await network.client.get(node, NODE_PATH, max_bytes=PING_REPLY_BYTES_MAX, timeout_s=timeout_s)
    except DDSError:
        return False
    return True


async def silent_among(network: Network, nodes: Collection[NodeID]) -> set[NodeID]:
    """Return those that do not answer within about a second. An open connection or a recent failure spares the ping."""
    connections = network.connections
    unheard = {node for node in nodes if not network.client.has_idle_connection(node)}
    pings = {
        node: asyncio.create_task(is_reachable(network, node)) for node in sorted(unheard) if not connections.is_avoided(node)
    }
    for ping in pings.values():
        connections.detach(ping)
    if pings:
        await asyncio.wait(pings.values(), timeout=connections.wait_s(SILENCE_S_MIN))
    answering = {node for node, ping in pings.items() if ping.done() and ping.result()}
    connections.avoid(pings.keys() - answering)
    return unheard - answering


class Pings:
    """One session's pings. Concurrent puts share them, and they end with the network's connections."""

    def __init__(self) -> None:
        self._running: dict[NodeID, asyncio.Task[bool]] = {}
        self._survey: asyncio.Task[Survey] | None = None
        self._surveyed_s = -inf

    async def count(self, network: Network, enough: int, least: int) -> int:
        """Count the nodes with free space that answer, up to `enough`. Once `least` have, the rest get STRAGGLERS_S each."""
        pings = {self._ping(network, each.node_id): each.node_id for each in network.candidates(FALLBACK_CLASS)}
        await _answers(pings, least)

        def answered() -> int:
            return sum(ping.done() and ping.result() for ping in pings)

        count = -1
        while count < (count := answered()) < enough:
            await network.connections.silence.wait(pings, STRAGGLERS_S, lambda: answered() > count)
        return min(count, enough)

    async def count_among(self, network: Network, nodes: Collection[NodeID], enough: int) -> int:
        """Count those of `nodes` that answer, up to `enough`."""
        return min(await _answers([self._ping(network, each) for each in nodes], enough), enough)

    async def survey(self, network: Network, age_s_max: float = 0.0) -> Survey | None:
        """Find the silent nodes within about a second. Returns None on a large network."""
        if network.is_sampled or len(network.storing_nodes()) > SURVEY_NODES_MAX:
            return None
        is_due = asyncio.get_running_loop().time() >= self._surveyed_s + age_s_max
        if self._survey is None or (is_due and self._survey.done()):
            self._survey = asyncio.create_task(self._find_silent(network))
            network.connections.detach(self._survey)
        return await shielded(self._survey)

    async def _find_silent(self, network: Network) -> Survey:
        now = asyncio.get_running_loop().time
        began_s = now()
        pings = {node: self._ping(network, node) for node in network.storing_nodes()}
        silence = network.connections.silence
        fresh = {node: ping for node, ping in pings.items() if not silence.has_lasted(node)}
        await _answers(fresh.values(), -(-len(pings) // 2))
        if fresh:
            await asyncio.wait(fresh.values(), timeout=max(SILENCE_S_MIN, SILENCE_FACTOR * (now() - began_s)))
        silence.suspect([node for node, ping in fresh.items() if not ping.done()], now() - began_s)
        self._surveyed_s = now()
        silent = frozenset(node for node, ping in pings.items() if not (ping.done() and ping.result()))
        if len(silent) > SPARES:  # this machine's link is the likelier cause
            silent = frozenset()
        for node in silent.intersection(fresh):  # so that a log's commit does not wait for it either
            network.ranking.struck(node, now())
        archiving, others = ({each.node_id for each in network.candidates(name)} for name in (ARCHIVE_CLASS, FALLBACK_CLASS))
        known = pings.keys() - (archiving - others)
        return Survey(len(known), len(known - silent), silent)

    def _ping(self, network: Network, node: NodeID) -> asyncio.Task[bool]:
        if node not in self._running:
            self._running[node] = asyncio.create_task(is_reachable(network, node))
            self._running[node].add_done_callback(lambda _: self._running.pop(node))
            network.connections.detach(self._running[node])
        return self._running[node]


async def _answers(pings: Collection[asyncio.Task[bool]], enough: int) -> int:
    """Count the answers until there are `enough`, or all pings have ended."""
    pending = {ping for ping in pings if not ping.done()}
    count = sum(ping.result() for ping in pings if ping.done())
    while pending and count < enough:
        done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        count += sum(ping.result() for ping in done)
    return count
