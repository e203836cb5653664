"""Any one of 3 ledger hosts on NATS may fail, and no payment is made twice."""

from lab.ledgers import failures
from lab.network import Lab


def run(lab: Lab) -> None:
    failures(lab, "nats", 3)
