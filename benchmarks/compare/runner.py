"""Runs the chosen cases on one network after another. Only one is up at a time."""

from __future__ import annotations

import sys
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final

from benchmarks.compare import machine, work
from benchmarks.compare.cases import Cases
from benchmarks.compare.results import Figures, Run, median_round
from benchmarks.compare.system import System
from benchmarks.compare.system_dds import DEVNET_EPOCH_S, HOUR_S, Dds, DdsManyNodes
from benchmarks.compare.system_kubo import Kubo
from benchmarks.compare.system_minio import Minio, MinioTls
from benchmarks.compare.system_tahoe import Tahoe

SYSTEMS: Final[dict[str, type[System]]] = {kind.name: kind for kind in (Dds, DdsManyNodes, Minio, MinioTls, Tahoe, Kubo)}
IDLE_EPOCHS_S: Final = {"idle": DEVNET_EPOCH_S, "idle-hour": HOUR_S}


def networks(
    systems: Collection[str], cases: Collection[str], amounts: work.Amounts, epoch_s: int
) -> Iterator[tuple[str, list[str], int]]:
    """Yield the system, the cases and DDS's epoch for each network, in running order."""
    for stage in work.STAGES:
        for played, (name, kind) in product(range(max(map(amounts.rounds_of, stage))), SYSTEMS.items()):
            by_epoch: dict[int, list[str]] = {}  # a devnet's epoch is fixed at its creation
            for case in stage:
                is_due = played < (amounts.rounds_of(case) if kind.has_rounds else 1)
                if is_due and name in systems and case in cases and case not in kind.left_out:
                    by_epoch.setdefault(IDLE_EPOCHS_S.get(case, epoch_s) if issubclass(kind, Dds) else 0, []).append(case)
            yield from ((name, chosen, own_epoch_s) for own_epoch_s, chosen in by_epoch.items())


class Runner:
    """Fills `run` incrementally, so that an interruption keeps the results so far."""

    def __init__(self, run: Run, amounts: work.Amounts, tahoe_protocol: str, epoch_s: int, *, daemons: bool) -> None:
        self._run, self._amounts, self._tahoe_protocol = run, amounts, tahoe_protocol
        self._epoch_s, self._daemons = epoch_s, daemons
        self._sha256_samples: list[float] = []
        self._rounds: dict[tuple[str, str], list[Figures]] = {}  # by workload and system
        self._began = time.monotonic()

    def play(self, systems: Collection[str], cases: Collection[str]) -> None:
        for name, chosen, epoch_s in networks(systems, cases, self._amounts, self._epoch_s):
            self._play_network(name, chosen, epoch_s)

    def _play_network(self, name: str, chosen: list[str], epoch_s: int) -> None:
        self._say(name, "starting a network")
        with TemporaryDirectory(prefix="dds-compare-") as scratch, ExitStack() as stack:
            root = Path(scratch, name).resolve()
            root.mkdir()
            system = self._make(name, root, stack, epoch_s)
            system.start()
            if name not in self._run.versions:
                self._run.versions[name] = system.version()
            cases = Cases(system, root.parent, self._amounts, partial(self._record, name))
            cases.warm()
            for case in chosen:
                cases.play(case)

    def _make(self, name: str, root: Path, stack: ExitStack, epoch_s: int) -> System:
        kind = SYSTEMS[name]
        if issubclass(kind, Dds):
            return kind(root, stack, epoch_s, daemons=self._daemons)
        return Tahoe(root, stack, self._tahoe_protocol) if kind is Tahoe else kind(root, stack)

    def _record(self, system: str, name: str, figures: Figures) -> None:
        self._sha256_samples.append(machine.sha256_s_per_byte())
        self._run.sha256_s_per_byte = median(self._sha256_samples)
        self._run.seconds = time.monotonic() - self._began
        rounds = self._rounds.setdefault((name, system), [])
        rounds.append(figures)
        self._run.figures.setdefault(name, {})[system] = median_round(rounds)
        cpu = ", ".join(f"{role} {seconds:.3f}" for role, seconds in figures.cpu_s.items())
        self._say(system, f"{name}: {figures.problem or f'{figures.wall_s:.3f} s; CPU s: {cpu}'}")

    def _say(self, system: str, text: str) -> None:
        print(f"{time.monotonic() - self._began:4.0f} s  {system:<9}  {text}", file=sys.stderr)
