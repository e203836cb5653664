"""The story `upgrade`, from an early release whose nodes saved no peers."""

from lab.network import Lab
from lab.stories import upgrade


def run(lab: Lab) -> None:
    upgrade.run(lab, "9c54906")
