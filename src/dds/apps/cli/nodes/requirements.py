"""The minimum capacity and bandwidth of a node: from the ledger's parameters, or defaults without a ledger."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dds.primitives.units import GIB, MIB

if TYPE_CHECKING:
    from dds.ledger.params import Params


@dataclass(frozen=True, slots=True)
class Requirements:
    capacity_bytes_min: int = GIB  # of a node that stores
    bandwidth_bytes_per_s_min: int = MIB  # each way


def requirements_of(params: Params | None) -> Requirements:
    """None: no ledger, or one that cannot be asked."""
    if params is None:
        return Requirements()
    from dds.ledger.requirements import requirements

    least = {each.name: each.least for each in requirements(params)}
    return Requirements(least["capacity"], least["bandwidth"])
