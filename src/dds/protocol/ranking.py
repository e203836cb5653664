"""A reader's ranking of nodes by speed and reliability: which to ask first, when to hedge, and which to avoid for a while.

Hung nodes are worse than dead ones. The first request that exceeds the hedge delay puts its node on a cool-down, so the next
stripes avoid it from the start. The ranking only guides choices; it never makes data trusted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from dds.primitives.ids import NodeID

HEDGE_S_MIN: Final = 0.15
HEDGE_S_MAX: Final = 4.0
HEDGE_S_UNKNOWN: Final = 1.0  # before anything was measured
HEDGE_FACTOR: Final = 2.5  # times the recent 95th percentile
HEDGE_FACTOR_MIN: Final = 3.0  # times the recent median may exceed HEDGE_S_MAX: the reader's own link is slow
RECENT_MAX: Final = 128
COOL_DOWN_S_MIN: Final = 5.0
COOL_DOWN_S_MAX: Final = 120.0
COOL_DOWN_WAITS: Final = 10  # times the wait wasted on a node, so that retrying it costs at most a tenth of the time
NODES_MAX: Final = 4096
FAR_S: Final = 0.05  # the assumed latency of an untried node in another region
SUCCESS_MIN: Final = 0.05  # a node that never answers counts as one that answers one request in twenty
_SMOOTHING: Final = 0.2


@dataclass(slots=True)
class _Memory:
    latency_s: float = 0.0
    success: float = 1.0  # moving average of the share of requests answered in time
    pause_s: float = 0.0  # the current cool-down
    avoid_until: float = 0.0
    lied: bool = False


class NodeRanking:
    """Bounded statistics of nodes; the clock (seconds, monotonic) is passed in.

    `is_near` says which nodes are in the reader's region; by default all are.
    """

    def __init__(self, is_near: Callable[[NodeID], bool] = lambda node: True) -> None:
        self._is_near = is_near
        self._nodes: dict[NodeID, _Memory] = {}
        self._recent: deque[float] = deque(maxlen=RECENT_MAX)
        self._hedge_s = HEDGE_S_UNKNOWN

    def succeeded(self, node: NodeID, seconds: float) -> None:
        memory = self._memory(node)
        memory.latency_s += (_SMOOTHING if memory.latency_s else 1.0) * (seconds - memory.latency_s)
        memory.success += _SMOOTHING * (1.0 - memory.success)
        memory.pause_s, memory.avoid_until = 0.0, 0.0
        self._recent.append(seconds)
        if len(self._recent) >= 8:
            in_order = sorted(self._recent)
            median, p95 = in_order[len(in_order) // 2], in_order[len(in_order) * 95 // 100]
            self._hedge_s = min(max(HEDGE_FACTOR * p95, HEDGE_S_MIN), max(HEDGE_FACTOR_MIN * median, HEDGE_S_MAX))

    def struck(self, node: NodeID, now: float, waited_s: float = 0.0) -> None:
        """Record a failure or a hedged request. The node's cool-down doubles with each consecutive one.

        Requests that were in flight when the cool-down began belong to the same fault, and do not double it again. It lasts
        much longer than `waited_s`; otherwise each hung node would be retried while the reader waits for the next.
        """
        memory = self._memory(node)
        memory.success -= _SMOOTHING * memory.success
        if memory.avoid_until <= now:
            memory.pause_s = min(max(2 * memory.pause_s, COOL_DOWN_S_MIN), COOL_DOWN_S_MAX)
        memory.pause_s = max(memory.pause_s, min(COOL_DOWN_WAITS * waited_s, COOL_DOWN_S_MAX))
        memory.avoid_until = now + memory.pause_s

    def forgive(self) -> None:
        """Forget failures after an outage of the reader's own link, but not wrong bytes."""
        for memory in self._nodes.values():
            memory.success, memory.pause_s, memory.avoid_until = 1.0, 0.0, 0.0

    def lied(self, node: NodeID) -> None:
        """Record that the node sent wrong bytes. It is then asked only as a last resort."""
        self._memory(node).lied = True

    def avoided(self, node: NodeID, now: float) -> bool:
        memory = self._nodes.get(node)
        return memory is not None and (memory.lied or memory.avoid_until > now)

    def is_liar(self, node: NodeID) -> bool:
        memory = self._nodes.get(node)
        return memory is not None and memory.lied

    def expected_s(self, node: NodeID) -> float:
        """The expected seconds until a request is answered, higher for a node that often fails.

        An untried node costs 0 in the reader's region, so that new nodes get tried, and FAR_S elsewhere.
        """
        memory = self._nodes.get(node)
        if memory is None:
            return 0.0 if self._is_near(node) else FAR_S
        return (memory.latency_s or HEDGE_S_MIN) / max(memory.success, SUCCESS_MIN)

    def hedge_s(self) -> float:
        """How long to wait for a holder before asking others too, in seconds."""
        return self._hedge_s

    def _memory(self, node: NodeID) -> _Memory:
        memory = self._nodes.get(node)
        if memory is None:
            if len(self._nodes) >= NODES_MAX:
                self._nodes.pop(next((n for n, m in self._nodes.items() if not m.lied), next(iter(self._nodes))))
            memory = self._nodes[node] = _Memory()
        return memory
