"""A decade's health and money as one SVG: four panels over a common time axis."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from dds.ledger.params import EPOCHS_PER_YEAR, Params
from dds.primitives.money import TOKEN
from harness.sim.decade.decade import Report
from harness.sim.decade.scenario import EVENTS

WIDTH, LEFT, RIGHT, TOP, BOTTOM = 880, 56, 150, 34, 44  # pixels
PANEL, GAP = 112, 42
BLUE, ORANGE, RED, GREY, GRID, INK = "#1f6fb2", "#c9600a", "#c0262d", "#6b7280", "#e5e7eb", "#1f2937"
LABEL_GAP: Final = 14  # between two labels at the ends of lines


class Line(NamedTuple):
    label: str
    color: str
    values: Sequence[float]


class Panel(NamedTuple):
    title: str
    ticks: Sequence[tuple[float, str]]  # ascending; the first and the last bound the panel
    lines: Sequence[Line]


def plot(report: Report) -> str:
    panels, scenario = _panels(report), report.scenario
    bottom = TOP + len(panels) * (PANEL + GAP)

    def x_of(epoch: float) -> float:
        return LEFT + (WIDTH - LEFT - RIGHT) * epoch / scenario.epochs

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {bottom + BOTTOM}" width="{WIDTH}" '
        f'font-family="sans-serif" font-size="12" role="img"><title>Health and money over {scenario.years:g} years</title>',
        f'<rect width="{WIDTH}" height="{bottom + BOTTOM}" fill="white"/>',
    ]
    marks = [x_of(scenario.epoch_of(event)) for event in EVENTS]
    parts += [_text(x, TOP - 10, event, GREY, "middle") for x, event in zip(marks, EVENTS, strict=True)]
    xs = [x_of(sample.epoch) for sample in report.samples]
    for number, panel in enumerate(panels):
        parts += _draw(panel, TOP + GAP + number * (PANEL + GAP), xs, marks)
    parts += [f'<path d="M{x:.0f} {TOP - 5}v12" stroke="{GREY}"/>' for x in marks]
    years = [tick for tick in _ticks(0, scenario.years, 10) if tick[0] <= scenario.years]
    parts += [_text(x_of(year * EPOCHS_PER_YEAR), bottom + 18, label, GREY, "middle") for year, label in years]
    return "\n".join([*parts, _text(x_of(scenario.epochs / 2), bottom + 35, "years", GREY, "middle"), "</svg>\n"])


def _panels(report: Report) -> list[Panel]:
    samples, start = report.samples, Params().price_start
    shares = [
        Line("mean", BLUE, [each.spare_mean for each in samples]),
        Line("worst segment", ORANGE, [each.spare_min for each in samples]),
        Line("needed to read", RED, [0] * len(samples)),
    ]
    prices = [math.log2(max(1, each.price) / start) for each in samples]
    levels = range(min(-2, round(min(prices))), max(2, round(max(prices))) + 1)
    gains = [
        Line("median operator", BLUE, [each.gain_median / TOKEN for each in samples]),
        Line("poorest operator", ORANGE, [each.gain_min / TOKEN for each in samples]),
    ]
    funds = [
        Line("endowment", BLUE, [100 * each.endowment / max(1, samples[0].endowment) for each in samples]),
        Line("owners' accounts", ORANGE, [100 * each.budgeted / max(1, samples[0].budgeted) for each in samples]),
    ]
    return [
        Panel("Spare shares of funded segments", _ticks(min(0, *shares[1].values), max(shares[0].values), 4), shares),
        Panel(
            "Price, as a multiple of the first", [(n, f"{2.0**n:g}") for n in levels], [Line("clearing price", BLUE, prices)]
        ),
        Panel("Pay less forfeited collateral, in tokens", _ticks(min(0, *gains[1].values), max(gains[0].values), 4), gains),
        Panel("Funds left, in percent", _ticks(0, 100, 4), funds),
    ]


def _ticks(low: float, high: float, count_max: int) -> list[tuple[float, str]]:
    """Round values that enclose `low` and `high`."""
    least = (high - low) / count_max or 1.0
    power = 10.0 ** math.floor(math.log10(least))
    step = next(power * factor for factor in (1, 2, 2.5, 5, 10) if power * factor >= least)
    first = math.floor(low / step)
    return [(n * step, f"{n * step:g}") for n in range(first, max(first + 1, math.ceil(high / step)) + 1)]


def _draw(panel: Panel, top: int, xs: Sequence[float], marks: Sequence[float]) -> Iterator[str]:
    low, high = panel.ticks[0][0], panel.ticks[-1][0]

    def y_of(value: float) -> float:
        return top + PANEL * (high - value) / (high - low)

    yield f'<text x="{LEFT}" y="{top - 12}" fill="{INK}" font-weight="bold">{panel.title}</text>'
    for value, label in panel.ticks:
        yield f'<path d="M{LEFT} {y_of(value):.1f}H{WIDTH - RIGHT}" stroke="{GRID}"/>'
        yield _text(LEFT - 8, y_of(value) + 4, label, GREY, "end")
    yield from (f'<path d="M{x:.0f} {top}v{PANEL}" stroke="{GREY}" stroke-dasharray="2 3"/>' for x in marks)
    for line in reversed(panel.lines):
        yield _polyline(xs, line, y_of)
    y = -math.inf
    for line in sorted(panel.lines, key=lambda each: -each.values[-1]):
        y = max(y + LABEL_GAP, y_of(line.values[-1]) + 4)
        yield _text(WIDTH - RIGHT + 8, y, line.label, line.color, "start")


def _polyline(xs: Sequence[float], line: Line, y_of: Callable[[float], float]) -> str:
    points = " ".join(f"{x:.1f},{y_of(value):.1f}" for x, value in zip(xs, line.values, strict=True))
    return f'<polyline points="{points}" fill="none" stroke="{line.color}" stroke-width="1.2" stroke-linejoin="round"/>'


def _text(x: float, y: float, text: str, color: str, anchor: str) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" fill="{color}" text-anchor="{anchor}">{text}</text>'
