"""The minimum capacity and bandwidth of a node: from the ledger's parameters, or defaults without a ledger."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dds.primitives.units import GIB, MIB, human_bytes

if TYPE_CHECKING:
    from dds.ledger.params import Params


@dataclass(frozen=True, slots=True)
class Requirements:
    capacity_bytes_min: int = GIB  # for a storage node
    bandwidth_bytes_per_s_min: int = MIB  # each way


def upload_text(bytes_per_s: int, least: Requirements) -> str:
    return f"{human_bytes(bytes_per_s)}/s measured from outside; minimum {human_bytes(least.bandwidth_bytes_per_s_min)}/s"


def requirements_of(params: Params | None) -> Requirements:
    """Pass None if there is no ledger, or it is unreachable."""
    if params is None:
        return Requirements()
    from dds.ledger.requirements import requirements

    least = {each.name: each.least for each in requirements(params)}
    return Requirements(least["capacity"], least["bandwidth"])
