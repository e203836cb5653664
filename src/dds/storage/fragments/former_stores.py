"""Takes shares back from a former store: one that this node used before a disk was lost, or before a backup was restored.

A fragment whose file is already in the right place is only named again; the others are copied. Every one is checked first.
The former store is deleted last, so that erased data does not stay in it.
Source: docs/spec/fragment-store.md, "Former stores".
"""

from __future__ import annotations

import shutil
from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from dds.primitives.cid import CID
from dds.primitives.errors import CorruptError, LimitError
from dds.primitives.ids import UPLOAD_ID_BYTES, FragmentRoot, PublisherID, SegmentID, SegmentRoot
from dds.protocol.erasure import DAY_MS, REWRITE_MS
from dds.storage.disk.checksum import crc32
from dds.storage.disk.fileops import FileOps, disk_errors
from dds.storage.fragments import image as images
from dds.storage.fragments.blanking import blank, spans_of
from dds.storage.fragments.commit import ManifestNote
from dds.storage.fragments.disks import DISKS, Former, lost_disks, missing_disks
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.index import OWN_FILE, Blob, FragmentPlace, Index, split_roots
from dds.storage.fragments.journal import Encoding, Hold, Manifest, PutFile, Stage
from dds.storage.fragments.manifest_index import Rank, rank_of
from dds.storage.fragments.packs import PackLog, Record
from dds.storage.fragments.reader import HoldKey
from dds.storage.fragments.recovery import Recovery, open_index, replay
from dds.storage.fragments.store_home import INDEX_FILES, StoreHome
from dds.storage.fragments.writer import Draft

RETRY_MS: Final = DAY_MS // 4
INCOMPLETE_KEPT_MS: Final = REWRITE_MS  # for the rest of a share to turn up; erased data may stay no longer
_UPLOAD: Final = bytes(UPLOAD_ID_BYTES), b"former store"  # and its owner


class FormerStores:
    """Not thread-safe."""

    def __init__(self, store: FragmentStore) -> None:
        self._store = store
        self._work: Generator[list[HoldKey]] | None = None
        self._again_ms: dict[Former, int] = {}

    def step(self) -> list[HoldKey] | None:
        """Return the shares that this step took back; None if there is nothing to do.

        Raises:
            ConfigError, StorageError: the former store stays, and is tried again later.
        """
        with disk_errors("taking shares back from a former store"):
            if self._work is not None and (taken := next(self._work, None)) is not None:
                return taken
            for former in self._store.home.former_stores():
                if (now_ms := self._store.time.now_ms()) >= self._again_ms.get(former, 0):
                    self._again_ms[former] = now_ms + RETRY_MS
                    self._work = self._take_back(former)
                    return []
        return None

    def close(self) -> None:
        if self._work is not None:
            self._work.close()

    def _take_back(self, former: Former) -> Generator[list[HoldKey]]:
        home = self._store.home
        absent = (*missing_disks(home.path, home.salt), *lost_disks(home.path))
        if (former.link / "frags").exists() and any(link.readlink().parent == former.link.readlink() for link in absent):
            return  # its large fragments are still the open store's, and must first become that disk (returning_disks.py)
        with closing(StoreHome(former.link.resolve(), FileOps(), create=False)) as home:
            log = PackLog(FileOps(), home.packs, home.salt)
            with closing(open_index(home, log, found := Recovery())) as index:
                replay(index, log, found)
                merge = _Merge(self._store, home, log, index)
                yield from merge.run(former.since)
                if not (home.is_in_place() and self._store.home.is_in_place()):
                    return
                if not (merge.is_complete and found.is_sound) and not self._has_waited(former):
                    return
                merge.delete_files()
                if merge.waits_for_disk:  # its records still name that disk's shares, but its fragments may be erased ones
                    _delete_fragments(home, log)
                    return
            _delete(home.path)
        former.link.unlink()

    def _has_waited(self, former: Former) -> bool:
        now_ms = self._store.time.now_ms()

        def first_ms(index: Index) -> Draft[int]:
            index.set(former.link.name, first := index.get(former.link.name, now_ms))
            return Draft(first, noted=True)

        return now_ms >= self._store.writer.submit(first_ms) + INCOMPLETE_KEPT_MS


