"""Reads the history in a bucket index: what a key held at some moment, and what can be forgotten. No I/O.

changes.py writes these rows. They count as no use of a piece, so they keep nothing paid: the ledger's notice period does.
Source: docs/spec/buckets.md, "History".
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import groupby
from typing import NamedTuple, TypeVar

from dds.protocol.buckets.view import View
from dds.wire import buckets as wire
from dds.wire.buckets import Former, Object, Piece, decode

T = TypeVar("T")


class RemovedKey(NamedTuple):
    """The last version that a key has lost."""

    key: str
    size_bytes: int
    removed_ms: int
    is_deleted: bool  # otherwise it was overwritten


class History(View):
    def live(self, kind: type[T], row: bytes) -> T | None:
        return self._find(kind, row)

    def live_rows(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Not decoded, so that a caller can skip an invalid one."""
        return self._under(prefix)

    def last_known(self, kind: type[T], row: bytes) -> T | None:
        """A piece, pack or bucket as it is, or as it was when it was removed."""
        if (found := self._find(kind, row)) is not None:
            return found
        former = self.former(row)
        return None if former is None else decode(kind, former.value)

    def former(self, row: bytes) -> Former | None:
        return self._find(Former, wire.FORMER + row)

    def is_logged(self, piece_id: bytes) -> bool:
        """Whether a piece is live or may be restored, and is in no pack."""
        piece = self.last_known(Piece, wire.PIECE + piece_id)
        return piece is not None and not piece.pack

    def forgotten_ms(self) -> int:
        """The time of the latest change that the history no longer has."""
        return int.from_bytes(self._rows.get(wire.FORGOTTEN) or b"")

    def ends(self) -> Iterator[tuple[bytes, int]]:
        """Every row of the history, with its time. The index may be changed during the iteration."""
        return ((row, decode(Former, value).ended_ms) for row, value in self._under(wire.FORMER))

    def bucket_names(self) -> set[str]:
        """Including deleted buckets."""
        base = wire.FORMER + wire.BUCKET
        return {*self.buckets(), *(row[len(base) :].decode() for row, _ in self._under(base))}

    def current(self, bucket: str, key: str) -> Object | None:
        return self._find(Object, wire.object_key(bucket, key))

    def versions(self, bucket: str, key: str) -> list[Former]:
        """A key's earlier values, oldest first."""
        return [decode(Former, value) for _, value in self._under(wire.FORMER + wire.object_key(bucket, key) + b"\0")]

    def changed_keys(self, bucket: str, prefix: str) -> Iterator[str]:
        return self._keys(wire.FORMER, bucket, prefix)

    def all_keys(self, bucket: str, prefix: str) -> Iterator[str]:
        return (key for key, _ in groupby(merge(self._keys(b"", bucket, prefix), self.changed_keys(bucket, prefix))))

    def sizes(self, bucket: str) -> Iterator[int]:
        """Of the present objects."""
        return (decode(Object, value).size for _, value in self._under(wire.object_key(bucket, "")))

    def at(self, bucket: str, key: str, at_ms: int) -> Object | None:
        """What the key held after all changes up to and including `at_ms`."""
        former = next((each for each in self.versions(bucket, key) if each.ended_ms > at_ms), None)
        found = self.current(bucket, key) if former is None else object_of(former)
        return found if found is not None and found.modified_ms <= at_ms else None

    def removed(self, bucket: str, key: str, since_ms: int) -> RemovedKey | None:
        """None if the key has lost no data since then, or has it again."""
        current = self.current(bucket, key)
        for former in reversed(self.versions(bucket, key)):
            if current is None and not former.value:  # it was restored by a machine whose clock is ahead
                continue
            if former.ended_ms <= since_ms or (found := object_of(former)) is None:
                break
            if current is None or current.etag != found.etag:
                return RemovedKey(key, found.size, former.ended_ms, is_deleted=current is None)
        return None

    def _keys(self, table: bytes, bucket: str, prefix: str) -> Iterator[str]:
        start = len(table + wire.object_key(bucket, ""))
        names = (row[start:].partition(b"\0")[0] for row, _ in self._under(table + wire.object_key(bucket, prefix)))
        return (name.decode() for name, _ in groupby(names))


def object_of(former: Former) -> Object | None:
    return decode(Object, former.value) if former.value else None
