"""Which part of the suite a test is in.

    short  `make test`: every test that long.txt does not name, and those of stories.txt
    long   `make test-long`: the others
    full   `make test-full`, a release check: tests with the mark `full`

An entry of a list is a file, or a test without its parameters. A new test is short, unless its file is listed.
"""

import re
from collections.abc import Collection
from pathlib import Path

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[1]
LONG = HERE / "long.txt"
STORIES = HERE / "stories.txt"
RECORDS = REPOSITORY / "build" / "tests"

_DEFINITION = re.compile(r"(?m)^(?:async def |def |class )?((?:test_|Test)\w+)(?:[(:]| =)")


def name_of(node_id: str) -> str:
    """Without parameters, a class's method, and the group that pytest-xdist appends."""
    return "::".join(re.split(r"[\[@ ]", node_id)[0].split("::")[:2])


def file_of(name: str) -> str:
    return name.partition("::")[0]


def entry_for(name: str, entries: Collection[str]) -> str | None:
    return next((each for each in (name, file_of(name)) if each in entries), None)


def _rows(path: Path) -> list[list[str]]:
    return [words for line in path.read_text().splitlines() if (words := line.partition("#")[0].split())]


def read_long() -> dict[str, float]:
    """Each entry's cost in seconds, which orders a run."""
    return {entry: float(cost_s) for cost_s, entry in _rows(LONG)}


def read_stories() -> set[str]:
    return {entry for (entry,) in _rows(STORIES)}


def defined_tests() -> list[str]:
    return [
        f"{path.relative_to(REPOSITORY)}::{name}"
        for path in sorted(HERE.parent.rglob("test_*.py"))
        for name in _DEFINITION.findall(path.read_text())
    ]
