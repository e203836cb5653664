"""Compares the dates that `dds list` shows before and after a succession. Source: docs/spec/keys.md, "Dates"."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from dds.client.keys.plan import Aspect, Difference
from dds.client.objects.listing import ContentRow
from dds.primitives.cid import CID, cid_text
from dds.protocol.contract_choice import FORESEEABLE_DAYS, NOTICED_PART
from dds.protocol.terms import DAY_MS
from dds.runtime.dates import date_text


def shortened(before: Mapping[CID, ContentRow], after: Mapping[CID, ContentRow], now_ms: int) -> list[Difference]:
    """What ends earlier than it did, by two results of `ClientSession.dates`. Objects with the same change are named once."""
    alike = defaultdict[str, list[ContentRow]](list)
    for content, row in after.items():
        if content in before and (text := _change(before[content], row, now_ms)):
            alike[text].append(row)
    differences = []
    for text, (first, *others) in alike.items():
        name = f"{first.name} and {len(others):,} more" if others else first.name
        differences.append(Difference(Aspect.DATE, name, text, "" if others else cid_text(first.content)))
    return differences


def _change(old: ContentRow, new: ContentRow, now_ms: int) -> str:
    old_ms = _last_ms(old)
    new_ms = _last_ms(new)
    if old_ms is None or new_ms is None or new_ms > old_ms - DAY_MS:
        return ""
    dates = f"until {date_text(new_ms)} instead of {date_text(old_ms)}"
    if not old.renews:
        return f"is paid {dates}; to extend it, run: dds renew NAME --term TERM"
    if new.renews and new_ms >= min(now_ms + FORESEEABLE_DAYS * DAY_MS, old_ms - (old_ms - now_ms) // NOTICED_PART):
        return ""
    state = "is renewed" if new.renews else "is no longer renewed, and is paid"
    return f"{state} {dates}; the key's balance pays for renewals, so add to it: dds key fund NAME AMOUNT --backup FILE"


def _last_ms(row: ContentRow) -> int | None:
    return max(filter(None, (row.paid_until_ms, row.kept_until_ms)), default=None)
