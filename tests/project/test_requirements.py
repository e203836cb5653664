"""The locks in requirements/ agree with what setup.py and pyproject.toml declare."""

import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

from setup import DEPENDENCIES, NAT_DEPENDENCIES

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
DECLARED = [Requirement(line) for line in DEPENDENCIES + NAT_DEPENDENCIES]
OPTIONAL = [Requirement(line) for lines in PROJECT["optional-dependencies"].values() for line in lines]


def locked(name: str) -> dict[str, Version]:
    text = (ROOT / "requirements" / f"{name}.txt").read_text()
    found = re.findall(r"(?m)^(\S+)==(\S+)(?: ; .*)? \\\n +--hash=", text)
    assert "://" not in text and text.count("==") == len(found)
    return {package: Version(version) for package, version in found}


def test_the_lowest_lock_has_exactly_the_declared_lower_bounds() -> None:
    bounds = {each.name.lower(): [Version(s.version) for s in each.specifier if s.operator == ">="] for each in DECLARED}
    lowest = locked("lowest")
    assert {name: [lowest.get(name)] for name in bounds} == bounds, "run: make lock"


@pytest.mark.parametrize(("lock", "wanted"), [("runtime", DECLARED), ("dev", DECLARED + OPTIONAL)])
def test_the_locked_versions_are_allowed(lock: str, wanted: list[Requirement]) -> None:
    versions = locked(lock)
    assert [str(each) for each in wanted if versions[each.name.lower()] not in each.specifier] == []
