"""Whom the ledger pays, hour by hour, while some nodes are unreadable or off."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from dds.ledger.records import OPERATORS, RENT, STANDINGS, Rent, Standing, number_key
from harness.sim.tester.history import Violation
from harness.sim.tester.invariants import Invariants
from harness.sim.tester.world import Host


class _Totals(NamedTuple):
    charged_epochs: int
    paid_epochs: dict[Host, int]
    bonds: dict[Host, int]


class Wages:
    """Every node must hold a share. `healthy` are those that run and can be read all the time."""

    LAG_EPOCHS: Final = 2  # from an epoch to its verdict

    def __init__(self, ledger: Invariants, healthy: Sequence[Host]) -> None:
        self._ledger = ledger
        self._healthy = healthy
        self._nodes = ledger.open_hosts()
        self._hours = [self._totals()]

    def check(self, unpaid: Sequence[Host]) -> None:
        """Call after each epoch. `unpaid` have been unreadable for so long that the witnesses must know it."""
        before = self._hours[-1]
        self._hours.append(now := self._totals())
        for host, bond in now.bonds.items():
            if bond < before.bonds[host]:
                raise Violation(f"{host.name} loses {before.bonds[host] - bond} of its bond for hours of absence")
        if len(self._hours) <= 1 + self.LAG_EPOCHS:
            return
        for host, paid_epochs in now.paid_epochs.items():
            paid = paid_epochs - before.paid_epochs[host]
            if host in self._healthy and paid < now.charged_epochs - before.charged_epochs:
                raise Violation(f"owners are charged for an hour, and the healthy {host.name} is not paid for it")
            if host in unpaid and paid:
                raise Violation(f"{host.name} is still paid, although nobody has been able to read it for hours")

    def _totals(self) -> _Totals:
        find = self._ledger.replica.find
        totals = _Totals((find(RENT) or Rent()).clock, {}, {})
        for host, node in self._nodes.items():
            operator = find(OPERATORS, node.operator)
            assert operator is not None
            totals.bonds[host] = operator.bond
            totals.paid_epochs[host] = (find(STANDINGS, number_key(node.number)) or Standing()).passed
        return totals
