"""What removals have left to do, and when a command or a Python client takes that on.

Every command asks, so this imports little; erasing.py does the work. Source: docs/spec/daily-check.md, "Without a daemon".
"""

from __future__ import annotations

from typing import Final

from dds.primitives.cid import cid_text
from dds.primitives.text import and_more
from dds.protocol.erasure import BATCH_MS, HOUR_MS
from dds.protocol.verdict import Finding
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home

WITHDRAWAL_RETRY: Final = "withdrawal-retry"  # names of times in the catalog
PURGE_RETRY: Final = "purge-retry"
LOG_PURGE: Final = "log-purge"  # from when the log of posts is packed, because it has removed ones; 0: it has none
RETRY_MS: Final = {WITHDRAWAL_RETRY: HOUR_MS // 6, PURGE_RETRY: HOUR_MS}  # after an attempt that left work


def postpone(catalog: Catalog, retry: str, now_ms: int) -> None:
    """Blocks, as all functions here do."""
    catalog.care.set_due(retry, now_ms + RETRY_MS[retry])


def _is_postponed(catalog: Catalog, retry: str, now_ms: int) -> bool:
    """A time further ahead comes from a wrong clock."""
    return now_ms < catalog.care.due_ms(retry) <= now_ms + RETRY_MS[retry]


def is_withdrawal_due(catalog: Catalog, now_ms: int) -> bool:
    """An object that is still listed may be waiting for its removal to be confirmed."""
    if catalog.refusal or _is_postponed(catalog, WITHDRAWAL_RETRY, now_ms):
        return False
    return not all(map(catalog.references, catalog.removed.to_withdraw()))


def is_purge_due(home: Home, catalog: Catalog, now_ms: int) -> bool:
    if catalog.refusal or not (config := home.client_config()).ledger or _is_postponed(catalog, PURGE_RETRY, now_ms):
        return False
    return is_log_due(catalog, now_ms) or bool(catalog.removed.due(now_ms, only_erased=not config.auto_compact))


def is_log_due(catalog: Catalog, now_ms: int) -> bool:
    return 0 < catalog.care.due_ms(LOG_PURGE) <= now_ms


def has_due_removals(home: Home, catalog: Catalog, now_ms: int) -> bool:
    return is_withdrawal_due(catalog, now_ms) or is_purge_due(home, catalog, now_ms)


def removal_findings(home: Home, catalog: Catalog, now_ms: int) -> list[Finding]:
    """For `dds status`: what was removed, and may still be read."""
    found = []
    if online := [cid for cid in catalog.removed.to_withdraw() if not catalog.references(cid)]:
        name = next((each.entry.name for each in catalog.deleted.of(online[0])), cid_text(online[0]))
        text = f"{and_more(name, len(online))}: removed, but may still be online"
        where = "here, and first in any other home of this key" if catalog_mode(home).is_on else "in each home of this key"
        found.append(Finding("removal-online", text, f"{where}, run: dds catalog sync", is_problem=False))
    late = catalog.removed.due(now_ms - BATCH_MS)
    if (late and catalog.terms.needed(late)) or is_log_due(catalog, now_ms - BATCH_MS):
        text = "nodes still keep removed data, because it shares segments with other objects"
        found.append(Finding("removal-unpurged", text, "run: dds compact --purge", is_problem=False))
    return found
