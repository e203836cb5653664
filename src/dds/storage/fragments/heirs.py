"""Which publishers have inherited from which, as far as this node has asked the ledger.

Like ranks, this lives only in the index, and is learned again after a rebuild. Source: docs/spec/keys.md, "Manifests".
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from dds.primitives.ids import PublisherID
from dds.storage.disk.fileops import disk_errors
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.index import Index
from dds.storage.fragments.reader import FragmentReader
from dds.storage.fragments.writer import Draft

_ANY: Final = b""  # stands for any former key, so that the primary key finds an heir; a second index would use up quota


def note_heir(store: FragmentStore, heir: bytes, former: Collection[bytes]) -> None:
    """Raises StorageError."""

    def prepare(index: Index) -> Draft[None]:
        index.db.executemany("INSERT OR IGNORE INTO heirs VALUES (?, ?)", [(each, heir) for each in (_ANY, *former)])
        index.db.execute("DELETE FROM heirs WHERE former = ?", (heir,))  # in a circle, each would hide the other
        return Draft(None, noted=True)

    with disk_errors("recording an heir"):
        store.writer.submit(prepare)


def heirs_of(store: FragmentReader, publisher: bytes) -> list[PublisherID]:
    return [heir for (heir,) in store.query("SELECT heir FROM heirs WHERE former = ?", (publisher,))]


def is_heir(store: FragmentStore, publisher: bytes) -> bool:
    return bool(store.query("SELECT 1 FROM heirs WHERE former = ? AND heir = ?", (_ANY, publisher)))
