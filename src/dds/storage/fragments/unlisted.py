"""Keeps the intact fragment files that the journal does not name, as after damage to it or a restored backup.

They are staged under an upload of their own, so they are served and counted. The node decides which shares they belong to, and
when the rest may go (node/repair/taking_back.py). Source: docs/spec/fragment-store.md, "Unlisted files".
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dds.primitives.ids import FragmentRoot
from dds.protocol.erasure import REWRITE_MS
from dds.storage.disk.fileops import disk_errors
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.index import Index
from dds.storage.fragments.journal import UNLISTED, PutFile, Stage, Unstage
from dds.storage.fragments.recovery import is_named, named_in
from dds.storage.fragments.writer import Draft
from dds.wire.segment import EncodingRecord

KEPT_MS: Final = REWRITE_MS  # erased data may stay no longer
FILES_PER_STEP: Final = 64
DIRECTORIES_PER_STEP: Final = 16
EXPIRED_PER_STEP: Final = 1024


class UnlistedSearch:
    """Goes through all directories once, and again when a disk has returned. Not thread-safe."""

    def __init__(self, store: FragmentStore) -> None:
        self._store = store
        self._disks: list[Path] | None = None
        self._firsts: list[int] = []  # of the directories that are left

    def step(self) -> bool:
        """Returns whether more is waiting. Raises StorageError."""
        store = self._store
        with disk_errors("looking for unlisted files"):
            if (disks := store.home.mounted_disks()) != self._disks:
                self._firsts = store.files.directories()
                self._disks = disks
            for _ in range(min(DIRECTORIES_PER_STEP, len(self._firsts))):
                first = self._firsts.pop()
                with store.writer.quiet():
                    named = named_in(store.index, first)
                store.unlisted.update(store.files.others_in(first, named))
        return keep_step(store) or bool(self._firsts)


def keep_step(store: FragmentStore) -> bool:
    """Stage some of the files that were found. Returns whether more are waiting. Raises StorageError."""
    with disk_errors("keeping an unlisted file"), store.keeping:
        for _ in range(min(FILES_PER_STEP, len(store.unlisted))):
            number, length = store.unlisted.popitem()
            try:
                found = store.files.identify(number)
            except OSError:  # it stays for the next search
                continue
            try:
                _keep(store, number, found)
            except BaseException:
                store.unlisted[number] = length
                raise
    return bool(store.unlisted)


def _keep(store: FragmentStore, number: int, found: PutFile | None) -> None:
    is_copy = found is not None and store.has_intact(FragmentRoot(found.root), found.size)
    now_ms = store.time.now_ms()

    def prepare(index: Index) -> Draft[bool]:
        """The result says whether the file is of no use."""
        if is_named(index, number):
            return Draft(False)
        if found is None:
            return Draft(True)
        staged = Stage(*UNLISTED, found.root, now_ms)  # a copy too: the journal may be about to drop the other
        if is_copy and index.place_of(found.root) is not None:
            return Draft(True, [staged])
        return Draft(False, [found, staged], directories={store.files.directory_of(number)})

    if store.writer.submit(prepare):
        store.files.unlink([number])


def has_unlisted(store: FragmentStore) -> bool:
    return bool(store.unlisted or store.query("SELECT 1 FROM staged WHERE upload = ? AND owner = ? LIMIT 1", UNLISTED))


def take_back(store: FragmentStore, encoding: EncodingRecord, encoding_raw: bytes, index: int) -> tuple[int, int]:
    """Commit a share if all its fragments are here. Returns how many are, and how many it has. Raises like `commit`."""
    records = [record for _, record in encoding.fragments_of(index)]
    here = [record.root for record in records if store.has_intact(record.root, record.size)]
    if here and len(here) == len(records):
        now_ms = store.time.now_ms()
        with disk_errors("taking a share back"):  # an older journal may have some of them in an unfinished upload
            store.writer.submit(lambda _: Draft(None, [Stage(*UNLISTED, root, now_ms) for root in here]))
        store.commit(*UNLISTED, encoding, encoding_raw, index)
    return len(here), len(records)


def expire_step(store: FragmentStore) -> bool:
    """Give up some that were kept for KEPT_MS. Returns whether there were any. Raises StorageError."""
    query = "SELECT root FROM staged WHERE upload = ? AND owner = ? AND at_ms <= ? LIMIT ?"
    values = *UNLISTED, store.time.now_ms() - KEPT_MS, EXPIRED_PER_STEP

    def prepare(index: Index) -> Draft[bool]:
        roots = [root for (root,) in index.db.execute(query, values)]
        return Draft(True, [Unstage(*UNLISTED, roots)]) if roots else Draft(False)

    with disk_errors("deleting unlisted files"):
        return store.writer.submit(prepare)
