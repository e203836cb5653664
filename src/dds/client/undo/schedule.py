"""When the daily check is due. Every command asks, so this imports little. Source: docs/spec/daily-check.md."""

from __future__ import annotations

from typing import Final

from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import DAY_MS

DUE: Final = "daily-check"  # names of times in the catalog
INCOMPLETE_SINCE: Final = "daily-check-incomplete"
FIRST_DUE: Final = "daily-check-first"  # for commands, until there has been a check
LAST_PUT: Final = "daily-check-last-put"
NIGHTLY_MS: Final = 3 * DAY_MS // 2  # puts that follow each other more closely are expected to go on
NIGHTLY_PATIENCE_MS: Final = 11 * DAY_MS // 2  # so they check once a week, twice within a notice period


def is_overdue(catalog: Catalog, now_ms: int, *, is_put: bool = False) -> bool:
    """Whether a command should do a part of the check, because no daemon or server has. Blocks."""
    if catalog.refusal:
        return False
    care = catalog.care
    is_nightly = is_put and now_ms - care.due_ms(LAST_PUT) < NIGHTLY_MS
    if is_put:
        care.set_due(LAST_PUT, now_ms)
    if not (due_ms := care.due_ms(DUE) or care.due_ms(FIRST_DUE)):
        care.set_due(FIRST_DUE, now_ms + DAY_MS)
        return False
    patience_ms = NIGHTLY_PATIENCE_MS if is_nightly and not care.due_ms(INCOMPLETE_SINCE) else 0
    return now_ms >= due_ms + patience_ms or due_ms > now_ms + DAY_MS  # the latter comes from a wrong clock
