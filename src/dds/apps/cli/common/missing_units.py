"""Questions the numbers that a command would read in another unit than its user probably means.

A parameter's name tells its kind, so this holds for every command. Source: docs/manual/configuration.md.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from typing import Any, Final

from dds.primitives.amounts import QUOTA_BYTES_PLAUSIBLE, SPACE_BYTES_PLAUSIBLE, bare_number, minutes_warning
from dds.primitives.errors import InputError

SETTINGS: Final = {  # the least plausible number of bytes, and the usual unit
    **dict.fromkeys(("capacity", "traffic", "disk_limit"), (SPACE_BYTES_PLAUSIBLE, "GB")),
    **dict.fromkeys(("max_upload", "key_quota", "quota"), (QUOTA_BYTES_PLAUSIBLE, "MB")),
    "total_quota": (QUOTA_BYTES_PLAUSIBLE, "GB"),
    "memory": (SPACE_BYTES_PLAUSIBLE, "MiB"),
}
CONTENT_SIZES: Final = ("size", "max_size", "held")  # these change nothing, so a note is enough
TERMS: Final = ("term", "over", "after")  # a bare number counts epochs
LONG_SPANS: Final = (*TERMS, "epochs", "span", "keep", "years", "node_life")
DAYS_LIKELY: Final = (7, 14, 30, 31, 60, 90, 180, 365)


def with_units(values: Mapping[str, Any], say: Callable[[str], None], *, may_ask: bool) -> dict[str, Any]:
    """Raises InputError for a size whose unit cannot be settled."""
    settled = dict(values)
    for name, text in values.items():
        if not isinstance(text, str):
            continue
        if name in LONG_SPANS and (warning := minutes_warning(text)):
            say(f"warning: {warning}")
        elif name in TERMS and (number := bare_number(text)) in DAYS_LIKELY:
            say(f"warning: {number} means {number} epochs, usually hours; for days write {number}d")
        elif name in CONTENT_SIZES and 0 < (number := bare_number(text)) < QUOTA_BYTES_PLAUSIBLE:
            say(f"note: {number} means {number} bytes; for gigabytes write {number}GB")
        elif name in SETTINGS and 0 < (number := bare_number(text)) < SETTINGS[name][0]:
            settled[name] = _asked(name.replace("_", " "), number, SETTINGS[name][1], may_ask=may_ask)
    return settled


def _asked(what: str, number: int, unit: str, *, may_ask: bool) -> str:
    from dds.apps.cli.common.asking import ask_yes

    question = f"the {what} {number} has no unit: do you mean {number}{unit}?"
    if may_ask and sys.stdin.isatty() and ask_yes(question):
        return f"{number}{unit}"
    raise InputError(question, hint=f"write the unit; for bytes, {number}B")
