"""Rebuilds a consistent index from the remains of a damaged one. No I/O.

Objects and parts are authoritative: reference counts, the live bytes of packs and the totals are recomputed from them.
Source: docs/spec/buckets.md, "Repair".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from dds.protocol.buckets.listing import AFTER_ALL, rows_under
from dds.protocol.buckets.view import Rows, View
from dds.wire import buckets as wire
from dds.wire.buckets import Bucket, Extent, Former, Object, Part, Piece, Totals, Upload, decode, encode
from dds.wire.catalog import Changes


class LostObject(NamedTuple):
    bucket: str
    key: str
    size_bytes: int


@dataclass(slots=True)
class Corrections:
    changes: Changes = field(default_factory=Changes)
    lost_objects: list[LostObject] = field(default_factory=list)
    lost_parts: int = 0  # of uploads that were not completed
    restored_buckets: list[str] = field(default_factory=list)


def lost_buckets(rows: Rows) -> Changes:
    """Recreate, as private, each bucket that is missing but still named by objects or uploads."""
    changes = Changes()
    for kind in wire.OBJECT, wire.UPLOAD:
        start = kind
        while found := rows.scan(start, kind + AFTER_ALL, 1):
            name = found[0][0][1:].partition(b"\0")[0]
            if rows.get(wire.BUCKET + name) is None:
                changes[wire.BUCKET + name] = encode(Bucket(0))
            start = kind + name + b"\1"
    return changes


def without_regressions(rows: Rows, changes: Changes, stored_ms: Mapping[bytes, int], *, is_commit: bool = False) -> Changes:
    """Drop changes that are older than the rows. `stored_ms` dates each pack; a piece only ever moves to a later pack."""

    def age(piece: Piece) -> int:
        return stored_ms.get(piece.pack, -1) if piece.pack else -2

    def has_ended(key: bytes, value: bytes) -> bool:
        """Whether the history has this version. Then a restore may have replaced it by one with an earlier date."""
        prefix = wire.FORMER + key + b"\0"
        ended = [each for row, each in changes.items() if each and row.startswith(prefix)]
        if not is_commit:  # a layer may have that row in an earlier frame
            ended += [each for _, each in rows_under(rows.scan, prefix)]
        return any(decode(Former, each).value == value for each in ended)

    def is_regression(key: bytes, new: bytes | None) -> bool:
        kind, current = key[:1], rows.get(key)
        if new is None or current is None:
            return new is None and kind in (wire.PIECE, wire.PACK, wire.FORMER)  # a short commit may name pruned history
        if kind == wire.OBJECT:
            one, other = decode(Object, new), decode(Object, current)
            is_older = one.modified_ms < other.modified_ms or (one.modified_ms == other.modified_ms and one.etag != other.etag)
            return is_older and not has_ended(key, current)
        return kind == wire.PIECE and age(decode(Piece, new)) < age(decode(Piece, current))

    return {key: value for key, value in changes.items() if not is_regression(key, value)}


def reconcile(rows: Rows, is_readable: Callable[[bytes, Piece], bool]) -> Corrections:
    """Find the changes that leave the index consistent and every piece readable. A readable piece's pack must have a row."""
    view, uses = View(rows), Counter[bytes]()
    found = Corrections(lost_buckets(rows))
    found.restored_buckets = [key[1:].decode() for key in found.changes]

    def keep(extents: Sequence[Extent]) -> bool:
        pieces = [extent.piece for extent in extents]
        if is_whole := all((piece := view.piece(each)) is not None and is_readable(each, piece) for each in pieces):
            uses.update(pieces)
        return is_whole

    _reconcile_objects(rows, keep, found)
    uploads = {decode(Upload, value).id.encode() for _, value in rows_under(rows.scan, wire.UPLOAD)}
    for key, value in rows_under(rows.scan, wire.PART):
        if key[1 : -wire.PART_NUMBER_BYTES] not in uploads or not keep(decode(Part, value).extents):
            found.changes[key] = None
            found.lost_parts += 1
    found.changes |= _recounted(view, uses)
    return found


def _reconcile_objects(rows: Rows, keep: Callable[[Sequence[Extent]], bool], found: Corrections) -> None:
    count = size = 0
    for key, value in rows_under(rows.scan, wire.OBJECT):
        if keep((each := decode(Object, value)).extents):
            count, size = count + 1, size + each.size
        else:
            bucket, _, name = key[1:].decode().partition("\0")
            found.changes[key] = None
            found.lost_objects.append(LostObject(bucket, name, each.size))
    if View(rows).totals() != Totals(count, size):
        found.changes[wire.TOTALS] = encode(Totals(count, size))


def _recounted(view: View, uses: Counter[bytes]) -> Changes:
    changes, live = Changes(), Counter[bytes]()
    for piece_id, piece in view.pieces():
        if not (count := uses[piece_id]):
            changes[wire.PIECE + piece_id] = None
            continue
        live[piece.pack] += piece.size
        if count != piece.uses:
            changes[wire.PIECE + piece_id] = encode(replace(piece, uses=count))
    for content, pack in view.packs().items():
        if pack.live != live[content]:
            changes[wire.PACK + content] = encode(replace(pack, live=live[content]))
    return changes
