"""A node's earnings, traffic and audits by day, and the monthly traffic cap. Days and months are in UTC.

Ledger hosts prune old events, so the node keeps these totals itself. They are only shown: no payment depends on them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from datetime import date, timedelta
from enum import IntEnum
from typing import Final

import msgspec

from dds.ledger.events import Event
from dds.ledger.params import Params
from dds.ledger.records import Standing

DAY_MS: Final = 86_400_000
DAYS_KEPT: Final = 400  # older days are merged into the first of their month
INCOME: Final = ("storage", "reads", "other")
FIGURES: Final = (*INCOME, "penalties", "sent_bytes", "received_bytes", "audits_passed", "audits_missed")
_KINDS: Final = {
    **dict.fromkeys(("pay", "subsidy"), "storage"),
    **dict.fromkeys(("retrieval", "sponsored-reads"), "reads"),
    **dict.fromkeys(("witness-pay", "repair-pay", "move-pay"), "other"),
    **dict.fromkeys(("slash", "slash-bond", "slash-returned"), "penalties"),
}
_FIRST_DAY: Final = date(1970, 1, 1)


class Cap(IntEnum):
    """What the node stops once this percentage of the cap is used. Audits are small, and missing them costs collateral."""

    NOTHING = 0
    NEW_DATA = 80
    READS = 95
    REPAIRS = 100


def cap_reached(used_bytes: int, cap_bytes: int) -> Cap:
    return max(each for each in Cap if each * cap_bytes <= 100 * used_bytes) if cap_bytes else Cap.NOTHING


def day_of(time_ms: int) -> date:
    return _FIRST_DAY + timedelta(time_ms // DAY_MS)


def start_ms(day: date) -> int:
    return (day - _FIRST_DAY).days * DAY_MS


def month_around(day: date, first: int = 1) -> tuple[date, date]:
    """The start and the end of the month that contains `day`, if months begin on their `first` day, or else on their last."""

    def start(offset: int) -> date:
        year, month = divmod(12 * day.year + day.month + offset, 12)
        last = date(year, month + 1, 1) - timedelta(1)
        return last.replace(day=min(first, last.day))

    return (start(0), start(1)) if start(0) <= day else (start(-1), start(0))


class NodeHistory(msgspec.Struct):
    days: dict[date, dict[str, int]] = {}  # by the names in FIGURES; money in base units
    cursor: tuple[int, int, int] = (0, 0, 0)  # the last event counted: its sequence number, epoch and block
    next_epoch: int = 0  # after the last passed audit that was counted

    def add(self, time_ms: int, **figures: int) -> None:
        if figures := {name: amount for name, amount in figures.items() if amount}:
            day = self.days.setdefault(day_of(time_ms), {})
            day |= {name: day.get(name, 0) + amount for name, amount in figures.items()}

    def add_event(self, time_ms: int, event: Event) -> None:
        if event.name in _KINDS:
            amount = event.delta or event.amount
            self.add(time_ms, **{_KINDS[event.name]: -amount if event.name == "slash-returned" else amount})
        elif event.name == "withheld" and not event.amount:
            self.add(time_ms, audits_missed=1)

    def add_passes(self, standing: Standing, params: Params) -> None:
        for run in standing.runs:
            for epoch in range(max(run.first, self.next_epoch), run.first + run.count):
                self.add(params.genesis_ms + epoch * params.epoch_ms, audits_passed=1)
                self.next_epoch = epoch + 1

    def total(self, first: date = date.min, end: date = date.max) -> dict[str, int]:
        sums = Counter[str]()
        for day, figures in self.days.items():
            if first <= day < end:
                sums.update(figures)
        return {name: sums[name] for name in FIGURES} | {"earned": earned(sums)}

    def traffic_bytes(self, now_ms: int, reset_day: int) -> int:
        total = self.total(*month_around(day_of(now_ms), reset_day))
        return total["sent_bytes"] + total["received_bytes"]

    def free_read_bytes(self, now_ms: int, reset_day: int) -> int:
        """What strangers have read this month without paying. It is counted only under a cap, and not shown."""
        first, end = month_around(day_of(now_ms), reset_day)
        return sum(figures.get("free_read_bytes", 0) for day, figures in self.days.items() if first <= day < end)

    def merge_old(self) -> None:
        for day in sorted(self.days)[:-DAYS_KEPT]:
            self.add(start_ms(day.replace(day=1)), **self.days.pop(day))


def earned(figures: Mapping[str, int]) -> int:
    return sum(figures[name] for name in INCOME) - figures["penalties"]
