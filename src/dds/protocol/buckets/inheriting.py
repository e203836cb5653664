"""Turns a copy of a store's index into that of its heir. No I/O. Source: docs/spec/keys.md, "Stores"."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dds.primitives.errors import DDSError, FormatError
from dds.protocol.buckets.changes import EXTENTS_MAX, Transaction
from dds.protocol.buckets.history import History, object_of
from dds.protocol.buckets.listing import rows_under
from dds.protocol.buckets.restoring import GRANTS, Version, is_shared
from dds.protocol.buckets.view import Rows
from dds.wire import buckets as wire
from dds.wire.buckets import Bucket, Former, Object, Piece, decode, encode
from dds.wire.catalog import Changes

NAME_START_MAX: Final = 45  # of a bucket's name, so that it can take the ending for unverified objects
_BUCKET: Final = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_ETAG: Final = re.compile(r"[0-9a-f]{32}(-[0-9]{1,5})?")


def with_secret(rows: Rows, secret: bytes) -> Iterator[Changes]:
    """Give the old log's seed to each piece that was encrypted under it, also in the history."""

    def marked(raw: bytes) -> bytes:
        piece = decode(Piece, raw)
        return encode(replace(piece, secret=piece.secret or secret))

    for row, raw in rows_under(rows.scan, wire.PIECE):
        yield {row: marked(raw)}
    for row, raw in rows_under(rows.scan, wire.FORMER + wire.PIECE):
        former = decode(Former, raw)
        yield {row: encode(replace(former, value=marked(former.value)))}


def packed_versions(point: History) -> Iterator[Changes]:
    """A point may have overwrites from during its checkpoint, without their bodies. Take the version before each."""

    def is_packed(found: Object) -> bool:
        return not any(point.is_logged(each.piece) for each in found.extents)

    for bucket in point.buckets():
        for key in point.changed_keys(bucket, ""):
            if (current := point.current(bucket, key)) is None or is_packed(current):
                continue
            if found := next(filter(is_packed, filter(None, map(object_of, reversed(point.versions(bucket, key))))), None):
                rows = (wire.PIECE + each.piece for each in found.extents)
                yield {row: encode(piece) for row in rows if (piece := point.last_known(Piece, row))}
                yield {wire.object_key(bucket, key): encode(found)}


def later_versions(kept: History, later: History, since_ms: int) -> Iterator[Version | None]:
    """Yield the plausible versions that only `later` has: those of `since_ms`, and the last. None follows each key."""
    for bucket in filter(_BUCKET.fullmatch, sorted(later.bucket_names())):
        for key in later.all_keys(bucket, ""):
            with suppress(DDSError):  # one forged row must not hide the others
                for found in filter(None, (later.at(bucket, key, since_ms), later.current(bucket, key))):
                    if not _is_same(kept.current(bucket, key), found):
                        yield Version(bucket, key, found, _pieces(kept, later, found), replaces=False, loses_grant=True)
            yield None


def _pieces(kept: History, later: History, found: Object) -> dict[bytes, Piece]:
    """A row of `kept` wins, so a forged one changes no trusted version."""
    if len(found.extents) > EXTENTS_MAX or found.size != sum(each.size for each in found.extents):
        raise FormatError("not an object")
    pieces = {}
    for extent in found.extents:
        piece = kept.last_known(Piece, wire.PIECE + extent.piece) or later.last_known(Piece, wire.PIECE + extent.piece)
        if piece is None or not 0 <= extent.offset < extent.offset + extent.size <= piece.size <= wire.PIECE_BYTES_MAX:
            raise FormatError("not an extent")
        pieces[extent.piece] = piece
    return pieces


def add_unverified(change: Transaction, version: Version, ending: str, now_ms: int) -> str:
    """Add a version where it replaces nothing and is private. Returns its bucket, or nothing. Raises BucketError."""
    found = version.found
    aside = version.bucket[:NAME_START_MAX].rstrip(".") + ending
    for name, key in (version.bucket, version.key), (aside, version.key), (aside, f"{version.key}.{found.etag}"):
        bucket = change.last_known(Bucket, wire.bucket_key(name))
        current = change.current(name, key)
        if _is_same(current, found) or not _ETAG.fullmatch(found.etag):
            break
        if current is None and not (bucket and is_shared(bucket)):
            change.restore_bucket(name, bucket or Bucket(now_ms))
            meta = {label: value for label, value in found.meta.items() if label not in GRANTS}
            change.changes.update(
                (wire.FORMER + wire.PIECE + at, encode(Former(now_ms, encode(piece))))
                for at, piece in version.pieces.items()
                if not piece.pack  # `restore` looks these up in the history
            )
            private = replace(found, meta=meta, modified_ms=min(max(0, found.modified_ms), now_ms))
            change.restore(name, key, private, version.pieces)
            change.drop_history()
            return name
    return ""


def _is_same(one: Object | None, other: Object) -> bool:
    return one is not None and one.extents == other.extents
