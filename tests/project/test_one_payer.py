"""Transactions that pay or release are built in few places, so that a quote and its payment cannot drift apart."""

import ast
from typing import get_args

import pytest

from dds.ledger import outflow
from dds.wire import ledger as wire
from tests.support.repository import ROOT

SOURCE = ROOT / "src/dds"
FREE_BUT_GUARDED = {"Reserve", "Prepay", "Unsponsor", "ReleaseSegments", "SetContract", "SetRenewing", "CancelContract"}
GUARDED = {body.__name__ for body in get_args(wire.AnyBody) if body not in outflow._FREE} | FREE_BUT_GUARDED
CONTRACT_CHANGES = {"OpenContract", "SetContract", "SetRenewing", "CancelContract", "TopUp", "WithdrawEscrow"}
STAKES = {"Bond", "FundPool", "RegisterNode"}
NOT_CLIENTS = ("wire/", "ledger/", "devnet/")
ALLOWED = {
    "client/payment/executor.py": GUARDED - {"CancelContract", "TopUp"},
    "client/maintenance/tiering/handover.py": CONTRACT_CHANGES - {"OpenContract", "CancelContract"},
    # Commands whose only job is to send it:
    "apps/cli/money/contract.py": CONTRACT_CHANGES,
    "apps/cli/money/endow.py": {"Endow"},
    "apps/cli/money/gifts.py": {"Transfer"},
    "apps/cli/money/stake.py": STAKES,
    "apps/cli/money/wallet.py": {"Transfer", "Deposit"},
    "apps/cli/nodes/node_join.py": STAKES | {"Transfer"},
    "apps/cli/ledgers/fund.py": {"Transfer"},
    "client/objects/sponsoring.py": {"EndowContent", "SponsorReads"},
    "client/maintenance/tiering/consent.py": {"SetMoveBudget"},
    # Transfers of nothing, which use up a nonce:
    "ledger_client/sender.py": {"Transfer"},
}


def built_in(source):
    """The guarded bodies that this code calls or passes to a call, under whatever name it has imported them."""
    nodes = list(ast.walk(ast.parse(source)))
    imports = [node for node in nodes if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("dds.wire")]
    names = {each.asname or each.name: each.name for node in imports for each in node.names}
    calls = [node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) != "isinstance"]
    used = [each for call in calls for each in (call.func, *call.args)]
    plain = {names.get(each.id) for each in used if isinstance(each, ast.Name)}
    return GUARDED & (plain | {each.attr for each in used if isinstance(each, ast.Attribute)})


def test_only_the_executor_and_single_purpose_commands_pay_or_release():
    strays = {}
    for path in SOURCE.rglob("*.py"):
        name = path.relative_to(SOURCE).as_posix()
        allowed = next((bodies for place, bodies in ALLOWED.items() if name.startswith(place)), set())
        if not name.startswith(NOT_CLIENTS) and (stray := built_in(path.read_text()) - allowed):
            strays[name] = stray
    assert not strays


@pytest.mark.parametrize(
    "source",
    [
        "from dds.wire.ledger import TopUp\nsend(TopUp(contract, 1))",
        "from dds.wire.bodies.storage import TopUp as Add\npartial(Add, contract)",
        "from dds.wire import ledger\nledger.TopUp(contract, 1)",
    ],
)
def test_a_payment_is_noticed_however_it_is_spelled(source):
    assert built_in(source) == {"TopUp"}