class _Merge:
    """`home`, `log` and `index` are the former store's."""

    def __init__(self, store: FragmentStore, home: StoreHome, log: PackLog, index: Index) -> None:
        self._store = store
        self._home = home
        self._log = log
        self._index = index
        self.is_complete = True
        self.waits_for_disk = False

    def run(self, since: tuple[int, int]) -> Iterator[list[HoldKey]]:
        """Both stores have the records before `since`, so what the open one lacks of those was deleted on purpose."""
        with self._store.writer.quiet():
            self._store.home.raise_format(self._home.version)
        for pack in (each for each in self._log.numbers if each >= since[0]):
            for record in self._log.scan(pack, since[1] if pack == since[0] else 0, self._log.sizes[pack]):
                for op in record.operations if isinstance(record, Record) else ():
                    if isinstance(op, Hold):
                        hold = HoldKey(SegmentID(op.segment), SegmentRoot(op.segment_root), op.index)
                        yield [hold] if self._take_share(hold) else []
                    elif isinstance(op, Manifest):
                        self._take_manifest(CID(op.cid), PublisherID(op.publisher))

    def _take_share(self, hold: HoldKey) -> bool:
        store = self._store
        if (row := self._index.hold_of(*hold)) is None:
            return False
        _, roots, released_ms = row
        taken = [self._take_fragment(FragmentRoot(root)) for root in split_roots(roots)]
        encoding = self._read(self._index.encoding_of(hold.segment, hold.root))
        room = self._index.room_of(*hold)
        if encoding is None or not all(taken):
            self.is_complete = False
            self.waits_for_disk |= self._home.mounted_disks() != self._home.disks
            return False

        def prepare(index: Index) -> Draft[bool]:
            if index.hold_of(*hold) is not None:
                return Draft(False)
            if not all(map(index.place_of, split_roots(roots))):  # purged meanwhile, with another share
                self.is_complete = False
                return Draft(False)
            draft = Draft(released_ms is None)
            draft.operations.append(Encoding(hold.segment, hold.root, draft.add_blob(encoding), len(encoding), crc32(encoding)))
            draft.operations.append(Hold(*hold, roots, *_UPLOAD, released_ms))
            draft.operations += [room] if room else []
            return draft

        is_new = store.writer.submit(prepare)
        for root in split_roots(roots) if is_new else ():  # at once, because both stores may be on one nearly full disk
            self._delete_file(FragmentRoot(root))
        return is_new

    def _take_fragment(self, root: FragmentRoot) -> bool:
        """Stage it, unless the store has it intact. Returns whether the store has it now."""
        store = self._store
        place = self._index.place_of(root)
        if store.has_intact(root, 0 if place is None else place.size):
            return True
        if place is None:
            return False
        for path in self._files(place.place) if place.home == OWN_FILE else [self._log.path(place.home)]:
            if (data := _checked(path, root, place)) is None:
                continue
            if place.home == OWN_FILE and path == store.files.path(place.place).resolve():
                self._name(root, place)
            else:
                store.stage(*_UPLOAD, data, root=root)
            return True
        return False

    def _name(self, root: FragmentRoot, place: FragmentPlace) -> None:
        named = PutFile(root, place.size, place.place, place.length)
        staged = Stage(*_UPLOAD, root, self._store.time.now_ms())
        self._store.writer.submit(lambda index: Draft(None, [named, staged]))

    def _files(self, number: int) -> list[Path]:
        """The files with this number. Both stores may have used it, on different disks."""
        ours = self._store.home
        name = self._store.files.path(number).relative_to(ours.frags)
        theirs = self._home.frags, *self._home.mounted_disks(), self._home.path.parent  # the last, for a journal's copy
        paths = (each / name for each in (ours.frags, *ours.mounted_disks(), *theirs))
        return list(dict.fromkeys(path.resolve() for path in paths if path.exists()))

    def _take_manifest(self, cid: CID, publisher: PublisherID) -> None:
        if (held := self._index.manifest_of(cid, publisher)) and (raw := self._read(held[1])):
            try:
                self._store.put_manifest(
                    ManifestNote(cid, publisher, held[0], raw), min(rank_of(self._index.db, cid, publisher), Rank.OWNED)
                )
            except LimitError:
                self.is_complete = False

    def _read(self, blob: Blob | None) -> bytes | None:
        if blob is None:
            return None
        raw = self._log.read(blob.pack, blob.length, blob.at)
        return raw if crc32(raw) == blob.crc else None

    def delete_files(self) -> None:
        """Delete the former store's files that the open store does not use."""
        for (root,) in self._index.db.execute("SELECT root FROM fragments WHERE home = ?", (OWN_FILE,)):
            self._delete_file(root)

    def _delete_file(self, root: FragmentRoot) -> None:
        if (place := self._index.place_of(root)) is None or place.home != OWN_FILE:
            return
        for path in self._files(place.place):
            # Never one in the open store's own directories: it may be using it.
            if path != self._store.files.path(place.place).resolve() and _checked(path, root, place) is not None:
                path.unlink()


def _checked(path: Path, root: FragmentRoot, place: FragmentPlace) -> bytes | None:
    """Return the fragment, if its intact image is there."""
    with path.open("rb") as file:
        file.seek(0 if place.home == OWN_FILE else place.place)
        image = file.read(place.length)

    def read(length: int, at: int) -> bytes:
        return image[at : at + length]

    with suppress(CorruptError):
        images.verify(read, root, place.size, deep=False)
        return bytes(images.read_range(read, root, place.size, 0, place.size))
    return None


def _delete_fragments(home: StoreHome, log: PackLog) -> None:
    for pack in log.numbers:
        blank(FileOps(), log.path(pack), spans_of(log, pack, lambda op: True))
    for path in filter(Path.is_file, list(home.quarantine.iterdir())):
        path.unlink()


def _delete(store: Path) -> None:
    """Other files in that directory stay: one of the open store's disks may be there."""
    for name in ("FORMAT", *INDEX_FILES, "LOCK"):
        (store / name).unlink(missing_ok=True)
    for name in ("packs", "frags", "quarantine", DISKS):
        with suppress(FileNotFoundError):
            shutil.rmtree(store / name)
    with suppress(OSError):  # a mount point, or not empty
        store.rmdir()
