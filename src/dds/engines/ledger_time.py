"""What time the next block has, where one machine's clock decides: a clock that was wrong once must not end a ledger.

Each epoch that a block leaves behind ends at once, and with it whatever was paid for until then: content too. So the clock is
believed as far as it can be checked, against the last block and against the time that really passes (the machine counts it
apart from its clock, asleep or not).

    far ahead at the start      the host was off for long, or the clock is wrong: its operator is asked which day it is
    set far ahead meanwhile     not followed: the ledger's time goes on as time really passes, until the next start
    a little behind the ledger  the ledger's time stands still until the clock has caught up
    further behind              it was wrong when the last blocks were made, or is now: the ledger's time goes on at half speed

Decides nothing about blocks that are made: replicas take any time that does not run back (replica.py), also in a replay.
Source: docs/manual/engines.md, "The clock".
"""

from __future__ import annotations

import logging
import shlex
import time
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Final

from dds.primitives.errors import ConfigError
from dds.storage.clock import wall_clock_ms

DAY_MS: Final = 24 * 3_600_000
LEAP_MS_MAX: Final = 7 * DAY_MS  # that the clock is believed without a word: a host may be off over a holiday
STILL_MS_MAX: Final = 60_000  # that the ledger's time waits for a clock behind it: what setting a clock moves it
SLOWER: Final = 2  # how much slower the ledger's time goes while it is further ahead; pay and audits go on meanwhile
TRIAL_EPOCH_MS_MAX: Final = (
    60_000  # a ledger of such epochs is for trying things: all in it ends within days, whatever the clock
)
SAME_DAY: Final = timedelta(hours=36)  # from a day's noon in UTC: it is that day somewhere on earth, or was an hour ago

_log: Final = logging.getLogger("dds.ledger.time")


def passed_ms() -> float:
    """Time that passes whatever the clock is set to, asleep too where the system counts that."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)) * 1000


class LedgerTime:
    """Call it for the time now, in ms since 1970; it never runs back. For one thread."""

    def __init__(
        self,
        last_ms: int,
        *,
        epoch_ms: int,
        today: date | None = None,
        home: Path | None = None,
        clock_ms: Callable[[], int] = wall_clock_ms,
        passed_ms: Callable[[], float] = passed_ms,
    ) -> None:
        """`last_ms`: the last block's time, or the genesis' (0: it names none). `today`: the day that the operator says it is.
        `home`: the host's directory, for the command that an error suggests.

        Raises:
            ConfigError: the clock is far ahead of the last block, or not on the operator's day.
        """
        self._clock_ms, self._passed_ms = clock_ms, passed_ms
        now_ms = clock_ms()
        self._leap_ms_max = LEAP_MS_MAX if epoch_ms > TRIAL_EPOCH_MS_MAX else None
        if last_ms and self._is_leap(now_ms - last_ms):
            _check_day(last_ms, now_ms, today, home)
        self._at_ms: float = max(last_ms, now_ms)
        self._read_ms = passed_ms()
        self._told = False  # that the clock is not followed
        if self._at_ms - now_ms > STILL_MS_MAX:
            self._tell("behind the ledger's last block; the ledger's time goes on at half speed until the clock has caught up")

    def __call__(self) -> int:
        clock_ms, read_ms = self._clock_ms(), self._passed_ms()
        passed, self._read_ms = max(0.0, read_ms - self._read_ms), read_ms
        if clock_ms >= self._at_ms:
            if self._is_leap(clock_ms - self._at_ms - passed):
                self._tell(
                    "far ahead of the time that has passed, and is not followed; is it right? Then start the ledger again"
                )
                self._at_ms += passed
            else:
                self._at_ms, self._told = clock_ms, False
        elif self._at_ms - clock_ms > STILL_MS_MAX:
            self._tell("behind the ledger's time, which goes on at half speed until the clock has caught up")
            self._at_ms += passed / SLOWER
        return int(self._at_ms)

    def _is_leap(self, ahead_ms: float) -> bool:
        return self._leap_ms_max is not None and ahead_ms > self._leap_ms_max

    def _tell(self, problem: str) -> None:
        """Once, until the clock is followed again."""
        if not self._told:
            self._told = True
            _log.error(
                "this machine's clock (%s) is %s; the ledger's is %s", _text(self._clock_ms()), problem, _text(self._at_ms)
            )


def _check_day(last_ms: int, now_ms: int, today: date | None, home: Path | None) -> None:
    """
    Raises:
        ConfigError: the operator has not said that it is the clock's day.
    """
    now = datetime.fromtimestamp(now_ms / 1000, UTC)
    if today is None:
        raise ConfigError(
            f"the ledger's time is {_text(last_ms)}, and this machine's clock says {_text(now_ms)}, "
            f"{(now_ms - last_ms) // DAY_MS} days later",
            hint="if the clock is wrong, set it: all that is paid for until then would end. If it is right, say once which day "
            "it is: dds ledger run --today YYYY-MM-DD" + (f" --home {shlex.quote(str(home))}" if home else ""),
        )
    if abs(datetime(today.year, today.month, today.day, 12, tzinfo=UTC) - now) > SAME_DAY:
        raise ConfigError(f"today is {today}, and this machine's clock says {_text(now_ms)}", hint="set the clock")


def _text(ms: float) -> str:
    """As people read it; clocks say the strangest years."""
    try:
        return f"{datetime.fromtimestamp(ms / 1000, UTC):%Y-%m-%d %H:%M} UTC"
    except (OverflowError, ValueError, OSError):
        return f"{ms:.0f} ms after 1970"
