"""Formats the "stored until" date, identically for commands, the gateway's page and the S3 server.

dependencies.py computes the date. Source: docs/spec/lifetime.md, "Stored until".
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from dds.protocol.references import SHARE_PREFIX
from dds.runtime.dates import about_date, date_text

if TYPE_CHECKING:
    from dds.client.objects.listing import ContentRow
    from dds.client.results import ContentStat


def until_text(item: ContentRow | ContentStat, now_ms: int) -> str:
    """Return the text after "stored until". A prepaid date is exact; one that depends on renewals is shown as an estimate."""
    if item.term == "none":
        return "no expiry"
    if item.term == "unregistered":
        return "NOT ON LEDGER"
    if item.term == "ended":
        return "ENDED" if item.paid_until_ms is None else f"ENDED {date_text(item.paid_until_ms)}"
    if (until_ms := item.stored_until_ms) is None:
        return "?"
    if until_ms <= now_ms:
        return f"? was {date_text(until_ms)}"
    if is_estimate(item):
        return about_date(until_ms, now_ms)
    return f"GRACE {date_text(until_ms)}" if item.in_grace else date_text(until_ms)


def explained_text(item: ContentRow | ContentStat, now_ms: int) -> str:
    """Like `until_text`, and says what an estimate relies on."""
    until = until_text(item, now_ms)
    if item.paid_until_ms is None or not is_estimate(item):
        return until
    is_limited = (item.stored_until_ms or 0) < (item.kept_until_ms or 0) and not until.startswith("after")
    needed = ", when its address, log or catalog ends" if is_limited else ""
    return f"{until}{needed}, with renewals at today's price; {date_text(item.paid_until_ms)} without them"


def at_least_text(paid_ms: int) -> str:
    """Like `until_text`, when only the prepaid date is known."""
    return f"{date_text(paid_ms)} or later"


def earliest_text(item: ContentRow, now_ms: int, count: int) -> str:
    """Like `until_text`, for `count` objects of which `item` ends first."""
    text = until_text(item, now_ms)
    return f"{text} or later" if count > 1 and not text.startswith("after") else text


def is_estimate(item: ContentRow | ContentStat) -> bool:
    """Whether the date relies on renewals that have not been paid yet."""
    return (item.stored_until_ms or 0) > (item.paid_until_ms or 0)


def first_to_end(rows: Iterable[ContentRow]) -> ContentRow | None:
    """Return the row that ends first, or None if no row has a term. Shares are meant to end, so they count last."""
    termed = (row for row in rows if row.term != "none")
    return min(termed, key=lambda row: (row.name.startswith(SHARE_PREFIX), row.stored_until_ms or 0), default=None)


def until_fields(item: ContentRow | ContentStat | None) -> dict[str, object]:
    """Return the date as JSON fields."""
    return {"stored_until": item and item.stored_until, "stored_until_ms": item and item.stored_until_ms}
