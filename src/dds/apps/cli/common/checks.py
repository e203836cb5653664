"""The result of one `dds doctor` check, and the exit status for a list of them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dds.apps.cli.common import exits
from dds.protocol.verdict import OUTSIDE, PEERS, SERVES, VERDICT, Check

OF_OTHERS: Final = frozenset({SERVES, OUTSIDE, PEERS})  # these fail when nodes cannot reach each other


def exit_code_of(checks: Iterable[Check]) -> int:
    """Return 0 if nothing failed, 4 if the only failure is that the node is unreachable, and otherwise 1."""
    failed = {check.name for check in checks if check.grade == "fail"} - {VERDICT}
    if not failed:
        return exits.OK
    return exits.UNAVAILABLE if failed <= OF_OTHERS else exits.FAILED
