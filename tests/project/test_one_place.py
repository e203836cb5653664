"""Releasing a segment and publishing a manifest each have one place, so that a safeguard added there covers every caller."""

import ast
from functools import cache

import pytest

from tests.support.repository import ROOT

SOURCE = ROOT / "src/dds"
PUBLISHING = "client/transfer/manifest.py"
PAYING = ("client/payment/executor.py",)


def calls_in(source):
    """The names that this code calls, under whatever name it has imported them."""
    nodes = list(ast.walk(ast.parse(source)))
    names = {each.asname: each.name for node in nodes if isinstance(node, ast.ImportFrom) for each in node.names}
    found = set()
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        for each in call.func, *call.args:
            if isinstance(each, ast.Name):
                found.add(names.get(each.id, each.id))
            elif isinstance(each, ast.Attribute):
                found.add(each.attr)
    return found


@cache
def product():
    paths = {path.relative_to(SOURCE).as_posix(): path for path in SOURCE.rglob("*.py")}
    return {name: calls_in(path.read_text()) for name, path in paths.items() if not name.startswith("ledger/")}


def callers(*names):
    return {name for name, calls in product().items() if calls & {*names}}


def test_only_the_planner_has_the_executor_end_a_rent():
    ending = callers("unsponsor", "end_rent", "release_pins")
    assert {name for name in ending if not name.startswith(PAYING)} == {"client/objects/planner.py"}


def test_a_client_sends_manifests_from_one_place():
    sending = {name for name in callers("ManifestRequest", "takes_manifest") if not name.startswith("node/")}
    assert sending == {PUBLISHING, "client/discovery/annotations.py"}  # annotations share the route


def test_whoever_publishes_a_manifest_asks_the_one_rule_whether_enough_nodes_keep_it():
    assert callers("spread_manifest") - callers("are_enough", "require_enough") == {
        "client/maintenance/repair/contents.py",  # adds copies, and nothing depends on their number
        "client/objects/withdrawing.py",  # sends withdrawals
    }


@pytest.mark.parametrize(
    "source",
    [
        "await Executor(ledger, key).unsponsor(paid)",
        "from dds.client.objects.removal import end_rent as unsponsored\nunsponsored(paid)",
        "partial(executor.unsponsor, paid)",
    ],
)
def test_a_call_is_noticed_however_it_is_spelled(source):
    assert calls_in(source) & {"unsponsor", "end_rent"}
