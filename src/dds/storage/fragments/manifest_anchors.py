"""Finds a store's manifests by segment, without reading all of them.

A manifest is filed under its *anchors*: at most three of the segments that it names, so the table stays small and the copies of
a large object's manifest stay few. The table is derived. Triggers queue every manifest that changes, also when a replay
writes the index, and `catch_up` files them later, off the path of a commit.
Source: docs/spec/manifest.md, "Reconciling".
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from dds.primitives.cid import CID
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import SegmentID
from dds.primitives.units import KIB
from dds.storage.disk.fileops import disk_errors
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.heirs import heirs_of
from dds.storage.fragments.index import Blob, Index
from dds.storage.fragments.manifest_fallbacks import is_fallback
from dds.storage.fragments.manifest_index import Rank
from dds.storage.fragments.manifest_order import anchors_of, named_segments, parse_stored
from dds.storage.fragments.pack_members import file_members
from dds.storage.fragments.pointers import file_pointers
from dds.storage.fragments.reader import FragmentReader
from dds.storage.fragments.writer import Draft
from dds.wire.manifest import Manifest
from dds.wire.manifest_sync import DIGEST_BYTES
from dds.wire.withdrawals import KIND as WITHDRAWAL
from dds.wire.withdrawals import missed_by

FILED_AT_ONCE: Final = 64  # manifests; writers wait meanwhile
FILED_BYTES_AT_ONCE: Final = 256 * KIB
UNDELIVERED: Final = SegmentID(b"undelivered")  # withdrawals that some holders have missed are filed under this too
_WITHDRAWN: Final = b"withdrawn"  # and all withdrawals under this, followed by each held segment that they name
PER_SEGMENT_MAX: Final = 1 << 16  # manifests examined; a segment has fewer blocks


class Anchored(NamedTuple):
    """One manifest of a segment."""

    cid: CID  # or the name of a fallback
    publisher: bytes
    created_ms: int
    blob: Blob


def catch_up(store: FragmentStore) -> bool:
    """Index some of the changed manifests, and return whether more may be waiting.

    Raises:
        StorageError
    """

    def prepare(index: Index) -> Draft[bool]:
        queued = index.db.execute("SELECT cid, publisher FROM manifests_unfiled LIMIT ?", (FILED_AT_ONCE,)).fetchall()
        size = 0
        for key in queued:
            size += _file(store, index, key)
            if size >= FILED_BYTES_AT_ONCE:
                return Draft(True, noted=True)
        return Draft(len(queued) == FILED_AT_ONCE, noted=True)

    with disk_errors("indexing manifests"):
        return bool(store.query("SELECT 1 FROM manifests_unfiled LIMIT 1")) and store.writer.submit(prepare)


def file_now(store: FragmentStore, manifest: Manifest) -> None:
    """Index a stored manifest ahead of the queue. Raises StorageError."""
    with disk_errors("indexing a manifest"):
        store.writer.submit(lambda index: Draft(_file(store, index, (manifest.content, manifest.publisher)), noted=True))


def file_all_now(store: FragmentReader, index: Index) -> None:
    """Empty the queue of an index that has no other user."""
    index.begin()
    while queued := index.db.execute("SELECT cid, publisher FROM manifests_unfiled LIMIT ?", (FILED_AT_ONCE,)).fetchall():
        for key in queued:
            _file(store, index, key)
    index.commit()


def _file(store: FragmentReader, index: Index, key: tuple[bytes, bytes]) -> int:
    """Returns the bytes read. A damaged manifest keeps the anchors that it had."""
    held = index.manifest_of(*key)
    manifest = None if held is None else parse_stored(store.read_back(held[1]))
    index.db.execute("DELETE FROM manifests_unfiled WHERE cid = ? AND publisher = ?", key)
    if held is None or manifest is not None:
        index.db.execute("DELETE FROM manifest_anchors WHERE cid = ? AND publisher = ?", key)
        file_pointers(index, key, manifest, store.read_back)
        file_members(index, key, manifest)
    if manifest is not None:
        anchors = anchors_of(manifest, lambda segment: bool(index.holds_of(segment)))
        anchors |= {UNDELIVERED} if missed_by(manifest) else set()
        if manifest.kind == WITHDRAWAL:
            anchors |= {SegmentID(_WITHDRAWN + each) for each in named_segments(manifest) if index.holds_of(each)}
        index.db.executemany("INSERT INTO manifest_anchors VALUES (?, ?, ?)", [(segment, *key) for segment in anchors])
    return 0 if held is None else held[1].length


def anchored(store: FragmentStore, segment: SegmentID, rank_min: Rank = Rank.ALONE) -> list[Anchored]:
    """The segment's manifests, ascending by content and publisher.

    Raises:
        StorageError
    """
    query = (
        "SELECT cid, publisher, created_ms, pack, at, length, crc FROM manifest_anchors JOIN manifests USING(cid, publisher) "
        "LEFT JOIN manifest_ranks USING(cid, publisher) WHERE segment = ? AND ifnull(rank, 0) >= ? ORDER BY 1, 2 LIMIT ?"
    )
    rows = store.query(query, (segment, rank_min, PER_SEGMENT_MAX))
    return [Anchored(CID(row[0]), row[1], row[2], Blob(*row[3:])) for row in rows]


def has_any_withdrawal(store: FragmentStore, segment: SegmentID) -> bool:
    return bool(store.query("SELECT 1 FROM manifest_anchors WHERE segment = ? LIMIT 1", (_WITHDRAWN + segment,)))


def has_withdrawal(store: FragmentStore, segment: SegmentID, publisher: bytes) -> bool:
    query = "SELECT 1 FROM manifest_anchors WHERE segment = ? AND publisher = ? LIMIT 1"
    return any(store.query(query, (_WITHDRAWN + segment, each)) for each in (publisher, *heirs_of(store, publisher)))


def digest_of(manifests: Iterable[Anchored]) -> bytes:
    """Return a digest that is equal on nodes that hold the same manifests of a segment."""
    parts = (
        each.cid + each.publisher + struct.pack(">QII", each.created_ms, each.blob.length, each.blob.crc) for each in manifests
    )
    return tagged_hash(b"dds/manifest-set/v1", b"".join(parts))[:DIGEST_BYTES]


def unsettled_after(store: FragmentStore, cid: bytes, limit: int) -> tuple[list[CID], CID | None]:
    """Scan the next `limit` manifests after a ContentID. Returns the objects whose manifest arrived alone or has no anchor
    here, the names of all fallbacks, and the last ContentID scanned (None at the end).

    Raises:
        StorageError
    """
    query = (
        "SELECT cid, rank IS NOT NULL AND EXISTS(SELECT 1 FROM manifest_anchors a JOIN holds USING(segment) "
        "WHERE a.cid = m.cid AND a.publisher = m.publisher) FROM manifests m LEFT JOIN manifest_ranks USING(cid, publisher) "
        "WHERE cid > ?1 AND cid <= (SELECT max(cid) FROM (SELECT cid FROM manifests WHERE cid > ?1 ORDER BY cid LIMIT ?2)) "
        "ORDER BY cid"
    )
    rows = store.query(query, (cid, limit))
    unsettled = (CID(each) for each, is_settled in rows if not is_settled or is_fallback(each))
    return list(dict.fromkeys(unsettled)), CID(rows[-1][0]) if rows else None
