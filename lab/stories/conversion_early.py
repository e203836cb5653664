"""The story `conversion`, from an early release whose nodes saved no peers."""

from lab.network import Lab
from lab.stories import conversion


def run(lab: Lab) -> None:
    conversion.run(lab, "9c54906")
