"""A run as SVG: one panel of bars per workload. Each has its own scale from zero, since they differ a thousandfold."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from html import escape
from math import ceil
from typing import Final

from benchmarks.compare import work
from benchmarks.compare.results import TITLES, Figures, Run
from benchmarks.compare.tables import by_command, number, short_problem

COLOURS: Final = {
    "dds": "#0072b2",
    "dds-40": "#56b4e9",
    "minio": "#d55e00",
    "minio-tls": "#cc79a7",
    "tahoe": "#e69f00",
    "kubo": "#999999",
}
COLUMNS: Final = 2
MARGIN_PX, HEAD_PX = 16, 60
PANEL_WIDTH_PX, PANEL_HEIGHT_PX = 420, 142
LABEL_PX, BAR_PX, ROW_PX = 104, 250, 18


@dataclass(frozen=True, slots=True)
class Plot:
    file: str
    title: str
    svg: str


def plots(run: Run) -> Iterator[Plot]:
    posts = [work.in_session(verb, at_once) for at_once in (1, work.AT_ONCE) for verb in ("put", "get")]
    wanted: list[tuple[str, str, list[str], Callable[[Figures], float]]] = [
        ("cpu.svg", "CPU seconds of all processes (less is better)", by_command(run), lambda one: one.all_cpu_s),
        ("wall.svg", "Seconds until the command ends (less is better)", by_command(run), lambda one: one.wall_s),
        ("session.svg", "Posts of 2 KiB a second (more is better)", posts, lambda one: 1 / one.wall_s),
    ]
    for file, title, names, value in wanted:
        if panels := ["".join(_panel(name, run.figures[name], value)) for name in names if name in run.figures]:
            yield Plot(file, title, "\n".join(_sheet(title, panels)) + "\n")


def _sheet(title: str, panels: list[str]) -> Iterator[str]:
    width, height = MARGIN_PX + COLUMNS * PANEL_WIDTH_PX, HEAD_PX + ceil(len(panels) / COLUMNS) * PANEL_HEIGHT_PX
    yield (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" '
        'font-family="sans-serif" font-size="12">'
    )
    yield f'<rect width="{width}" height="{height}" fill="white"/>'
    yield f'<text x="{MARGIN_PX}" y="{HEAD_PX // 2}" font-size="16">{escape(title)}; each panel has its own scale</text>'
    for at, panel in enumerate(panels):
        row, column = divmod(at, COLUMNS)
        yield f'<g transform="translate({MARGIN_PX + column * PANEL_WIDTH_PX} {HEAD_PX + row * PANEL_HEIGHT_PX})">{panel}</g>'
    yield "</svg>"


def _panel(name: str, found: dict[str, Figures], value: Callable[[Figures], float]) -> Iterator[str]:
    yield f'<text font-weight="bold">{escape(name)}</text>'
    values = {system: value(one) for system, one in found.items() if not one.problem}
    for row, (system, one) in enumerate(found.items(), 1):
        y = row * ROW_PX
        length = BAR_PX * values[system] / max(values.values()) if values.get(system) else 0
        yield f'<text y="{y}">{TITLES[system]}</text>'
        yield f'<rect x="{LABEL_PX}" y="{y - 11}" width="{length:.1f}" height="14" fill="{COLOURS[system]}"/>'
        yield f'<text x="{LABEL_PX + length + 5:.1f}" y="{y}">{escape(short_problem(one) or number(values[system]))}</text>'
