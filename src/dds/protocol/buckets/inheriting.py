"""Turns a copy of a store's index into that of its heir. No I/O. Source: docs/spec/keys.md, "Stores"."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from enum import Enum
from itertools import chain, count
from typing import Final, NamedTuple, TypeVar

from msgspec.structs import replace

from dds.primitives.errors import FormatError
from dds.protocol.buckets.changes import EXTENTS_MAX, Transaction
from dds.protocol.buckets.history import History, object_of
from dds.protocol.buckets.listing import rows_under
from dds.protocol.buckets.restoring import GRANTS, PRIVATE, Version, is_shared
from dds.protocol.buckets.view import Rows
from dds.wire import buckets as wire
from dds.wire.buckets import Bucket, Former, Object, Piece, Upload, decode, encode
from dds.wire.catalog import Changes

T = TypeVar("T")
NAME_START_MAX: Final = 45  # of a bucket's name, so that it can take the ending for unverified objects
KEY_START_BYTES_MAX: Final = 960  # likewise of a key, for an ETag and a number
ACL: Final = "acl"
ACLS: Final = ("private", "authenticated-read", "public-read", "public-read-write")  # each grants what those before it do
CONTENT: Final = "content"
VISIBILITY: Final = "visibility"
SETTING: Final = "setting"
_BUCKET: Final = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_NOT_IN_NAME: Final = re.compile(r"[^a-z0-9.-]")
_ETAG: Final = re.compile(r"[0-9a-f]{32}(-[0-9]{1,5})?")


class Change(NamedTuple):
    """A difference between the trusted state and the present one, and what the heir gets."""

    aspect: str
    name: str
    text: str


class Age(Enum):
    """When a later state says that a version was live. In this order they get a key that is free."""

    THEN = "stored after the restore point"
    NOW = "stored since"
    BETWEEN = "stored since, and deleted or overwritten again"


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


def present_row(present: Sequence[History], kind: type[T], row: bytes) -> T | None:
    """`present`: states that a thief may have written, newest first. All but the last are incomplete."""
    for state in present:
        with suppress(FormatError):
            # An incomplete state has placeholders for its lost buckets.
            if (found := state.live(kind, row)) is not None and found != Bucket(0):
                return found
    return None


def narrow_buckets(change: Transaction, present: Sequence[History]) -> Iterator[Change]:
    """Give each trusted bucket only the grants that it still has."""
    for name, then in change.buckets().items():
        now = present_row(present, Bucket, wire.bucket_key(name))
        if now is None:
            yield Change(CONTENT, name, "the bucket was deleted since; it comes back")
        settings = {} if now is None else now.settings
        kept = dict(then.settings)
        for label in sorted(then.settings.keys() | settings.keys()):
            was = then.settings.get(label, PRIVATE)
            has = settings.get(label, PRIVATE)
            if was == has:
                continue
            if label == ACL:
                acl = narrower(_shown(was), _shown(has))
                kept |= {ACL: acl.encode()} if ACL in kept else {}
                text = f"its ACL was {_shown(was)} and is {_shown(has)}; it becomes {acl}"
            elif label in GRANTS or (now is not None and label not in settings):
                kept.pop(label, None)
                text = f"its {label[:40]} has changed since; it gets none"
            else:
                text = f"its {label[:40]} has changed since; it gets {'the earlier one' if label in kept else 'none'}"
            yield Change(VISIBILITY if label in GRANTS else SETTING, name, text)
        change.restore_bucket(name, replace(then, settings=kept))


def add_buckets(change: Transaction, state: History, now_ms: int) -> Iterator[Change]:
    """Add the buckets that only a later state has, without their settings."""
    for row, raw in state.live_rows(wire.BUCKET):
        with suppress(FormatError, ValueError):
            name = row[len(wire.BUCKET) :].decode()
            bucket = decode(Bucket, raw)
            if change.live(Bucket, row) is not None or not _BUCKET.fullmatch(name):
                continue
            change.restore_bucket(name, Bucket(min(max(0, bucket.created_ms), now_ms)))
            yield Change(CONTENT, name, "no trusted restore point has this bucket; it is kept")
            for label, value in sorted(bucket.settings.items()):
                if label == ACL and value != PRIVATE:
                    yield Change(VISIBILITY, name, f"its ACL is {_shown(value)}; it becomes private")
                elif label != ACL:
                    yield Change(VISIBILITY if label in GRANTS else SETTING, name, f"its {label[:40]} is dropped")


def narrow_object(bucket: str, key: str, then: Object, present: Sequence[History]) -> tuple[Object, list[Change]]:
    """A trusted object with only the ACL that it still has. `add_unverified` keeps a version that has replaced it."""
    name = f"{bucket}/{key}"
    now = present_row(present, Object, wire.object_key(bucket, key))
    changes = []
    if now is None:
        changes.append(Change(CONTENT, name, "deleted since the restore point; it comes back"))
    elif not is_same(now, then):
        changes.append(Change(CONTENT, name, "overwritten since the restore point; the earlier version comes back"))
    elif _without_grants(now.meta) != _without_grants(then.meta):
        changes.append(Change(SETTING, name, "its metadata has changed since; it gets the earlier metadata"))
    was = then.meta.get(ACL, "private")
    has = "private" if now is None else now.meta.get(ACL, "private")
    if was == has:
        return then, changes
    acl = narrower(was, has)
    changes.append(Change(VISIBILITY, name, f"its ACL was {was} and is {has[:40]}; it becomes {acl}"))
    return replace(then, meta=_without_grants(then.meta) | ({} if acl == "private" else {ACL: acl})), changes


def narrower(one: str, other: str) -> str:
    return ACLS[min(ACLS.index(each) if each in ACLS else 0 for each in (one, other))]


def changed_settings(kept: History, present: History) -> Iterator[Change]:
    """Of the store itself. Its access keys never pass to the heir of a revoked key."""
    for name in sorted(kept.settings().keys() | present.settings().keys()):
        if not name.startswith(wire.ACCESS_KEY_SETTING) and kept.setting(name) != present.setting(name):
            result = "is dropped" if kept.setting(name) is None else "gets its earlier value"
            yield Change(SETTING, name, f"this setting of the buckets has changed since, and {result}")
    for row, raw in present.live_rows(wire.UPLOAD):
        if kept.live(Upload, row) is None:
            bucket = row[len(wire.UPLOAD) :].partition(b"\0")[0].decode()
            yield Change(CONTENT, f"{bucket}/{decode(Upload, raw).key}", "its unfinished multipart upload must begin again")


def versions_of(state: History, age: Age, since_ms: int) -> Iterator[tuple[str, str, Object] | None]:
    """The versions of that age, each with its bucket and key. None follows each key."""

    def pick(bucket: str, key: str) -> list[Object | None]:
        if age is Age.THEN:
            return [state.at(bucket, key, since_ms)]
        if age is Age.NOW:
            return [state.current(bucket, key)]
        lost = [each for each in state.versions(bucket, key) if each.value and each.ended_ms > since_ms]
        return [state.current(bucket, key), *map(object_of, lost[-1:])]

    for bucket in sorted(state.bucket_names()):
        for key in state.all_keys(bucket, ""):
            with suppress(FormatError):  # one forged row must not hide the others
                yield from ((bucket, key, found) for found in pick(bucket, key) if found is not None)
            yield None


def pieces_of(found: Object, kept: History, later: History, is_usable: Callable[[bytes, Piece], bool]) -> dict[bytes, Piece]:
    """A usable row of `kept` wins, so a forged one changes no trusted version. Raises FormatError."""
    if len(found.extents) > EXTENTS_MAX or found.size != sum(each.size for each in found.extents):
        raise FormatError("not an object")
    if not _ETAG.fullmatch(found.etag):
        raise FormatError("not an ETag")
    pieces = {}
    for extent in found.extents:
        piece = kept.last_known(Piece, wire.PIECE + extent.piece)
        if piece is None or not is_usable(extent.piece, piece):
            piece = later.last_known(Piece, wire.PIECE + extent.piece)
        if piece is None or not 0 <= extent.offset < extent.offset + extent.size <= piece.size <= wire.PIECE_BYTES_MAX:
            raise FormatError("not an extent")
        pieces[extent.piece] = piece
    return pieces


def place_unverified(change: Transaction, version: Version, ending: str, now_ms: int, *, only_aside: bool) -> tuple[str, str]:
    """Add a version where it replaces nothing and is private. Returns its bucket and key. Raises BucketError."""
    found = version.found
    aside = (_NOT_IN_NAME.sub("-", version.bucket.lower())[:NAME_START_MAX].strip(".-") or "bucket") + ending
    stem = f"{version.key.encode()[:KEY_START_BYTES_MAX].decode(errors='ignore')}.{found.etag}"
    places = chain([(aside, version.key), (aside, stem)], ((aside, f"{stem}.{number}") for number in count(2)))
    bucket = change.live(Bucket, wire.bucket_key(version.bucket))
    if not only_aside and (_BUCKET.fullmatch(version.bucket) if bucket is None else not is_shared(bucket)):
        places = chain([(version.bucket, version.key)], places)
    name, key = next(each for each in places if change.current(*each) is None)
    if change.live(Bucket, wire.bucket_key(name)) is None:
        change.restore_bucket(name, Bucket(now_ms))
    change.changes.update(
        (wire.FORMER + wire.PIECE + at, encode(Former(now_ms, encode(piece))))
        for at, piece in version.pieces.items()
        if not piece.pack  # `restore` looks these up in the history
    )
    private = replace(found, meta=_without_grants(found.meta), modified_ms=min(max(0, found.modified_ms), now_ms))
    change.restore(name, key, private, version.pieces)
    change.drop_history()
    return name, key


def without_versions_of(rows: Rows, pieces: Set[bytes]) -> Iterator[Changes]:
    """Nothing authenticates a piece from a later state, so it must not complete a trusted version in the history."""
    for row, raw in rows_under(rows.scan, wire.FORMER + wire.OBJECT) if pieces else ():
        if (found := object_of(decode(Former, raw))) and not pieces.isdisjoint(each.piece for each in found.extents):
            yield {row: None}


def is_same(one: Object | None, other: Object) -> bool:
    return one is not None and one.extents == other.extents


def _without_grants(meta: Mapping[str, str]) -> dict[str, str]:
    return {label: value for label, value in meta.items() if label not in GRANTS}


def _shown(acl: bytes) -> str:
    return acl[:40].decode(errors="replace")
