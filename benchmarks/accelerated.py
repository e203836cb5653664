"""Compares the durability model with the real ledger rules and repair policy, on nodes that die within weeks.

    python -m benchmarks.accelerated [RUNS]

Each run ends with its first loss, or after YEARS. Exits with status 1 if the rules lose more often than the model says.
"""

from __future__ import annotations

import sys
from typing import Final

from dds.ledger.params import EPOCHS_PER_YEAR
from dds.protocol.deaths import LINK_BYTES_PER_S, losses_per_year
from harness.sim.decade.decade import play
from harness.sim.decade.scenario import DAY_EPOCHS, Scenario

LIFE_DAYS: Final = {7: 20, 10: 25, 20: 25}  # by the number of nodes
YEARS: Final = 0.25
SEGMENTS: Final = 8
OTHER_SEGMENTS: Final = 7  # a scenario's rooms and indexes
RUNS: Final = 8


def compare(nodes: int, runs: int) -> tuple[int, float]:
    """The losses that happened, and those that the model expects in the same time."""
    life = LIFE_DAYS[nodes] * DAY_EPOCHS
    scenario = Scenario(
        YEARS, nodes, SEGMENTS, node_count=nodes, link_bytes_per_s=LINK_BYTES_PER_S, life_epochs=life, is_as_modelled=True
    )
    reports = [play(seed, scenario) for seed in range(runs)]
    rate = losses_per_year({scenario.geometry: SEGMENTS + OTHER_SEGMENTS}, scenario.conditions)
    return sum(each.epoch < scenario.epochs for each in reports), rate * sum(each.epoch for each in reports) / EPOCHS_PER_YEAR


def main(runs: int = RUNS) -> int:
    is_worse = False
    for nodes, days in LIFE_DAYS.items():
        lost, expected = compare(nodes, runs)
        print(
            f"{nodes} nodes that live {days} days: {lost} losses in {runs} runs; the model expects {expected:.1f}", flush=True
        )
        is_worse |= lost > expected
    return int(is_worse)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:2])))
