"""`python -m harness.reach` (`make reach`): which branches that delete, release or pay do unguided seeds reach?

Each seed's result is appended to a file, and a seed that has passed is not played again. So a measurement can be interrupted
and continued. Exits with status 1 unless every seed has passed. See docs/fault-tester.md, "Reach".
"""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from harness.sim.branches import plant_probes


class Played(NamedTuple):
    seed: int
    violation: str
    cpu_s: float
    reached: list[str]


def read_results(file: Path, seeds: range) -> dict[int, Played]:
    """The last result of each of these seeds."""
    results = (Played(*json.loads(line)) for line in file.read_text().splitlines())
    return {each.seed: each for each in results if each.seed in seeds}


def summary(lines: Mapping[str, int], results: Sequence[Played]) -> Iterator[str]:
    seeds = Counter(name for each in results for name in each.reached if name in lines)
    for name, line in lines.items():
        if name not in seeds:
            yield f"not reached: {name.replace(' ', f':{line} ', 1)}"
    yield from (f"seed {each.seed}: {each.violation}" for each in results if each.violation)
    yield (
        f"{len(results)} seeds reach {len(seeds)} of {len(lines)} branches, {[*seeds.values()].count(1)} of them in only one "
        f"seed; a seed takes {sum(each.cpu_s for each in results) / max(1, len(results)):.1f} CPU seconds"
    )


def _play(seeds: Sequence[int], file: Path, jobs: int) -> None:
    from harness.sim.tester.pool import play_seeds  # these import the product, which needs its probes first
    from harness.sim.tester.run import Options

    with closing(play_seeds(seeds, Options(), jobs)) as reports:
        for report in reports:
            with file.open("a") as out:
                print(json.dumps(Played(report.seed, report.violation, report.cpu_s, sorted(report.reached))), file=out)
            if report.violation:
                file.with_name(f"seed-{report.seed}.txt").write_text("\n".join(report.history))
            print(f"seed {report.seed}: {report.violation or 'ok'} ({report.cpu_s:.0f} s)", file=sys.stderr, flush=True)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="harness.reach", allow_abbrev=False)
    parser.add_argument("--seed", type=int, default=1, help="the first seed [1]")
    parser.add_argument("--runs", type=int, default=200, help="number of consecutive seeds [200]")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="seeds at a time; 0 only reports [all cores]")
    parser.add_argument("--out", type=Path, default=Path("build/reach"), help="directory of the results [build/reach]")
    arguments = parser.parse_args(argv)
    if min(arguments.seed, arguments.jobs) < 0 or arguments.runs < 1:
        parser.error("--seed and --jobs must be at least 0, and --runs at least 1")
    if sys.flags.hash_randomization:
        parser.error("seeds repeat only with PYTHONHASHSEED=0")
    seeds = range(arguments.seed, arguments.seed + arguments.runs)
    arguments.out.mkdir(parents=True, exist_ok=True)
    file = arguments.out / "seeds.jsonl"
    file.touch()
    lines = plant_probes()
    known = read_results(file, seeds)
    waiting = [seed for seed in seeds if seed not in known] + [seed for seed, each in known.items() if each.violation]
    if waiting and arguments.jobs:
        with suppress(KeyboardInterrupt):
            _play(waiting, file, arguments.jobs)
    results = sorted(read_results(file, seeds).values())
    print(*summary(lines, results), sep="\n")
    return int(len(results) < len(seeds) or any(each.violation for each in results))


if __name__ == "__main__":
    sys.exit(main())
