"""`make test`, `make test-long` and `make test-full` together run every test, and say what each has cost."""

import json
import os
import re
import shutil
import subprocess
import sys
from dataclasses import replace

import pytest

from tests.parts import lists, rewrite
from tests.parts.plugin import Measured
from tests.support import memory_disk
from tests.support.patience import HANG_S

SAMPLE = """
import pathlib, subprocess, sys, pytest

BURN = [sys.executable, "-c", "import time\\nwhile time.process_time() < 0.5: pass\\nprint(flush=True)\\ninput()"]

@pytest.fixture(scope="module")
def server():
    with subprocess.Popen(BURN, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield process
        process.communicate(b"\\n")

def test_quick(): pass
def test_story(server): server.stdout.readline()
def test_beside_the_story(): assert "this" == "that"

@pytest.mark.parametrize("size", [1, pytest.param(2, marks=pytest.mark.full)])
def test_sized(size): pass

@pytest.mark.full(is_due=True)
def test_due(): pass
"""
DAEMON = """
import os, subprocess, sys
from tests.parts.cpu import Daemons

(daemons := Daemons()).stop()
os.environ["PYTEST_CURRENT_TEST"] = "tests/test_a.py::test_b[1]@group (call)"
burn = "import os, sys, time\\nos.fork() and os._exit(0)\\nwhile time.process_time() < 0.3: pass\\nprint(flush=True)\\ninput()"
with subprocess.Popen([sys.executable, "-c", burn], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
    process.wait()
    process.stdout.readline()
    daemons.sample()
    process.communicate(b"\\n")
assert daemons.by_test_s()["tests/test_a.py::test_b"] > 0.2, daemons.by_test_s()
"""


def test_every_entry_of_the_lists_exists():
    names = lists.defined_tests()
    known = {*names, *map(lists.file_of, names)}
    assert not {*lists.read_long(), *lists.read_stories()} - known, "correct them in tests/parts"


def test_the_parts_run_every_test_and_say_what_they_left_out(tmp_path):
    shutil.copytree(lists.HERE, tmp_path / "tests/parts")
    (tmp_path / "tests/support").symlink_to(lists.REPOSITORY / "tests/support")
    for name in "pyproject.toml", "tests/conftest.py":
        shutil.copy(lists.REPOSITORY / name, tmp_path / name)
    (tmp_path / "tests/test_a.py").write_text(SAMPLE)
    (tmp_path / "tests/parts/stories.txt").write_text("tests/test_a.py::test_story  # a feature")
    long = ("story", "beside_the_story", "sized")
    (tmp_path / "tests/parts/long.txt").write_text("".join(f"9 tests/test_a.py::test_{name}\n" for name in long))

    def run(*words):
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        command = [sys.executable, "-m", "pytest", "-rA", *words]
        shown = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=HANG_S).stdout
        return set(re.findall(r"(?m)^(?:PASSED|FAILED) \S+::test_([\w\[\]]+)", shown)), shown

    ran, shown = run("--part=short", "-n1", "--dist=loadgroup")
    assert ran == {"quick", "story"}, shown
    assert "Left out: 3 long tests. Run them with: make test-long\nLeft out: 1 full tests" in shown
    story = json.loads((tmp_path / "build/tests/short.json").read_text())["tests/test_a.py::test_story"]
    assert story["cpu_s"] > 0.4 and story["shares_fixture"] and story["has_passed"]
    assert re.search(r"s CPU .* tests/test_a.py\n", shown)
    assert run("--part=long")[0] == {"beside_the_story", "sized[1]", "due"}
    assert re.match(
        r"(?s)FAILED \S+beside_the_story .*'this' == 'that'", (tmp_path / "build/tests/long-failures.txt").read_text()
    )
    assert run("--part=full")[0] == {"sized[2]", "due"}
    assert len(run("tests/test_a.py")[0]) == 6


def test_a_daemons_cpu_counts_for_the_test_that_started_it():
    subprocess.run([sys.executable, "-c", DAEMON], cwd=lists.REPOSITORY, check=True)


def test_the_stories_and_the_cheapest_tests_stay_short_with_those_that_share_their_fixture():
    measured = {
        "a::story": Measured(1, cpu_s=50, shares_fixture=True),
        "a::its_sibling": Measured(1, cpu_s=30, shares_fixture=True),
        "a::waits": Measured(1, wall_s=30),
        "b::builds_the_network": Measured(1, cpu_s=40, shares_fixture=True),
        "b::uses_it": Measured(1, shares_fixture=True),
        "c::many_quick_cases": Measured(100, cpu_s=16),
    }
    measured = {name: replace(test, has_passed=True) for name, test in measured.items()} | {"c::skipped": Measured(1)}
    names, before = [*measured, "c::new", "d::not_run"], {"c::skipped": 7, "d": 9}
    long = rewrite.choose(names, measured, before, {"a::story"}, budget_s=100)
    assert rewrite.entries(names, long, measured, before) == {"a::waits": 15, "b": 40, "c::skipped": 0, "d": 9}


def test_the_list_is_rewritten_only_from_a_record_of_most_tests(tmp_path, monkeypatch):
    monkeypatch.setattr(lists, "RECORDS", tmp_path)
    monkeypatch.setattr(lists, "LONG", tmp_path / "long.txt")
    monkeypatch.setattr(lists, "read_stories", set)
    monkeypatch.setattr(lists, "defined_tests", lambda: ["a::quick", "a::slow"])
    lists.LONG.write_text("5 a::quick")
    (tmp_path / "short.json").write_text(
        json.dumps({"a::slow": {"cases": 1, "cpu_s": rewrite.BUDGET_S + 1, "has_passed": True}})
    )
    assert (rewrite.main(), lists.read_long()) == (1, {"a::quick": 5})
    (tmp_path / "long.json").write_text(json.dumps({"a::quick": {"cases": 1, "cpu_s": 1, "has_passed": True}}))
    assert (rewrite.main(), lists.read_long()) == (0, {"a::slow": rewrite.BUDGET_S + 1})


@pytest.mark.skipif(sys.platform != "linux", reason="it needs an ID that no process can have")
def test_only_the_old_directories_of_dead_runs_are_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(memory_disk, "MEMORY", tmp_path)
    dead = 2**22 + 1
    kept = {f"dds-t{os.getpid()}-old", f"dds-t{dead}-new", "dds-things-old"}
    for name in *kept, f"dds-t{dead}-old":
        (tmp_path / name).mkdir()
        if name.endswith("old"):
            os.utime(tmp_path / name, (0, 0))
    memory_disk.remove_abandoned()
    assert {path.name for path in tmp_path.iterdir()} == kept
