"""Chooses the next block's time when one machine's clock decides, so that a wrong clock cannot destroy a ledger.

A block ends every earlier epoch at once, and with them every term paid until then. So the clock is trusted only as far as it
can be checked against the last block and against elapsed time, which the machine counts independently of its clock, also during
sleep.

    far ahead at the start      the host was off for long, or the clock is wrong: its operator is asked which day it is
    set far ahead meanwhile     ignored: the ledger's time follows elapsed time, until the next start
    a little behind the ledger  the ledger's time stands still until the clock has caught up
    further behind              it was wrong when the last blocks were made, or is now: the ledger's time runs at half speed

A daemon also puts a `SteadyClock` in front, which ignores every jump until nodes confirm it (ledger_host/timekeeping.py).
Existing blocks are not affected: replicas accept any time that does not go backwards (replica.py), also in a replay.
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
from dds.protocol.ledger_checks import SAME_TIME_MS
from dds.storage.disk.clock import wall_clock_ms

DAY_MS: Final = 24 * 3_600_000
LEAP_MS_MAX: Final = 7 * DAY_MS  # the largest jump accepted without confirmation: a host may be off over a holiday
STILL_MS_MAX: Final = 60_000  # how long the ledger's time waits for a slow clock: a typical clock correction
SLOWER: Final = 2  # slowdown of the ledger's time while it is further ahead; payments and audits continue
SAME_DAY: Final = timedelta(hours=36)  # from a day's noon in UTC: it is that day somewhere on earth, or was an hour ago

_log: Final = logging.getLogger("dds.ledger.time")


def passed_ms() -> float:
    """Return elapsed time, independent of the clock, and including sleep if the system counts it."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)) * 1000


class SteadyClock:
    """This machine's clock without its jumps. While the two differ it follows elapsed time, and calls `on_jump`."""

    def __init__(self, on_jump: Callable[[], object]) -> None:
        self._on_jump = on_jump
        self.is_confirmed = False  # by nodes, when it was last set
        self._offset_ms = wall_clock_ms() - passed_ms()
        self._uncounted_ms = 0.0  # time that nodes have confirmed, as when a virtual machine was paused

    def is_apart(self) -> bool:
        return abs(wall_clock_ms() - passed_ms() - self._offset_ms) > SAME_TIME_MS

    def now_ms(self) -> int:
        clock_ms = wall_clock_ms()
        read_ms = passed_ms()
        if abs(clock_ms - read_ms - self._offset_ms) > SAME_TIME_MS:
            self._on_jump()
            return int(read_ms + self._offset_ms)
        self._offset_ms = clock_ms - read_ms
        return clock_ms

    def passed_ms(self) -> float:
        return passed_ms() + self._uncounted_ms

    def set(self, now_ms: int, *, is_confirmed: bool) -> None:
        offset_ms = now_ms - passed_ms()
        self.is_confirmed = is_confirmed
        if is_confirmed:
            self._uncounted_ms += max(0.0, offset_ms - self._offset_ms)
        self._offset_ms = offset_ms


class LedgerTime:
    """Call it for the current time in ms since 1970. It never goes backwards. Not thread-safe."""

    def __init__(
        self,
        last_ms: int,
        *,
        today: date | None = None,
        home: Path | None = None,
        clock_ms: Callable[[], int] = wall_clock_ms,
        passed_ms: Callable[[], float] = passed_ms,
    ) -> None:
        """`last_ms` is the time of the last block or the genesis (0 if it has none), and `today` the date that the operator has
        confirmed. `home` is the host's directory, for the command that an error suggests.

        Raises:
            ConfigError: the clock is far ahead of the last block, or not on the operator's day.
        """
        self._clock_ms, self._passed_ms = clock_ms, passed_ms
        now_ms = clock_ms()
        if last_ms and now_ms - last_ms > LEAP_MS_MAX:
            _check_day(last_ms, now_ms, today, home)
        self._at_ms: float = max(last_ms, now_ms)
        self._read_ms = passed_ms()
        self._told = False  # whether the ignored clock has been logged
        if self._at_ms - now_ms > STILL_MS_MAX:
            self._tell("behind the ledger's last block; ledger time runs at half speed until the clock catches up")

    def __call__(self) -> int:
        clock_ms, read_ms = self._clock_ms(), self._passed_ms()
        passed, self._read_ms = max(0.0, read_ms - self._read_ms), read_ms
        if clock_ms >= self._at_ms:
            if clock_ms - self._at_ms - passed > LEAP_MS_MAX:
                self._tell("far ahead of the elapsed time and is ignored; if the clock is right, restart the ledger")
                self._at_ms += passed
            else:
                self._at_ms, self._told = clock_ms, False
        elif self._at_ms - clock_ms > STILL_MS_MAX:
            self._tell("behind ledger time, which runs at half speed until the clock catches up")
            self._at_ms += passed / SLOWER
        return int(self._at_ms)

    def _tell(self, problem: str) -> None:
        """Log once, until the clock is followed again."""
        if not self._told:
            self._told = True
            _log.error(
                "this machine's clock (%s) is %s; ledger time is %s", _text(self._clock_ms()), problem, _text(self._at_ms)
            )


def _check_day(last_ms: int, now_ms: int, today: date | None, home: Path | None) -> None:
    """
    Raises:
        ConfigError: the operator has not confirmed the clock's date.
    """
    now = datetime.fromtimestamp(now_ms / 1000, UTC)
    if today is None:
        raise ConfigError(
            f"the ledger's time is {_text(last_ms)}, but this machine's clock says {_text(now_ms)}, "
            f"{(now_ms - last_ms) // DAY_MS} days later",
            hint="if the clock is wrong, correct it: every term paid up to that date would end. If it is right, confirm the "
            "date once: dds ledger run --today YYYY-MM-DD" + (f" --home {shlex.quote(str(home))}" if home else ""),
        )
    if abs(datetime(today.year, today.month, today.day, 12, tzinfo=UTC) - now) > SAME_DAY:
        raise ConfigError(f"today is {today}, but this machine's clock says {_text(now_ms)}", hint="set the clock")


def _text(ms: float) -> str:
    """Format a time for people, even if the clock gives an absurd year."""
    try:
        return f"{datetime.fromtimestamp(ms / 1000, UTC):%Y-%m-%d %H:%M} UTC"
    except OverflowError, ValueError, OSError:
        return f"{ms:.0f} ms after 1970"
