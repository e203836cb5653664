"""Tells the user when a put gives an object another name."""

from __future__ import annotations

from typing import Final

from dds.primitives.cid import CID
from dds.primitives.text import and_more
from dds.protocol.references import puts
from dds.storage.client_state.catalog import Catalog

RENAMED: Final = "the same content is already stored as"  # the start of the note
STAYS: Final = "the earlier copy stays"  # likewise


def renaming_notes(catalog: Catalog, content: CID, name: str, *, is_held: bool = False) -> list[str]:
    """Call this before the put is recorded. `is_held`: it is recorded only when the daemon has uploaded it."""
    before = [each.name for each in puts(catalog.references(content))]
    if not before or name in before:
        return []
    when = "after the upload" if is_held else "now"
    return [f"{RENAMED} {and_more(before[0], len(before))}, and {when} as {name} too; it stays until each name is removed"]
