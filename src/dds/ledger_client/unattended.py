"""The one limit for all that a home pays without asking: `unattended_limit` in any 30 days.

    with unattended(catalog.path, "keeping the catalog"):
        await ledger.submit(...)

A payment is recorded on disk with its upper bound before it is signed, so neither a kill nor another process gets around the
limit. Source: docs/spec/quotes.md, "Unattended work".
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from dds.ledger_client.spending import Priced, recorded
from dds.primitives.errors import OverLimit
from dds.primitives.money import format_tokens
from dds.storage.client_state.spending_records import SpendingRecords, with_records
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import UNATTENDED_LIMIT, Home

T = TypeVar("T")
OPERATION_ID_BYTES: Final = 16
OPTIONAL_PART: Final = 2  # work that can wait starts only within 1/N of the limit, so the catalog always has the rest


@dataclass(slots=True)
class Unattended:
    """One operation's spending, in base units. Implements `spending.Recorder`. All methods may raise StorageError."""

    catalog: Path  # the home's catalog file
    doing: str  # for messages
    work: str = ""  # names an accepted quote, which all attempts share and use up first
    quoted: int = 0  # its amount, unless it is recorded already
    _id: bytes = field(default_factory=lambda: os.urandom(OPERATION_ID_BYTES))
    _used: int = 0
    _unquoted: int = 0  # the part of `_used` that counts against the limit
    _recording: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def record(self, used: Callable[[], int], *, is_paid: bool) -> None:
        """Record the operation's total. Raises OverLimit, unless it `is_paid` already."""
        async with self._recording:
            if more := used() - self._used:
                self._unquoted += await _write(self.catalog, partial(self._add, more, is_paid))
                self._used += more

    def _add(self, more: int, is_paid: bool, records: SpendingRecords) -> int:
        """Return the part of `more` that is beyond the quote."""
        left = records.quote_left(self.work, self.quoted)
        beyond = max(0, more - left) if more > 0 else max(more, -self._unquoted)
        if beyond > 0 and not is_paid:
            self._require(beyond, records.total(), self._limit())
        if beyond:
            records.set_spent(self._id, self._unquoted + beyond)
        if self.work:
            records.set_quote_left(self.work, left - (more - beyond))
        return beyond

    async def left(self) -> int:
        def look(records: SpendingRecords) -> int:
            return records.quote_left(self.work, self.quoted) + max(0, self._limit() - records.total())

        return await _write(self.catalog, look)

    async def optional(self) -> Callable[[Priced], bool]:
        """Return a confirmation for work that can wait. It accepts quotes while their sum fits, and else raises OverLimit."""
        spent, limit = await _write(self.catalog, lambda records: (records.total(), self._limit()))

        def confirm(offer: Priced) -> bool:
            nonlocal spent
            self._require(offer.total, spent, limit, OPTIONAL_PART)
            spent += offer.total
            return True

        return confirm

    def _limit(self) -> int:
        home = Home(self.catalog.parent)
        return home.client_config().unattended_limit if home.config_file.exists() else UNATTENDED_LIMIT

    def _require(self, amount: int, spent: int, limit: int, part: int = 1) -> None:
        left = max(0, limit // part - spent)
        if amount > left:
            needed = (spent + amount) * part
            raise OverLimit(
                f"{self.doing} needs {format_tokens(amount)}, but unattended_limit in config.toml "
                f"({format_tokens(limit)} in 30 days) leaves {format_tokens(left)} for it",
                hint=f'set unattended_limit = "{format_tokens(needed)}" or more',
                needed=needed,
                limit=limit,
            )


@contextmanager
def unattended(catalog: Path, doing: str, *, work: str = "", quoted: int = 0) -> Iterator[Unattended]:
    """Charge the block to the home's limit, besides the caller's limits. The arguments are those of `Unattended`."""
    operation = Unattended(catalog, doing, work, quoted)
    with recorded(operation):
        yield operation


async def note_quote(catalog: Path, work: str, amount: int) -> None:
    """Record an accepted quote for work that any process of the home may do later. It covers all that is missing, so
    quotes do not add up. Raises StorageError.
    """
    await _write(catalog, lambda records: records.set_quote_left(work, max(amount, records.quote_left(work, 0))))


async def _write(catalog: Path, action: Callable[[SpendingRecords], T]) -> T:
    return await asyncio.to_thread(with_records, catalog, wall_clock_ms(), action)
