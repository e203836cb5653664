"""Names an object in the catalog, and warns when it is put again under another name. A home lists each object once."""

from __future__ import annotations

from typing import Final

from dds.primitives.cid import CID
from dds.storage.client_state.catalog import Catalog

RENAMED: Final = "the same content is already stored as"  # the start of the note


def renaming_notes(catalog: Catalog, content: CID, name: str, *, is_held: bool = False) -> list[str]:
    """Call this before the put is recorded. `is_held`: it is recorded only when the daemon has uploaded it."""
    before = catalog.content(content) or catalog.posts.get(content)
    if before is None or before.name == name:
        return []
    return [f"{RENAMED} {before.name}; 'dds list' shows it once, {'after the upload' if is_held else 'now'} as {name}"]


def name_to_list(catalog: Catalog, content: CID, name: str, version_name: str) -> str:
    """A site's retention removes objects named `version_name`. So what was put by hand or for another site gets `name`."""
    before = version_name and (catalog.posts.get(content) or catalog.content(content))
    return version_name if version_name and (not before or before.name == version_name) else name
