"""Data from keys that stored no segment here: staged fragments, and manifests sent on their own.

Reports usage per key, and deletes such data on the operator's request (`release`), when the store holds no segment that a
manifest lists (`drop_unused`), or when its publisher pays for none of them (`drop_unpaid`). Every check runs under the writer's
lock, so a concurrent commit wins.
Source: docs/spec/manifest.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from dds.primitives.cid import CID
from dds.primitives.ids import PublisherID, SegmentID
from dds.storage.disk.checksum import crc32
from dds.storage.disk.fileops import disk_errors
from dds.storage.fragments import manifest_index
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.index import Index
from dds.storage.fragments.journal import DropManifest, Op, Unstage
from dds.storage.fragments.manifest_fallbacks import fallback_rows, promote
from dds.storage.fragments.manifest_index import Rank
from dds.storage.fragments.pack_members import is_member
from dds.storage.fragments.writer import Draft

RELEASED_AT_ONCE = 1000  # operations per journal record


@dataclass(frozen=True, slots=True)
class Usage:
    """The space used by one key."""

    key: bytes
    staged_bytes: int
    manifest_bytes: int  # of manifests that came without a segment
    manifests: int


def usage(store: FragmentStore) -> list[Usage]:
    """List every key with staged fragments or manifests sent alone, largest user first.

    Raises:
        StorageError
    """
    staged: dict[bytes, int] = {}
    for _, owner, size, _, _ in store.uploads():
        staged[owner] = staged.get(owner, 0) + size
    with disk_errors("listing manifests"), store.writer.quiet():
        rooms = manifest_index.rooms(store.index.db)
    found = [Usage(key, staged.get(key, 0), *rooms.get(key, (0, 0))) for key in staged.keys() | rooms.keys()]
    return sorted(found, key=lambda each: (-each.staged_bytes - each.manifest_bytes, each.key))


def release(store: FragmentStore, key: bytes) -> int:
    """Delete everything that `usage` lists for a key, and return the numbers of uploads and manifests.

    Raises:
        StorageError
    """

    def prepare(index: Index) -> Draft[int]:
        uploads = index.db.execute(
            "SELECT DISTINCT upload FROM staged WHERE owner = ? LIMIT ?", (key, RELEASED_AT_ONCE)
        ).fetchall()
        operations: list[Op] = [Unstage(upload, key) for (upload,) in uploads]
        operations += [DropManifest(cid, key) for cid in manifest_index.came_alone(index.db, key, RELEASED_AT_ONCE)]
        return Draft(len(operations), operations)

    total = 0
    with disk_errors("releasing a key's data"):
        while count := store.writer.submit(prepare):
            total += count
    return total


def drop_unused(store: FragmentStore, cid: CID, publisher: PublisherID, raw: bytes, segments: Sequence[SegmentID]) -> bool:
    """Delete this manifest if none of its `segments` is here, even in the trash. Returns whether it was deleted. One that
    supersedes a fallback or a member of a pack stays as long as that does.

    Raises:
        StorageError
    """

    def is_unused(index: Index) -> bool:
        supersedes = is_member(index, cid, publisher) or fallback_rows(index, cid, publisher)
        return not supersedes and not any(index.holds_of(segment) for segment in segments)

    return _drop(store, cid, publisher, raw, is_unused)


def drop_unpaid(store: FragmentStore, cid: CID, publisher: PublisherID, raw: bytes) -> bool:
    """Delete this manifest if its rank is still ALONE. Returns whether it was deleted.

    Raises:
        StorageError
    """
    return _drop(store, cid, publisher, raw, lambda index: manifest_index.rank_of(index.db, cid, publisher) == Rank.ALONE)


def drop_ended(store: FragmentStore, cid: CID, publisher: PublisherID, raw: bytes) -> bool:
    """Delete this manifest, which another of its publisher has outlived. Returns whether it was deleted.

    Raises:
        StorageError
    """
    return _drop(store, cid, publisher, raw, lambda index: True)


def _drop(store: FragmentStore, cid: CID, publisher: PublisherID, raw: bytes, is_due: Callable[[Index], bool]) -> bool:
    def prepare(index: Index) -> Draft[bool]:
        held = index.manifest_of(cid, publisher)
        is_same = held is not None and (held[1].length, held[1].crc) == (len(raw), crc32(raw))
        if not is_same or not is_due(index):
            return Draft(False)
        draft = Draft(True)
        if not promote(index, draft, cid, publisher, store.read_back):
            draft.operations.append(DropManifest(cid, publisher))
        return draft

    with disk_errors("dropping a manifest"):
        return store.writer.submit(prepare)


def alone(store: FragmentStore, cid: CID) -> list[PublisherID]:
    """List the publishers whose manifests of an object occupy the slots that strangers share.

    Raises:
        StorageError
    """
    query = "SELECT publisher FROM manifests LEFT JOIN manifest_ranks USING(cid, publisher) WHERE cid = ? AND rank IS NULL"
    with disk_errors("listing manifests"), store.writer.quiet():
        return [PublisherID(row[0]) for row in store.index.db.execute(query, (cid,))]


def own(store: FragmentStore, cid: CID, publisher: PublisherID) -> None:
    """Raise a manifest to rank OWNED, because its publisher turned out to own a segment that it lists.

    Raises:
        StorageError
    """

    def prepare(index: Index) -> Draft[None]:
        return Draft(None, noted=manifest_index.raise_rank(index.db, cid, publisher, Rank.OWNED))

    with disk_errors("recording a manifest"):
        store.writer.submit(prepare)
