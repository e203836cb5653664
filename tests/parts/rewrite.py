"""`make long-list`: rewrite long.txt from the records of the last `make test` and `make test-long`.

The stories stay short, and then the cheapest tests, until the budget is spent. Tests that share a module's fixture go together,
or both runs would build it. A test that did not run and pass keeps its place.
"""

import json
import sys
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from tests.parts import lists
from tests.parts.plugin import Measured

CORES = 2
WORKERS = 4
BUDGET_S = 8 * 60 * CORES  # of ten minutes; lint and collection take the rest
UNMEASURED_PART_MAX = 0.2
HEADER = "# What `make test` leaves to `make test-long`, with its cost in seconds of one core. `make long-list` writes this.\n"


def cost_s(test: Measured) -> float:
    """A test that only waits still occupies a worker."""
    return max(test.cpu_s, test.wall_s * CORES / WORKERS)


def choose(
    names: Sequence[str],
    measured: Mapping[str, Measured],
    before: Mapping[str, float],
    stories: Collection[str],
    budget_s: float,
) -> set[str]:
    """The tests that are to be long."""
    groups = defaultdict(list)
    for name in names:
        groups[lists.file_of(name) if measured.get(name, Measured()).shares_fixture else name].append(name)
    long, open_groups = set(), []
    for group in groups.values():
        tests = [measured[name] for name in group if name in measured]
        group_s = sum(map(cost_s, tests))
        if any(lists.entry_for(name, stories) for name in group):
            budget_s -= group_s
        elif any(test.has_passed for test in tests):
            open_groups.append((group_s / sum(test.cases for test in tests), group_s, group))
        elif any(lists.entry_for(name, before) for name in group):
            long.update(group)
    for _, group_s, group in sorted(open_groups):
        budget_s -= group_s
        if budget_s < 0:
            long.update(group)
    return long


def entries(
    names: Sequence[str], long: Collection[str], measured: Mapping[str, Measured], before: Mapping[str, float]
) -> dict[str, float]:
    """A file stands for its tests if all are long."""
    by_file = defaultdict(list)
    for name in names:
        by_file[lists.file_of(name)].append(name)
    found = {}
    for file, its in by_file.items():
        costs_s = {
            name: cost_s(measured[name]) if name in measured else before.get(name, before.get(file, 0) / len(its))
            for name in its
            if name in long
        }
        found |= {file: sum(costs_s.values())} if len(costs_s) == len(its) else costs_s
    return found


def main() -> int:
    measured = {}
    records = [path for part in ("short", "long") if (path := lists.RECORDS / f"{part}.json").exists()]
    for path in sorted(records, key=lambda path: path.stat().st_mtime):
        measured |= {name: Measured(**row) for name, row in json.loads(path.read_text()).items()}
    names, before, stories = lists.defined_tests(), lists.read_long(), lists.read_stories()
    missing = [name for name in names if name not in measured]
    if len(missing) > UNMEASURED_PART_MAX * len(names):
        print(
            f"{len(missing)} of {len(names)} tests have no record; run `make test` and `make test-long` first", file=sys.stderr
        )
        return 1
    long = choose(names, measured, before, stories, BUDGET_S)
    rows = entries(names, long, measured, before)
    lists.LONG.write_text(HEADER + "".join(f"{max(1, round(seconds)):4} {entry}\n" for entry, seconds in rows.items()))

    costs_s = {name: cost_s(measured[name]) for name in names if name in measured}
    stories_s = {name: seconds for name, seconds in costs_s.items() if lists.entry_for(name, stories)}
    for name in sorted(stories_s, key=stories_s.get):
        print(f"{stories_s[name]:6.0f} s  {name}")
    print(f"{sum(stories_s.values()):6.0f} s  all stories, of a budget of {BUDGET_S} s")
    for part, its in ("short", set(names) - long), ("long", long):
        minutes = sum(costs_s.get(name, 0) for name in its) / CORES / 60
        print(f"{part}: {len(its)} tests without their parameters, about {minutes:.1f} minutes on {CORES} cores")
    print(f"{len(missing)} tests have no record, and keep their place")
    return 0


if __name__ == "__main__":
    sys.exit(main())
