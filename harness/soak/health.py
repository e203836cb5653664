"""The health of a soak's segments: their holders, how many more may fail, and how long repairs take.

It is computed from the ledger's assignments and the injected faults, without querying nodes. Times are seconds since 1970.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from dds.protocol.repair.policy import Policy, Urgency, urgency
from dds.storage.node_state.repair_state import Outcome
from harness.soak.record import Record


@dataclass(frozen=True, slots=True)
class SegmentHolders:
    """A segment. `holders` has node names by index, and None for an index without a paid holder."""

    k: int  # fragments that rebuild it
    holders: tuple[str | None, ...]

    def left(self, gone: Collection[str]) -> int:
        """Count the fragments that remain without these nodes."""
        return sum(name is not None and name not in gone for name in self.holders)


@dataclass(slots=True)
class _Degraded:
    """A degraded segment."""

    since_s: float
    is_detected: bool = False


@dataclass(slots=True)
class Health:
    """Call `heard` with the nodes' repair records and then `see`, repeatedly."""

    record: Record
    policy: Policy = field(default_factory=lambda: Policy(after_losses=1))  # the nodes' repair policy
    segments: Mapping[bytes, SegmentHolders] = field(default_factory=dict)
    _hurt: dict[bytes, _Degraded] = field(default_factory=dict)
    _seen: set[tuple[str, int, bytes]] = field(default_factory=set)

    def see(self, segments: Mapping[bytes, SegmentHolders], at_fault: Mapping[str, float], now_s: float) -> None:
        """`at_fault` maps the nodes that do not serve all their data to when that began."""
        self.segments = segments
        for segment, held in segments.items():
            lost = [at_fault[name] for name in held.holders if name is not None and name in at_fault]
            if lost or None in held.holders:
                self._hurt.setdefault(segment, _Degraded(min(lost, default=now_s)))
            else:
                self._hurt.pop(segment, None)
        for segment in self._hurt.keys() - segments.keys():
            del self._hurt[segment]

    def heard(self, node: str, outcome: Outcome) -> None:
        """Record a repair that a node reported. Duplicates are ignored."""
        key = (node, outcome.at_ms, outcome.segment_id)
        if key in self._seen:
            return
        self._seen.add(key)
        record, hurt = self.record, self._hurt.get(outcome.segment_id)
        record.made += outcome.made
        record.repair_read_bytes += outcome.read_bytes
        record.repair_written_bytes += outcome.written_bytes
        if hurt is not None and not hurt.is_detected:
            hurt.is_detected = True
            record.detected.append(max(0.0, (outcome.at_ms - outcome.took_ms) / 1000 - hurt.since_s))
        if outcome.made and not outcome.problem:
            record.repairs += 1
            if hurt is not None:
                record.repaired.append(max(0.0, outcome.at_ms / 1000 - hurt.since_s))

    def needs_repair(self, k: int, width: int, there: int) -> bool:
        found = urgency(k, width - k, there)
        return found == Urgency.HOPELESS or self.policy.is_due(found, width - there, silent_ppm=0)

    def lacking(self) -> dict[bytes, str]:
        """Describe the segments that have too few holders on the ledger."""
        return {
            segment: f"{held.left(())} of {len(held.holders)} holders"
            for segment, held in self.segments.items()
            if self.needs_repair(held.k, len(held.holders), held.left(()))
        }

    def shares_of(self, node: str) -> int:
        return sum(node in held.holders for held in self.segments.values())

    def not_handed_over(self) -> list[str]:
        """Describe the shares that exiting nodes still hold."""
        return [
            f"{node} is leaving and still holds {count} shares"
            for node in self.record.leaving
            if (count := self.shares_of(node))
        ]

    def may_lose(self, node: str, at_fault: Collection[str]) -> bool:
        """Return whether every segment would stay readable if this node failed too."""
        gone = {*at_fault, node}
        return all(held.left(gone) >= held.k for held in self.segments.values() if node in held.holders)
