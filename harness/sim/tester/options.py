"""Options that may be added to any use of a command, because the oracle reads their effect from its output."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random
from typing import Final

OPTION_CHANCE: Final = 0.2  # for each one
HIGH_PRICE: Final = ("--max-price", "20")  # tokens per TiB and month; no run's nodes ask as much
LONG_TERM: Final = ("--term", "3y")
OPTIONS: Final[Mapping[str, Sequence[tuple[str, ...]]]] = {
    "put": (HIGH_PRICE, ("--reread",), ("--public",), ("--segment",)),
    "publish": (HIGH_PRICE, ("--reread",), ("--public",), ("--index",), ("--ttl", "5s")),
    "backup": (
        HIGH_PRICE,
        ("--reread",),
        ("--trust-times",),
        ("--max-cost", "100"),
        ("--exclude", "*.tmp"),
        ("--exclude-caches",),
        ("--one-file-system",),
        ("--chunker", "fastcdc"),
        ("--follow-symlinks",),
        ("--hidden",),
        ("--new-key",),
        ("--sealed",),
        ("--no-preserve-mode",),
        ("--preserve-mtime",),
    ),
    "edit": (HIGH_PRICE,),
    "share": (HIGH_PRICE,),
    "import": (HIGH_PRICE, LONG_TERM, ("--dedup", "off"), ("--partial",)),
    "recover": (LONG_TERM,),
    "s3 run": (HIGH_PRICE, ("--abort-uploads-after", "never")),
    "node set": (("--upload", "100Mbit"), ("--download", "100Mbit"), ("--no-rebalance",), ("--name", "Zoë's attic")),
    "s3 repair": (HIGH_PRICE,),
    "s3 publish": (HIGH_PRICE,),
    "site rollback": (("--to", "1"),),
    "tier auto": (("--rent-limit", "300"),),
    "tier move": (HIGH_PRICE, LONG_TERM),
    "tier run": (HIGH_PRICE, LONG_TERM),
    "contract open": (("--price-max", "20 ECHO"),),
    "contract set": (("--price-max", "20 ECHO"), ("--term", "90d")),
    "sponsor": (("--over", "2d"), ("--max-price", "5000")),
}
ALONE: Final = ("--off", "--stop", "--accept")  # these take no further option
CONFLICTS: Final = {
    "--public": ("--private", "--key-of"),
    "--segment": ("--append-log",),
    "--max-price": ("--append-log",),
}


def draw_options(random: Random, command: str, words: Sequence[object]) -> list[str]:
    """Return further words for a command that has these already."""
    drawn: list[str] = []
    for option, *values in OPTIONS.get(command, ()):
        is_possible = not any(each in words for each in (option, *ALONE, *CONFLICTS.get(option, ())))
        if is_possible and random.random() < OPTION_CHANCE:
            drawn += [option, *values]
    return drawn
