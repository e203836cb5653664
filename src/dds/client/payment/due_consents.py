"""Whether late_consents.py has work. Every command asks, so this imports little."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import DAY_MS

DUE: Final = "late-consents"  # the name of a time in the catalog


def consents_dir(catalog: Catalog) -> Path:
    return catalog.path.parent / "consents"


def has_due_consents(catalog: Catalog, now_ms: int) -> bool:
    """A time more than a day ahead comes from a wrong clock. Blocks."""
    if catalog.refusal or not any(consents_dir(catalog).glob("[0-9a-f]*")):
        return False
    return not now_ms < catalog.care.due_ms(DUE) <= now_ms + DAY_MS
