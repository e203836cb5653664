"""Any one of 4 ledger hosts on CometBFT may fail, and no payment is made twice."""

from lab.ledgers import failures
from lab.network import Lab


def run(lab: Lab) -> None:
    failures(lab, "abci", 4)
