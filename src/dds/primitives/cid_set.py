"""A set of CIDs for the two million blocks of a terabyte: about 42 bytes each, a third of what a `set` takes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dds.primitives.cid import CID
from dds.primitives.units import CID_BYTES

PLAIN_MAX: Final = 150_000  # so many stay in a `set`, which is faster


class CIDSet:
    __slots__ = ("_buckets", "_plain")

    def __init__(self) -> None:
        self._plain = set[CID]()
        self._buckets = dict[bytes, bytes]()  # joined CIDs, by their last two bytes

    def __contains__(self, cid: CID) -> bool:
        if cid in self._plain:
            return True
        if not self._buckets or len(cid) != CID_BYTES:
            return False
        bucket = self._buckets.get(cid[-2:], b"")
        at = bucket.find(cid)
        while at > 0 and at % CID_BYTES:
            at = bucket.find(cid, at + 1)
        return at >= 0

    def lacking(self, cids: Iterable[CID]) -> set[CID]:
        """Return those that are not in the set."""
        rest = set(cids) - self._plain
        return {cid for cid in rest if cid not in self} if self._buckets else rest

    def update(self, cids: Iterable[CID]) -> None:
        new = self.lacking(cids)
        if len(self._plain) + len(new) <= PLAIN_MAX:
            self._plain |= new
        else:
            for cid in new:
                self.add(cid)

    def add(self, cid: CID) -> None:
        """Add one that is not in the set."""
        if len(self._plain) < PLAIN_MAX or len(cid) != CID_BYTES:
            self._plain.add(cid)
        else:
            self._buckets[cid[-2:]] = self._buckets.get(cid[-2:], b"") + cid
