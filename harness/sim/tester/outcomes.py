"""Checks that operations succeed: one that is nearly always refused tests nothing, and keeps every promise."""

from __future__ import annotations

import re
from collections import Counter
from typing import Final

from harness.sim.tester.history import Violation

TRIES_MIN: Final = 15  # of one operation, before its rate counts
SUCCESS_PERCENT_MIN: Final = 30
FAILED: Final = " failed"  # ends the name of the counter of an operation's failures
UNRATED: Final = ("dds catalog check", "dds node fsck")  # run only after damage, which their exit status reports
# What users may be told although nothing is broken, by command: the tester does not know enough to avoid asking.
REFUSALS: Final = {
    "tier move": "an endowment pays for its|other publishers also pay for it|was stored too recently",
    "site rollback": "keeps no (earlier )?version",
    "gateway deletion": "has not uploaded this blob",
    "compact": "an endowment or another payer keeps it|it is sealed|it is boosted",  # a purge
    "repair": "it is no longer paid for",  # payments.py checks that its promise has ended
    "renew": "its term (has )?ended",  # likewise
    "contract open": "already exists",
    "site key": "has a build key already",  # that an interrupted command left
    "rm": "stays stored as a part of",  # with --erase, after its own removal
    "put": "was private when|a sealed copy would weaken",
}


def check_refusal(operation: str, why: str) -> None:
    """Call for an operation that failed while nothing was broken and nothing else went on."""
    if not (operation in REFUSALS and re.search(REFUSALS[operation], why)):
        raise Violation(f"{operation} is refused on a healthy network: {why}")


def rarely_successful(counts: Counter[str]) -> list[str]:
    """Describe the operations that failed too often in these runs."""
    failures = {name.removesuffix(FAILED): amount for name, amount in sorted(counts.items()) if name.endswith(FAILED)}
    return [
        f"{name} failed {failed} times of {tries}"
        for name, failed in failures.items()
        if name not in UNRATED and (tries := counts[name]) >= TRIES_MIN and 100 * (tries - failed) < SUCCESS_PERCENT_MIN * tries
    ]
