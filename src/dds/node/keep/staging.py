"""Staging quotas: a node's defence against uploads that never commit.

Decides whether a peer may stage more data. The fragment store keeps the data per peer, sets its time to live, and is the
authority on what is staged. It is queried when an upload is first seen (also after a restart) and after each commit or discard.
Its figure replaces the local count, unless a write was in flight, in which case the higher one is kept. So no order of requests
makes the count too low.

Anyone can create keys, so the per-peer limit only prevents accidental interference; the total limit protects the disk. When
that is reached, large or long-idle uploads are evicted for small ones (`in_the_way`). On a paid node, peers without a ticket
get only part of the space, and uploads with a ticket are never evicted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from cachetools import FIFOCache

from dds.primitives.errors import LimitError
from dds.primitives.ids import NodeID, UploadID
from dds.primitives.units import GIB, MIB

STAGED_BYTES_PER_PEER_MAX = 1 * GIB
STAGED_SHARE_OF_CAPACITY = 4  # all peers together may stage capacity / 4
FRAGMENTS_PER_UPLOAD_MAX = 4096
UPLOADS_PER_PEER_MAX = 1024
UPLOADS_MAX = 16_384
STRANGER_BYTES_MAX = 256 * MIB  # per key without a ticket on a paid node: four shares of the largest segments
STRANGERS_SHARE = 2  # on a paid node, peers without a ticket get 1/N of the bytes and uploads
MUCH = 2  # a peer with N times a newcomer's bytes is evicted for it
QUIET_S = 600.0  # even a slow upload writes more often: a node gets about every 16th MiB
PAYERS_MAX = 4096  # remembered


@dataclass(frozen=True, slots=True)
class Staged:
    """The data staged, or being staged, under an upload."""

    size: int = 0  # bytes
    count: int = 0  # fragments

    def __add__(self, other: Staged) -> Staged:
        return Staged(self.size + other.size, self.count + other.count)

    def __sub__(self, other: Staged) -> Staged:
        return Staged(max(0, self.size - other.size), max(0, self.count - other.count))


@dataclass(frozen=True, slots=True)
class Left:
    """An upload that an earlier run of the node left in the store."""

    peer: NodeID
    upload: UploadID
    staged: Staged
    age_s: float  # since its last fragment


@dataclass(slots=True)
class _Upload:
    staged: Staged  # includes writes in flight
    touched_s: float
    on_its_way: int = 0  # requests in flight
    takes: int = 0


Mark = tuple[int, int]  # an upload's (requests in flight, calls of `take` so far)


class StagingQuota:
    """Counts staged data per peer and in total. Time is passed in, in seconds, and never decreases."""

    def __init__(self, *, total_bytes_max: int, ttl_s: float, peer_bytes_max: int = STAGED_BYTES_PER_PEER_MAX) -> None:
        self._total_max = total_bytes_max
        self._peer_max = min(peer_bytes_max, total_bytes_max)
        self._ttl_s = ttl_s
        self._uploads: dict[tuple[NodeID, UploadID], _Upload] = {}
        self._bytes_of: Counter[NodeID] = Counter()
        self._uploads_of: Counter[NodeID] = Counter()
        self.total_bytes = 0
        self._is_paid = False
        self._payers = FIFOCache[NodeID, None](PAYERS_MAX)  # most recent last

    def keep_room_for_payers(self) -> None:
        """From now on, limit peers without a ticket to part of the space."""
        self._is_paid = True

    def paid(self, peer: NodeID) -> None:
        """Note that the peer has shown a valid ticket."""
        self._payers[peer] = None

    def is_payer(self, peer: NodeID) -> bool:
        return peer in self._payers

    def found(self, uploads: Iterable[Left], now_s: float) -> None:
        """Count the uploads that were in the store when the node started."""
        for each in uploads:
            if (each.peer, each.upload) not in self._uploads:
                self._uploads_of[each.peer] += 1
                known = self._uploads[each.peer, each.upload] = _Upload(Staged(), now_s - each.age_s)
                self._set(each.peer, known, each.staged)

    def is_crowded(self, peer: NodeID, size: int) -> bool:
        """Whether admitting these bytes depends on evicting others, or on whether the peer pays."""
        is_full = len(self._uploads) >= self._share(peer, UPLOADS_MAX)
        return is_full or self._missing(peer, size) > 0 or self._bytes_of[peer] + size > self._key_max(peer)

    def in_the_way(
        self, peer: NodeID, upload: UploadID, wanted: Staged, now_s: float, *, before: Staged = Staged()
    ) -> list[tuple[NodeID, UploadID]]:
        """Return the uploads to evict so that `take` fits the total limit; none if that is unnecessary or unfair."""
        is_new = (peer, upload) not in self._uploads
        wanted = wanted + before if is_new else wanted
        mine = self._bytes_of[peer] + wanted.size
        missing = self._missing(peer, wanted.size)
        too_many = is_new and len(self._uploads) >= self._share(peer, UPLOADS_MAX)
        if (missing <= 0 and not too_many) or mine > self._key_max(peer):
            return []
        left = Counter(self._bytes_of)
        candidates = [
            (-left[owner], known.touched_s, known.staged.size, owner, each)
            for (owner, each), known in self._uploads.items()
            if (left[owner] >= MUCH * mine or now_s - known.touched_s > QUIET_S) and not known.on_its_way
        ]
        victims = []
        for _, touched_s, size, owner, each in sorted(candidates):
            if missing <= 0 and not too_many:
                break
            is_fair = left[owner] >= MUCH * mine or now_s - touched_s > QUIET_S
            if is_fair and owner != peer and owner not in self._payers:
                victims.append((owner, each))
                left[owner] -= size
                missing, too_many = missing - size, False
        return victims if missing <= 0 and not too_many else []

    def _is_stranger(self, peer: NodeID) -> bool:
        return self._is_paid and peer not in self._payers

    def _share(self, peer: NodeID, whole: int) -> int:
        """Return how much of a shared limit this peer may use."""
        return whole // STRANGERS_SHARE if self._is_stranger(peer) else whole

    def _key_max(self, peer: NodeID) -> int:
        return min(self._peer_max, STRANGER_BYTES_MAX) if self._is_stranger(peer) else self._peer_max

    def _missing(self, peer: NodeID, size: int) -> int:
        """Return the bytes that must be evicted to admit these; 0 or less if none."""
        missing = self.total_bytes + size - self._total_max
        if self._is_stranger(peer):
            of_payers = sum(self._bytes_of[payer] for payer in self._payers if payer in self._bytes_of)
            missing = max(missing, self.total_bytes - of_payers + size - self._share(peer, self._total_max))
        return missing

    def knows(self, peer: NodeID, upload: UploadID) -> bool:
        return (peer, upload) in self._uploads

    def take(self, peer: NodeID, upload: UploadID, wanted: Staged, now_s: float, *, before: Staged = Staged()) -> None:
        """Count `wanted` before it is staged. `before` is what the store already has of a new upload. Pair with `landed`.

        Raises:
            LimitError: the peer, or all peers, staged too much.
        """
        known = self._uploads.get((peer, upload))
        added = wanted if known else wanted + before
        if self._missing(peer, added.size) > 0:
            raise LimitError("this node's staging space for uploads is full", hint="try again later")
        if self._bytes_of[peer] + added.size > self._key_max(peer):
            raise LimitError(f"a peer may stage {self._key_max(peer)} bytes here before it commits")
        if added.count + (known.staged.count if known else 0) > FRAGMENTS_PER_UPLOAD_MAX:
            raise LimitError(f"an upload may stage {FRAGMENTS_PER_UPLOAD_MAX} fragments here before it commits")
        known = known or self._open(peer, upload)
        known.touched_s = now_s
        known.on_its_way += 1
        known.takes += 1
        self._set(peer, known, known.staged + added)

    def landed(self, peer: NodeID, upload: UploadID, wanted: Staged, *, kept: bool) -> None:
        """End a write that `take` counted, whether or not it succeeded."""
        known = self._uploads[peer, upload]
        known.on_its_way -= 1
        if not kept:
            self._set(peer, known, known.staged - wanted)
        self._close_if_empty(peer, upload, known)

    def mark(self, peer: NodeID, upload: UploadID) -> Mark:
        """Call this before asking the store what is left, and pass the result to `correct`."""
        known = self._uploads.get((peer, upload))
        return (known.on_its_way, known.takes) if known else (0, 0)

    def correct(self, peer: NodeID, upload: UploadID, left: Staged, mark: Mark) -> None:
        """Replace the upload's count with the store's `left`, unless a write was in flight since the mark."""
        known = self._uploads.get((peer, upload))
        if known is not None and mark == (0, known.takes) and not known.on_its_way:
            self._set(peer, known, left)
            self._close_if_empty(peer, upload, known)

    def expire(self, now_s: float) -> None:
        """Forget uploads that the store's own sweep has removed by now."""
        for (peer, upload), known in list(self._uploads.items()):
            if now_s - known.touched_s > self._ttl_s and not known.on_its_way:
                self._set(peer, known, Staged())
                self._close_if_empty(peer, upload, known)

    def _open(self, peer: NodeID, upload: UploadID) -> _Upload:
        if len(self._uploads) >= self._share(peer, UPLOADS_MAX) or self._uploads_of[peer] >= UPLOADS_PER_PEER_MAX:
            raise LimitError("too many uploads in progress", hint="commit or discard some")
        self._uploads_of[peer] += 1
        return self._uploads.setdefault((peer, upload), _Upload(Staged(), 0))

    def _close_if_empty(self, peer: NodeID, upload: UploadID, known: _Upload) -> None:
        if known.on_its_way or known.staged != Staged():
            return
        del self._uploads[peer, upload]
        self._uploads_of[peer] -= 1
        if not self._uploads_of[peer]:
            del self._uploads_of[peer], self._bytes_of[peer]

    def _set(self, peer: NodeID, known: _Upload, staged: Staged) -> None:
        self._bytes_of[peer] += staged.size - known.staged.size
        self.total_bytes += staged.size - known.staged.size
        known.staged = staged
