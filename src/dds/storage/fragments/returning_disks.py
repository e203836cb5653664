"""Puts a disk back to use that was given up, or that was the store's first before the journal's copy took over.

Source: docs/spec/fragment-store.md, "Several disks".
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.storage.disk.fileops import write_file_durably
from dds.storage.fragments.disks import MARKER, is_mounted, link_directories, lost_disks, missing_disks
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.index import OWN_FILE, Index
from dds.storage.fragments.writer import Draft

_PRESENT: Final = -1  # instead of a file number


def use_returned_disks(store: FragmentStore) -> None:
    """A disk that fails meanwhile stays missing. Raises OSError or StorageError if the first disk does."""
    home = store.home
    formers = [each.link.readlink() for each in home.former_stores() if each.salt == home.salt]
    for link in (*missing_disks(home.path, home.salt), *lost_disks(home.path)):
        with suppress(OSError):
            if link.readlink().parent in formers:
                _convert_first(store, link.readlink())
            if link.suffix and is_mounted(link, home.salt):
                _readmit(store, link)
    home.find_disks()
    for link in home.mounted_disks():
        with suppress(OSError):
            link_directories(home.path, link)
    _note_absent(store)


def _note_absent(store: FragmentStore) -> None:
    """Record, for each absent disk, the first file number that this journal cannot have put there."""
    mounted = store.home.mounted_disks()
    links = (*store.home.disks, *lost_disks(store.home.path))

    def note(index: Index) -> Draft[None]:
        draft = Draft(None)
        for link in links:
            if (link in mounted) != (index.get(_absent_key(link), _PRESENT) == _PRESENT):
                index.set(_absent_key(link), _PRESENT if link in mounted else index.get("next_file"))
                draft.noted = True
        return draft

    store.writer.submit(note)


def _absent_key(link: Path) -> str:
    return f"absent_from_{link.stem}"


def _convert_first(store: FragmentStore, disk: Path) -> None:
    """Turn the `frags` of a former store into the further disk `disk`, which is beside it."""
    frags = disk.with_name("frags")
    for link in filter(Path.is_symlink, list(frags.iterdir())):
        link.unlink()
    write_file_durably(store.ops, frags / MARKER, disk.name.encode())
    store.ops.rename(frags, disk)
    store.ops.sync_directory(disk.parent)


def _readmit(store: FragmentStore, link: Path) -> None:
    """The link gets its name back last, so that a crash repeats this."""
    found = {int(path.stem): path for path in link.glob("*/*.frag") if path.stem.isdecimal()}
    for number, path in found.items():
        wanted = store.files.path(number)
        is_split = wanted.parent.is_dir() and not wanted.exists()  # older releases went on with a directory on another disk
        if is_split and store.query("SELECT 1 FROM files WHERE id = ? AND NOT doomed", (number,)):
            write_file_durably(store.ops, wanted, path.read_bytes())
            path.unlink()

    def note(index: Index) -> Draft[None]:
        marked = index.db.execute("SELECT root, place FROM fragments WHERE bad AND home = ?", (OWN_FILE,)).fetchall()
        index.db.executemany("UPDATE fragments SET bad = 0 WHERE root = ?", [(root,) for root, at in marked if at in found])
        # The index has forgotten the files that were deleted meanwhile. Later numbers are a newer journal's.
        if (following := index.get(_absent_key(link), _PRESENT)) == _PRESENT:
            following = index.get("next_file")
        for number, size in sizes.items():
            if number < following and index.db.execute("INSERT OR IGNORE INTO files VALUES (?, ?, 1)", (number, size)).rowcount:
                index.totals["doomed_bytes"] += size
                index.totals["file_count"] += 1
        return Draft(None, noted=True)

    sizes = {number: path.stat().st_size for number, path in found.items() if not store.files.directory_of(number).is_dir()}
    store.writer.submit(note)
    store.ops.rename(link, link.with_suffix(""))
    store.ops.sync_directory(link.parent)
