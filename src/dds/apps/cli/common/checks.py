"""The result of one `dds doctor` check, and the exit status for a list of them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Literal

from dds.apps.cli.common import exits

Grade = Literal["ok", "warn", "fail"]
SERVES, OUTSIDE, PEERS = "serves", "outside", "peers"
OF_OTHERS: Final = frozenset({SERVES, OUTSIDE, PEERS})  # these fail when nodes cannot reach each other


@dataclass(frozen=True, slots=True)
class Check:
    name: str
    grade: Grade
    found: str
    todo: str = ""
    detail: object = None  # the underlying numbers, for JSON


def exit_code_of(checks: Iterable[Check]) -> int:
    """Return 0 if nothing failed, 4 if the only failure is that the node is unreachable, and otherwise 1."""
    failed = {check.name for check in checks if check.grade == "fail"}
    if not failed:
        return exits.OK
    return exits.UNAVAILABLE if failed <= OF_OTHERS else exits.FAILED
