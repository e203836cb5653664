"""Planted mistakes: each must be noticed by a test, or by the fault tester from random seeds.

`mutants.toml` lists them: the claim that the mutant breaks, the file, the exact text and what stands in its place, and the
tests most likely to notice. Every worker has a copy of the package of its own; the working tree is never touched. A text that
does not occur exactly once is stale and fails the run, so that the list follows the code. Who hangs is noticed too, and named.

Each mutant's tests run in a process of their own, forked from one that has imported everything but `dds`: they take a fraction
of the time that pytest and its plugins take to be imported.

A failure counts only if that very test or seed passes without the mutant, and a hang only if the same tests pass in time
without it. Otherwise the mutant is BROKEN. Each of these checks is made once in a run.

With a budget, a mutant that runs out of time has no verdict: it is named, and neither counts as noticed nor fails the run.

    python -m tests.mutants [--only WORDS] [--recent COMMITS] [--budget SECONDS] [--jobs 2]
"""

from __future__ import annotations

import argparse
import compileall
import multiprocessing
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import zip_longest
from math import inf
from pathlib import Path
from queue import SimpleQueue
from random import Random
from time import monotonic
from typing import Final

import psutil
import pytest

HERE: Final = Path(__file__).resolve().parent
ROOT: Final = HERE.parent
PACKAGE: Final = ROOT / "src" / "dds"
LIST: Final = HERE / "mutants.toml"
TIMEOUT_S: Final = 120  # of one run of pytest
MUTANT_S_MAX: Final = 1800  # of all that is run for one mutant
BUDGETED_MUTANT_S_MAX: Final = 90  # so that one slow mutant does not take the whole budget
IMPORTED_BEFORE: Final = ("pytest", "pytest_asyncio.plugin", "hypothesis", "hypothesis.stateful", "msgspec", "nacl.signing")
ALL_TESTS: Final = (
    "tests/*/*/test_ledger_*.py",
    "tests/unit/proofs/test_audit_answers.py",
    "tests/unit/ledger/test_audit_facts.py",
    "tests/unit/ledger/test_audit_money.py",
    "tests/unit/ledger/test_endowments.py",
    "tests/unit/ledger/test_evidence.py",
    "tests/unit/ledger/test_explain.py",
    "tests/unit/ledger/test_market.py",
    "tests/unit/apps/test_node_requirements.py",
    "tests/unit/ledger/test_retrieval.py",
    "tests/property/test_ledger_st*.py",
    "tests/property/test_ledger_tree_property.py",
    "tests/property/test_voucher_hostile.py",
    "tests/vectors/test_ledger_history_vectors.py",
    "tests/vectors/test_ledger_state_vectors.py",
    "tests/vectors/test_recorded_blocks.py",
    "tests/vectors/test_voucher_vectors.py",
    "tests/vectors/test_wire_vectors.py",
)  # that are asked when the likely ones noticed nothing

_forks = multiprocessing.get_context("forkserver")

KILLED, HUNG, SURVIVED, STALE, BROKEN = "killed", "hung", "SURVIVED", "STALE", "BROKEN"
UNFINISHED: Final = "unfinished"
NOT_RUN: Final = "not run"


# -- in the tests' process --------------------------------------------------------------------------------------------------


class Noticed:
    """A plugin that writes down the first test that failed, and makes sure of what is tested. `only`: the one test to run."""

    def __init__(self, root: Path, report: Path, only: str) -> None:
        self._root, self._report, self._only = root, report, only

    def pytest_configure(self, config: pytest.Config) -> None:
        """Tests of the wrong package would let every mutant live, or none."""
        import dds

        if not Path(str(dds.__file__)).is_relative_to(self._root):
            raise pytest.UsageError(f"dds is imported from {dds.__file__}, not from {self._root}")

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        if self._only:
            items[:] = [item for item in items if item.nodeid == self._only]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """If the one test is skipped, it has not passed either."""
        if (report.failed or (self._only and report.skipped)) and not self._report.exists():
            self._report.write_text(report.nodeid, encoding="utf-8")


