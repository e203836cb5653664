"""A node's health, as it judges itself: whether it can store, be reached, pass audits and earn; and if not, why.

The running node decides it (node/monitor). Commands, /healthz, metrics, alerts and the page only show it. Its texts are
public, so they name no files. Source: docs/manual/monitoring.md, "Node health".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, Literal

from dds.primitives.amounts import duration_text
from dds.primitives.units import MIB, human_bytes

AFTER_ROLLBACK: Final = "ask publishers to run 'dds recover', then clear the alarm: dds node rollback --accept"
Grade = Literal["ok", "warn", "fail"]
STORE, REACH, AUDITS, EARN = ASPECTS = ("store", "reach", "audits", "earn")
STATES: Final = ("ok", "warning", "failing")
SERVES: Final = "serves"  # names of checks
OUTSIDE: Final = "outside"
PEERS: Final = "peers"
VERDICT: Final = "verdict"  # it only sums up other checks, and is shown as "health"
VERDICT_PATH: Final = "/v1/verdict"  # with the node's own key: check again now, and answer as /healthz does
CLOCK_FAIL_MS: Final = 60_000  # records from the future are refused, and receipts expire
FULL_BYTES: Final = 64 * MIB  # the largest share
LOW_PART: Final = 20  # of the capacity: less free disk space draws a warning


@dataclass(frozen=True, slots=True)
class Check:
    name: str
    grade: Grade
    found: str
    todo: str = ""
    detail: object = None  # the underlying numbers, for JSON

    def fact(self, name: str) -> Any:
        """One entry of `detail`, or None."""
        return self.detail.get(name) if isinstance(self.detail, dict) else None

    @property
    def is_advice(self) -> bool:
        """Nothing is wrong, but its `todo` is worth showing."""
        return bool(self.fact("is_advice"))


@dataclass(frozen=True, slots=True)
class Finding:
    code: str
    found: str
    todo: str
    aspect: str = REACH  # empty: all
    is_problem: bool = True  # otherwise a warning
    until_ms: int | None = None  # when it ends by itself


@dataclass(frozen=True, slots=True)
class Verdict:
    findings: tuple[Finding, ...] = ()  # problems first

    @classmethod
    def of(cls, findings: Iterable[Finding]) -> Verdict:
        return cls(tuple(sorted(findings, key=lambda each: not each.is_problem)))

    def state(self, aspect: str = "") -> str:
        return STATES[
            max((1 + each.is_problem for each in self.findings if not aspect or each.aspect in ("", aspect)), default=0)
        ]

    def text(self) -> str:
        return self.state() + (f": {', '.join(each.code for each in self.findings)}" if self.findings else "")

    def to_dict(self) -> dict[str, Any]:
        return {
            "verdict": self.state(),
            "aspects": {each: self.state(each) for each in ASPECTS},
            "problems": [asdict(each) for each in self.findings if each.is_problem],
            "warnings": [asdict(each) for each in self.findings if not each.is_problem],
        }


def space_findings(capacity_bytes: int, unused_bytes: int, disk_bytes: int) -> list[Finding]:
    """`unused_bytes` of the capacity; `disk_bytes` are free on its disks. A node that has filled its capacity is healthy."""
    todo = (
        "free space on the disk, raise any limit with 'dds node resize-disk', add one with 'dds node add-disk PATH', "
        "or offer less with 'dds node set --capacity SIZE'"
    )
    if disk_bytes < max(1, min(unused_bytes, FULL_BYTES)):
        return [Finding("disk-full", "the disk is full, so the node accepts no new data", todo, STORE)]
    if disk_bytes < min(unused_bytes, capacity_bytes // LOW_PART):
        found = f"only {human_bytes(disk_bytes)} is free on the disk, but the node still offers {human_bytes(unused_bytes)}"
        return [Finding("disk-low", found, todo, STORE, is_problem=False)]
    return []


def clock_findings(skews_ms: Sequence[int]) -> list[Finding]:
    """`skews_ms`: other machines' clocks minus this one. More than half of them must disagree with it."""
    skew_ms = sorted(skews_ms, key=abs)[(len(skews_ms) - 1) // 2]
    if abs(skew_ms) <= CLOCK_FAIL_MS:
        return []
    found = f"this machine's clock is {duration_text(abs(skew_ms))} {'behind' if skew_ms > 0 else 'ahead'}"
    return [Finding("clock", found, "set the system clock, and turn on NTP: timedatectl set-ntp true", AUDITS)]


def release_findings(running: str, installed: str) -> list[Finding]:
    found = f"the node still runs {running}, but {installed} is installed"
    return [Finding("old-release", found, "restart the node", AUDITS, is_problem=False)] if running != installed else []
