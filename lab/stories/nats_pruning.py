"""Ledger hosts on NATS return and join after old blocks were pruned."""

from lab.ledgers import pruning
from lab.network import Lab


def run(lab: Lab) -> None:
    pruning(lab, "nats", 3)
