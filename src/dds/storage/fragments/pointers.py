"""A store's pointers: for each key in an annotation (wire/annotations.py), the segment that it leads to.

Decides which keys a holder lists, and bounds them by what is paid for. The tables are derived, and manifest_anchors.py keeps
them current. Source: docs/spec/deduplication.md, "Pointers".
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from dds.primitives.errors import DDSError
from dds.primitives.ids import PublisherID, SegmentID
from dds.primitives.units import RECORD_BYTES_MAX
from dds.storage.fragments.commit import ReadBack
from dds.storage.fragments.index import Index
from dds.storage.fragments.reader import FragmentReader
from dds.wire.annotations import Annotation, Purpose, annotation_of
from dds.wire.codec import decode
from dds.wire.manifest import Manifest
from dds.wire.providers import KEY_BYTES, ProviderKey
from dds.wire.segment import INDEX_ROW_BYTES, EncodingRecord, decode_encoding
from dds.wire.signed import ENVELOPE_BYTES_MAX, Signed


def listed_keys(annotation: Annotation, record: EncodingRecord, index: int) -> Collection[ProviderKey]:
    """Return the keys that the holder of a fragment index lists; none if there are more keys than blocks. Each key of indexed
    content is listed by m + 1 holders, so it survives as many losses as its block.
    """
    if len(annotation.keys) > record.index_bytes // INDEX_ROW_BYTES:
        return ()
    if annotation.purpose is not Purpose.BLOCKS:
        return annotation.keys
    width, m = record.width, record.loss_tolerance
    return [key for key in annotation.keys if (int.from_bytes(key[:-1], "big") + index) % width <= m]


def file_pointers(index: Index, name: tuple[bytes, bytes], manifest: Manifest | None, read_back: ReadBack) -> None:
    """Update a changed manifest's pointers (None: deleted), under the writer's lock. `name` is its content and publisher."""
    for (number,) in index.db.execute("DELETE FROM annotations WHERE cid = ? AND publisher = ? RETURNING id", name).fetchall():
        index.db.execute("DELETE FROM pointers WHERE annotation = ?", (number,))
    annotation = None if manifest is None else annotation_of(manifest)
    if annotation is None or not annotation.keys:
        return
    keys: set[ProviderKey] = set()
    for root, place, _ in index.holds_of(annotation.segment_id):
        blob = index.encoding_of(annotation.segment_id, root)
        if blob is not None and (raw := read_back(blob)) is not None:
            with suppress(DDSError):
                record = decode_encoding(decode(raw, Signed, max_bytes=RECORD_BYTES_MAX + ENVELOPE_BYTES_MAX).payload)
                keys.update(listed_keys(annotation, record, place))
    insert = "INSERT INTO annotations(cid, publisher, segment) VALUES (?, ?, ?)"
    number = index.db.execute(insert, (*name, annotation.segment_id)).lastrowid
    index.db.executemany("INSERT INTO pointers VALUES (?, ?)", [(key, number) for key in sorted(keys)])


def keys_between(store: FragmentReader, low: bytes, high: bytes, limit: int) -> list[ProviderKey]:
    """Up to `limit` keys with low <= key <= high, in order.

    Raises:
        StorageError
    """
    query = "SELECT DISTINCT key FROM pointers WHERE key BETWEEN ? AND ? ORDER BY key LIMIT ?"
    return [key for (key,) in store.query(query, (low[:KEY_BYTES], high[:KEY_BYTES], limit))]


def pointed_to(store: FragmentReader, key: ProviderKey, limit: int) -> list[tuple[SegmentID, PublisherID]]:
    """List the live segments that a key points to, each with its signer. Signers that encoded or pay for them come first.

    Raises:
        StorageError
    """
    query = (
        "SELECT segment, publisher FROM pointers JOIN annotations a ON id = annotation "
        "LEFT JOIN manifest_ranks USING(cid, publisher) WHERE key = ? "
        "AND EXISTS(SELECT 1 FROM holds WHERE segment = a.segment AND released_ms IS NULL) ORDER BY rank IS NULL, id LIMIT ?"
    )
    return store.query(query, (key, limit))
