"""Turns the health of the home's own node into checks."""

from __future__ import annotations

from typing import Final

from dds.protocol.verdict import OUTSIDE, PEERS, SERVES, STATES, VERDICT, Check, Finding, Grade, Verdict

OF_PEERS: Final = ("no-peers", "few-peers", "dht-isolated")
GRADES: Final[tuple[Grade, ...]] = ("ok", "warn", "fail")
_NAMES: Final = {"stopped": SERVES, "unreachable": OUTSIDE, **dict.fromkeys(OF_PEERS, PEERS)}  # which decide the exit status


def finding_check(finding: Finding) -> Check:
    """A stopped node is only a warning: its owner may have stopped it."""
    grade: Grade = "fail" if finding.is_problem and finding.code != "stopped" else "warn"
    return Check(_NAMES.get(finding.code, finding.aspect), grade, finding.found, finding.todo, {"code": finding.code})


def health_check(health: Verdict) -> Check:
    return Check(VERDICT, GRADES[STATES.index(health.state())], health.text(), detail=health.to_dict())
