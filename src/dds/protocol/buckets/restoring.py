"""Decides which versions a restore brings back, and what they need. No I/O. Source: docs/spec/buckets.md, "Restoring"."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeVar

from msgspec.structs import replace

from dds.primitives.time_span import Span
from dds.protocol.buckets.history import History, object_of
from dds.wire import buckets as wire
from dds.wire.buckets import Bucket, Object, Pack, Piece

T = TypeVar("T")
GRANTS: Final = ("acl", "policy")  # the metadata and settings that let others in
PRIVATE: Final = b"private"  # a bucket's ACL that grants nothing


@dataclass(frozen=True, slots=True)
class Selection:
    bucket: str = ""  # empty: all
    prefix: str = ""
    at_ms: int | None = None  # None: the deleted keys, in their last version
    public: bool = False  # ACLs and policies come back too
    first_ms: int | None = None  # where the minute or second that ends at `at_ms` begins; deletions from then on are undone

    def during(self, at: Span | int | None) -> Selection:
        """A plain UTC second means its start. S3 never dates a version so, and scripts take it just before they write."""
        if not isinstance(at, Span):
            return Selection(self.bucket, self.prefix, at, self.public)
        return Selection(self.bucket, self.prefix, at.first_ms if at.is_plain_utc else at.last_ms, self.public, at.first_ms)


class Version(NamedTuple):
    bucket: str
    key: str
    found: Object
    pieces: dict[bytes, Piece]
    replaces: bool  # the key has another version now
    loses_grant: bool


@dataclass(slots=True)
class Plan:
    versions: list[Version] = field(default_factory=list)
    buckets: dict[str, Bucket] = field(default_factory=dict)  # to create again
    packs: dict[bytes, Pack] = field(default_factory=dict)  # that hold the versions
    lost: list[str] = field(default_factory=list)  # BUCKET/KEY of the versions whose data is gone
    made_private: list[str] = field(default_factory=list)  # among `buckets`
    younger: dict[str, int] = field(default_factory=dict)  # buckets that were created after the moment, and when
    overwritten_then: int = 0  # keys that were overwritten between `first_ms` and `at_ms`

    def give_up(self, packs: set[bytes]) -> None:
        """Leave out the versions that need one of these packs."""
        versions = self.versions
        self.versions = []
        for each in versions:
            if packs.isdisjoint(piece.pack for piece in each.pieces.values()):
                self.versions.append(each)
            else:
                self.lost.append(f"{each.bucket}/{each.key}")
        needed = {piece.pack for each in self.versions for piece in each.pieces.values()}
        self.packs = {content: pack for content, pack in self.packs.items() if content in needed}


@dataclass(frozen=True, slots=True)
class Planner:
    present: History
    points: Sequence[History]  # the indexes of restore points, newest first; they supply what `present` has lost
    selection: Selection
    since_ms: int  # when the notice period began
    has_body: Callable[[bytes], bool]  # whether the log has a piece

    def bucket_names(self) -> list[str]:
        names = {name for each in (self.present, *self.points) for name in each.bucket_names()}
        return sorted(names & {self.selection.bucket} if self.selection.bucket else names)

    def plan(self) -> Plan:
        plan = Plan()
        existing = self.present.buckets()
        at_ms = self.selection.at_ms
        for name in self.bucket_names():
            count = len(plan.versions)
            for key, found in self._deleted(name) if at_ms is None else self._held_at(name, at_ms):
                self._add_version(plan, name, key, found)
            if name not in existing:
                self._add_bucket(plan, name, is_needed=len(plan.versions) > count)
            if at_ms is not None and len(plan.versions) == count and (created_ms := self._created_ms(name)) > at_ms:
                plan.younger[name] = created_ms
            plan.overwritten_then += self._overwritten_then(name)
        return plan

    def _created_ms(self, bucket: str) -> int:
        """The first creation that is known: a bucket may have been deleted and created again."""
        row = wire.bucket_key(bucket)
        deleted = self.present.former(row)
        earlier = [wire.decode(Bucket, deleted.value)] if deleted and deleted.value else []
        return min((each.created_ms for each in (*earlier, *self._known(Bucket, row))), default=0)

    def _deleted(self, bucket: str) -> Iterator[tuple[str, Object]]:
        for key in self.present.changed_keys(bucket, self.selection.prefix):
            # A restore's record of an absence may sort after the next deletion, if the two clocks differ.
            last = next((each for each in reversed(self.present.versions(bucket, key)) if each.value), None)
            if (
                last
                and last.ended_ms > self.since_ms
                and self.present.current(bucket, key) is None
                and (found := object_of(last))
            ):
                yield key, found

    def _ended_then(self, index: History, bucket: str, key: str) -> Object | None:
        """The key's last version that was deleted or overwritten within the selected minute or second."""
        first_ms = self.selection.first_ms
        if first_ms is None:
            return None
        last_ms = self.selection.at_ms or 0
        ended = [each for each in index.versions(bucket, key) if each.value and first_ms <= each.ended_ms <= last_ms]
        return object_of(ended[-1]) if ended else None

    def _overwritten_then(self, bucket: str) -> int:
        at_ms = self.selection.at_ms
        if at_ms is None or self.selection.first_ms in (None, at_ms):
            return 0
        keys = self.present.changed_keys(bucket, self.selection.prefix)
        return sum(bool(self._ended_then(self.present, bucket, key) and self.present.at(bucket, key, at_ms)) for key in keys)

    def _held_at(self, bucket: str, at_ms: int) -> Iterator[tuple[str, Object]]:
        def knows(index: History, key: str) -> bool:
            """Whether it has the key's version of that moment, or its earlier removal."""
            if index.at(bucket, key, at_ms) is not None:
                return True
            return any(each.value and each.ended_ms <= at_ms for each in index.versions(bucket, key))

        newer: list[History] = []
        for index in self.present, *self.points:
            keys = index.all_keys if newer else index.changed_keys
            for key in keys(bucket, self.selection.prefix):
                if any(knows(each, key) for each in newer):
                    continue
                if found := index.at(bucket, key, at_ms) or self._ended_then(index, bucket, key):
                    yield key, found
            newer.append(index)

    def _add_version(self, plan: Plan, bucket: str, key: str, old: Object) -> None:
        current = self.present.current(bucket, key)
        granted = old.meta if self.selection.public else current.meta if current else {}
        meta = {name: value for name, value in old.meta.items() if name not in GRANTS or granted.get(name) == value}
        found = replace(old, meta=meta)
        if found == current:
            return
        pieces: dict[bytes, Piece] = {}
        packs: dict[bytes, Pack] = {}
        for extent in found.extents:
            piece = self._piece(extent.piece)
            if piece is not None and (pack := next(self._known(Pack, wire.PACK + piece.pack), None)):
                packs[piece.pack] = pack
            elif piece is None or piece.pack:
                plan.lost.append(f"{bucket}/{key}")
                return
            pieces[extent.piece] = piece
        plan.packs |= packs
        plan.versions.append(Version(bucket, key, found, pieces, current is not None, found != old))

    def _add_bucket(self, plan: Plan, name: str, *, is_needed: bool) -> None:
        old = next(self._known(Bucket, wire.bucket_key(name)))
        deleted = self.present.former(wire.bucket_key(name))
        if (at_ms := self.selection.at_ms) is None:
            is_selected = deleted is not None and deleted.ended_ms > self.since_ms
        else:
            first_ms = self.selection.first_ms or at_ms + 1
            is_selected = old.created_ms <= at_ms and (deleted is None or deleted.ended_ms >= first_ms)
        if is_needed or (is_selected and not self.selection.prefix):
            if is_shared(old) and not self.selection.public:
                plan.made_private.append(name)
                old = replace(old, settings={key: value for key, value in old.settings.items() if key not in GRANTS})
            plan.buckets[name] = old

    def _piece(self, piece_id: bytes) -> Piece | None:
        # A checkpoint packs only the pieces that the present index knows, and an older release only the live ones.
        is_in_log = self.present.is_logged(piece_id) and self.has_body(piece_id)
        return next((each for each in self._known(Piece, wire.PIECE + piece_id) if each.pack or is_in_log), None)

    def _known(self, kind: type[T], row: bytes) -> Iterator[T]:
        return (found for each in (self.present, *self.points) if (found := each.last_known(kind, row)) is not None)


def is_shared(bucket: Bucket) -> bool:
    return any(bucket.settings.get(name, PRIVATE) != PRIVATE for name in GRANTS)
