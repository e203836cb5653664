"""`python -m harness.decade` (`make decade`): does funded content survive ten unattended years under default parameters?

Exits with status 1 if a funded segment is lost, close to that or unfindable, or an honest operator gains nothing.
Source: docs/decade.md.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from math import inf
from pathlib import Path
from statistics import median_low
from typing import Final

from dds.apps.cli.common import exits
from dds.ledger.params import EPOCHS_PER_YEAR
from dds.placement.sizing import NODES_MIN
from dds.primitives.amounts import parse_rate
from dds.primitives.errors import InputError
from dds.primitives.money import TOKEN
from dds.runtime.signals import end_like_ctrl_c
from harness.sim.decade.decade import Report, play
from harness.sim.decade.health import Sample
from harness.sim.decade.plot import plot
from harness.sim.decade.scenario import DISK_SPREAD, NODES_PER_OPERATOR, Scenario

YEARS_MIN: Final = 0.1  # shorter runs leave no time to recover between the events
YEARS_MAX: Final = 100.0
NODES_MAX: Final = 1000
PROGRESS_S: Final = 10.0


def summary(report: Report) -> str:
    scenario, prices = report.scenario, [sample.price for sample in report.samples]
    gains = ", ".join(f"{name} {pick(report.gains) / TOKEN:.4f}" for name, pick in _PICKS)
    fined = [fine for fine in report.fines if fine] or [0]
    rows = {
        "network": f"{scenario.nodes} nodes of {scenario.operators} operators, {report.epoch:,} epochs",
        "disks": _disks(report),
        "happened": _counted(report.counts),
        "refused": _counted(report.refusals) or "nothing",
        "price": f"{min(prices):,} to {max(prices):,}",
        "no quorum": f"{report.unjudged_epochs:,} epochs",
        "fewest shares": ", ".join(f"{shape}: {count}" for shape, count in sorted(report.fewest.items(), reverse=True)),
        "worst segment": f"{min((n - shape.k for shape, n in report.fewest.items()), default=0)} shares above its limit",
        "repair": f"waited at most {report.due_epochs_max} epochs",
        "unfindable": f"at most {report.unfindable_epochs_max} epochs",
        "gains": f"{gains} token",
        "of their rent": _shares_of_rent(report.money),
        "witness fines": f"{min(fined) / TOKEN:.4f} to {max(fined) / TOKEN:.4f} token",
    }
    who = "every operator" if min(report.gains) > 0 else "most operators"
    verdict = f"nothing funded was lost or unfindable, and {who} gained"
    if report.broken:
        verdict = f"FAILED in year {report.epoch / EPOCHS_PER_YEAR:.2f}: {report.broken}"
    return "\n".join([*(f"{name:<14} {value}" for name, value in rows.items()), f"seed {report.seed}: {verdict}"])


_PICKS: Final[Sequence[tuple[str, Callable[[Sequence[int]], int]]]] = (("least", min), ("median", median_low), ("most", max))


def _disks(report: Report) -> str:
    sizes = f"{min(report.disk_bytes) / 1e9:,.0f} to {max(report.disk_bytes) / 1e9:,.0f} GB"
    used = report.used_parts or (0.0,)
    return f"{sizes}; of the usable space, {median_low(used):.0%} was used in the median and {max(used):.0%} at most"


def _shares_of_rent(money: Counter[str]) -> str:
    rent = max(1, money["pay"])
    parts = {
        "capacity rewards": money["subsidy"],
        "missed while offline": money["withheld"],
        "collateral lost": money["slash"] - money["slash-returned"],
        "repair pay": money["repair-pay"],
        "witness pay": money["witness-pay"],
    }
    return ", ".join(f"{name} {100 * amount / rent:.2f} %" for name, amount in parts.items())


def _counted(counts: Counter[str]) -> str:
    return ", ".join(f"{count:,} {name}" for name, count in sorted(counts.items()) if count)


def _progress() -> Callable[[Sample], None]:
    told_s = time.monotonic()

    def tell(sample: Sample) -> None:
        nonlocal told_s
        if time.monotonic() - told_s >= PROGRESS_S:
            told_s, year = time.monotonic(), sample.epoch / EPOCHS_PER_YEAR
            print(f"year {year:.2f}: price {sample.price:,}, at least {sample.spare_min} spare shares", file=sys.stderr)

    return tell


def _proportions(text: str) -> tuple[float, ...]:
    with suppress(ValueError):
        sizes = tuple(map(float, text.split(",")))
        if all(0 < each < inf for each in sizes) and max(sizes) <= DISK_SPREAD * min(sizes):
            return sizes
    raise argparse.ArgumentTypeError(f"give sizes such as 16,8,4,2,2,2,2, the largest at most {DISK_SPREAD} times the smallest")


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="harness.decade", allow_abbrev=False, description="Simulate unattended years.")
    parser.add_argument(
        "--years", type=float, default=10.0, help="years to simulate; a short run still includes every event [10]"
    )
    parser.add_argument("--seed", type=int, default=1, help="the same seed gives the same run [1]")
    parser.add_argument("--plot", type=Path, metavar="FILE", help="write a plot of health and balances to this SVG file")
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--nodes", type=int, default=Scenario().nodes, help="the size of the network [%(default)s]")
    size.add_argument(
        "--disks", type=_proportions, default=(), metavar="A,B,...", help="a node for each of these relative sizes [random]"
    )
    parser.add_argument("--operators", type=int, help="how many share the nodes [one for every four nodes]")
    parser.add_argument(
        "--link", default="0", metavar="RATE", help="each node's uplink, such as 20Mbit; repairs then take time"
    )
    arguments = parser.parse_args(argv)
    arguments.nodes = len(arguments.disks) or arguments.nodes
    operators = -(-arguments.nodes // NODES_PER_OPERATOR) if arguments.operators is None else arguments.operators
    if not NODES_MIN <= arguments.nodes <= NODES_MAX or not 1 <= operators <= arguments.nodes:
        parser.error(f"--nodes must be {NODES_MIN} to {NODES_MAX}, and each operator needs one")
    try:
        link = parse_rate(arguments.link)
    except InputError as error:
        parser.error(f"--link: {error.message}")
    if not YEARS_MIN <= arguments.years <= YEARS_MAX:
        parser.error(f"--years must be {YEARS_MIN:g} to {YEARS_MAX:g}")
    if not 0 <= arguments.seed < 1 << 63:
        parser.error("--seed must be 0 to 2^63 - 1")
    if arguments.plot is not None and (arguments.plot.is_dir() or not arguments.plot.parent.is_dir()):
        parser.error(f"--plot: not a file in an existing directory: {arguments.plot}")
    scenario = Scenario(arguments.years, operators, node_count=arguments.nodes, link_bytes_per_s=link)
    scenario = replace(scenario, disks=arguments.disks)
    end_like_ctrl_c()
    try:
        report = play(arguments.seed, scenario, _progress())
    except KeyboardInterrupt:
        return exits.INTERRUPTED
    print(summary(report))
    if arguments.plot is not None:
        try:
            arguments.plot.write_text(plot(report))
        except OSError as error:
            print(f"cannot write {arguments.plot}: {error.strerror}", file=sys.stderr)
            return exits.FAILED
    return exits.FAILED if report.broken else exits.OK


if __name__ == "__main__":
    sys.exit(main())
