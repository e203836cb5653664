"""Chooses the edge that a reader asks and how long to wait for it, from past results.

Orders the known edges for an object and sets the delay before the ordinary read path starts. An edge that mostly misses is
ranked lower and waited for less, but still gets requests, because they warm its cache. A failing edge is skipped for a while,
and one that sent corrupt data permanently.

The edge with the lowest measured delay comes first. A region label decides only which edges are measured first, and the order
of those not yet measured. Among edges that are about equally fast, the object decides (highest random weight), so that
neighbouring readers ask the same edge and share its cache.
Source: docs/spec/reading.md, "Reading through an edge"; Thaler, Ravishankar, "Using name-based mappings to increase hit rates"
(ToN 6(1), 1998).
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from dds.primitives.cid import CID
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID

EDGES_MAX: Final = 256  # remembered
PATIENCE_S_UNKNOWN: Final = 0.5  # for an edge that has never answered
PATIENCE_S_MIN: Final = 0.15
PATIENCE_S_MAX: Final = 1.0
PATIENCE_FACTOR: Final = 4.0  # times its smoothed response time
HIT_SHARE_MIN: Final = 0.2  # an edge with a lower hit rate loses ties and is not waited for
COOL_DOWN_S_MIN: Final = 5.0
COOL_DOWN_S_MAX: Final = 120.0
DELAYS_MAX: Final = 8  # an edge's delay is the lowest of so many recent samples, since queues and handshakes only add to it
DELAY_VALID_S: Final = 600.0  # then an edge that was not used is measured again
TIE_FACTOR: Final = 1.25  # edges within this multiple of the lowest delay, plus TIE_S, are equally fast
TIE_S: Final = 0.005
PINGED_MAX: Final = 8  # edges per round of measurements
PING_PAUSE_S: Final = 5.0  # between rounds
_SMOOTHING: Final = 0.2


@dataclass(slots=True)
class _Memory:
    latency_s: float = 0.0
    hit_share: float = 1.0  # moving average over the requested blocks
    pause_s: float = 0.0
    avoid_until: float = 0.0
    lied: bool = False
    delays_s: tuple[float, ...] = ()
    measured_until: float = 0.0


class EdgeChoice:
    """Bounded statistics of edges; the clock (seconds, monotonic) is passed in."""

    def __init__(self) -> None:
        self._edges: dict[NodeID, _Memory] = {}
        self._next_round = 0.0

    def order(self, edges: Iterable[tuple[NodeID, bool]], content: CID, now: float) -> list[NodeID]:
        """The edges worth asking for an object, best first. Each input says whether the edge is in the reader's region."""
        usable = [(node, is_near, self.delay_s(node)) for node, is_near in edges if self.is_usable(node, now)]
        tie_s = TIE_FACTOR * min((delay_s for *_, delay_s in usable), default=0.0) + TIE_S
        ranked = [
            (
                max(delay_s, tie_s),
                delay_s == math.inf and not is_near,
                node in self._edges and self._edges[node].hit_share < HIT_SHARE_MIN,
                tagged_hash(b"dds/edge-order/v1", content, node),
                node,
            )
            for node, is_near, delay_s in usable
        ]
        return [node for *_, node in sorted(ranked)]

    def delay_s(self, node: NodeID) -> float:
        """The edge's round-trip time; infinite if it was never measured."""
        return min(self._edges[node].delays_s, default=math.inf) if node in self._edges else math.inf

    def begin_round(self, order: Sequence[NodeID], now: float) -> list[NodeID]:
        """The edges to ping now, out of the result of `order`. A lone edge needs no measurement."""
        if len(order) < 2 or now < self._next_round:
            return []
        self._next_round = now + PING_PAUSE_S
        return [node for node in order[:EDGES_MAX] if self._edges.get(node, _Memory()).measured_until <= now][:PINGED_MAX]

    def measured(self, node: NodeID, seconds: float, now: float) -> None:
        """Record the round-trip time of a ping or of a small read."""
        memory = self._memory(node)
        recent = memory.delays_s if now < memory.measured_until else ()
        memory.delays_s, memory.measured_until = (*recent, seconds)[-DELAYS_MAX:], now + DELAY_VALID_S

    def patience_s(self, node: NodeID) -> float:
        """Seconds to wait for data from the edge before also starting the ordinary read path."""
        memory = self._edges.get(node)
        if memory is None or (not memory.latency_s and memory.hit_share >= HIT_SHARE_MIN):
            return PATIENCE_S_UNKNOWN
        if memory.hit_share < HIT_SHARE_MIN:
            return 0.0
        return min(max(PATIENCE_FACTOR * memory.latency_s, PATIENCE_S_MIN), PATIENCE_S_MAX)

    def answered(self, node: NodeID, seconds: float, *, asked: int, hits: int) -> None:
        """Record an answer with `hits` of `asked` blocks; `asked` is at least 1."""
        memory = self._memory(node)
        memory.latency_s += (_SMOOTHING if memory.latency_s else 1.0) * (seconds - memory.latency_s)
        memory.hit_share += _SMOOTHING * (hits / asked - memory.hit_share)
        memory.pause_s, memory.avoid_until = 0.0, 0.0

    def failed(self, node: NodeID, now: float) -> None:
        """Record a timeout or refusal. The edge's cool-down doubles with each consecutive failure."""
        memory = self._memory(node)
        if memory.avoid_until <= now:
            memory.pause_s = min(max(2 * memory.pause_s, COOL_DOWN_S_MIN), COOL_DOWN_S_MAX)
        memory.avoid_until = now + memory.pause_s

    def lied(self, node: NodeID) -> None:
        """Record that the edge sent wrong bytes."""
        self._memory(node).lied = True

    def is_usable(self, node: NodeID, now: float) -> bool:
        memory = self._edges.get(node)
        return memory is None or (not memory.lied and memory.avoid_until <= now)

    def _memory(self, node: NodeID) -> _Memory:
        memory = self._edges.get(node)
        if memory is None:
            if len(self._edges) >= EDGES_MAX:
                self._edges.pop(next((n for n, m in self._edges.items() if not m.lied), next(iter(self._edges))))
            memory = self._edges[node] = _Memory()
        return memory
