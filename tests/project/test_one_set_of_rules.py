"""Outside the migrations and the vote for future rules, no code asks which version of the rules a ledger follows."""

import ast
import re

import pytest

from tests.support.repository import ROOT

SOURCE = ROOT / "src/dds"
MIGRATIONS = "ledger/migrations/"
MAY_ASK = {
    "ledger/genesis.py": "a genesis names its first rules, and its bytes depend on them",
    "ledger/rules_11.py": "all that the former rules do differently",
    "ledger/rules/upgrade.py": "the vote, and whether a state needs conversion",
    "node/audit/accepting.py": "a node casts its operator's vote",
    "ledger_client/client.py": "warns of rules that a vote has scheduled",
    "ledger_client/reader.py": "refuses rules that this release does not know",
    "client/checks/upgrade.py": "dds doctor reports on the vote",
    "apps/cli/ledgers/ledger.py": "dds ledger status shows the present and the scheduled rules",
}
CONSTANTS = {"NEWEST", "KNOWN_RULES"}
OWNER_OF_RULES = re.compile(r"(state|genesis|began|replica|host|ledger|books)$")  # `.rules` of others are policies or patterns


def asks_for_version(source):
    nodes = list(ast.walk(ast.parse(source)))
    imported = {each.name for node in nodes if isinstance(node, ast.ImportFrom) for each in node.names}
    has_entry = bool(imported & {"UPGRADE", "Upgrade"})
    for node in (each for each in nodes if isinstance(each, ast.Attribute)):
        owner = ast.unparse(node.value).lower()
        if node.attr in {*CONSTANTS, "next_version"} or (node.attr == "rules" and OWNER_OF_RULES.search(owner)):
            return True
        if node.attr == "version" and (has_entry or "upgrade" in owner):
            return True
    return bool(imported & CONSTANTS)


def test_only_the_migrations_and_the_vote_ask_for_the_version():
    paths = {path.relative_to(SOURCE).as_posix(): path for path in SOURCE.rglob("*.py")}
    asking = {name for name, path in paths.items() if asks_for_version(path.read_text(encoding="utf-8"))}
    assert {name for name in asking if not name.startswith(MIGRATIONS)} == MAY_ASK.keys()


@pytest.mark.parametrize(
    "source",
    [
        "self._state.rules >= 12",
        "genesis.rules",
        "client.upgrade.version",
        "from dds.ledger.records import UPGRADE as U\nfound = state.find(U)\nfound.version",
        "from dds.ledger.rules.upgrade import NEWEST as LAST",
        "upgrade.NEWEST",
        "found.next_version",
    ],
)
def test_each_way_to_ask_is_found(source):
    assert asks_for_version(source)
