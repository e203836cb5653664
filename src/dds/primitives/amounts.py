"""Parses sizes and durations from the command line, configuration files and policy files.

KB, MB and GB are powers of 1000, and KiB, MiB and GiB powers of 1024 (IEC 80000-13). A single letter (K, M, G) is a power of
1024, as in `ls -h` and `dd`. Commas are rejected with a specific error, because 1,500 means 1.5 in some locales and 1500 in
others. For money, see money.py.
"""

from __future__ import annotations

import re
from typing import Final

from dds.primitives.errors import InputError

DIGITS_MAX: Final = 18  # on each side of the decimal point
RATE_BYTES_PER_S_MIN: Final = 16_000  # below this, nodes treat concurrent transfers as stalled
SPACE_BYTES_PLAUSIBLE: Final = 100_000  # less disk, memory or traffic is a number that lacks its unit
QUOTA_BYTES_PLAUSIBLE: Final = 1025  # the same for uploads, which may be short posts
EPOCH_UNITS: Final = ("", "epoch", "epochs")
YEAR_MS: Final = 365 * 86_400_000 + 21_600_000
_SPANS_TOLD: Final = ((YEAR_MS, "y"), (86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s"), (1, "ms"))
MONTH_MS: Final = YEAR_MS // 12  # so that 18 months are a year and a half; a bare m means minutes
_NUMBER = re.compile(r"([0-9]+(?:_[0-9]+)*)(?:\.([0-9]+))? ?([a-z]*)", re.ASCII)
NO_LIMIT: Final = ("none", "off", "unlimited")
_PER_MONTH = re.compile(r"(?i)\s*(/|per |a )\s*mo(nth)?\s*$")
_COMMA = re.compile(r"[0-9],[0-9]", re.ASCII)
_SIZES: Final[dict[str, int]] = {
    **dict.fromkeys(("", "b", "byte", "bytes"), 1),
    **{f"{letter}b": 1000**power for power, letter in enumerate("kmgtp", 1)},
    **{letter + end: 1024**power for power, letter in enumerate("kmgtp", 1) for end in ("", "i", "ib")},
    **{
        f"{prefix}byte{plural}": base**power
        for base, prefixes in ((1000, "k m g t p"), (1000, "kilo mega giga tera peta"), (1024, "kibi mebi gibi tebi pebi"))
        for power, prefix in enumerate(prefixes.split(), 1)
        for plural in ("", "s")
    },
}
_SPANS_MS: Final = {
    unit: span_ms
    for units, span_ms in (
        ("ms", 1),
        ("s sec secs second seconds", 1_000),
        ("m min mins minute minutes", 60_000),
        ("h hr hrs hour hours", 3_600_000),
        ("d day days", 86_400_000),
        ("w wk wks week weeks", 604_800_000),
        ("mo mos month months", MONTH_MS),
        ("y yr yrs year years", YEAR_MS),
    )
    for unit in units.split()
}


def parse_size(text: str) -> int:
    """`20GiB`, `1.5 TB`, `500 mb`, `10G`, `1_000_000` -> bytes; parts of a byte are dropped.

    Raises:
        InputError: not a size.
    """
    number, scale, unit = _split(text, "a size", hint="for example 20GiB, 1.5TB, 512MiB or a number of bytes")
    if unit not in _SIZES or (scale > 1 and _SIZES[unit] == 1):
        raise InputError(f"not a size: {text[:40]!r}", hint="for example 20GiB, 1.5TB, 512MiB or a number of bytes")
    return number * _SIZES[unit] // scale


def parse_rate(rate: str | float) -> int:
    """`500k`, `1.5 MB/s`, `2Mbit`, `2 Mbps`, `2 Mb/s` -> bytes per second; 0 or `none` is no limit.

    Raises:
        InputError: not a rate, or below RATE_BYTES_PER_S_MIN.
    """
    text = rate.strip() if isinstance(rate, str) else f"{rate:.0f}"
    if text.lower() in NO_LIMIT:
        return 0
    size, in_bits = re.subn(r"((?i:bits?(/s)?)|bps|b/s)$", "b", text)
    try:
        count = parse_size(re.sub(r"(?i)(/s|ps)$", "", size))
    except InputError:
        raise InputError(f"not a rate: {text[:40]!r}", hint="for example 500k, 1.5MB/s or 2Mbit") from None
    bytes_per_s = count // 8 if in_bits else count
    if count and bytes_per_s < RATE_BYTES_PER_S_MIN:
        raise InputError(
            f"the rate {text!r} is too low: {bytes_per_s:,} bytes per second", hint="the minimum is 16kB/s (128kbit)"
        )
    return bytes_per_s


def parse_limit(text: str) -> int:
    """Like `parse_rate`, but a plain size has no minimum."""
    try:
        return parse_size(text)
    except InputError:
        return parse_rate(text)


def parse_monthly(text: str) -> int:
    """`500 GB`, `1 TB/month` -> bytes; `none` -> 0. Raises InputError."""
    return 0 if text.strip().lower() in NO_LIMIT else parse_size(_PER_MONTH.sub("", text))


def bare_number(text: str) -> int:
    """The whole number that `text` is, if it has no unit; else 0."""
    found = re.fullmatch(rf"([0-9]{{1,{DIGITS_MAX}}})", _PER_MONTH.sub("", text).strip().replace("_", ""))
    return int(found[1]) if found else 0


def is_decimal_size(text: str) -> bool:
    """Whether a size has a power-of-1000 unit, which is often mistaken for a power of 1024."""
    return text.strip().lower().endswith(("kb", "mb", "gb", "tb", "pb"))


def duration_text(span_ms: int) -> str:
    """Format in the largest unit that fits, with one decimal if needed."""
    for size, unit in _SPANS_TOLD:
        if span_ms >= size:
            whole, rest = divmod(span_ms * 10 // size, 10)
            return f"{whole:,}.{rest} {unit}" if rest else f"{whole:,} {unit}"
    return "0 s"


def parse_duration_ms(text: str) -> int:
    """`90d`, `12 hours`, `30min` -> milliseconds.

    Raises:
        InputError: not a length of time with its unit.
    """
    hint = "for example 30d, 12h or 90s"
    number, scale, unit = _split(text, "a duration", hint=hint)
    if unit not in _SPANS_MS:
        raise InputError(f"not a duration: {text[:40]!r}", hint=hint)
    return -(-number * _SPANS_MS[unit] // scale)


def parse_epochs(text: str, epoch_ms: int) -> int:
    """`720` (epochs), `30d`, `12h`, `18 months` -> epochs, rounded up so that a term is never shorter than requested.

    Raises:
        InputError: not a duration, or zero.
    """
    hint = "for example 30d, 12h, 18 months or 5y; a bare number counts epochs, usually hours"
    number, scale, unit = _split(text, "a duration", hint=hint)
    if number == 0 or (unit in EPOCH_UNITS and scale > 1) or (unit not in EPOCH_UNITS and unit not in _SPANS_MS):
        raise InputError(f"not a duration: {text[:40]!r}", hint=hint)
    return number if unit in EPOCH_UNITS else -(-number * _SPANS_MS[unit] // (scale * epoch_ms))


def minutes_warning(term: str) -> str:
    """A warning for a term such as `6m`, which means minutes but is often meant as months; empty for any other."""
    found = re.fullmatch(r"([0-9._]{1,20}) ?[mM]", term.strip())
    return f"the term {found[0]} means {found[1]} minutes; for {found[1]} months write {found[1]}mo" if found else ""


def _split(text: str, what: str, *, hint: str) -> tuple[int, int, str]:
    """`1.5 TB` -> 15, 10, "tb": the digits without the point, their divisor, and the unit in lower case."""
    bare = " ".join(text.split()).lower()  # split on any space: editors and phones insert non-breaking ones
    found = _NUMBER.fullmatch(bare)
    if found is None or max(len(found[1]), len(found[2] or "")) > DIGITS_MAX:
        if _COMMA.search(bare):
            raise InputError(
                f"not {what}: {text[:40]!r} has a comma", hint="write 1.5 with a point, and a thousand as 1000 or 1_000"
            )
        raise InputError(f"not {what}: {text[:40]!r}", hint=hint)
    part = found[2] or ""
    return int(found[1] + part), 10 ** len(part), found[3]
