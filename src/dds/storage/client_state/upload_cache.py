"""The part of a home's catalog that only saves work: where its blocks are, and what its unfinished uploads have sent.

The *chunk catalog* maps a CID to its segment and entry, for deduplication. The *put journal* records every fragment that a node
has acknowledged, so a repeated `dds put` sends nothing twice. Acknowledgements are not synced, so after a power loss a fragment
may be sent twice; the node stores it once. catalog.py owns the file and its schema.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from dds.primitives.cid import CID
from dds.primitives.ids import ID_BYTES, FragmentRoot, NodeID, SegmentID, UploadID
from dds.storage.disk.database import Database
from dds.wire.segment import decode_index

CIDS_PER_QUERY = 500


class Location(NamedTuple):
    segment_id: SegmentID
    entry: int  # row of the segment's index


@dataclass(frozen=True, slots=True)
class CachedSegment:
    """What is needed to reuse a segment without a lookup. It was verified when cached, and may be stale since."""

    segment_id: SegmentID
    holders: tuple[NodeID, ...]  # by fragment index
    encoding_raw: bytes  # the signed encoding record
    index_raw: bytes  # the segment index


@dataclass(frozen=True, slots=True)
class UploadNote:
    """One segment of an unfinished put."""

    upload_id: UploadID
    nodes: tuple[NodeID, ...]  # by fragment index


class UploadCache:
    """A base of `Catalog`."""

    _db: Database

    # Chunks

    def lookup(self, cids: Sequence[CID]) -> dict[CID, Location]:
        """Return the locations of the known blocks among `cids`."""

        def look() -> dict[CID, Location]:
            found: dict[CID, Location] = {}
            for at in range(0, len(cids), CIDS_PER_QUERY):
                some = cids[at : at + CIDS_PER_QUERY]
                marks = ", ".join("?" * len(some))
                query = f"SELECT cid, s.segment, entry FROM chunks c JOIN segments s ON s.id = c.segment WHERE cid IN ({marks})"  # noqa: S608 - values are bound
                for cid, segment, entry in self._db.execute(query, some):
                    found[CID(cid)] = Location(SegmentID(segment), entry)
            return found

        return self._db.run("looking up chunks", look)

    def add_segment(
        self,
        segment_id: SegmentID,
        holders: Sequence[NodeID],
        encoding_raw: bytes,
        index_raw: bytes,
        only: Collection[CID] | None = None,
    ) -> None:
        """Remember a segment and the chunks of its index; a known segment gets the new holders and record.

        A chunk that is already mapped to another segment stays there. `only` limits which chunks are recorded.

        Raises:
            FormatError: `index_raw` is not a segment index.
        """
        entries = decode_index(index_raw)

        def add() -> None:
            row = (segment_id, b"".join(holders), encoding_raw, index_raw)
            self._db.execute(
                "INSERT INTO segments(segment, holders, encoding, entries) VALUES (?, ?, ?, ?) ON CONFLICT(segment) "
                "DO UPDATE SET holders = excluded.holders, encoding = excluded.encoding, entries = excluded.entries",
                row,
            )
            (at,) = self._db.execute("SELECT id FROM segments WHERE segment = ?", (segment_id,)).fetchone()
            rows = ((entry.cid, at, number) for number, entry in enumerate(entries) if only is None or entry.cid in only)
            self._db.executemany("INSERT OR IGNORE INTO chunks VALUES (?, ?, ?)", rows)

        self._db.write("recording a segment", add)

    def segment(self, segment_id: SegmentID) -> CachedSegment | None:
        def look() -> CachedSegment | None:
            query = "SELECT holders, encoding, entries FROM segments WHERE segment = ?"
            row = self._db.execute(query, (segment_id,)).fetchone()
            return None if row is None else CachedSegment(segment_id, unpack_nodes(row[0]), row[1], row[2])

        return self._db.run("looking up a segment", look)

    def note_checked_parity(self, segment_id: SegmentID) -> None:
        """That of all stripes of another publisher's segment in which the catalog has chunks."""
        self._db.write("recording a segment", lambda: self._db.execute("REPLACE INTO checked_parity VALUES (?)", (segment_id,)))

    def has_checked_parity(self, segment_id: SegmentID) -> bool:
        query = "SELECT 1 FROM checked_parity WHERE segment = ?"
        return bool(self._db.run("looking up a segment", lambda: self._db.execute(query, (segment_id,)).fetchone()))

    def holders(self, segments: Sequence[SegmentID]) -> dict[SegmentID, tuple[NodeID, ...]]:
        """Return the holders of each known segment."""

        def look() -> dict[SegmentID, tuple[NodeID, ...]]:
            query = "SELECT holders FROM segments WHERE segment = ?"
            rows = ((segment, self._db.execute(query, (segment,)).fetchone()) for segment in segments)
            return {segment: unpack_nodes(row[0]) for segment, row in rows if row is not None}

        return self._db.run("looking up holders", look)

    def known_bytes(self) -> int:
        """The raw size of the blocks of all known segments. It reads every index."""

        def add_up() -> int:
            indexes = self._db.execute("SELECT entries FROM segments")
            return sum(entry.raw_bytes for (index,) in indexes for entry in decode_index(index))

        return self._db.run("looking up segments", add_up)

    def forget_segment(self, segment_id: SegmentID) -> None:
        """Forget a lost or unreadable segment, and its chunks."""

        def forget() -> None:
            for (at,) in self._db.execute("DELETE FROM segments WHERE segment = ? RETURNING id", (segment_id,)).fetchall():
                self._db.execute("DELETE FROM chunks WHERE segment = ?", (at,))
            self._db.execute("DELETE FROM checked_parity WHERE segment = ?", (segment_id,))
            self._db.execute("DELETE FROM hooked WHERE segment = ?", (segment_id,))
            self._db.execute("DELETE FROM indexed_rows WHERE segment = ?", (segment_id,))
            self._db.execute("REPLACE INTO forgotten VALUES (?)", (segment_id,))

        self._db.write("deleting a segment record", forget)

    def forget_chunks(self, segment_id: SegmentID, rows: Collection[int]) -> None:
        """Let the next segment that has the chunks of these index rows become their location. Erasures still find this one."""
        cached = self.segment(segment_id)
        cids = [] if cached is None else [(each.cid,) for row, each in enumerate(decode_index(cached.index_raw)) if row in rows]

        def forget() -> None:
            self._db.executemany("INSERT OR IGNORE INTO folded VALUES (?, ?)", [(cid, segment_id) for (cid,) in cids])
            self._db.executemany("DELETE FROM chunks WHERE cid = ?", cids)

        self._db.write("deleting chunk records", forget)

    def segments_with(self, cid: CID) -> list[SegmentID]:
        """Return a block's location, and the segments that it was folded out of."""
        query = "SELECT segment FROM folded WHERE cid = ?"
        folded = self._db.run("looking up chunks", lambda: self._db.execute(query, (cid,)).fetchall())
        return [*(each.segment_id for each in self.lookup([cid]).values()), *(segment for (segment,) in folded)]

    # Unfinished uploads

    def open_upload(self, source_key: bytes, segment_number: int) -> UploadNote | None:
        """Return the upload of a source's segment that an earlier run left unfinished.

        `source_key` identifies what is being put, how it is cut and its class: the same key must mean the same segments.
        """

        def look() -> UploadNote | None:
            query = "SELECT upload, nodes FROM uploads WHERE source = ? AND number = ?"
            row = self._db.execute(query, (source_key, segment_number)).fetchone()
            return None if row is None else UploadNote(UploadID(row[0]), unpack_nodes(row[1]))

        return self._db.run("looking up an upload", look)

    def open_uploads(self, source_key: bytes) -> list[UploadNote]:
        """Return all uploads of a source that an earlier run left unfinished."""

        def look() -> list[UploadNote]:
            rows = self._db.execute("SELECT upload, nodes FROM uploads WHERE source = ? ORDER BY number", (source_key,))
            return [UploadNote(UploadID(upload), unpack_nodes(nodes)) for upload, nodes in rows]

        return self._db.run("looking up uploads", look)

    def note_upload(self, source_key: bytes, segment_number: int, upload_id: UploadID, nodes: Sequence[NodeID]) -> UploadNote:
        """Record an upload's nodes by fragment index, and return the stored record.

        If another process began the same segment first, its upload id wins. Only the winning upload can replace the nodes.
        """

        def note() -> UploadNote:
            row = (upload_id, source_key, segment_number, b"".join(nodes))
            self._db.execute("INSERT OR IGNORE INTO uploads VALUES (?, ?, ?, ?)", row)
            self._db.execute("UPDATE uploads SET nodes = ? WHERE upload = ?", (row[3], upload_id))
            query = "SELECT upload, nodes FROM uploads WHERE source = ? AND number = ?"
            kept = self._db.execute(query, (source_key, segment_number)).fetchone()
            return UploadNote(UploadID(kept[0]), unpack_nodes(kept[1]))

        return self._db.write("recording an upload", note)

    def note_staged(self, upload_id: UploadID, root: FragmentRoot, node: NodeID) -> None:
        """Record that a node has staged a fragment."""
        self.note_staged_many(upload_id, [(root, node)])

    def note_staged_many(self, upload_id: UploadID, pairs: Iterable[tuple[FragmentRoot, NodeID]]) -> None:
        """Record several staged (root, node) pairs in one transaction."""
        rows = [(upload_id, root, node) for root, node in pairs]

        def note() -> None:
            self._db.executemany("INSERT OR IGNORE INTO acks VALUES (?, ?, ?)", rows)

        self._db.write("recording staged fragments", note)

    def staged(self, upload_id: UploadID) -> dict[FragmentRoot, frozenset[NodeID]]:
        """Which nodes acknowledged which fragments of an upload."""

        def look() -> dict[FragmentRoot, frozenset[NodeID]]:
            found: dict[FragmentRoot, set[NodeID]] = {}
            for root, node in self._db.execute("SELECT root, node FROM acks WHERE upload = ?", (upload_id,)):
                found.setdefault(FragmentRoot(root), set()).add(NodeID(node))
            return {root: frozenset(nodes) for root, nodes in found.items()}

        return self._db.run("looking up an upload", look)

    def close_upload(self, upload_id: UploadID) -> None:
        """Forget an upload that has its receipts or was abandoned."""

        def close() -> None:
            self._db.execute("DELETE FROM acks WHERE upload = ?", (upload_id,))
            self._db.execute("DELETE FROM uploads WHERE upload = ?", (upload_id,))

        self._db.write("closing an upload", close)


def unpack_nodes(packed: bytes) -> tuple[NodeID, ...]:
    return tuple(NodeID(packed[at : at + ID_BYTES]) for at in range(0, len(packed), ID_BYTES))
