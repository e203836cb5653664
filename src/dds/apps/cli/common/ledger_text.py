"""Formats prices, durations and tables for people. JSON output has the raw integers.

Tables are as wide as their rows: a terminal may wrap a line, but nothing is cut off.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from dds.ledger.months import month_epochs
from dds.primitives.amounts import YEAR_MS, duration_text
from dds.primitives.errors import InputError
from dds.primitives.money import (
    AMOUNT_MAX,
    SYMBOL,
    format_tokens,
    largest,
    parse_tokens,
    short_tokens,
    without_commas,
)
from dds.primitives.text import printable
from dds.primitives.units import GIB, MIB
from dds.protocol.ledger_words import ask_text

if TYPE_CHECKING:
    from dds.ledger.params import Params

TIB: Final = GIB << 10
FAR_FACTOR: Final = 4
YEARS_TOLD_MAX: Final = 1_000  # longer estimates are meaningless
YEARS_FROM: Final = 10  # from here on, years are shown as whole numbers


@dataclass(frozen=True, slots=True)
class Tokens:
    """An amount as a cell of `table`, which gives all of them one unit."""

    amount: int
    signed: bool = False  # a credit has a plus sign

    def text(self, unit_of: int) -> str:
        return "+" * (self.signed and self.amount > 0) + short_tokens(self.amount, unit_of=unit_of)


def table(head: Sequence[str], rows: Sequence[Sequence[object]], right: Collection[int] = (), *, unit_of: int = 0) -> str:
    """Format rows under a heading, right-aligning the columns in `right`. Fast for thousands of rows. `unit_of` is an amount
    shown with the table, such as its total, that should share its unit.
    """
    unit_of = largest([unit_of, *(cell.amount for row in rows for cell in row if isinstance(cell, Tokens))])
    return aligned([head, *rows], [0] * len(head), right, unit_of)


def aligned(rows: Sequence[Sequence[object]], widths: list[int], right: Collection[int], unit_of: int) -> str:
    """Format some rows of a table. `widths` are those of its columns so far, and grow to fit these rows."""
    from rich.cells import cell_len  # a Chinese character takes two cells

    lines = [[cell.text(unit_of) if isinstance(cell, Tokens) else printable(str(cell)) for cell in row] for row in rows]
    sizes = [tuple(map(cell_len, line)) for line in lines]
    widths[:] = [max(column) for column in zip(widths, *sizes, strict=True)]
    return "\n".join(
        "  ".join(
            " " * (widths[at] - size) + cell if at in right else cell + " " * (widths[at] - size)
            for at, (cell, size) in enumerate(zip(line, taken, strict=True))
        ).rstrip()
        for line, taken in zip(lines, sizes, strict=True)
    )


def facts(pairs: Sequence[tuple[str, object]]) -> str:
    """`name   value` lines, the values in one column."""
    width = max((len(name) for name, _ in pairs), default=0)
    return "\n".join(f"{name:<{width}}  {value}".rstrip() for name, value in pairs)


def signed_tokens(amount: int, *, exact: bool = True) -> str:
    """A credit (+) or a debit (-)."""
    return "+" * (amount > 0) + (format_tokens(amount) if exact else short_tokens(amount))


def about_span(epochs: int, params: Params) -> str:
    """Format an estimated duration, without false precision."""
    span_ms = epochs * params.epoch_ms
    if span_ms >= YEARS_TOLD_MAX * YEAR_MS:
        return f"more than {YEARS_TOLD_MAX:,} years"
    if span_ms >= YEARS_FROM * YEAR_MS:
        return f"about {span_ms // YEAR_MS:,} years"
    return f"about {duration_text(span_ms)}"


def epoch_date(epoch: int, params: Params) -> str:
    """Format the start of an epoch in local time. Terms that end before the epoch last until then."""
    from dds.protocol.terms import epoch_begins_ms
    from dds.runtime.dates import date_text

    return date_text(epoch_begins_ms(params, epoch))


def parse_span(text: str, params: Params) -> int:
    """A term in epochs of this ledger: see `parse_term`.

    Raises:
        InputError: the duration is invalid or zero.
    """
    from dds.protocol.quote import parse_term

    return parse_term(text, params.epoch_ms)


def parse_price(text: str, params: Params) -> int:
    """`1325` base units per MiB-epoch, or `1.5 ECHO`: tokens per TiB of fragments and 30 days, floored to the ledger's unit.

    Raises:
        InputError: neither.
    """
    bare = text.strip()
    if not bare.upper().endswith(SYMBOL):
        bare = without_commas(bare)
    if bare.isascii() and bare.isdigit() and len(bare) <= 18:
        return int(bare)
    if not bare.upper().endswith(SYMBOL):
        raise InputError(
            f"invalid price: {text[:40]!r}",
            hint="give a whole number of base units per MiB-epoch, or tokens per TiB of fragments for 30 days, "
            f"such as '1.5 {SYMBOL}'",
        )
    price = parse_tokens(bare.upper()) * MIB // (TIB * month_epochs(params))
    if price > AMOUNT_MAX:
        raise InputError(f"the price is too large: {text[:40]!r}")
    return price


def price_warning(text: str, price: int, market: int, params: Params) -> str:
    """A warning for an asking price, typed as `text`, that is far from the market's; otherwise empty."""
    if market <= FAR_FACTOR * price and price <= FAR_FACTOR * market:
        return ""
    side = "below" if price < market else "above"
    found = f"warning: {ask_text(price, params)} is far {side} the market price of {ask_text(market, params)}"
    if text.strip().upper().endswith(SYMBOL):
        return found
    return f"{found}. A bare number is in base units per MiB-epoch; for tokens, write '{text.strip()} {SYMBOL}'"
