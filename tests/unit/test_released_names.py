"""What programs and service files of users name goes on working, wherever the code lives now."""

import importlib
import subprocess
import sys

import pytest

import dds.client.client
import dds.client.results
import dds.moved
import dds.runtime.client
import dds.runtime.results
from tests.patience import HANG_S


def test_the_client_and_its_results_are_imported_from_where_they_were() -> None:
    assert dds.runtime.client.open_client is dds.client.client.open_client
    assert dds.runtime.client.Client is dds.client.client.Client
    assert dds.runtime.results.PutOptions is dds.client.results.PutOptions


def test_modules_that_have_moved_are_imported_by_their_old_names() -> None:
    for old, new in dds.moved.MODULES.items():
        before, now = importlib.import_module(old), importlib.import_module(new)
        renamed = dds.moved.NAMES.get(old, {})
        assert all(getattr(before, was) is getattr(now, name) for was, name in renamed.items())
    from dds.client.mend.results import RepairResult
    from dds.client.mend.segment_mend import mend

    from dds.protocol import healing

    assert RepairResult.__module__ == "dds.client.repair.results" and mend.__name__ == "repair_segment"
    assert healing.levels(10, 6).due == 14
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("dds.client.mend.nothing")


@pytest.mark.parametrize("daemon", ["dds.runtime.daemon", "dds.runtime.ledger_daemon"])
def test_a_daemon_is_started_by_the_name_that_it_had(daemon: str) -> None:
    done = subprocess.run([sys.executable, "-m", daemon, "--help"], capture_output=True, text=True, timeout=HANG_S, check=False)
    assert done.returncode == 0 and "--home" in done.stdout, done.stderr
