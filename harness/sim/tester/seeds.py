"""What a seed's number and the options decide before its run begins, and what the run reports."""

from __future__ import annotations

import logging
from collections import Counter
from dataclasses import dataclass
from typing import Final

from dds.placement.sizing import NODES_MIN
from harness.sim.tester.disks import FULL_DISKS, DiskPlan
from harness.sim.tester.errands import ERRANDS
from harness.sim.tester.lines import LinePlan, drawn_lines, named_lines
from harness.sim.tester.preludes.table import PRELUDES, Prelude

FEATURES: Final = ("objects", "posts", "sites", "bucket", "daemon", "uploads")
FAULTS: Final = (
    "outages", "links", "bad-nodes", "node-disks", "departures", "homes", "reverts", "growth", "money", "time",
    "ledger-restore", "expiry", "crowds", "subnets", "hosts", "blackout",
)  # fmt: skip
MORE_FEATURES: Final = {"undo": 0.15, "small-segments": 0.35}  # -> the chance that an unguided run has it besides those
BACKUPS: Final = "backups"
BACKUP_SEEDS: Final = 11
BACKUP_PLACES: Final = (0, 8, 9)  # among so many unguided seeds; these also have that feature, unless they fill disks
# Runs with backups begin with these in turn.
BACKUP_STORIES: Final = (
    "many_nights",
    "next_project",
    "two_machines",
    "copied_home",
    "newest_dump",
    "bad_nights",
    "open_alert",
)
EDITS: Final = "edits"
EDIT_SEEDS: Final = 17
EDIT_PLACES: Final = (0, 7, 8, 9, 10)  # among so many unguided seeds; these also have that feature
SMALL_FRAMES: Final = "small-frames"
SMALL_FRAMES_CHANCE: Final = 0.3  # in an unguided run with a bucket or uploads
MORE_FAULTS: Final = {"limits": 0.2, "lost-disks": 0.12, "ledger-host": 0.12, "chores": 0.05}
# Unguided runs take these in turn, so any eight consecutive seeds have them all.
THEMES: Final = ("extend", "undo_removal", "repack", "undo_in_bucket", "collect", "undo_publication", "exit_node", "")
THEME_NODES_MAX: Final = {"collect": 4, "exit_node": NODES_MIN}  # so few that no node is spare
DISK_SEEDS: Final = 13
DISK_PLACES: Final = (0, 10, 11, 12)  # among so many seeds; without a prelude and with such a theme, these fill disks
DISK_THEMES: Final = ("extend", "undo_removal", "repack", "undo_publication")
ERRAND_SEEDS: Final = 15  # so many consecutive unguided seeds end with each errand once, on small networks


@dataclass(frozen=True, slots=True)
class Options:
    features: tuple[str, ...] = ()  # instead of those that the seed chooses
    faults: tuple[str, ...] = ()
    log_level: int = logging.CRITICAL  # of the product's log, in the history
    nodes: int = 0  # at the start, instead of what the seed chooses
    is_sampled: bool = False  # see sampling.py
    steps: int = 0  # instead of what the seed chooses
    story: str = ""  # the only operation; there are then no faults besides `faults`
    is_backed_up: bool | None = None  # for every user
    uses_python: bool = True
    watches_dates: bool = False  # in every run
    protects: bool | None = None  # whether the owner gets a working key; by default in half of the unguided runs
    asks_status: bool = False  # in every run; see verdicts.py
    renews: bool | None = None  # whether users leave automatic renewal on; by default some in unguided runs do not


@dataclass(frozen=True, slots=True)
class Report:
    seed: int
    violation: str
    history: tuple[str, ...]
    counts: Counter[str]
    reached: frozenset[str] = frozenset()  # see branches.py
    cpu_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Plan:
    is_unguided: bool
    theme: str
    errand: str | None
    prelude: Prelude | None
    lines: LinePlan
    disks: DiskPlan | None = None  # if they are unequal, and fill up


def plan_of(seed: int, options: Options) -> Plan:
    if options.story or options.steps or options.features or options.faults:
        errand = options.story if options.story in ERRANDS else None
        disks = DiskPlan(seed) if FULL_DISKS in options.faults else None
        return Plan(False, "", errand, PRELUDES.get(options.story), named_lines(seed, options.faults), disks)
    theme = THEMES[seed % len(THEMES)]
    prelude = prelude_of(seed)
    if seed % DISK_SEEDS in DISK_PLACES and theme in DISK_THEMES and prelude is None:
        return Plan(True, theme, None, None, named_lines(seed, ()), DiskPlan(seed))
    lines = drawn_lines(seed, is_theme=not (theme or prelude))
    errand = None if lines.is_certain else dict(enumerate(ERRANDS)).get(seed % ERRAND_SEEDS)
    return Plan(True, theme, errand, prelude, lines)


def is_protected(seed: int, options: Options) -> bool:
    """Any 16 consecutive unguided seeds have each theme once with a working key, and once without."""
    if options.protects is not None:
        return options.protects
    return plan_of(seed, options).is_unguided and options.is_backed_up is not False and sum(divmod(seed, len(THEMES))) % 2 == 1


def has_backups(seed: int, options: Options) -> bool:
    """The number decides, so that the other seeds keep their histories."""
    plan = plan_of(seed, options)
    return (
        plan.is_unguided and plan.disks is None and options.is_backed_up is not False and seed % BACKUP_SEEDS in BACKUP_PLACES
    )


def has_edits(seed: int, options: Options) -> bool:
    """As `has_backups`."""
    return plan_of(seed, options).is_unguided and options.is_backed_up is not False and seed % EDIT_SEEDS in EDIT_PLACES


def backup_story_of(seed: int) -> str:
    return BACKUP_STORIES[seed % len(BACKUP_STORIES)]


def prelude_of(seed: int) -> Prelude | None:
    """The seeds that have no errand take the preludes in turn."""
    turn, place = divmod(seed, ERRAND_SEEDS)
    if place < len(ERRANDS):
        return None
    return [*PRELUDES.values()][(turn * (ERRAND_SEEDS - len(ERRANDS)) + place - len(ERRANDS)) % len(PRELUDES)]
