"""Which losses an object survives, in the words that `put` and `stat` share. nines.py has the probabilities.

Source: docs/manual/network.md, "Shared failures".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from dds.placement.subnet import counted_subnets


class Place(NamedTuple):
    """What a node may fail together with."""

    subnet: str
    operator: str
    region: str


def fatal_losses(segments: Iterable[tuple[int, Sequence[Place]]]) -> list[str]:
    """The fields of `Place` of which one loss leaves a segment too few fragments. Each segment is its k and live holders."""
    fatal = set[str]()
    for needed, holders in segments:
        for kind, labels in zip(Place._fields, zip(*holders, strict=True), strict=False):
            fullest = max(Counter(counted_subnets(labels) if kind == "subnet" else labels).values())
            if len(holders) - fullest < needed:
                fatal.add(kind)
    return [kind for kind in Place._fields if kind in fatal]


def exception_text(fatal: Collection[str]) -> str:
    """What must follow "any 2 nodes" for that to be the whole truth."""
    if not fatal:
        return ""
    *others, last = (kind for kind in Place._fields if kind in fatal)
    return f", but not a whole {', '.join(others)} or {last}" if others else f", but not a whole {last}"
