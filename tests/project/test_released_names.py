"""What programs and service files of users name goes on working, wherever the code lives now."""

import importlib
import inspect
import re
import subprocess
import sys
from operator import attrgetter
from pathlib import Path

import pytest

import dds.moved
from dds.client import results, session
from dds.storage.client_state.catalog import Catalog
from tests.support.patience import HANG_S
from tests.support.released_api import ROOT, public_modules, recorded


def test_the_client_and_its_results_are_imported_from_where_they_were() -> None:
    import dds.client.client
    import dds.runtime.client
    import dds.runtime.results

    assert dds.runtime.client is dds.client.client is session  # so that patching a name there has its effect
    assert dds.runtime.client.Client is session.ClientSession
    assert dds.runtime.results.PutOptions is results.PutOptions


def test_every_released_module_is_imported_by_its_name() -> None:
    released = Path(__file__).with_name("released_modules.txt").read_text().split()
    assert len(released) > 400
    replaced = (
        "dds.devnet.losses",
        "dds.node.home.knowing",
        "dds.sim.life",
        "dds.harness.sim.life",
    )  # internals of mechanisms that were replaced
    for name in released:
        if not name.startswith((*replaced, "dds.platforms.windows")):
            importlib.import_module(name)
    assert importlib.import_module("dds.storage.catalog").Catalog is Catalog
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("dds.storage.nothing")


@pytest.mark.parametrize(("program", "option"), [("dds.apps.demo", "--dir"), ("dds.apps.soak", "--minutes")])
def test_a_program_that_has_moved_is_run_by_its_old_name(program: str, option: str) -> None:
    done = subprocess.run(
        [sys.executable, "-m", program, "--help"], capture_output=True, text=True, timeout=HANG_S, check=False
    )
    assert done.returncode == 0 and option in done.stdout, done.stderr


def test_modules_that_have_moved_are_imported_by_their_old_names() -> None:
    for old, new in dds.moved.MODULES.items():
        before, now = importlib.import_module(old), importlib.import_module(new)
        renamed = dds.moved.NAMES.get(old, {})
        assert all(attrgetter(was)(before) is attrgetter(name)(now) for was, name in renamed.items() if ":" not in name)
    from dds.client.mend.results import RepairResult
    from dds.client.mend.segment_mend import mend

    from dds.protocol import healing

    assert RepairResult.__module__ == "dds.client.maintenance.repair.results" and mend.__name__ == "repair_segment"
    assert healing.levels(10, 6).due == 15
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("dds.client.mend.nothing")


@pytest.mark.parametrize("daemon", ["dds.runtime.daemon", "dds.runtime.ledger_daemon"])
def test_a_daemon_is_started_by_the_name_that_it_had(daemon: str) -> None:
    done = subprocess.run([sys.executable, "-m", daemon, "--help"], capture_output=True, text=True, timeout=HANG_S, check=False)
    assert done.returncode == 0 and "--home" in done.stdout, done.stderr


def test_the_released_calls_of_the_python_api_still_bind() -> None:
    """A line names a module, a function and its arguments: `=` marks a keyword, and `?` an optional one."""
    for line in Path(__file__).with_name("released_signatures.txt").read_text().splitlines():
        module, name, *arguments = line.split()
        function = attrgetter(name)(importlib.import_module(module))
        signature = inspect.signature(function.forms()[0] if hasattr(function, "forms") else function)
        for given in (arguments, [each for each in arguments if "?" not in each]):
            positional = [each.rstrip("?") for each in given if "=" not in each]
            bound = signature.bind(*positional, **{each.rstrip("=?"): None for each in given if "=" in each})
            assert all(bound.arguments[each] == each for each in positional), line


def listed(name: str) -> set[str]:
    return {line for line in Path(__file__).with_name(name).read_text().splitlines() if not line.startswith("#")}


def test_every_released_call_binds_except_for_the_listed_gaps() -> None:
    """In a new process, where no earlier import by an old name can hide a gap."""
    found = subprocess.check_output([sys.executable, "-m", "tests.support.released_api"], cwd=ROOT, text=True, timeout=HANG_S)
    assert set(found.splitlines()) == listed("released_gaps.txt")


def test_one_list_names_the_public_modules() -> None:
    named = set(re.findall(r"\bdds(?:\.\w+)+", (ROOT / "docs/manual/python.md").read_text()))
    released = {line.split()[0] for line in recorded()}
    assert public_modules() & (released | named) <= listed("released_modules.txt")
