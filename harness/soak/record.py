"""A soak's statistics, shown as progress, as a final summary, and as JSON.

work.py, health.py and run.py decide what counts as a problem.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.apps.cli.common.ledger_text import table
from dds.primitives.units import human_bytes

PROBLEMS_SHOWN_MAX: Final = 20


@dataclass(slots=True)
class Record:
    """Times in seconds."""

    seed: int
    faults: Counter[str] = field(default_factory=Counter)
    left_out: int = 0  # faults skipped because some segment could lose no more
    puts: list[float] = field(default_factory=list)
    put_bytes: int = 0
    refused: Counter[str] = field(default_factory=Counter)  # puts, renewals and removals that failed and said so
    reads: list[float] = field(default_factory=list)
    read_bytes: int = 0
    writes: Counter[str] = field(default_factory=Counter)  # acknowledged, to the bucket, the site and the log of posts
    joined: int = 0  # nodes
    upgraded: int = 0  # objects upgraded after the growth
    renewed: int = 0
    removed: int = 0
    leaving: dict[str, int] = field(default_factory=dict)  # by node, its shares when it was told to leave
    repairs: int = 0  # segments repaired
    made: int = 0  # fragments rebuilt
    repair_read_bytes: int = 0
    repair_written_bytes: int = 0
    detected: list[float] = field(default_factory=list)  # from a loss until a node began to repair
    repaired: list[float] = field(default_factory=list)  # from a loss until the segment's repair was done
    healthy_after: float | None = None  # from the end of the faults
    problems: list[str] = field(default_factory=list)

    def document(self) -> dict[str, object]:
        """What `--json` prints."""
        return {
            "seed": self.seed,
            "faults": dict(self.faults),
            "left_out": self.left_out,
            "puts": {"count": len(self.puts), "bytes": self.put_bytes, **_times(self.puts)},
            "reads": {"count": len(self.reads), "bytes": self.read_bytes, **_times(self.reads)},
            "writes": dict(self.writes),
            "growth": {"nodes": self.joined, "upgraded": self.upgraded},
            "renewals": self.renewed,
            "removals": self.removed,
            "leaving": self.leaving,
            "refused": dict(self.refused),
            "repairs": {
                "count": self.repairs,
                "fragments": self.made,
                "read_bytes": self.repair_read_bytes,
                "written_bytes": self.repair_written_bytes,
                "detect": _times(self.detected),
                "repair": _times(self.repaired),
            },
            "healthy_after_s": None if self.healthy_after is None else round(self.healthy_after, 1),
            "problems": self.problems,
        }

    def text(self) -> str:
        """Format the summary for people."""
        faults = ", ".join(f"{count} {kind}" for kind, count in sorted(self.faults.items())) or "none"
        rows = [
            ("reads, byte for byte", len(self.reads), human_bytes(self.read_bytes), *_shown(self.reads)),
            ("puts", len(self.puts), human_bytes(self.put_bytes), *_shown(self.puts)),
            ("repairs: time to start", len(self.detected), "", *_shown(self.detected)),
            ("repairs: time to healthy", len(self.repaired), human_bytes(self.repair_written_bytes), *_shown(self.repaired)),
        ]
        lines = [
            f"faults (seed {self.seed}): {faults}; {self.left_out} skipped to stay within a segment's loss tolerance",
            table(("", "count", "bytes", "p50 s", "p99 s"), rows, right=(1, 2, 3, 4)),
            f"{self.repairs} repairs made {self.made} fragments; {self.renewed} renewals, {self.removed} removals",
            f"{self.joined} nodes joined, and {self.upgraded} contents were upgraded",
            "acknowledged writes: " + (", ".join(f"{what} {count}" for what, count in sorted(self.writes.items())) or "none"),
            *(f"{node} was told to leave, with {count} shares" for node, count in self.leaving.items()),
            *([f"all healthy {self.healthy_after:.0f} s after the last fault"] if self.healthy_after is not None else []),
            *(f"refused {count} times: {why}" for why, count in self.refused.most_common()),
            *(f"PROBLEM: {problem}" for problem in self.problems[:PROBLEMS_SHOWN_MAX]),
        ]
        if len(self.problems) > PROBLEMS_SHOWN_MAX:
            lines.append(f"and {len(self.problems) - PROBLEMS_SHOWN_MAX} more problems: --json lists them all")
        if not self.problems:
            lines.append("no data was lost or corrupted")
        return "\n".join(lines)


def quantile(values: Sequence[float], part: float) -> float | None:
    """Return the smallest value that the given fraction of the values does not exceed."""
    ordered = sorted(values)
    return ordered[max(0, -(-len(ordered) * round(part * 100) // 100) - 1)] if ordered else None


def _times(values: Sequence[float]) -> Mapping[str, float | None]:
    found = {name: quantile(values, part) for name, part in (("p50_s", 0.5), ("p99_s", 0.99))}
    return {name: None if value is None else round(value, 3) for name, value in found.items()}


def _shown(values: Sequence[float]) -> tuple[str, str]:
    p50, p99 = quantile(values, 0.5), quantile(values, 0.99)
    return ("", "") if p50 is None or p99 is None else (f"{p50:.1f}", f"{p99:.1f}")
