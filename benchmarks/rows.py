"""One line of a benchmark: a measured value, its baseline from the same run, and the target."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Row:
    """`ratio` is value / baseline (or the other way round, as `name` says), so that results compare across machines."""

    name: str
    value: float
    unit: str
    baseline: float | None = None
    ratio: float | None = None
    target: float | None = None


def print_head() -> None:
    print(f"{'measured':58} {'value':>10}       {'baseline':>10} {'ratio':>7} {'target':>7}")


def print_rows(rows: Iterable[Row]) -> None:
    """Print each row as soon as it is measured."""
    for row in rows:
        cells = [f"{cell:.3g}" if cell is not None else "" for cell in (row.baseline, row.ratio, row.target)]
        print(f"{row.name:58} {row.value:10.3f} {row.unit:5} {cells[0]:>10} {cells[1]:>7} {cells[2]:>7}", flush=True)
