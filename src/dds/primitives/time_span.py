"""A past time, as a user gives it and as it is understood. runtime/time_parsing.py reads one."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import date, datetime

When = str | datetime | date | int | float


@dataclass(frozen=True, slots=True)
class Span:
    """The milliseconds since 1970 that a written time stands for: all of its minute or second, or else one.

    A version of that time is the newest at `last_ms`. What happened since that time happened from `first_ms` on.
    """

    first_ms: int
    last_ms: int
    is_plain_utc: bool = field(default=False, compare=False)  # written as 2027-01-16T13:05:00Z
