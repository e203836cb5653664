"""The warning before a removal takes a version that is held as the last good one. protocol/held_versions.py has the holds."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from dds.primitives.cid import CID
from dds.primitives.text import printable
from dds.protocol.held_versions import held_text
from dds.protocol.references import Reference, puts
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog


def held_warnings(catalog: Catalog, going: Mapping[CID, Sequence[Reference]]) -> list[str]:
    """`going`: the references that each object loses. Blocks."""
    losing = {(content, each.name) for content, references in going.items() for each in puts(references)}
    return [
        printable(
            f"the version of {history.label} from {date_text(note.put_ms)} is held as the last good one, "
            f"because a later one is suspicious: {held_text(note)}"
        )
        for name in sorted({name for _, name in losing})
        for history in catalog.histories.named(name)
        for content, note in history.versions
        if (content, name) in losing and held_text(note)
    ]
