"""A network's minimum requirements for nodes: capacity, bandwidth and uptime.

The ledger refuses too little capacity, and does not select a node whose uptime is too low. No rule can observe bandwidth, so
only operators measure it (`dds doctor`).
Source: docs/spec/ledger.md, "Minimum requirements".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from dds.ledger.params import Params
from dds.placement.roles import STORAGE_ROLES


@dataclass(frozen=True, slots=True)
class Requirement:
    """A minimum of `least`, in `unit`. The ledger checks it if it is `enforced`; otherwise it is advice."""

    name: str
    least: int
    unit: str
    enforced: bool
    otherwise: str  # the consequence of not meeting it

    def is_met(self, actual: int) -> bool:
        return actual >= self.least


def requirements(params: Params) -> tuple[Requirement, ...]:
    """The requirements for a storage node, in the order in which an operator should check them."""
    window = (
        f"of downtime windows of {params.downtime_window_epochs} epochs with a proof, in the last {params.downtime_windows}"
    )
    return (
        Requirement("capacity", params.capacity_bytes_min, "bytes", True, "registering and asking are refused"),
        Requirement("bandwidth", params.bandwidth_bytes_per_s_min, "bytes per second", False, "reads and proofs come too late"),
        Requirement(
            "uptime", params.downtime_suspend_ppm, f"ppm {window}", True, "it is suspended and not selected for new data"
        ),
    )


def capacity_least(params: Params, roles: Sequence[str]) -> int:
    """The bytes that a node with these roles must offer; 0 without a storage role."""
    return 0 if STORAGE_ROLES.isdisjoint(roles) else params.capacity_bytes_min
