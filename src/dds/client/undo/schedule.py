"""When the daily check is due. Every command asks, so this imports little. Source: docs/spec/daily-check.md."""

from __future__ import annotations

from typing import Final

from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import DAY_MS

DUE: Final = "daily-check"  # names of times in the catalog
INCOMPLETE_SINCE: Final = "daily-check-incomplete"
FIRST_DUE: Final = "daily-check-first"  # for commands, until there has been a check
PUT_PATIENCE_MS: Final = 2 * DAY_MS  # so a nightly put checks on every third night


def is_overdue(catalog: Catalog, now_ms: int, *, is_put: bool = False) -> bool:
    """Whether a command should do a part of the check, because no daemon or server has. Blocks."""
    if catalog.refusal:
        return False
    care = catalog.care
    if not (due_ms := care.due_ms(DUE) or care.due_ms(FIRST_DUE)):
        care.set_due(FIRST_DUE, now_ms + DAY_MS)
        return False
    patience_ms = PUT_PATIENCE_MS if is_put and not care.due_ms(INCOMPLETE_SINCE) else 0
    return now_ms >= due_ms + patience_ms or due_ms > now_ms + DAY_MS  # the latter comes from a wrong clock
