"""The oracle for retention: which runs a policy certainly keeps. It shares no code with the product."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final

DAY_MS: Final = 86_400_000
PERIODS: Final = {"hourly": "%F %H", "daily": "%F", "weekly": "%G-%V", "monthly": "%Y-%m", "yearly": "%Y"}
Policy = Mapping[str, int]  # by option; a span is in days
Span = tuple[int, int]  # when a run's command began and ended


def policy_words(policy: Policy) -> list[str]:
    return [word for option, amount in policy.items() for word in (option, f"{amount}{'d' * ('within' in option)}")]


def certainly_kept(runs: Sequence[Span], policy: Policy) -> set[int]:
    """Return indexes of `runs`, which are in order. Include those that failed: each may have used up a rule."""
    return _kept([began for began, _ in runs], policy) & _kept([ended for _, ended in runs], policy)


def _kept(times_ms: Sequence[int], policy: Policy) -> set[int]:
    kept = set[int]()
    for option, amount in policy.items():
        period = PERIODS.get(option.rpartition("-")[2])
        last = {_text(at_ms, period) if period else str(index): index for index, at_ms in enumerate(times_ms)}
        if "within" in option:
            kept.update(index for index in last.values() if times_ms[index] > times_ms[-1] - amount * DAY_MS)
        else:
            kept.update([*last.values()][-amount:])
    return kept


def _text(at_ms: int, period: str) -> str:
    return datetime.fromtimestamp(at_ms / 1000).astimezone().strftime(period)
