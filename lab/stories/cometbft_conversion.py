"""Ledger hosts on CometBFT from before release 0.4 are upgraded one at a time, and end on one root."""

from lab.ledgers import conversion
from lab.network import Lab


def run(lab: Lab) -> None:
    conversion(lab, "abci", 4, "b24e41f2")
