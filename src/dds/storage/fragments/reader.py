"""The reading half of a fragment store: lookups, ranges, leaves with their paths, encoding records, manifests.

Every byte is checked before it is returned. Readers never wait for writers: they see the index as of the last durable write,
and look a fragment up again when compaction or a replacement has moved it in between. Nothing here writes.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple, TypeVar

from dds.primitives.cid import CID
from dds.primitives.errors import CorruptError, InputError, NotFoundError
from dds.primitives.hashing import sha256
from dds.primitives.ids import FragmentRoot, PublisherID, SegmentID, SegmentRoot
from dds.primitives.units import KIB, LEAF_BYTES
from dds.storage.disk.checksum import crc32
from dds.storage.disk.direct import read_uncached
from dds.storage.disk.fileops import FileOps, disk_errors
from dds.storage.fragments import image as images
from dds.storage.fragments.disks import DiskMissingError
from dds.storage.fragments.fragment_files import FragmentFiles
from dds.storage.fragments.image import ReadAt
from dds.storage.fragments.index import OWN_FILE, Blob, FragmentPlace, Index, State, split_roots
from dds.storage.fragments.journal import UNLISTED
from dds.storage.fragments.manifest_index import Rank, rank_of
from dds.storage.fragments.manifest_order import covered_bytes
from dds.storage.fragments.packs import PackLog
from dds.wire.rooms import Room, room_from

T = TypeVar("T")
MANIFESTS_READ_MAX = 1024  # per object; a reply samples from these
USES_READ_MAX = 4  # shares that have one fragment in common
UNCACHED_BYTES_MIN = 256 * KIB  # a smaller read goes through the page cache
VIEW_BYTES_MIN = 896 * KIB  # a view holds a whole borrowed buffer, and a server counts only the bytes that it sends
READ_FILES_MAX = 4096  # recently read files that are tracked
_ATTEMPTS = 3  # when compaction or a replacement moves a fragment during a read


class HoldKey(NamedTuple):
    """Identifies one share: a fragment index of one encoding of a segment."""

    segment: SegmentID
    root: SegmentRoot
    place: int  # the fragment index


class FragmentUse(NamedTuple):
    hold: HoldKey
    position: int  # among the share's fragments, which are in the order of their stripes


class FragmentReader:
    """Safe to call from any thread."""

    def __init__(self, ops: FileOps, index: Index, log: PackLog, files: FragmentFiles) -> None:
        self.ops, self.log, self.files = ops, log, files
        self._reader, self._read_lock = index, threading.Lock()
        self._read_files: OrderedDict[int, bool] = OrderedDict()  # the latest last

    def read(self, root: FragmentRoot, offset: int = 0, length: int | None = None, *, fresh: bool = False) -> bytes:
        """Read bytes [offset, offset + length) of a fragment, to its end by default, checked block by block.

        `fresh` makes the bytes come from the disk, not from memory.

        Raises:
            NotFoundError: not held.
            InputError: the range is not within the fragment.
            CorruptError: the stored bytes are damaged; the message names the fragment.
        """
        return bytes(self.read_view(root, offset, length, fresh=fresh))

    def read_view(
        self, root: FragmentRoot, offset: int = 0, length: int | None = None, *, fresh: bool = False
    ) -> bytes | memoryview:
        """Like `read`, without copying a large range. Drop the result soon, so that its buffer can be reused."""

        def take(place: FragmentPlace) -> bytes | memoryview:
            span = place.size - offset if length is None else length
            if offset < 0 or span < 0 or offset + span > place.size:
                raise InputError(f"range {offset}+{span} is not within a fragment of {place.size} bytes")
            return self._read_at(root, place, offset, span, fresh=fresh)

        return self._at_its_place(root, take)

    def read_chosen(self, root: FragmentRoot, choose: Callable[[int], tuple[int, int] | None]) -> tuple[int, bytes]:
        """Return a fragment's size and the range [start, stop) that `choose(size)` picks, in one lookup. Raises like `read`."""

        def take(place: FragmentPlace) -> tuple[int, bytes]:
            start, stop = choose(place.size) or (0, 0)
            assert 0 <= start <= stop <= place.size
            return place.size, bytes(self._read_at(root, place, start, stop - start, fresh=False)) if start < stop else b""

        return self._at_its_place(root, take)

    def read_leaves(
        self, root: FragmentRoot, first: int, count: int, *, fresh: bool = True
    ) -> tuple[int, list[bytes], list[list[bytes]]]:
        """(fragment's bytes, leaves as stored, their Merkle paths), read from the disk itself unless `fresh` is off.

        Raises:
            NotFoundError, CorruptError.
            InputError: the fragment has no such leaves.
        """

        def take(place: FragmentPlace) -> tuple[int, list[bytes], list[list[bytes]]]:
            _check_leaves(place, first, count)
            with self._reading(place, fresh=fresh) as read:
                return place.size, *images.read_leaves(read, root, place.size, first, count)

        return self._at_its_place(root, take)

    def read_sealed(self, root: FragmentRoot, holder: bytes, first: int, count: int) -> bytes:
        """Read leaves sealed for `holder` from the disk; slow unless they are stored sealed. Raises like `read_leaves`."""

        def take(place: FragmentPlace) -> bytes:
            _check_leaves(place, first, count)
            with self._reading(place, fresh=True) as read:
                return images.read_sealed(read, root, place.size, holder, first, count)

        return self._at_its_place(root, take)

    def unsealed(self, segment_id: bytes, segment_root: bytes) -> list[FragmentRoot]:
        """List an encoding's unsealed fragments, recognized by their length: a sealed image is longer."""
        with disk_errors("looking up segments"), self._read_lock:
            held = [at for root, at, released in self._reader.holds_of(segment_id) if root == segment_root and released is None]
            places = {root: place for at in held for root, place in self._places(segment_id, segment_root, at).items()}
        return [FragmentRoot(root) for root, place in places.items() if place.length == images.layout_of(place.size).length]

    def _places(self, segment_id: bytes, segment_root: bytes, index: int) -> dict[bytes, FragmentPlace]:
        """A share's fragments. `refs` is ordered by root, so a join by hold would read all of it. Needs `_read_lock`."""
        hold = self._reader.hold_of(segment_id, segment_root, index)
        return {root: place for root in split_roots(hold[1] if hold else b"") if (place := self._reader.place_of(root))}

    def check(self, root: FragmentRoot, *, deep: bool = False) -> None:
        """Read a whole fragment from the disk and check it; `deep` also recomputes its root. A missing one is not an error.

        Raises:
            CorruptError
        """

        def take(place: FragmentPlace) -> None:
            with self._reading(place, fresh=True) as read:
                images.verify(read, root, place.size, deep=deep)

        try:
            self._at_its_place(root, take)
        except NotFoundError:
            return

    def has_intact(self, root: FragmentRoot, size: int) -> bool:
        """Whether at least `size` bytes of the fragment are here and pass `check`."""
        with suppress(CorruptError, DiskMissingError):
            self.check(root)
            return (found := self.find(root)) is not None and found[0] >= size
        return False

    def find(self, root: FragmentRoot) -> tuple[int, State] | None:
        """Return a fragment's (size, state), or None."""
        with disk_errors("looking up a fragment"), self._read_lock:
            place = self._reader.place_of(root)
        return None if place is None else (place.size, place.state)

    def users(self, root: FragmentRoot) -> list[tuple[SegmentID, SegmentRoot, int]]:
        """List (segment, segment root, index) of every share that uses a fragment."""
        with disk_errors("looking up a fragment"), self._read_lock:
            return [(SegmentID(s), SegmentRoot(r), index) for s, r, index in self._reader.users_of(root)]

    def segment(self, segment_id: SegmentID) -> list[tuple[bytes, list[int]]]:
        """(signed encoding record, indices held) for each encoding of a segment held here.

        Raises:
            CorruptError: an encoding record fails its checksum.
        """

        def look() -> list[tuple[Blob, list[int]]]:
            held: dict[bytes, list[int]] = {}
            for root, index, released in self._reader.holds_of(segment_id):
                if released is None:
                    held.setdefault(root, []).append(index)
            blobs = [(self._reader.encoding_of(segment_id, root), indices) for root, indices in held.items()]
            return [(blob, indices) for blob, indices in blobs if blob is not None]

        def take() -> list[tuple[bytes, list[int]]]:
            with self._read_lock:
                found = look()
            return [(self._blob(blob, f"encoding record of segment {segment_id.hex()}"), at) for blob, at in found]

        with disk_errors("reading an encoding record"):
            return _retry_if_moved(take)

    def holds(self, segment_ids: Sequence[SegmentID]) -> list[HoldKey]:
        """Every share of these segments that is held and not in the trash."""
        with disk_errors("looking up segments"), self._read_lock:
            return [
                HoldKey(segment, SegmentRoot(root), index)
                for segment in segment_ids
                for root, index, released in self._reader.holds_of(segment)
                if released is None
            ]

    def shares_of(self, segment_id: SegmentID) -> tuple[list[HoldKey], list[HoldKey]]:
        """(held, in the trash)"""
        found: tuple[list[HoldKey], list[HoldKey]] = [], []
        with disk_errors("looking up a segment"), self._read_lock:
            for root, index, released in self._reader.holds_of(segment_id):
                found[released is not None].append(HoldKey(segment_id, SegmentRoot(root), index))
        return found

    def room(self, hold: HoldKey) -> Room | None:
        """Return None if the share has fragments or is not here."""
        with disk_errors("looking up a room"), self._read_lock:
            found = self._reader.room_of(*hold)
        return None if found is None else room_from(found.terms)

    def shares_after(self, segment_id: bytes, limit: int) -> tuple[list[HoldKey], list[HoldKey]]:
        """Return (held, in the trash) for up to `limit` segments after `segment_id`, in order. Start with b""."""
        query = (
            "SELECT segment, segment_root, idx, released_ms IS NOT NULL FROM holds WHERE segment IN "
            "(SELECT DISTINCT segment FROM holds WHERE segment > ? ORDER BY segment LIMIT ?) ORDER BY 1, 2, 3"
        )
        found: tuple[list[HoldKey], list[HoldKey]] = [], []
        with disk_errors("listing shares"), self._read_lock:
            for segment, root, index, is_trash in self._reader.db.execute(query, (segment_id, limit)):
                found[is_trash].append(HoldKey(SegmentID(segment), SegmentRoot(root), index))
        return found

    def trash_before(self, released_ms: int, limit: int) -> list[HoldKey]:
        """Shares that went into the trash at or before `released_ms` of the store's time, the oldest first."""
        query = "SELECT segment, segment_root, idx FROM holds WHERE released_ms <= ? ORDER BY released_ms LIMIT ?"
        with disk_errors("listing the trash"), self._read_lock:
            rows = self._reader.db.execute(query, (released_ms, limit)).fetchall()
        return [HoldKey(SegmentID(segment), SegmentRoot(root), index) for segment, root, index in rows]

    def share_of(self, root: FragmentRoot) -> tuple[SegmentID, int] | None:
        """Return the segment and the size of the first share that uses a fragment."""
        query = "SELECT segment, segment_root, idx FROM refs JOIN holds USING(hid) WHERE root = ? ORDER BY segment, hid LIMIT 1"
        with disk_errors("looking up a fragment"), self._read_lock:
            row = self._reader.db.execute(query, (root,)).fetchone()
        return None if row is None else (SegmentID(row[0]), self.share_bytes([HoldKey(*row)]))

    def uses_of(self, root: FragmentRoot) -> list[FragmentUse]:
        """The shares that a fragment is part of; released ones are left out."""
        query = (
            "SELECT segment, segment_root, idx, roots FROM refs JOIN holds USING(hid) "
            "WHERE refs.root = ? AND released_ms IS NULL ORDER BY hid LIMIT ?"
        )
        with disk_errors("looking up a fragment"), self._read_lock:
            rows = self._reader.db.execute(query, (root, USES_READ_MAX)).fetchall()
        return [FragmentUse(HoldKey(*hold), split_roots(roots).index(root)) for *hold, roots in rows]

    def share_bytes(self, holds: Sequence[HoldKey]) -> int:
        """Return the total stored size of these shares. A fragment that two of them use counts twice."""
        with disk_errors("looking up segments"), self._read_lock:
            return sum(place.size for hold in holds for place in self._places(*hold).values())

    def space_of(self, hold: HoldKey) -> tuple[int, int, int]:
        """The bytes that a share takes in files, in packs and as a room. A fragment of several shares is split among them."""
        query = "SELECT max(1, count(*)) FROM refs WHERE root = ?"
        with disk_errors("looking up segments"), self._read_lock:
            rows = [
                (place.home, place.place, place.length // self._reader.db.execute(query, (root,)).fetchone()[0])
                for root, place in self._places(*hold).items()
            ]
            room = self._reader.room_of(*hold)
        in_files = sum(size for home, place, size in rows if home == OWN_FILE and not self.files.is_away(place))
        return in_files, sum(size for home, _, size in rows if home != OWN_FILE), 0 if room is None else room.size

    def holding(self, segment_ids: Sequence[SegmentID]) -> list[list[int]]:
        """Return the held indices of each segment, in any encoding; empty if there are none."""
        with disk_errors("looking up segments"), self._read_lock:
            return [
                sorted({index for _, index, released in self._reader.holds_of(segment) if released is None})
                for segment in segment_ids
            ]

    def segments_after(self, segment_id: bytes, limit: int) -> list[tuple[SegmentID, list[int]]]:
        """List up to `limit` held segments after `segment_id`, in order, with their indices. Start with b""."""
        query = "SELECT DISTINCT segment FROM holds WHERE segment > ? AND released_ms IS NULL ORDER BY segment LIMIT ?"
        with disk_errors("listing segments"), self._read_lock:
            segments = [SegmentID(row[0]) for row in self._reader.db.execute(query, (segment_id, limit)).fetchall()]
        return list(zip(segments, self.holding(segments), strict=True))

    def segments_within(self, after: bytes, last: bytes, limit: int) -> list[SegmentID]:
        """Up to `limit` segments held with after < id <= last, in order."""
        query = (
            "SELECT DISTINCT segment FROM holds WHERE segment > ? AND segment <= ? AND released_ms IS NULL ORDER BY 1 LIMIT ?"
        )
        return [SegmentID(segment) for (segment,) in self.query(query, (after, last, limit))]

    def contents_after(self, cid: bytes, limit: int) -> list[CID]:
        """List up to `limit` ContentIDs after `cid` that have a manifest here, in order. Start with b""."""
        query = "SELECT DISTINCT cid FROM manifests WHERE cid > ? ORDER BY cid LIMIT ?"
        with disk_errors("listing manifests"), self._read_lock:
            return [CID(row[0]) for row in self._reader.db.execute(query, (cid, limit)).fetchall()]

    def shares_between(self, low: bytes, high: bytes, limit: int) -> list[tuple[SegmentID, int]]:
        """List up to `limit` (segment, index) with low <= segment <= high, in order. The trash is included, so that the query
        reads only one index range.
        """
        query = "SELECT segment, idx FROM holds WHERE segment BETWEEN ? AND ? ORDER BY segment LIMIT ?"
        with disk_errors("listing shares"), self._read_lock:
            return self._reader.db.execute(query, (low, high, limit)).fetchall()

    def contents_between(self, low: bytes, high: bytes, limit: int) -> list[CID]:
        """List up to `limit` ContentIDs in [low, high] that have a manifest here, also in a pack, in order."""
        query = (
            "SELECT cid FROM manifests WHERE cid BETWEEN ?1 AND ?2 "
            "UNION SELECT content FROM pack_members WHERE content BETWEEN ?1 AND ?2 ORDER BY 1 LIMIT ?3"
        )
        with disk_errors("listing manifests"), self._read_lock:
            return [cid for (cid,) in self._reader.db.execute(query, (low, high, limit))]

    def query(self, statement: str, values: Sequence[object] = ()) -> list[Any]:
        """Query the index, for the modules of this package that keep tables in it."""
        with disk_errors("reading the index"), self._read_lock:
            return self._reader.db.execute(statement, values).fetchall()

    def manifest_of(self, cid: CID, publisher: bytes) -> bytes | None:
        """Return the publisher's signed manifest of an object, or None if it is missing or damaged."""

        def look() -> list[Blob]:
            held = self._reader.manifest_of(cid, publisher)
            return [] if held is None else [held[1]]

        with disk_errors("reading a manifest"), suppress(CorruptError):
            return next(iter(self._read_blobs(look, f"a manifest of {cid.hex()}")), None)
        return None

    def manifest_rank(self, cid: CID, publisher: PublisherID) -> Rank:
        """Return how the publisher's manifest of an object arrived."""
        with disk_errors("looking up a manifest"), self._read_lock:
            return rank_of(self._reader.db, cid, publisher)

    def known(self, segment_ids: Sequence[SegmentID]) -> list[SegmentID]:
        """Return those of the segments that have a share here, even in the trash."""
        with disk_errors("looking up segments"), self._read_lock:
            return [segment for segment in segment_ids if self._reader.holds_of(segment)]

    def _at_its_place(self, root: FragmentRoot, take: Callable[[FragmentPlace], T]) -> T:
        def attempt() -> T:
            with self._read_lock:
                place = self._reader.place_of(root)
            if place is None:
                raise NotFoundError(f"fragment {root.hex()[:16]} is not held here", root=root)
            try:
                return take(place)
            except OSError:
                if place.home == OWN_FILE and self.files.is_away(place.place):
                    raise DiskMissingError(f"fragment {root.hex()[:16]} is on a disk that is missing") from None
                raise

        with disk_errors(f"reading fragment {root.hex()[:16]}"):
            try:
                return _retry_if_moved(attempt)
            except FileNotFoundError:
                raise images.corrupt(root, "its file is missing") from None

    def _read_at(
        self, root: FragmentRoot, place: FragmentPlace, offset: int, length: int, *, fresh: bool
    ) -> bytes | memoryview:
        is_bulk = place.home == OWN_FILE and length >= max(place.size // 2, UNCACHED_BYTES_MIN)
        if is_bulk and self._is_first_read(place.place):
            fd = self.ops.open(self.files.path(place.place))
            try:
                image = read_uncached(self.ops, fd, place.length)
            finally:
                self.ops.close(fd)
            if image is not None:
                found = images.read_range(lambda size, at: image[at : at + size], root, place.size, offset, length)
                return found if length >= VIEW_BYTES_MIN else bytes(found)
        with self._reading(place, fresh=fresh) as read:
            return images.read_range(read, root, place.size, offset, length)

    def _is_first_read(self, file: int) -> bool:
        """Return whether the file was not read recently. Only files that are read repeatedly are worth caching."""
        with self._read_lock:
            is_first = not self._read_files.pop(file, False)
            self._read_files[file] = True
            if len(self._read_files) > READ_FILES_MAX:
                self._read_files.popitem(last=False)
        return is_first

    @contextmanager
    def _reading(self, place: FragmentPlace, *, fresh: bool) -> Iterator[ReadAt]:
        """Provide a function that reads within a fragment's image."""
        own = place.home == OWN_FILE
        start = 0 if own else place.place
        fd = self.ops.open(self.files.path(place.place) if own else self.log.path(place.home))

        def read(length: int, at: int) -> bytes:
            length = max(0, min(length, place.length - at))
            if fresh:
                self.ops.forget_cached(fd, length, start + at)
            return self.ops.read(fd, length, start + at)

        try:
            yield read
        finally:
            self.ops.close(fd)

    def _read_blobs(self, look: Callable[[], list[Blob]], what: str) -> list[bytes]:
        def take() -> list[bytes]:
            with self._read_lock:
                blobs = look()
            good, bad = [], None
            for blob in blobs:
                try:
                    good.append(self._blob(blob, what))
                except CorruptError as error:
                    bad = error
            if bad is not None and not good:
                raise bad
            return good

        return _retry_if_moved(take)

    def read_back(self, blob: Blob) -> bytes | None:
        """Read an indexed record; None if it is damaged or has just been moved."""
        try:
            return self._blob(blob, "a record")
        except CorruptError, OSError:
            return None

    def _blob(self, blob: Blob, what: str) -> bytes:
        raw = self.log.read(blob.pack, blob.length, blob.at)
        if len(raw) != blob.length or crc32(raw) != blob.crc:
            raise CorruptError(f"{what} is damaged at rest", pack=blob.pack, offset=blob.at)
        return raw

    def staged(self, upload_id: bytes, owner: bytes) -> list[FragmentRoot]:
        """Roots staged under this upload by this owner, in order of root."""
        with disk_errors("listing an upload"), self._read_lock:
            return self._reader.staged(upload_id, owner)

    def uploads(self) -> list[tuple[bytes, bytes, int, int, int]]:
        """List (upload, owner, bytes, fragments, store time of the latest fragment) for every staged upload."""
        query = (
            "SELECT upload, owner, sum(size), count(*), max(at_ms) FROM staged "
            "JOIN fragments ON fragments.root = staged.root WHERE (upload, owner) != (?, ?) GROUP BY upload, owner"
        )
        with disk_errors("listing uploads"), self._read_lock:
            return self._reader.db.execute(query, UNLISTED).fetchall()

    def manifests(self, cid: CID, limit: int = MANIFESTS_READ_MAX, seed: bytes = b"") -> list[bytes]:
        """Return an object's signed manifests, one per publisher, ordered by rank, then size, then date. If a rank has more
        than `limit`, `seed` picks a sample that differs between nodes. An attacker with many keys and future dates therefore
        cannot hide a manifest from a reader that asks several nodes.

        Raises:
            CorruptError: one fails its checksum and no other is left.
        """

        def look() -> list[Blob]:
            rows = self._reader.manifests_to_read(cid, MANIFESTS_READ_MAX)
            if len(rows) > limit:
                rows.sort(key=lambda row: (-row[1], sha256(seed + row[0])))
            elif len(rows) > 1:
                rows.sort(key=lambda row: (-row[1], -covered_bytes(self.read_back(row[2]) or b"")))
            return [row[2] for row in rows[:limit]]

        with disk_errors("reading manifests"):
            return self._read_blobs(look, f"manifests of {cid.hex()}")


def _check_leaves(place: FragmentPlace, first: int, count: int) -> None:
    if first < 0 or count < 1 or first + count > -(-place.size // LEAF_BYTES):
        raise InputError(f"leaves {first}+{count} are not within a fragment of {place.size} bytes")


def _retry_if_moved(attempt: Callable[[], T]) -> T:
    """Retry a read with a fresh lookup if compaction has moved the fragment and removed its old pack."""
    for _ in range(_ATTEMPTS - 1):
        try:
            return attempt()
        except FileNotFoundError:
            continue
    return attempt()
