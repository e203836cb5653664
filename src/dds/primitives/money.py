"""Money: integers of the base unit, 10^-12 token, and the two ways of rounding.

The whole supply fits into 63 bits, so every amount fits into one msgpack integer; products use unbounded integers and are
checked when they become amounts again. Payouts are rounded down and charges up: the dust stays with the payer's contract and is
refunded to it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import accumulate, pairwise
from typing import Final

from dds.primitives.errors import InputError

TOKEN: Final = 10**12  # base units
AMOUNT_MAX: Final = (1 << 63) - 1
MILLION: Final = 10**6  # the ledger expresses shares in parts per million
SYMBOL: Final = "ECHO"
SHORT_DIGITS: Final = 4  # significant digits for display

_DECIMAL = re.compile(r"(?=\.?[0-9])(0|[1-9][0-9]{0,6})?(?:\.([0-9]{1,12}))?", re.ASCII)
_UNITS: Final = {f"MICRO{SYMBOL}": MILLION, f"PICO{SYMBOL}": TOKEN, SYMBOL: 1, "": 1}  # how many make a token
_GROUPED = re.compile(r"[1-9][0-9]{0,2}(?:(?:,[0-9]{3})+|(?:_[0-9]{3})+)(?:\.[0-9]*)?", re.ASCII)


def mul_div_floor(a: int, b: int, divisor: int) -> int:
    return a * b // divisor


def mul_div_ceil(a: int, b: int, divisor: int) -> int:
    return -(-a * b // divisor)


def share_ppm(amount: int, ppm: int) -> int:
    """A share of an amount, floored."""
    return amount * ppm // MILLION


def format_tokens(amount: int) -> str:
    """`1500000000000` -> `1.5 ECHO`: exact, and in the form that `parse_tokens` reads."""
    sign, units = ("-", -amount) if amount < 0 else ("", amount)
    whole, part = divmod(units, TOKEN)
    fraction = f".{part:012d}".rstrip("0") if part else ""
    return f"{sign}{whole:,}{fraction} {SYMBOL}"


def short_tokens(amount: int, *, up: bool = False, unit_of: int = 0) -> str:
    """An amount for display: `5_136_391` -> `5.136 microECHO`.

    Keeps four significant digits and at least two decimals. Rounds toward zero, or away from it with `up`, for a limit.
    `unit_of` is another amount whose unit is used; see `largest`.
    """
    size = abs(_rounded(amount, up=up))
    lead = unit_of or size
    prefix, scale = ("", 1) if not lead or lead >= TOKEN // 1000 else ("micro", MILLION) if lead >= 1000 else ("pico", TOKEN)
    return f"{'-' * (amount < 0)}{format_tokens(size * scale).removesuffix(SYMBOL)}{prefix}{SYMBOL}"


def largest(amounts: Iterable[int | None]) -> int:
    """The `unit_of` that gives all amounts of a table one unit."""
    return max((abs(each) for each in amounts if each), default=0)


def about_tokens(amount: int, *, unit_of: int = 0) -> str:
    """As `short_tokens`, rounded to the nearest, and with "about" where digits were dropped."""
    low, high = _rounded(amount, up=False), _rounded(amount, up=True)
    return "about " * (low != high) + short_tokens(amount, up=abs(high - amount) <= abs(amount - low), unit_of=unit_of)


def _rounded(amount: int, *, up: bool) -> int:
    step: int = min(10 ** max(0, len(str(abs(amount))) - SHORT_DIGITS), TOKEN // 100)
    size = (abs(amount) + (step - 1) * up) // step * step
    return -size if amount < 0 else size


def parse_tokens(text: str) -> int:
    """`1.5`, `.5`, `1,000 ECHO`, `1_000`, `5 microECHO` -> base units.

    Raises:
        InputError: anything but a plain decimal of at most 12 places; no exponent, no sign, no decimal comma.
    """
    bare = text.strip()
    unit = next(filter(bare.upper().endswith, _UNITS))
    plain = without_commas(bare[: len(bare) - len(unit)].strip())
    found = _DECIMAL.fullmatch(plain)
    amount = int(found[1] or 0) * TOKEN + int((found[2] or "").ljust(12, "0")) if found else -1
    amount, fraction = divmod(amount, _UNITS[unit])
    if fraction or not 0 <= amount <= AMOUNT_MAX:
        raise InputError(
            f"not an amount of tokens: {text[:40]!r}", hint="write a number such as 12 or 0.25, with at most 12 decimals"
        )
    return amount


def without_commas(text: str) -> str:
    """`1,000.5`, `1_000.5` -> `1000.5`: remove thousands separators, as `format_tokens` writes them, or underscores.

    Raises:
        InputError: a separator is anywhere else: 1,5 may mean one and a half, but never fifteen.
    """
    if _GROUPED.fullmatch(text) is None:
        for mark, name in ((",", "a comma"), ("_", "an underscore")):
            if mark in text:
                hint = "write 1.5 with a point; a thousand is 1000, 1,000 or 1_000"
                raise InputError(f"{name} in a number: {text[:40]!r}", hint=hint)
    return text.replace(",", "").replace("_", "")


def apportion(amount: int, weights: Sequence[int]) -> list[int]:
    """Split `amount` in proportion to `weights`. The parts add up to it, and each is less than 1 from its exact value."""
    weights = weights if any(weights) else [1] * len(weights)
    whole = sum(weights)
    return [high - low for low, high in pairwise(amount * upto // whole for upto in accumulate(weights, initial=0))]
