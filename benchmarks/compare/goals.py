"""What DDS aims at, held against a run. A goal whose figures the run lacks is neither met nor missed."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from benchmarks.compare import work
from benchmarks.compare.results import TITLES, Run

# The goal, then the stretch goal.
OF_RIVAL: Final[dict[str, dict[str, tuple[float, float | None]]]] = {
    "put": {"tahoe": (1 / 3, 1 / 6)},
    "get": {"tahoe": (1 / 6, 1 / 12), "kubo": (1.0, None)},
}
TIMES_SHA256: Final = {"put": (6.0, 3.0), "get": (3.0, 2.0)}
POSTS_PER_S: Final = {"put": (25.0, 100.0), "get": (200.0, 400.0)}
WALL_S: Final = {"put 2KiB": 0.4, "get 2KiB": 0.2, work.FIRST_BYTE: 0.05}
IDLE_CORES: Final = {work.IDLE: 0.2, work.IDLE_HOUR: 0.05}


@dataclass(frozen=True, slots=True)
class Goal:
    name: str
    value: float | None
    bar: float
    stretch: float | None = None
    at_least: bool = False

    def ratio(self, limit: float) -> float:
        """Above 1: by this factor the limit is missed."""
        assert self.value is not None
        return limit / self.value if self.at_least else self.value / limit

    @property
    def verdict(self) -> str:
        if self.value is None:
            return "not measured"
        if self.ratio(self.bar) > 1:
            return "missed"
        return "met, stretch too" if self.stretch and self.ratio(self.stretch) <= 1 else "met"


def goals(run: Run) -> Iterator[Goal]:
    for size in ("100MB", "1GB"):
        for verb in ("put", "get"):
            name = f"{verb} {size}"
            ours = run.of(name, "dds")
            for rival, limits in OF_RIVAL[verb].items():
                theirs = run.of(name, rival)
                share = ours.all_cpu_s / theirs.all_cpu_s if ours and theirs else None
                yield Goal(f"{name}: CPU / {TITLES[rival]}", share, *limits)
            yield Goal(f"{name}: CPU / SHA-256", run.times_sha256(ours) if ours else None, *TIMES_SHA256[verb])
    for name, bar in WALL_S.items():
        ours = run.of(name, "dds")
        yield Goal(f"{name}: seconds", ours.wall_s if ours else None, bar)
    for verb, rates in POSTS_PER_S.items():
        for at_once in (1, work.AT_ONCE):
            name = work.in_session(verb, at_once)
            ours = run.of(name, "dds")
            yield Goal(f"{name}: a second", 1 / ours.wall_s if ours else None, *rates, at_least=True)
    for name, bar in IDLE_CORES.items():
        ours = run.of(name, "dds")
        yield Goal(f"{name}: cores", ours.cores if ours and ours.payload_bytes >= work.SIZES_BYTES["1GB"] else None, bar)
