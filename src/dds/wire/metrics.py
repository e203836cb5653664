"""Reads a node's metrics page. Source: Prometheus text exposition format, version 0.0.4."""

from __future__ import annotations

import math
from contextlib import suppress


def read_page(text: str) -> dict[str, float]:
    """Parse a metrics page into samples, keyed by name and labels as written. The page is untrusted, so anything but a finite
    number is skipped.
    """
    found = {}
    for line in text.splitlines():
        name, _, value = line.rpartition(" ")
        with suppress(ValueError):
            if name and not line.startswith("#") and math.isfinite(number := float(value)):
                found[name] = number
    return found
