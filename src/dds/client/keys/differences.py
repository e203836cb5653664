"""Says how an object has changed since the chosen time, and what the heir gets. Source: docs/spec/keys.md, "The plan"."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from dds.client.keys.plan import Aspect
from dds.protocol.catalog import promised_ms, references_of
from dds.runtime.dates import date_text
from dds.wire.catalog import Entry, Tombstone
from dds.wire.site_history import TIME_MS_MAX

Found = tuple[Aspect, str]
END_DRIFT_MS_MAX: Final = 7 * 86_400_000  # a smaller change of a date is not reported


def stored_text(put_ms: int, is_private: bool, now_ms: int) -> str:
    return f"was stored on {date_text(min(max(0, put_ms), now_ms))}, {'private' if is_private else 'public'}"


def removed_text(removals: Sequence[Tombstone]) -> str:
    if not removals:
        return "is no longer listed"
    how = "erased" if any(each.is_erased for each in removals) else "removed"
    return f"was {how} on {date_text(max(each.removed_ms for each in removals))}"


def changes_of_live(then: Entry, now: Entry, kept: Entry) -> Iterator[Found]:
    """For an object that was listed at the restore point, and still is."""
    before, after = ({each.name for each in references_of(entry)} for entry in (then, now))
    for name in sorted({each.name for each in references_of(kept)} - before):
        yield Aspect.CONTENT, f"has also been stored as {name}; it keeps both names"
    for name in sorted(before - after):
        yield Aspect.CONTENT, f"has lost the name {name}; it gets that back"
    if before == after and now.put_ms > then.put_ms:
        yield Aspect.CONTENT, f"was stored again on {date_text(now.put_ms)}; it is kept"
    until_ms = min(promised_ms(now), TIME_MS_MAX)
    if 0 < until_ms < promised_ms(then) - END_DRIFT_MS_MAX:
        yield Aspect.DATE, f"was shortened from {date_text(promised_ms(then))} to {date_text(until_ms)}; the longer term stays"
    elif until_ms > promised_ms(then) + END_DRIFT_MS_MAX and promised_ms(then):
        yield Aspect.DATE, f"is now listed until {date_text(until_ms)}; it keeps what was prepaid"
    if then.keep_term != now.keep_term:
        did = "was marked for renewal" if then.keep_term is None else "had its renewal mark changed or removed"
        yield Aspect.SETTING, f"{did}; it is renewed, {kept.keep_term} at a time"
    if (then.class_name, then.tier[:3]) != (now.class_name, now.tier[:3]):
        has_new = (kept.class_name, kept.tier[:3]) == (now.class_name, now.tier[:3])
        keeps = "it keeps that" if has_new else f"it keeps its earlier copy, in {kept.class_name}; see: dds tier move --help"
        yield Aspect.SETTING, f"has got another class or tiering; {keeps}"
