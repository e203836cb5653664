"""Reads a store without its node, its lock or any write to it: on a read-only mount, or as a kill has left it.

The index is a private copy, brought up to date from the journal as a starting node would do it. Shares in the trash count like
any others. Source: docs/spec/fragment-store.md, "Reading without the node".
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import struct
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from itertools import islice
from pathlib import Path
from typing import Final

from dds.primitives.errors import ConfigError, DDSError
from dds.primitives.ids import SegmentID
from dds.storage.disk.fileops import FileOps, disk_errors
from dds.storage.fragments.disks import added_disks, lost_disks
from dds.storage.fragments.fragment_files import FragmentFiles
from dds.storage.fragments.index import Blob, Index
from dds.storage.fragments.manifest_anchors import file_all_now
from dds.storage.fragments.manifest_order import parse_stored
from dds.storage.fragments.packs import PackLog
from dds.storage.fragments.reader import FragmentReader
from dds.storage.fragments.recovery import Recovery, replay
from dds.storage.fragments.served_manifests import own_manifest, served_manifests
from dds.storage.fragments.store_home import INDEX_FILES, read_salt
from dds.wire.manifest import Manifest

MANIFESTS_SAMPLED_MAX: Final = 512
# SQLite has no checksums, so a damaged file may also give text that is none, or a value of another type.
DAMAGE: Final = (DDSError, OSError, sqlite3.Error, ValueError, TypeError, OverflowError, struct.error)


class ReadOnlyStore(FragmentReader):
    """`disks`: further disks of the store, which its links may not lead to any more. `scratch`: a directory for the index.

    Raises:
        ConfigError, UnsupportedVersion: it is no store of a known format. StorageError
    """

    def __init__(self, path: Path, disks: Sequence[Path], scratch: Path) -> None:
        with disk_errors(f"reading the store {path}"):
            if (salt := read_salt(path)) is None:
                raise ConfigError(f"{path} is not a fragment store: it has no FORMAT file")
            log = PackLog(FileOps(), path / "packs", salt)
            files = _FilesOnAnyDisk(path / "frags", [*disks, *added_disks(path), *lost_disks(path)])
            self.recovery = Recovery()
            index = _copied_index(path, scratch, log) or Index(scratch / "rebuilt.db")
            super().__init__(FileOps(), index, log, files)
            try:
                replay(index, log, self.recovery)
                file_all_now(self, index)
            except BaseException:
                index.close()
                raise

    def close(self) -> None:
        with self._read_lock:
            self._reader.close()

    def encodings(self, segment: SegmentID) -> list[tuple[bytes, list[int]]]:
        """As `segment`, with the shares in the trash, whose encodings come last. A damaged record is left out."""
        query = (
            "SELECT group_concat(idx), pack, at, length, crc FROM holds JOIN encodings USING(segment, segment_root) "
            "WHERE segment = ? GROUP BY segment_root ORDER BY min(released_ms IS NOT NULL)"
        )
        rows = self.query(query, (segment,))
        return [(raw, sorted(map(int, held.split(",")))) for held, *blob in rows if (raw := self.read_back(Blob(*blob)))]

    def named_holders(self) -> set[bytes]:
        """The nodes that a sample of its manifests name."""
        rows = self.query("SELECT pack, at, length, crc FROM manifests LIMIT ?", (MANIFESTS_SAMPLED_MAX,))
        manifests = filter(None, (parse_stored(self.read_back(Blob(*row))) for row in rows))
        return {node for each in manifests for row in (*each.body.segments, *each.meta.segments) for node in row.holders}

    def published_by(self, publisher: bytes) -> Iterator[Manifest]:
        """The manifests of a key's objects that readers would get, also those in packs."""
        query = (
            "SELECT cid FROM manifests WHERE publisher = ?1 "
            "UNION SELECT content FROM pack_members JOIN pack_manifests ON id = manifest WHERE publisher = ?1"
        )
        for (content,) in self.query(query, (publisher,)):
            with suppress(*DAMAGE):
                found = map(own_manifest, served_manifests(self, content, b""))
                yield from islice((each for each in found if (each.content, each.publisher) == (content, publisher)), 1)


class _FilesOnAnyDisk(FragmentFiles):
    """The links in a copied store lead to where its disks were, so `others` are searched first."""

    def __init__(self, frags: Path, others: Sequence[Path]) -> None:
        super().__init__(FileOps(), frags)
        self._places = [*others, frags] if others else []

    def path(self, number: int) -> Path:
        usual = super().path(number)
        return next(filter(os.path.exists, (each / usual.parent.name / usual.name for each in self._places)), usual)


def copy_database(file: Path, scratch: Path) -> None:
    """Copy an SQLite file with its logs, if it exists. Even a read-only connection would write beside the original."""
    for ending in ("", "-wal", "-journal"):
        with suppress(FileNotFoundError):
            shutil.copyfile(file.with_name(file.name + ending), scratch / (file.name + ending))


def _copied_index(store: Path, scratch: Path, log: PackLog) -> Index | None:
    """None if it is unreadable, or does not match the journal: that may have been copied at another time."""
    with suppress(*DAMAGE), ExitStack() as stack:
        copy_database(store / INDEX_FILES[0], scratch)
        index = Index(scratch / INDEX_FILES[0])
        stack.callback(index.close)
        pack, offset = index.applied
        if offset <= log.sizes.get(pack, -1) and index.db.execute("PRAGMA quick_check(1)").fetchone() == ("ok",):
            stack.pop_all()
            return index
    return None
