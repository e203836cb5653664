"""CI fails when it must, and says what it left out."""

import re
import shutil
import subprocess
from dataclasses import replace
from math import inf
from pathlib import Path

import pytest

from lab.namespace import PROGRAMS
from tests import mutants
from tests.support.pages import REPOSITORY
from tests.support.patience import HANG_S

CI = REPOSITORY / ".ci"


def run(*command, **how):
    return subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False, **how)


def test_ci_installs_every_program_that_a_test_looks_for():
    rows = [line.split() for line in (CI / "programs").read_text().splitlines() if line.startswith("test")]
    sources = "".join(path.read_text() for path in (REPOSITORY / "tests").rglob("*.py"))
    wanted = {*PROGRAMS, *re.findall(r'\bwhich\("([\w.-]+)"', sources)}
    assert wanted - {Path(row[1]).name for row in rows} == set(), "add them to .ci/programs"


def test_a_program_that_cannot_be_installed_fails_the_run(tmp_path):
    (ci := tmp_path / ".ci").mkdir()
    shutil.copy(REPOSITORY / ".python-version", tmp_path)
    (ci / "programs").write_text("test bash bash\ntest absent its-package\nrelease other other\n")
    (tmp_path / "bash").symlink_to(shutil.which("bash"))
    done = run(shutil.copy(CI / "install", ci), "test", env={"PATH": str(tmp_path)})  # which has no apt-get
    assert done.returncode == 1 and done.stderr.endswith("venv) absent\n")


def test_a_failed_step_fails_the_run_and_the_later_ones_still_run():
    done = run(CI / "steps", "exit 3", "true")
    assert done.returncode == 1 and re.search(r"FAILED +\d+ min \d+ s  exit 3\n== passed +\d+ min \d+ s  true\n$", done.stdout)
    assert run(CI / "steps", "true").returncode == 0


@pytest.mark.skipif(shutil.which("git") is None, reason="git is not installed")
def test_recent_changes_are_found_in_whatever_history_there_is(tmp_path):
    def git(*words):
        settings = ("-c", "user.name=a", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false")
        run("git", *settings, *words, cwd=package.parent).check_returncode()

    (package := tmp_path / "whole/src").mkdir(parents=True)
    assert mutants.changed_files(package, 9) is None
    git("init")
    for name in "abcd":
        (package / name).touch()
        git("add", ".")
        git("commit", "-m", name)
    (package / "a").write_text("not committed")
    assert mutants.changed_files(package, 2) == ["a", "d", "c"]
    for depth, expected in ("1", None), ("2", ["d"]):
        git("clone", "--depth", depth, package.parent.as_uri(), tmp_path / depth)
        assert mutants.changed_files(tmp_path / depth / "src", 9) == expected


@pytest.fixture
def mutant(tmp_path, monkeypatch):
    """In a small package, whose test and fault tester never end."""
    (package := tmp_path / "src/dds").mkdir(parents=True)
    (tmp_path / "harness").mkdir()
    (tmp_path / "harness/__init__.py").touch()
    (package / "__init__.py").write_text("LIMIT = 1")
    (endless := tmp_path / "harness/simulate.py").write_text("import signal; signal.pause()")
    monkeypatch.setattr(mutants, "PACKAGE", package)
    monkeypatch.setattr(mutants, "ROOT", tmp_path)
    return mutants.Mutant("a limit", "__init__.py", "1", "2", tests=(str(endless),))


@pytest.mark.parametrize("tester", ["", "--runs 1"])
def test_a_mutant_that_is_cut_short_does_not_count_as_noticed(mutant, tester, tmp_path, monkeypatch):
    monkeypatch.setattr(mutants, "monotonic", lambda: 0)
    verdict = mutants.judge(replace(mutant, tester=tester), mutants.Workspace(tmp_path / "copy"), mutants.Baseline(), 0.1)
    assert verdict.outcome == mutants.UNFINISHED


def test_only_a_budget_excuses_a_mutant_without_a_verdict(mutant, monkeypatch, capsys):
    assert mutants.run([mutant], 1, budget_s=0) == 0
    assert re.search(r"not run +a limit.*\n1 mutants: 1 not run", capsys.readouterr().out)
    assert mutants.run([replace(mutant, old="stale")], 1, budget_s=0) == 1
    monkeypatch.setattr(mutants, "MUTANT_S_MAX", 0.1)
    assert mutants.run([replace(mutant, tests=(), tester="--runs 1")], 1) == 1


LIMIT_TESTS = """
import pathlib, pytest, dds

def test_sound():
    with pathlib.Path(__file__).with_name("limits").open("a") as limits:
        limits.write(str(dds.LIMIT))
    assert dds.LIMIT == 1

def test_failing():
    assert False

def test_skipped():
    assert dds.LIMIT == 1
    pytest.skip()
"""

LIMIT_TESTER = """
import pathlib, sys, dds

with pathlib.Path("limits").open("a") as limits:
    limits.write(str(dds.LIMIT))
if dds.LIMIT != 1 or "--failing" in sys.argv:
    print("seed 7: over the limit")
    sys.exit(1)
"""


@pytest.mark.parametrize("budget_s", [inf, HANG_S])
def test_a_test_kills_only_if_it_passes_without_the_mutant(mutant, budget_s, tmp_path, capsys):
    (file := tmp_path / "test_limit.py").write_text(LIMIT_TESTS)
    sound = [replace(mutant, new=new, tests=(str(file),)) for new in "23"]  # its failing neighbour does not matter
    unsound = [replace(mutant, tests=(f"{file}::test_{name}",)) for name in ("failing", "skipped")]
    assert mutants.run([*sound, *unsound], 1, budget_s) == 1
    verdicts = re.findall(r"^(\w+) +a limit: .*::test_(\w+)", capsys.readouterr().out, re.MULTILINE)
    assert verdicts == [("killed", "sound"), ("killed", "sound"), ("BROKEN", "failing"), ("BROKEN", "skipped")]
    assert (tmp_path / "limits").read_text() == "213", "it runs once without a mutant"


@pytest.mark.parametrize("budget_s", [inf, HANG_S])
def test_a_seed_kills_only_if_it_passes_without_the_mutant(mutant, budget_s, tmp_path, capsys):
    (tmp_path / "harness/simulate.py").write_text(LIMIT_TESTER)
    planted = [replace(mutant, new=new, tester=tester) for tester in ("--sound", "--failing") for new in "23"]
    assert mutants.run(planted, 1, budget_s) == 1
    verdicts = re.findall(r"^(\w+) +a limit: .*seed 7", capsys.readouterr().out, re.MULTILINE)
    assert verdicts == ["killed", "killed", "BROKEN", "BROKEN"]
    assert (tmp_path / "limits").read_text() == "213213", "each runs once without a mutant"


def test_tests_that_hang_without_the_mutant_notice_nothing(mutant, monkeypatch, capsys):
    monkeypatch.setattr(mutants, "TIMEOUT_S", 0.1)
    assert mutants.run([mutant], 1) == 1
    assert re.search(r"BROKEN +a limit: .*simulate.py", capsys.readouterr().out)


def test_changed_files_take_turns():
    files = ["ledger/rules/locations.py", "ledger/locations.py"]
    chosen = mutants.of_files(mutants.read_list(), [*files, "deleted.py"])
    assert [each.file for each in chosen[:2]] == files and {each.file for each in chosen} == set(files)
