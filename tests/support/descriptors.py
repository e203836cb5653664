"""What this process has open. Compare the sets, not their sizes: the garbage collector closes what earlier tests left, at any
moment."""

import os
from contextlib import suppress


def descriptors(kind: str = "") -> set[tuple[int, str]]:
    """Numbers, and what they lead to. `kind`: only those whose target begins so, such as "socket:"."""
    found = set()
    for name in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):  # the listing's own, or closed since
            if (target := os.readlink(f"/proc/self/fd/{name}")).startswith(kind):
                found.add((int(name), target))
    return found
