"""Warns when an object is put again under another name. A home lists each object once."""

from __future__ import annotations

from typing import Final

from dds.primitives.cid import CID
from dds.protocol._references import Role, reference_of
from dds.storage.client_state.catalog import Catalog

RENAMED: Final = "the same content is already stored as"  # the start of the note


def renaming_notes(catalog: Catalog, content: CID, name: str, *, is_held: bool = False) -> list[str]:
    """Call this before the put is recorded. `is_held`: it is recorded only when the daemon has uploaded it."""
    before = next((each for each in catalog.references(content) if each.role == Role.PUT), None)
    if before is None or before.name == name or reference_of(name, 0).role != Role.PUT:
        return []
    return [f"{RENAMED} {before.name}; 'dds list' shows it once, {'after the upload' if is_held else 'now'} as {name}"]


def name_to_list(catalog: Catalog, content: CID, name: str, version_name: str) -> str:
    return version_name or name  # released name
