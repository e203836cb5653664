"""Which publishers have inherited from which, as far as this node has asked the ledger.

Like ranks, this lives only in the index, and is learned again after a rebuild. Source: docs/spec/keys.md, "Manifests".
"""

from __future__ import annotations

from collections.abc import Collection

from dds.primitives.ids import PublisherID
from dds.storage.disk.fileops import disk_errors
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.index import Index
from dds.storage.fragments.writer import Draft


def note_heir(store: FragmentStore, heir: bytes, former: Collection[bytes]) -> None:
    """Raises StorageError."""

    def prepare(index: Index) -> Draft[None]:
        index.db.executemany("INSERT OR IGNORE INTO heirs VALUES (?, ?)", [(each, heir) for each in former])
        index.db.execute("DELETE FROM heirs WHERE former = ?", (heir,))  # in a circle, each would hide the other
        return Draft(None, noted=True)

    with disk_errors("recording an heir"):
        store.writer.submit(prepare)


def heirs_of(store: FragmentStore, publisher: bytes) -> list[PublisherID]:
    return [heir for (heir,) in store.query("SELECT heir FROM heirs WHERE former = ?", (publisher,))]


def with_former(store: FragmentStore, publisher: bytes) -> list[PublisherID]:
    """The publisher, and all from whom it has inherited."""
    return [PublisherID(publisher), *(each for (each,) in store.query("SELECT former FROM heirs WHERE heir = ?", (publisher,)))]
