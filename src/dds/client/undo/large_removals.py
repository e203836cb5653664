"""Notices when much was removed within a day: by one command or by many, in any home that shares the catalog.

Repacks and retention are routine, and do not count. Source: docs/manual/monitoring.md, "Alerts".
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate
from typing import Final

from dds.client.alerts.notices import SHOWN_MS, is_large_removal, leave_notice, read_notices
from dds.primitives.cid import CID
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.references import Role
from dds.protocol.restoring import reference_of, site_of
from dds.runtime.dates import date_text, exact_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.homes.home import Home
from dds.wire.catalog import Tombstone

CODE: Final = "large-removal"
LOOK_BACK_MS: Final = SHOWN_MS - DAY_MS  # so that the end of a removal is no news when its notice is no longer shown


def note_large_removals(home: Home, catalog: Catalog, now_ms: int) -> None:
    """Blocks; raises StorageError."""
    told_ms = [each.since_ms for each in read_notices(home, now_ms) if each.code == CODE and not each.about]
    if not (removed := _removed_since(catalog, max(told_ms, default=now_ms - LOOK_BACK_MS))):
        return
    left = catalog.checks.listed_totals()
    times_ms = [each.removed_ms for each in removed]
    # Replacing a large object by its next version is routine too.
    sums = [0, *accumulate(0 if catalog.newest_named(each.entry.name) else each.entry.size_bytes for each in removed)]
    first = 0
    while first < len(removed):
        end = bisect_left(times_ms, times_ms[first] + DAY_MS)
        if not is_large_removal(end - first, sums[end] - sums[first], *left):
            first += 1
            continue
        size = human_bytes(sum(each.entry.size_bytes for each in removed[first:end]))
        found = f"{counted(end - first, 'object')} ({size}) removed within a day, from {date_text(times_ms[first])} on"
        erased = " --erased" if all(each.is_erased for each in removed[first:end]) else ""
        todo = f"see: dds list --removed; to undo it: dds restore --at {exact_text(times_ms[first])}{erased}"
        leave_notice(home, CODE, found, todo, times_ms[first])
        first = end


def _removed_since(catalog: Catalog, since_ms: int) -> list[Tombstone]:
    """Oldest first, without what is listed again."""
    found = [each for each in reversed(catalog.deleted.since(since_ms)) if catalog.content(CID(each.content)) is None]
    sites = {site_of(each) for each in found if reference_of(each).role == Role.ADDRESS}
    found = [each for each in found if not _is_by_retention(each)]
    return [each for each in found if reference_of(each).role == Role.PUT or site_of(each) in sites]


def _is_by_retention(tombstone: Tombstone) -> bool:
    notes = [each for each in tombstone.entry.versions if each.name == tombstone.entry.name]
    return bool(notes) and all(each.is_dropped for each in notes)
