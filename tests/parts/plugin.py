"""`pytest --part=short|long|full` runs one part of the suite (lists.py), and keeps a record of it in build/tests."""

import json
from collections import Counter, defaultdict
from dataclasses import asdict, dataclass
from pathlib import Path
from time import monotonic

import pytest

from tests.parts import lists
from tests.parts.cpu import Daemons, Family

COMMANDS = {"short": "make test", "long": "make test-long", "full": "make test-full"}
FILES_SHOWN_MAX = 25
SAVE_S = 60  # a run that is killed still leaves most of its record


@dataclass
class Measured:
    """A test with all its parameters."""

    cases: int = 0
    wall_s: float = 0
    cpu_s: float = 0
    shares_fixture: bool = False
    has_passed: bool = False  # in some case; otherwise its time says little


def register(config: pytest.Config, part: str) -> None:
    config.pluginmanager.register(selection := Selection(part), "selection")
    if not hasattr(config, "workerinput") and not config.option.collectonly:
        config.pluginmanager.register(Record(selection, lists.RECORDS), "record")


def shares_fixture(item: pytest.Function) -> bool:
    return any(
        each.scope != "function"
        for name, definitions in item._fixtureinfo.name2fixturedefs.items()
        for each in definitions
        if name != "tmp_path_factory" and each.baseid  # not those of pytest and its plugins
    )


class Selection:
    """Runs where the tests do."""

    def __init__(self, part: str) -> None:
        self.part = part
        self.left_out: Counter[str] = Counter()
        self._long = lists.read_long()
        self._stories = lists.read_stories()

    def _parts_of(self, item: pytest.Item) -> tuple[str, ...]:
        if mark := item.get_closest_marker("full"):
            return ("long", "full") if mark.kwargs.get("is_due") else ("full",)
        name = lists.name_of(item.nodeid)
        return ("long",) if lists.entry_for(name, self._long) and not lists.entry_for(name, self._stories) else ("short",)

    def select(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        others = [item for item in items if self.part not in self._parts_of(item)]
        self.left_out.update(self._parts_of(item)[0] for item in others)
        items[:] = [item for item in items if self.part in self._parts_of(item)]
        config.hook.pytest_deselected(items=others)

    def costs_s(self) -> Counter[str]:
        """By file, as far as they are known."""
        costs_s: Counter[str] = Counter()
        for entry, cost_s in self._long.items() if self.part != "short" else ():
            costs_s[lists.file_of(entry)] += cost_s
        return costs_s

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._family = Family()
        getattr(session.config, "workeroutput", {})["left_out"] = dict(self.left_out)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Function, call: pytest.CallInfo):
        report = yield
        report.cpu_s = self._family.take_s(call.duration)  # pytest-xdist sends a report's attributes along
        report.shares_fixture = shares_fixture(item)
        return report


class Record:
    """Runs where the reports arrive. Writes PART.json for `make long-list`, and each failure at once to PART-failures.txt."""

    def __init__(self, selection: Selection, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._selection = selection
        self._file = directory / f"{selection.part}.json"
        self._failures = directory / f"{selection.part}-failures.txt"
        self._failures.write_text("")
        self._tests: defaultdict[str, Measured] = defaultdict(Measured)
        self._daemons = Daemons()
        self._saved = monotonic()

    def pytest_collectreport(self, report: pytest.CollectReport | pytest.TestReport) -> None:
        if report.failed:
            sections = "".join(f"--- {title}\n{text}\n" for title, text in report.sections)
            with self._failures.open("a", errors="replace") as file:
                file.write(f"FAILED {report.nodeid} ({report.when})\n{report.longreprtext}\n{sections}\n")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.pytest_collectreport(report)
        test = self._tests[lists.name_of(report.nodeid)]
        test.cases += report.when == "setup"
        test.wall_s += report.duration
        test.cpu_s += getattr(report, "cpu_s", 0)  # a crashed worker's report has neither
        test.shares_fixture |= getattr(report, "shares_fixture", False)
        test.has_passed |= report.passed and report.when == "call"
        if monotonic() > self._saved + SAVE_S:
            self._save()

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node) -> None:
        self._selection.left_out |= Counter(getattr(node, "workeroutput", {}).get("left_out"))  # the same from each worker

    def pytest_sessionfinish(self) -> None:
        self._daemons.stop()
        self._save()

    def _rows(self) -> dict[str, dict]:
        daemons_s = self._daemons.by_test_s()
        return {name: asdict(test) | {"cpu_s": test.cpu_s + daemons_s[name]} for name, test in self._tests.items()}

    def _save(self) -> None:
        self._file.parent.mkdir(parents=True, exist_ok=True)
        self._file.write_text(json.dumps(self._rows(), indent=1))
        self._saved = monotonic()

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # so that this comes after the list of failures
    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter):
        yield
        cpu_s, wall_s = Counter[str](), Counter[str]()
        for name, row in self._rows().items():
            cpu_s[lists.file_of(name)] += row["cpu_s"]
            wall_s[lists.file_of(name)] += row["wall_s"]
        terminalreporter.section("CPU by test file")
        for file, used_s in cpu_s.most_common(FILES_SHOWN_MAX):
            terminalreporter.line(f"{used_s:7.1f} s CPU {wall_s[file]:7.1f} s wall  {file}")
        terminalreporter.line(f"{cpu_s.total():7.1f} s CPU {wall_s.total():7.1f} s wall  all {len(cpu_s)} files: {self._file}")
        for part, command in COMMANDS.items():
            if count := self._selection.left_out[part]:
                terminalreporter.line(f"Left out: {count} {part} tests. Run them with: {command}", bold=True)
