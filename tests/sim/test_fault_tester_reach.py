"""The measurement of the branches that seeds reach."""

import json
import sys
from importlib import import_module

from harness.reach import read_results, summary
from harness.sim import branches

SOURCE = """\
from dds.wire.ledger import Transfer as Send
def purge(what):
    return what
def work(is_due, lock=None):
    if lock:
        lock.release()
        Send(b"", 1)
    return purge("old") if is_due else purge("new")
"""


def test_only_the_branch_that_runs_is_reached(tmp_path, monkeypatch):
    (layer := tmp_path / "probed" / "node").mkdir(parents=True)
    (layer / "keep.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path])
    monkeypatch.setattr(branches, "reached", set())
    lines = branches.plant_probes(layer.parent)
    assert lines == {"node/keep.py work: Send": 7, "node/keep.py work: purge": 8, "node/keep.py work: purge #2": 8}
    assert import_module("probed.node.keep").work(False) == "new"
    assert branches.reached == {"node/keep.py work: purge #2"}


def test_results_add_up_and_a_replayed_seed_counts_once(tmp_path):
    rows = [1, "lost", 9, ["a f: burn"]], [2, "", 2, ["a f: pay", "a gone: pay"]], [1, "", 4, []], [3, "", 1, ["a f: burn"]]
    (file := tmp_path / "seeds").write_text("\n".join(map(json.dumps, rows)))
    assert [*summary({"a f: pay": 3, "a f: burn": 5}, [*read_results(file, range(3)).values()])] == [
        "not reached: a:5 f: burn",
        "2 seeds reach 1 of 2 branches, 1 of them in only one seed; a seed takes 3.0 CPU seconds",
    ]
