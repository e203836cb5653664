"""Turns requests into changes of the bucket index. No I/O; time and ids are arguments.

Pieces are reference-counted: objects and parts refer to them, and a copy only adds a reference. A piece is removed with its
last reference, and its bytes are then dead in their pack. What a change removes or replaces goes into the history.
Source: docs/spec/buckets.md, "Pieces and packs" and "History".
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from dds.primitives.errors import IntegrityError
from dds.primitives.units import KIB, MIB
from dds.protocol.buckets import errors
from dds.protocol.buckets.history import History
from dds.protocol.buckets.view import PARTS_MAX, Rows
from dds.wire import buckets as wire
from dds.wire.buckets import Bucket, Extent, Former, Object, Pack, Part, Piece, Totals, Upload, decode, text_bytes
from dds.wire.catalog import Changes
from dds.wire.catalog import Pack as Layer

T = TypeVar("T")
S = TypeVar("S", bound=msgspec.Struct)
NAME_BYTES_MAX: Final = 255  # of a bucket or a setting
KEY_BYTES_MAX: Final = 1024
META_BYTES_MAX: Final = 32 * KIB
SETTING_BYTES_MAX: Final = 64 * KIB
DELETE_KEYS_MAX: Final = 1000
PART_BYTES_MIN: Final = 5 * MIB  # except the last part
EXTENTS_MAX: Final = 10_000  # of one object, so that its deletion fits into the log
ROW_BYTES: Final = 10  # the most that encoding adds to a key and its value

Condition = Callable[[Object | None], None]  # sees the current object, and raises to refuse the change


@dataclass(slots=True)
class Data:
    """The extents of an object or part, with the pieces and packs that are not yet in the index."""

    extents: list[Extent] = field(default_factory=list)
    pieces: dict[bytes, Piece] = field(default_factory=dict)
    packs: dict[bytes, Pack] = field(default_factory=dict)
    bodies: dict[bytes, bytes] = field(default_factory=dict)  # of the pieces that go into the log

    @property
    def size(self) -> int:
        return sum(extent.size for extent in self.extents)


def cut(extents: Iterable[Extent], start: int, stop: int) -> list[Extent]:
    """The extents that cover bytes [start, stop)."""
    found, at = [], 0
    for extent in extents:
        low, high = max(start - at, 0), min(stop - at, extent.size)
        if low < high:
            found.append(Extent(extent.piece, extent.offset + low, high - low))
        at += extent.size
    return found


class Overlay:
    """A view of rows with pending changes on top."""

    def __init__(self, below: Rows) -> None:
        self._below = below
        self.changes = Changes()

    def get(self, key: bytes) -> bytes | None:
        return self.changes[key] if key in self.changes else self._below.get(key)

    def scan(self, start: bytes, stop: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        own = {key: value for key, value in self.changes.items() if start <= key < stop}
        merged = dict(self._below.scan(start, stop, limit + len(own))) | own
        return [(key, value) for key, value in sorted(merged.items()) if value is not None][:limit]


class Transaction(History):
    """One request. If a method raises, the transaction is dropped."""

    def __init__(self, rows: Rows, now_ms: int) -> None:
        overlay = Overlay(rows)
        super().__init__(overlay)
        self.changes, self._now_ms = overlay.changes, now_ms
        self.bodies: dict[bytes, bytes] = {}
        self.history_bytes = 0  # the part of `size_bytes` that only a restore needs
        self.vacated: set[str] = set()  # the buckets in which objects were deleted or overwritten

    @property
    def size_bytes(self) -> int:
        """An upper bound on the bytes that this transaction adds to a commit."""
        return sum(
            len(key) + len(value or b"") + ROW_BYTES for rows in (self.changes, self.bodies) for key, value in rows.items()
        )

    # -- settings and buckets ---------------------------------------------------------------------------------------------

    def set_setting(self, name: str, value: bytes | None) -> None:
        _check_settings({name: value})
        self.changes[wire.SETTING + name.encode()] = value

    def create_bucket(self, name: str, settings: Mapping[str, bytes]) -> Bucket:
        _check_name(name)
        _check_settings(settings)
        if self._rows.get(wire.bucket_key(name)) is not None:
            raise errors.BucketExists(f"the bucket {name!r} exists already")
        return self._set(wire.bucket_key(name), Bucket(self._now_ms, dict(settings)))

    def configure_bucket(self, name: str, settings: Mapping[str, bytes | None]) -> Bucket:
        _check_settings(settings)
        bucket = self.bucket(name)
        return self._set(wire.bucket_key(name), replace(bucket, settings=_updated(bucket.settings, settings)))

    def delete_bucket(self, name: str) -> None:
        if self.list(name, limit=1).items:
            raise errors.BucketNotEmpty(f"the bucket {name!r} is not empty", hint="delete its objects first")
        for upload in [decode(Upload, value) for _, value in self._under(wire.upload_key(name, ""))]:
            self.abort_upload(name, upload.key, upload.id)
        self._remove(wire.bucket_key(name))

    # -- objects ----------------------------------------------------------------------------------------------------------

    def put(self, bucket: str, key: str, data: Data, etag: str, meta: Mapping[str, str], condition: Condition | None) -> Object:
        self._add(data)
        new = Object(data.size, etag, self._now_ms, dict(meta), tuple(data.extents))
        return self._replace_object(bucket, key, new, condition)

    def copy(self, source: Object, bucket: str, key: str, meta: Mapping[str, str], condition: Condition | None) -> Object:
        return self._replace_object(
            bucket, key, replace(source, modified_ms=self._now_ms, meta=dict(meta), upload=""), condition
        )

    def set_meta(self, bucket: str, key: str, meta: Mapping[str, str | None]) -> Object:
        current = self.head(bucket, key)
        self._record_version(bucket, key)
        return self._set(wire.object_key(bucket, key), replace(current, meta=_checked_meta(_updated(current.meta, meta))))

    def delete(self, bucket: str, keys: Sequence[str], condition: Condition | None) -> None:
        self.bucket(bucket)
        if len(keys) > DELETE_KEYS_MAX:
            raise errors.InvalidArgument(f"at most {DELETE_KEYS_MAX:,} objects can be deleted at once, not {len(keys):,}")
        for key in keys:
            if self._vacate(bucket, key, condition):
                self.changes[wire.object_key(bucket, key)] = None

    def _replace_object(self, bucket: str, key: str, new: Object, condition: Condition | None) -> Object:
        self.bucket(bucket)
        check_key(key)
        _checked_meta(new.meta)
        self._use(new.extents, 1)  # first, because it may share pieces with the old object
        self._vacate(bucket, key, condition)
        self._count(new, 1)
        return self._set(wire.object_key(bucket, key), new)

    def _vacate(self, bucket: str, key: str, condition: Condition | None) -> bool:
        """Release the object at this key; return whether there was one."""
        current = self._find(Object, wire.object_key(bucket, key))
        if condition is not None:
            condition(current)
        if current is not None:
            self._use(current.extents, -1)
            self._count(current, -1)
            self._record_version(bucket, key)
            self.vacated.add(bucket)
        return current is not None

    def _count(self, counted: Object, sign: int) -> None:
        totals = self.totals()
        self._set(wire.TOTALS, Totals(totals.objects + sign, totals.size_bytes + sign * counted.size))

    # -- multipart uploads ------------------------------------------------------------------------------------------------

    def create_upload(self, bucket: str, key: str, meta: Mapping[str, str], random: bytes) -> Upload:
        """The id starts with the time, so that the uploads of one key sort by age."""
        self.bucket(bucket)
        check_key(key)
        upload = Upload(key, f"{self._now_ms:012x}{random.hex()}", self._now_ms, _checked_meta(dict(meta)))
        return self._set(wire.upload_key(bucket, f"{key}\0{upload.id}"), upload)

    def put_part(
        self, bucket: str, key: str, upload_id: str, number: int, data: Data, etag: str, meta: Mapping[str, str]
    ) -> Part:
        self.upload(bucket, key, upload_id)
        if not 1 <= number <= PARTS_MAX:
            raise errors.InvalidArgument(f"a part's number must be 1 to {PARTS_MAX:,}, not {number}")
        self._add(data)
        self._use(data.extents, 1)
        if (before := self._find(Part, wire.part_key(upload_id, number))) is not None:
            self._use(before.extents, -1)
        part = Part(number, data.size, etag, self._now_ms, _checked_meta(dict(meta)), tuple(data.extents))
        return self._set(wire.part_key(upload_id, number), part)

    def complete_upload(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        named: Sequence[tuple[int, str]],
        meta: Mapping[str, str],
        condition: Condition | None,
    ) -> Object:
        current = self._find(Object, wire.object_key(bucket, key))
        if current is not None and upload_id and current.upload == upload_id:  # a retry after a lost response
            return current
        upload = self.upload(bucket, key, upload_id)
        parts = _chosen_parts(self.parts(bucket, key, upload_id, limit=PARTS_MAX).items, named)
        extents, sizes = tuple(extent for part in parts for extent in part.extents), tuple(part.size for part in parts)
        digest = hashlib.md5(b"".join(bytes.fromhex(part.etag) for part in parts), usedforsecurity=False)
        etag = f"{digest.hexdigest()}-{len(parts)}"
        new = Object(sum(sizes), etag, self._now_ms, {**upload.meta, **meta}, extents, sizes, upload_id)
        self._replace_object(bucket, key, new, condition)
        self.abort_upload(bucket, key, upload_id)
        return new

    def abort_upload(self, bucket: str, key: str, upload_id: str) -> None:
        self.drop_parts(bucket, key, upload_id, PARTS_MAX)
        self.changes[wire.upload_key(bucket, f"{key}\0{upload_id}")] = None

    def drop_parts(self, bucket: str, key: str, upload_id: str, limit: int) -> None:
        for part in self.parts(bucket, key, upload_id, limit=limit).items:
            self._use(part.extents, -1)
            self.changes[wire.part_key(upload_id, part.number)] = None

    # -- pieces and packs -------------------------------------------------------------------------------------------------

    def move_pieces(self, content: bytes, pack: Pack, places: Mapping[bytes, tuple[bytes, int]]) -> None:
        """Move pieces to their block and position in a new pack. Pieces removed meanwhile count as dead bytes in it."""
        sizes = []
        for piece_id, (block, position) in places.items():
            if (piece := self.piece(piece_id)) is not None:
                if (piece.block and piece.block != block) or (not block and position + piece.size != pack.size):
                    raise misplaced()
                self._leave_pack(piece)
                self._set(wire.PIECE + piece_id, replace(piece, pack=content, block=block, position=position))
                sizes.append(piece.size)
            elif (former := self.former(wire.PIECE + piece_id)) is not None:
                moved = replace(decode(Piece, former.value), pack=content, block=block, position=position)
                self._set(wire.FORMER + wire.PIECE + piece_id, replace(former, value=wire.encode(moved)))
        self._set(wire.PACK + content, replace(pack, live=sum(sizes), pieces=len(sizes)))

    def retire_layers(self, layers: Iterable[Layer]) -> None:
        """Record the layers as dead packs, so that the next writer releases them."""
        for layer in layers:
            self._set(wire.PACK + layer.content, Pack(layer.entry.size_bytes, 0, layer.entry))

    def forget_packs(self, contents: Iterable[bytes]) -> None:
        for content in contents:
            self._remove(wire.PACK + content)

    def _add(self, data: Data) -> None:
        for piece_id, piece in data.pieces.items():
            self._set(wire.PIECE + piece_id, piece)
        for content, pack in data.packs.items():
            self._set(wire.PACK + content, pack)
        self.bodies.update(data.bodies)

    def _use(self, extents: Sequence[Extent], sign: int) -> None:
        if len(extents) > EXTENTS_MAX:
            raise errors.InvalidArgument(f"an object may consist of at most {EXTENTS_MAX:,} pieces")
        for piece_id, count in Counter(extent.piece for extent in extents).items():
            piece = self.piece(piece_id)
            if piece is None:
                raise errors.NoSuchKey("the source was deleted or replaced while it was copied")
            if uses := piece.uses + sign * count:
                self._set(wire.PIECE + piece_id, replace(piece, uses=uses))
            else:
                self._leave_pack(piece)
                self._remove(wire.PIECE + piece_id)

    def _leave_pack(self, piece: Piece) -> None:
        if piece.pack and (pack := self.pack(piece.pack)) is not None:
            self._set(wire.PACK + piece.pack, replace(pack, live=pack.live - piece.size))

    # -- history ----------------------------------------------------------------------------------------------------------

    def restore_bucket(self, name: str, bucket: Bucket) -> None:
        self._set(wire.bucket_key(name), bucket)

    def restore_pack(self, content: bytes, pack: Pack) -> None:
        """Record a released pack again. It is dead until an object is restored from it."""
        if self.pack(content) is None:
            self._set(wire.PACK + content, replace(pack, live=0))

    def restore(self, bucket: str, key: str, old: Object, pieces: Mapping[bytes, Piece]) -> None:
        """Make an earlier version the current one. The packs of its pieces must be recorded and paid for."""
        for piece_id, planned in pieces.items():
            if self.piece(piece_id) is not None:
                continue
            # A checkpoint may have packed it since the restore was planned.
            piece = planned if planned.pack else self.last_known(Piece, wire.PIECE + piece_id)
            if piece is not None and (pack := self.pack(piece.pack)) is not None:
                self._set(wire.PACK + piece.pack, replace(pack, live=pack.live + piece.size))
            elif piece is None or piece.pack:
                raise errors.NoSuchKey(f"the data of {key[:100]!r} was removed during the restore")
            self._set(wire.PIECE + piece_id, replace(piece, uses=0))
        if self.current(bucket, key) is None:  # the object keeps its date, which would hide that it was absent
            self._record_version(bucket, key)
        self._replace_object(bucket, key, old, None)

    def drop_history(self) -> None:
        for row in [each for each in self.changes if each.startswith(wire.FORMER)]:
            del self.changes[row]
        self.history_bytes = 0

    def _record_version(self, bucket: str, key: str) -> None:
        row = wire.object_key(bucket, key)
        serial = 0
        while self._rows.get(free := wire.version_key(row, self._now_ms, serial)) is not None:
            serial += 1
        self._record(free, self._rows.get(row) or b"")

    def _remove(self, row: bytes) -> None:
        if (value := self._rows.get(row)) is not None:
            self._record(wire.FORMER + row, value)
        self.changes[row] = None

    def _record(self, row: bytes, value: bytes) -> None:
        encoded = wire.encode(Former(self._now_ms, value))
        self.changes[row] = encoded
        self.history_bytes += len(row) + len(encoded) + ROW_BYTES

    def _set(self, key: bytes, value: S) -> S:
        self.changes[key] = wire.encode(value)
        return value


def misplaced() -> IntegrityError:
    return IntegrityError("a new pack has other bytes where a piece should be, so nothing was moved", hint="report this bug")


def check_key(key: str) -> None:
    if len(text_bytes(key)) > KEY_BYTES_MAX:
        raise errors.KeyTooLongError(f"a key may have at most {KEY_BYTES_MAX:,} bytes")
    if not _is_name(key):
        raise errors.InvalidArgument("a key must be valid UTF-8, not empty, and without zero bytes")


def _is_name(text: str) -> bool:
    return bool(text) and "\0" not in text and _is_utf8(text)


def _is_utf8(text: str) -> bool:
    return text.isascii() or text.encode(errors="ignore") == text_bytes(text)


def _check_name(name: str) -> None:
    if not _is_name(name) or len(name.encode()) > NAME_BYTES_MAX:
        raise errors.InvalidArgument(f"a name must be 1 to {NAME_BYTES_MAX} bytes of UTF-8 without zero bytes")


def _check_settings(settings: Mapping[str, bytes | None]) -> None:
    for name, value in settings.items():
        _check_name(name)
        if len(value or b"") > SETTING_BYTES_MAX:
            raise errors.InvalidArgument(f"the setting {name!r} may have at most {SETTING_BYTES_MAX:,} bytes")


def _checked_meta(meta: dict[str, str]) -> dict[str, str]:
    text = "".join([*meta, *meta.values()])
    if not _is_utf8(text):
        raise errors.InvalidArgument("metadata must be valid UTF-8")
    if len(text.encode()) > META_BYTES_MAX:
        raise errors.MetadataTooLarge(f"an object's metadata may have at most {META_BYTES_MAX:,} bytes")
    return meta


def _updated(before: Mapping[str, T], changes: Mapping[str, T | None]) -> dict[str, T]:
    return {name: value for name, value in {**before, **changes}.items() if value is not None}


def _chosen_parts(stored: Iterable[Part], named: Sequence[tuple[int, str]]) -> list[Part]:
    if not named:
        raise errors.InvalidArgument("an upload must be completed with at least one part")
    if any(one[0] >= other[0] for one, other in pairwise(named)):
        raise errors.InvalidPartOrder("the parts must be listed in ascending order")
    known = {part.number: part for part in stored}
    for number, etag in named:
        if number not in known or known[number].etag != etag.strip('"'):
            raise errors.InvalidPart(f"part {number} was not uploaded, or has another ETag")
    parts = [known[number] for number, _ in named]
    for part in parts[:-1]:
        if part.size < PART_BYTES_MIN:
            raise errors.EntityTooSmall(f"part {part.number} has {part.size:,} bytes; all but the last need {PART_BYTES_MIN:,}")
    return parts
