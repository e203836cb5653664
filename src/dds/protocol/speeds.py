"""How fast nodes upload: what one node has measured of others, which are slow, and what several nodes agree on.

Every measurement is a lower bound, because other traffic shared the two links. So a speed is the better of two measurements at
different times, and a transfer that ran beside others can only raise it. Nothing that a node says about itself counts.

Does no I/O (node/repair/speeds.py probes). Source: docs/spec/repair.md, "Speeds".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID
from dds.primitives.units import MIB
from dds.protocol.bottleneck import FAST_BYTES_PER_S

HELD_BYTES_MIN: Final = 32 * MIB  # a node that holds less is rebuilt in seconds, and measures nobody
SAMPLE_BYTES_MIN: Final = MIB // 2  # a shorter transfer measures the round trip
SLOW_FACTOR: Final = 2  # a node is slow if the median node is more than this many times as fast
APART_MS: Final = 30 * 60_000  # closer measurements count as one
FRESH_MS: Final = 86_400_000
PERIOD_MS_MIN: Final = 7 * FRESH_MS  # between probes of one node
PERIOD_MS_PER_NODE: Final = FRESH_MS // 2  # so a node makes two routine probes a day at most
KEPT_MS: Final = 90 * FRESH_MS
REPORTS_MIN: Final = 2  # about one node

Speeds: TypeAlias = Mapping[NodeID, int]  # upload speeds in bytes per second; a node that is not listed is not measured


def slow_nodes(speeds: Speeds) -> frozenset[NodeID]:
    """The nodes that would hold up a rebuild. None that has 50 Mbit/s is slow."""
    usual = min(_low_median(speeds.values()), FAST_BYTES_PER_S) if speeds else 0
    return frozenset(node for node, speed in speeds.items() if speed * SLOW_FACTOR < usual)


def agreed_speeds(reports: Mapping[NodeID, Speeds]) -> dict[NodeID, int]:
    """Combine what each reporter has measured of other nodes. No single reporter can raise a speed."""
    said = defaultdict[NodeID, list[int]](list)
    for reporter, speeds in reports.items():
        for node, speed in speeds.items():
            if node != reporter:
                said[node].append(speed)
    return {node: _low_median(found) for node, found in said.items() if len(found) >= REPORTS_MIN}


def repair_speed(speeds: Speeds, nodes: int) -> int | None:
    """What each of so many nodes uploads for a rebuild on average; None unless most of them are measured.

    Slow nodes are left out of a rebuild, and fast ones get no more of it than the others.
    """
    if 2 * len(speeds) <= nodes:
        return None
    usual, slow = _low_median(speeds.values()), slow_nodes(speeds)
    return sum(min(speed, usual) for node, speed in speeds.items() if node not in slow) // len(speeds) or None


def _low_median(values: Iterable[int]) -> int:
    ordered = sorted(values)
    return ordered[(len(ordered) - 1) // 2]


@dataclass(slots=True)
class SourceLoads:
    """Spreads one repairer's reads so that all holders finish uploading together. Amounts are in shares."""

    own: NodeID
    _repairs: Counter[NodeID] = field(default_factory=Counter)
    _reads: defaultdict[NodeID, float] = field(default_factory=lambda: defaultdict(float))

    def restart(self, repairs: Counter[NodeID]) -> None:
        """`repairs`: how many segments each holder has to repair now. It uploads a share for each."""
        self._repairs = repairs
        self._reads.clear()

    def finish_times(self, nodes: Iterable[NodeID], speeds: Speeds, step: float) -> dict[NodeID, float]:
        """When each node would be done after another read of `step` shares, in arbitrary units. `speeds` is not empty."""
        usual = _low_median(speeds.values())
        # The other repairers decide alike, so each read stands for theirs too. Each rounds differently, or all would err alike.
        weight = max(1, self._repairs.total()) / max(1, self._repairs[self.own])
        reads = {node: self._reads[node] + step * sha256(self.own + node)[0] / 256 for node in nodes}
        return {node: (self._repairs[node] + weight * read) / speeds.get(node, usual) for node, read in reads.items()}

    def count(self, nodes: Iterable[NodeID], step: float) -> None:
        for node in nodes:
            self._reads[node] += step


class Sample(NamedTuple):
    at_ms: int
    bytes_per_s: int


@dataclass(slots=True)
class SpeedMeter:
    """One node's own measurements: the last two of each other node, the latest last."""

    samples: dict[NodeID, list[Sample]] = field(default_factory=dict)

    def speeds(self) -> dict[NodeID, int]:
        return {node: _best(samples) for node, samples in self.samples.items() if len(samples) > 1}

    def probed(self, node: NodeID, size_bytes: int, seconds: float, now_ms: int) -> None:
        """Record a download that had this node's link to itself."""
        if size_bytes < SAMPLE_BYTES_MIN or seconds <= 0:
            return
        new = Sample(now_ms, max(1, int(size_bytes / seconds)))
        samples = self.samples.get(node, [])
        if samples and abs(now_ms - samples[-1].at_ms) < APART_MS:
            samples[-1] = Sample(samples[-1].at_ms, _best([samples[-1], new]))
        else:
            self.samples[node] = [*samples[-1:], new]

    def carried(self, node: NodeID, size_bytes: int, seconds: float, now_ms: int) -> None:
        """Record any other download. It counts only if it beats the probes."""
        if (samples := self.samples.get(node)) and size_bytes > _best(samples) * seconds:
            self.probed(node, size_bytes, seconds, now_ms)

    def due(self, nodes: Sequence[NodeID], now_ms: int, *, is_rebuild_near: bool = False) -> list[NodeID]:
        """Those of `nodes` to probe now, the longest unmeasured first."""
        slow = slow_nodes(self.speeds())
        period_ms = FRESH_MS if is_rebuild_near else max(PERIOD_MS_MIN, len(nodes) * PERIOD_MS_PER_NODE)

        def age_ms(node: NodeID) -> int:
            return abs(now_ms - self.samples[node][-1].at_ms) if node in self.samples else KEPT_MS

        def wait_ms(node: NodeID) -> int:
            samples = self.samples.get(node, [])
            if len(samples) <= 1 or samples[-1].bytes_per_s * SLOW_FACTOR < samples[0].bytes_per_s:
                return APART_MS
            return FRESH_MS if node in slow else period_ms

        return sorted((node for node in nodes if age_ms(node) >= wait_ms(node)), key=age_ms, reverse=True)

    def keep(self, nodes: Collection[NodeID], now_ms: int) -> None:
        """Forget all other nodes, and those that could not be measured for long."""
        self.samples = {
            node: samples for node, samples in self.samples.items() if node in nodes and now_ms - samples[-1].at_ms < KEPT_MS
        }


def _best(samples: Iterable[Sample]) -> int:
    return max(each.bytes_per_s for each in samples)