def run_tests(root: Path, tests: Sequence[str], only: str) -> None:
    """Run pytest over the package in `root` and exit with its code; what it says stands in `root`/log."""
    import hypothesis.configuration

    assert "dds" not in sys.modules, "the package was imported before its copy could be"
    log = os.open(root / "log", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    os.dup2(log, 1)
    os.dup2(log, 2)
    sys.path.insert(0, str(root))
    os.environ["PYTHONPATH"] = str(root)  # for what tests start
    hypothesis.configuration.set_hypothesis_home_dir(root / "hypothesis")
    own = ["-p", "no:cacheprovider", "-o", f"pythonpath={root} .", "-W", "ignore::pytest.PytestAssertRewriteWarning"]
    sys.exit(pytest.main([*own, "--tb=short", "-x", "-q", *tests], plugins=[Noticed(root, root / "noticed", only)]))


# -- in the runner's process ------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Mutant:
    name: str
    file: str  # below src/dds
    old: str
    new: str
    tests: tuple[str, ...] = ()  # pytest arguments
    also: Sequence[Sequence[str]] = ()  # file, old and new again, where a fix has several layers
    tester: str = ""  # or the fault tester's
    found: str = ""  # a pattern for the violation that it must report
    undo: str = ""  # if it releases live data, its story and options in tests/sim/test_planted_releases.py; else "none"

    @property
    def edits(self) -> list[Sequence[str]]:
        return [(self.file, self.old, self.new), *self.also]


@dataclass(frozen=True, slots=True)
class Verdict:
    mutant: Mutant
    outcome: str
    by: str  # the test that noticed, or what is wrong
    seconds: float

    def __str__(self) -> str:
        return f"{self.outcome:10} {self.mutant.name}: {self.by} ({self.seconds:.1f} s)"


def read_list(path: Path = LIST) -> list[Mutant]:
    found = tomllib.loads(path.read_text(encoding="utf-8"))["mutant"]
    mutants = [Mutant(**{**each, "tests": tuple(each.get("tests", ()))}) for each in found]
    twice = [name for name, times in Counter(mutant.name for mutant in mutants).items() if times > 1]
    assert not twice, f"mutants of one name: {twice}"
    return mutants


class Workspace:
    """A copy of the package, in which one mutant at a time is planted."""

    def __init__(self, root: Path) -> None:
        self.root = root
        shutil.copytree(PACKAGE, root / "dds", ignore=shutil.ignore_patterns("__pycache__"))
        compileall.compile_dir(root / "dds", quiet=2)

    @contextmanager
    def planted(self, mutant: Mutant) -> Iterator[None]:
        for file, old, new in mutant.edits:
            path = self.root / "dds" / file
            path.write_text(path.read_text(encoding="utf-8").replace(old, new), encoding="utf-8")
            self._forget_bytecode(path)
        try:
            yield
        finally:
            for file, _, _ in mutant.edits:
                compileall.compile_file(shutil.copy(PACKAGE / file, self.root / "dds" / file), quiet=2, force=True)

    @staticmethod
    def _forget_bytecode(path: Path) -> None:
        """Bytecode is told from old bytecode by size and second: a mutant may share both with what it replaces."""
        for compiled in (path.parent / "__pycache__").glob(f"{path.stem}.*.pyc"):
            compiled.unlink()

    def test(self, tests: Sequence[str], timeout_s: float, deadline: float, only: str = "") -> tuple[str, str]:
        """The outcome, and the test that noticed or what is wrong."""
        noticed, log = self.root / "noticed", self.root / "log"
        noticed.unlink(missing_ok=True)
        process = _forks.Process(target=run_tests, args=(self.root, tests, only))
        process.start()
        left_s = max(0, deadline - monotonic())
        process.join(min(timeout_s, left_s))
        if process.exitcode is None:
            kill_tree(process.pid)
            process.join()
            if left_s < timeout_s:  # a test that was cut short has noticed nothing
                raise TimeoutError
            return HUNG, f"a test did not end within {timeout_s} s"
        if process.exitcode == pytest.ExitCode.OK and not noticed.exists():
            return SURVIVED, "no test noticed"
        if process.exitcode == pytest.ExitCode.TESTS_FAILED and noticed.exists():
            return KILLED, noticed.read_text(encoding="utf-8")
        return BROKEN, f"the tests did not run: {log.read_text(encoding='utf-8')[-1000:] if log.exists() else process.exitcode}"


class Baseline:
    """What is known, within one run, of tests and seeds while nothing is planted."""

    def __init__(self) -> None:
        self._passes: dict[str, bool] = {}

    def passes(self, name: str, check: Callable[[], bool]) -> bool:
        """A check that runs out of time is not remembered. Two workers may make the same one at once, but none waits."""
        if name not in self._passes:
            self._passes[name] = check()
        return self._passes[name]


def kill_tree(pid: int) -> None:
    with suppress(psutil.NoSuchProcess):
        parent = psutil.Process(pid)
        for process in (parent, *parent.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                process.kill()


def run_tester(root: Path, arguments: str, deadline: float) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "harness.simulate", "--stop", "--jobs", "1", *arguments.split()]
    environment = {**os.environ, "PYTHONPATH": str(root), "PYTHONHASHSEED": "0"}  # or it would start twice
    with subprocess.Popen(
        command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            out, errors = process.communicate(timeout=deadline - monotonic())
        except subprocess.TimeoutExpired:
            kill_tree(process.pid)
            raise TimeoutError from None
    return subprocess.CompletedProcess(command, process.returncode, out, errors)


def changed_files(package: Path, commits: int) -> list[str] | None:
    """Those of the working tree and the last commits, newest first. None if there is no history."""

    def git(*words: str) -> list[str]:
        return subprocess.check_output(["git", *words], cwd=package, text=True, stderr=subprocess.DEVNULL).splitlines()

    try:
        git("ls-files", "--error-unmatch", ".")  # it may be unpacked inside another repository
        git("rev-parse", "--verify", "HEAD^")
        names = git("diff", "--name-only", "--relative", "HEAD")
        # The oldest commit of a shallow clone has no parent, and seems to add every file.
        names += git("log", f"-{commits}", "--min-parents=1", "--format=", "--name-only", "--relative")
    except OSError, subprocess.CalledProcessError:
        return None
    return list(dict.fromkeys(filter(None, names)))


def of_files(mutants: Sequence[Mutant], files: Sequence[str]) -> list[Mutant]:
    """The files take turns, so that a budget reaches many. Each change of a file brings others of its mutants to the front."""
    queues = []
    for file in files:
        if queue := [mutant for mutant in mutants if any(edit[0] == file for edit in mutant.edits)]:
            Random((PACKAGE / file).read_bytes()).shuffle(queue)
            queues.append(queue)
    chosen = {mutant.name: mutant for turn in zip_longest(*queues) for mutant in turn if mutant}
    return sorted(chosen.values(), key=lambda mutant: bool(mutant.tester))  # the fault tester takes much longer


def recent(mutants: Sequence[Mutant], commits: int) -> list[Mutant]:
    """Stale mutants of any file are included: finding them takes no time."""
    files = changed_files(PACKAGE, commits)
    if files is None:
        print("there is no Git history here, so every file counts as changed")
        files = list(dict.fromkeys(mutant.file for mutant in mutants))
    outdated = [mutant for mutant in mutants if stale(mutant)]
    chosen = outdated + of_files([mutant for mutant in mutants if mutant not in outdated], files)
    print(f"{len(mutants) - len(chosen)} of {len(mutants)} mutants are not run: their files have no recent change", flush=True)
    return chosen


def all_tests() -> list[str]:
    return [str(path.relative_to(HERE.parent)) for pattern in ALL_TESTS for path in sorted(HERE.parent.glob(pattern))]


def stale(mutant: Mutant) -> str:
    """Why it cannot be planted; empty: it can."""
    for file, old, _ in mutant.edits:
        times = (PACKAGE / file).read_text(encoding="utf-8").count(old) if (PACKAGE / file).is_file() else 0
        if times != 1:
            return f"stale mutant: its text occurs {times} times in {file}"
    return "" if mutant.new != mutant.old else "stale mutant: it changes nothing"


def judge_by_tests(mutant: Mutant, workspace: Workspace, baseline: Baseline, deadline: float) -> tuple[str, str]:
    tests: Sequence[str] = mutant.tests
    timeout_s = TIMEOUT_S
    with workspace.planted(mutant):
        outcome, by = workspace.test(tests, timeout_s, deadline)
        if outcome in (SURVIVED, BROKEN):  # or the tests named are gone: then they are no hint any more
            tests, timeout_s = all_tests(), 5 * TIMEOUT_S  # or a busy machine would hide a survivor
            outcome, by = workspace.test(tests, timeout_s, deadline)
    if outcome in (KILLED, HUNG):
        only = by if outcome == KILLED else ""  # the time limit is that of all the tests together
        name = only or " ".join(tests)
        if not baseline.passes(name, lambda: workspace.test(tests, timeout_s, deadline, only)[0] == SURVIVED):
            return BROKEN, f"it does not pass without the mutant either: {name}"
    return outcome, by


def judge_by_tester(mutant: Mutant, workspace: Workspace, baseline: Baseline, deadline: float) -> tuple[str, str]:
    with workspace.planted(mutant):
        done = run_tester(workspace.root, mutant.tester, deadline)
    if done.returncode == 0:
        return SURVIVED, "every seed passed"
    violation = re.search(rf"^seed (\d+): .*({mutant.found}|the daily check cancels).*", done.stdout, re.MULTILINE)
    if violation is None:
        return BROKEN, f"something else went wrong: {(done.stdout + done.stderr)[-1000:]}"
    arguments = f"{mutant.tester} --seed {violation[1]} --runs 1"
    if not baseline.passes(arguments, lambda: run_tester(workspace.root, arguments, deadline).returncode == 0):
        return BROKEN, f"it does not pass without the mutant either: {violation[0]}"
    return KILLED, violation[0]


def judge(mutant: Mutant, workspace: Workspace, baseline: Baseline, deadline: float) -> Verdict:
    began = monotonic()
    problem = stale(mutant)
    if problem:
        return Verdict(mutant, STALE, problem, 0)
    if began >= deadline:
        return Verdict(mutant, NOT_RUN, "the budget is spent", 0)
    with suppress(TimeoutError):
        outcome, by = (judge_by_tester if mutant.tester else judge_by_tests)(mutant, workspace, baseline, deadline)
        return Verdict(mutant, outcome, by, monotonic() - began)
    return Verdict(mutant, UNFINISHED, "its time ran out", monotonic() - began)


def run(mutants: Sequence[Mutant], jobs: int, budget_s: float = inf) -> int:
    """The exit code: 0 when every mutant was noticed, except for those that a budget left without a verdict."""
    has_budget = budget_s < inf
    deadline = monotonic() + budget_s
    mutant_s = BUDGETED_MUTANT_S_MAX if has_budget else MUTANT_S_MAX
    accepted = {KILLED, HUNG, UNFINISHED, NOT_RUN} if has_budget else {KILLED, HUNG}
    outcomes: Counter[str] = Counter()
    with tempfile.TemporaryDirectory(prefix="dds-mutants-") as directory, ThreadPoolExecutor(jobs) as pool:
        workspaces = [Workspace(Path(directory) / str(number)) for number in range(jobs)]
        baseline = Baseline()
        idle: SimpleQueue[Workspace] = SimpleQueue()
        for workspace in workspaces:
            idle.put(workspace)

        def work(mutant: Mutant) -> Verdict:
            workspace = idle.get()
            try:
                return judge(mutant, workspace, baseline, min(deadline, monotonic() + mutant_s))
            finally:
                idle.put(workspace)

        for verdict in pool.map(work, mutants):
            print(verdict, flush=True)
            outcomes[verdict.outcome] += 1
    print(f"{len(mutants)} mutants: " + ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items())))
    return 0 if outcomes.keys() <= accepted else 1


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description="Plant mistakes; every one must be noticed.")
    parser.add_argument("--only", default="", help="mutants whose name or file contains these words")
    parser.add_argument("--jobs", type=int, default=2, help="mutants at a time")
    parser.add_argument("--recent", type=int, metavar="COMMITS", help="mutants of the files that the last commits changed")
    parser.add_argument("--budget", type=float, default=inf, metavar="SECONDS", help="stop after this long")
    options = parser.parse_args()
    mutants = [mutant for mutant in read_list() if options.only in f"{mutant.name} {mutant.file} {mutant.tester}"]
    if not mutants:
        parser.error(f"no mutant has {options.only!r} in its name or file")
    if options.recent is not None:
        mutants = recent(mutants, options.recent)
    _forks.set_forkserver_preload(list(IMPORTED_BEFORE))
    return run(mutants, options.jobs, options.budget) if mutants else 0


if __name__ == "__main__":
    sys.exit(main())
