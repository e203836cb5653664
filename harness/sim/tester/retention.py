"""The oracle for retention: the runs whose files must stay readable, and why. It shares no code with the product."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple

DAY_MS: Final = 86_400_000
DEFAULT_DAYS: Final = 60  # for which the default policy keeps all that it has stored
SLACK_MS: Final = 3_600_000  # longer than a command
PERIODS: Final = {"hourly": "%F %H", "daily": "%F", "weekly": "%G-%V", "monthly": "%Y-%m", "yearly": "%Y"}
LAST_STATE: Final = "the last state of its source"
RECENT: Final = f"a default backup of the last {DEFAULT_DAYS} days"
BY_OPTION: Final = "kept by a --keep option"
Policy = Mapping[str, int]  # by option; a span is in days. Empty: the default
Span = tuple[int, int]  # when a run's command began and ended


class Attempt(NamedTuple):
    """A run, even one that failed: it may have stored a later state, and used up a rule."""

    source: Hashable  # a machine and a path
    span: Span
    policy: Policy


def policy_words(policy: Policy) -> list[str]:
    return [word for option, amount in policy.items() for word in (option, f"{amount}{'d' * ('within' in option)}")]


def promised_runs(runs: Sequence[Attempt], clock_error_ms: int = 0) -> dict[int, str]:
    """Return the reasons by index, as of the last of `runs`. Each source has the policy of its own last run."""
    reasons = dict[int, str]()
    since_ms = runs[-1].span[1] - DEFAULT_DAYS * DAY_MS + SLACK_MS + 2 * clock_error_ms
    for source in dict.fromkeys(run.source for run in runs):
        spans = {index: run.span for index, run in enumerate(runs) if run.source == source}
        if not (policy := runs[max(spans)].policy):
            reasons |= {index: RECENT for index, (began_ms, _) in spans.items() if began_ms > since_ms}
        elif not clock_error_ms:
            by_start, by_end = ({*_kept({at: span[side] for at, span in spans.items()}, policy)} for side in (0, 1))
            reasons |= dict.fromkeys(by_start & by_end, BY_OPTION)
        reasons[max(spans)] = LAST_STATE
    return reasons


def _kept(times_ms: Mapping[int, int], policy: Policy) -> Iterator[int]:
    for option, amount in policy.items():
        period = PERIODS.get(option.rpartition("-")[2])
        last = {_text(at_ms, period) if period else str(index): index for index, at_ms in times_ms.items()}
        if "within" in option:
            yield from (index for index in last.values() if times_ms[index] > max(times_ms.values()) - amount * DAY_MS)
        else:
            yield from [*last.values()][-amount:]


def _text(at_ms: int, period: str) -> str:
    return datetime.fromtimestamp(at_ms / 1000).astimezone().strftime(period)
