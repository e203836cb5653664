"""A network founded on one host moves to 3 hosts on NATS, and then every one of them is replaced."""

from lab.network import Lab
from lab.succession import founders_replaced


def run(lab: Lab) -> None:
    founders_replaced(lab, "nats", 3)
