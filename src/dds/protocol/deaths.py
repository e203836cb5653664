"""The probability of losing any of a set of segments, from the deaths of the nodes that they share.

Thousands of segments on a few disks are not independent: one burst of deaths decides for all. Data is lost in three ways:

    a burst       more than m holders of one segment die before the first is repaired
    a shortage    fewer than k nodes are left at all, because a repair needs a node that holds nothing of the segment
    a backlog     the nodes have no room for further repairs, and more than m holders die before new nodes have joined

Source: docs/spec/repair.md, "Durability".
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from math import comb
from typing import Final

from dds.erasure.geometry import Geometry
from dds.protocol.durability import NETWORK_NODES_MAX, YEAR_DAYS
from dds.protocol.repair.policy import levels

NODE_LIFE_YEARS: Final = 1.0
REPLACED_DAYS: Final = 7.0  # from a node's death until a new one has joined
REPAIR_DAYS: Final = 1.0  # at least, however little a node holds
LINK_BYTES_PER_S: Final = 2_500_000  # a node's uplink: 20 Mbit/s
DAY_S: Final = 86_400
NEGLIGIBLE: Final = 1e-6  # of a sum


@dataclass(frozen=True, slots=True)
class Conditions:
    nodes: int
    wait_days: float  # from a death until a repairer acts on it
    held_bytes: int = 0  # by each node, for all publishers
    link_bytes_per_s: int = LINK_BYTES_PER_S
    node_life_years: float = NODE_LIFE_YEARS
    repair_days_min: float = REPAIR_DAYS
    replaced_days: float = REPLACED_DAYS
    spare_nodes: tuple[tuple[int, int], ...] = ()  # by width: for how many lost nodes the others have room; absent: for all

    def spare(self, geometry: Geometry, nodes: int) -> int | None:
        """The spare ones among so many of the nodes; None if room does not limit them."""
        spare = dict(self.spare_nodes).get(geometry.n)
        if spare is None or spare >= self.nodes - geometry.n:
            return None
        return min(spare * nodes // max(nodes, self.nodes), max(0, nodes - geometry.n))

    def repair_days(self, geometry: Geometry, dead: int = 1) -> float:
        """How long the other nodes take to send k fragments of each damaged segment, and the rebuilt ones."""
        nodes = max(self.nodes, geometry.n, dead + 1)
        damaged = 1 - comb(nodes - geometry.n, dead) / comb(nodes, dead)
        sent_bytes = self.held_bytes * (damaged * nodes / geometry.expansion + dead) / (nodes - dead)
        return max(self.repair_days_min, sent_bytes / self.link_bytes_per_s / DAY_S)

    def dies_within(self, days: float) -> float:
        return -math.expm1(-days / YEAR_DAYS / self.node_life_years)


def losses_per_year(segments: Mapping[Geometry, int], given: Conditions) -> float:
    """How often a death destroys any of these segments. `segments`: how many there are of each geometry."""
    nodes = max(min(given.nodes, NETWORK_NODES_MAX), *(each.n for each in segments))
    days = given.wait_days + max(map(given.repair_days, segments))
    burst = _destroys_any([(each, count, 0) for each, count in segments.items()], nodes, given.dies_within(days))
    left, unreplaced = min(nodes, given.nodes), given.dies_within(days + given.replaced_days)
    shortage = _at_least(left - 1, left - max(each.k for each in segments), unreplaced)
    waiting = [(each, count, spare) for each, count in segments.items() if (spare := given.spare(each, nodes)) is not None]
    backlog = _destroys_any(waiting, nodes, unreplaced) if waiting else 0.0
    return nodes / given.node_life_years * min(1.0, burst + max(shortage, backlog))


def _destroys_any(segments: Sequence[tuple[Geometry, int, int]], nodes: int, recent: float) -> float:
    """The probability that a death does, if each other node has died lately with the probability `recent`.

    Each geometry comes with the number of its segments, and with how many of those deaths have been repaired.
    """
    found = 0.0
    for others in range(nodes):
        chance = _binomial(nodes - 1, others, recent)
        if others > nodes * recent and chance <= found * NEGLIGIBLE:
            break
        fatal = (count * _is_fatal(each, nodes - done, others - done) for each, count, done in segments if done <= others)
        found += chance * min(1.0, sum(fatal))
    return found


def loss_before_repair(geometry: Geometry, live: int, segments: int, given: Conditions, dead: int = 1) -> float:
    """The probability of losing any of so many segments with `live` fragments, after `dead` of the nodes have died."""
    days, fatal = given.wait_days + given.repair_days(geometry, dead), live - geometry.k + 1
    nodes, recent = max(live, min(given.nodes - dead, NETWORK_NODES_MAX)), given.dies_within(days)
    burst = min(segments * _at_least(live, fatal, recent), _at_least(nodes, fatal, recent))
    unreplaced, backlog = given.dies_within(days + given.replaced_days), 0.0
    if (spare := given.spare(geometry, nodes + dead)) is not None:
        backlog = min(segments * _at_least(live, fatal, unreplaced), _at_least(nodes, fatal + spare, unreplaced))
    return min(1.0, burst + max(backlog, _at_least(nodes, nodes - geometry.k + 1, unreplaced)))


def loss_after_region(geometry: Geometry, segments: int, given: Conditions, regions: int) -> float:
    """The same when one of these equal regions is destroyed, at a time when the segments are about to be due."""
    given, before = replace(given, nodes=max(given.nodes, geometry.n)), levels(*geometry).due + 1
    live = min(before, geometry.n) - -(-geometry.n // regions)
    return loss_before_repair(geometry, live, segments, given, -(-given.nodes // regions))


def _is_fatal(geometry: Geometry, nodes: int, others: int) -> float:
    """The probability that a death destroys one given segment, after `others` recent ones. It may lack older shares too."""
    states = range(
        min(levels(*geometry).due + 1, geometry.n), geometry.n + 1
    )  # fragments before these deaths; about equally likely
    ways = sum(
        live * comb(live - 1, spare) * comb(nodes - live, others - spare)
        for live in states
        if (spare := live - geometry.k) <= others
    )
    return ways / (nodes * comb(nodes - 1, others) * len(states))


def _binomial(tries: int, count: int, chance: float) -> float:
    return comb(tries, count) * chance**count * (1 - chance) ** (tries - count)


def _at_least(tries: int, count: int, chance: float) -> float:
    return 1.0 if count <= 0 else sum(_binomial(tries, each, chance) for each in range(count, tries + 1))
