"""Turns commits and manifests into journal operations, given the current index.

Everything is validated against the index before anything is drafted. The draft is one journal record, so a commit is atomic.
The caller has already verified the signatures of the encoding record and the manifest.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

from dds.primitives.cid import CID
from dds.primitives.errors import InputError, IntegrityError, LimitError, NotFoundError
from dds.primitives.ids import FragmentRoot, PublisherID, SegmentID, SegmentRoot
from dds.primitives.units import KIB, MIB
from dds.storage.disk.checksum import crc32
from dds.storage.fragments import manifest_index
from dds.storage.fragments.image import Image
from dds.storage.fragments.index import Blob, Index
from dds.storage.fragments.journal import Encoding, Hold, Manifest, Reserve
from dds.storage.fragments.manifest_fallbacks import set_aside
from dds.storage.fragments.manifest_index import Rank
from dds.storage.fragments.manifest_order import named_segments, parse_stored
from dds.storage.fragments.writer import Draft
from dds.wire.api import ENCODINGS_PER_SEGMENT_MAX, MANIFESTS_PER_CONTENT_MAX
from dds.wire.segment import FragmentRecord

T = TypeVar("T")
ReadBack = Callable[[Blob], bytes | None]  # reads an indexed record; None if it is damaged and must be written again
INLINE_IMAGES_BYTES_MAX = 16 * MIB

# Quotas for manifests that arrive without a segment, for all publishers together and for each. The manifest of a small object
# takes about 600 bytes. Manifests that arrive with a segment are not counted.
STRANGERS_SHARE_OF_CAPACITY = 32
STRANGER_SHARE_OF_CAPACITY = 512
OWNERS_SHARE_OF_CAPACITY = 8  # with publishers that stored a listed segment here; includes the strangers' quota
OWNER_SHARE_OF_CAPACITY = 64
MANIFEST_ROOM_BYTES_MIN = MIB  # the minimum of each quota
MANIFEST_EXTRA_BYTES = KIB  # charged per manifest for indexing, announcing and checking it


@dataclass(frozen=True, slots=True)
class Committed:
    """The data for a receipt: sums over the segment's stripes."""

    fragment_bytes: int
    leaf_count: int
    manifest_kept: bool | None = None  # whether the attached manifest is held; None if there was none


@dataclass(frozen=True, slots=True)
class ManifestNote:
    """A signed manifest to be kept beside a segment."""

    cid: CID
    publisher: PublisherID
    created_ms: int
    raw: bytes


@dataclass(frozen=True, slots=True)
class Prepared:
    """The outcome of a commit that had all its fragments."""

    manifest_kept: bool | None


@dataclass(frozen=True, slots=True)
class Wanted:
    """Incoming fragments, compared with those already stored."""

    images: dict[FragmentRoot, Image]
    present: frozenset[FragmentRoot]  # identical bytes are already stored and readable

    @property
    def fresh(self) -> list[Image]:
        return [image for root, image in self.images.items() if root not in self.present]

    def still_holds(self, rows: Index) -> bool:
        """Return whether the present fragments are still stored, and no fresh one would replace a longer one of its root."""
        for root, image in self.images.items():
            place = rows.place_of(root)
            if root in self.present:
                if place is None or place.size < len(image.data):
                    return False
            elif place is not None and place.size > len(image.data):
                return False
        return True


@dataclass(frozen=True, slots=True)
class CommitPlan:
    """One commit, ready to be checked against the index and turned into operations."""

    upload: bytes
    owner: bytes
    segment: SegmentID
    segment_root: SegmentRoot
    index: int
    records: list[FragmentRecord]
    carried: Wanted
    encoding_raw: bytes
    manifest: ManifestNote | None
    read_back: ReadBack
    room: bytes = b""  # a room's terms; a room needs no fragments, and keeps any filler that it has

    def prepare(self, rows: Index) -> Draft[Prepared | None]:
        """Check that every fragment is present, and draft the operations; there are none if everything is already held.

        The result is None if the inline fragments must be compared with the store again.
        """
        if not self.carried.still_holds(rows):
            return Draft(None)
        if not self.room:
            self._check_present(rows)
        draft: Draft[Prepared | None] = Draft(Prepared(None))
        if self.manifest is not None:
            is_own_word = self.owner == self.manifest.publisher
            draft.result = Prepared(
                manifest_ops(rows, self.manifest, draft, Rank.STORED, self.read_back, is_own_word=is_own_word)
            )
        hold = rows.hold_of(self.segment, self.segment_root, self.index)
        fresh = self.carried.fresh
        encoding = rows.encoding_of(self.segment, self.segment_root)
        lacks_encoding = encoding is None or self.read_back(encoding) is None
        is_absent = hold is None or hold[2] is not None or not (hold[1] or self.room)
        has_news = lacks_encoding or is_absent or fresh or rows.staged(self.upload, self.owner)
        if has_news or draft.operations:  # a hold in the same record marks a manifest as sent with a segment
            draft.add_images(fresh)
            if lacks_encoding:
                self._add_encoding(rows, draft)
            draft.operations += self._holding(b"" if hold is None else hold[1])
        return draft

    def _holding(self, held_roots: bytes) -> list[Hold | Reserve]:
        key = self.segment, self.segment_root, self.index
        roots = held_roots if self.room else b"".join(dict.fromkeys(record.root for record in self.records))
        hold = Hold(*key, roots, self.upload, self.owner)
        return [hold] if roots else [hold, Reserve(*key, self.room, sum(record.size for record in self.records))]

    def _check_present(self, rows: Index) -> None:
        missing = []
        for record in self.records:
            image = self.carried.images.get(record.root)
            size = len(image.data) if image is not None else self._kept_size(rows, record.root)
            if size is None:
                missing.append(record.root.hex())
            elif size < record.size:
                raise IntegrityError("a fragment is shorter than its record says", expected=record.size, actual=size)
        if missing:
            raise NotFoundError(
                f"{len(missing)} of {len(self.records)} fragments of segment {self.segment.hex()[:16]} are not staged here",
                missing=missing,
            )

    def _kept_size(self, rows: Index, root: FragmentRoot) -> int | None:
        """Return the size of an intact fragment that this upload has staged or that the segment already holds."""
        place = rows.place_of(root)
        if place is None or place.bad:
            return None
        mine = rows.staged_at(self.upload, self.owner, root) is not None or rows.held_by_segment(root, self.segment)
        return place.size if mine else None

    def _add_encoding(self, rows: Index, draft: Draft[Prepared | None]) -> None:
        roots = {row[0] for row in rows.holds_of(self.segment)}
        if self.segment_root not in roots and len(roots) >= ENCODINGS_PER_SEGMENT_MAX:
            raise LimitError(f"segment {self.segment.hex()[:16]} already has {len(roots)} encodings on this node")
        at = draft.add_blob(self.encoding_raw)
        crc = crc32(self.encoding_raw)
        draft.operations.append(Encoding(self.segment, self.segment_root, at, len(self.encoding_raw), crc))


def manifest_ops(
    index: Index, manifest: ManifestNote, draft: Draft[T], rank: Rank, read_back: ReadBack, *, is_own_word: bool = False
) -> bool:
    """Draft the operations that store a manifest if it qualifies, and return whether it is its publisher's preferred one.

    A publisher that stores a segment with it, or has stored one that it lists, always gets a slot. All others share a few slots
    per object. One publisher's manifest never evicts another's, because anyone can sign any ContentID with any date and could
    otherwise displace every honest manifest. `is_own_word` means that the publisher itself sends it, with a segment.
    """
    held = index.manifest_of(manifest.cid, manifest.publisher)
    crc = crc32(manifest.raw)
    is_same = held is not None and (held[0], held[1].crc, held[1].length) == (manifest.created_ms, crc, len(manifest.raw))
    before = manifest_index.rank_of(index.db, manifest.cid, manifest.publisher)
    if not is_same and held is not None:
        held_raw = read_back(held[1])
        if not _replaces(index, manifest, held[0], held_raw, is_own_word):
            set_aside(index, draft, held_raw, manifest.raw, max(before, rank), read_back)
            return False
        set_aside(index, draft, manifest.raw, held_raw, before, read_back)
    if held is None and rank == Rank.ALONE and manifest_index.strangers(index.db, manifest.cid) >= MANIFESTS_PER_CONTENT_MAX:
        return False
    if rank == Rank.OWNED:
        draft.noted |= manifest_index.raise_rank(index.db, manifest.cid, manifest.publisher, rank)
    if not is_same or before < rank == Rank.STORED or (held is not None and read_back(held[1]) is None):
        at = draft.add_blob(manifest.raw)
        op = Manifest(manifest.cid, manifest.publisher, manifest.created_ms, at, len(manifest.raw), crc)
        draft.operations.append(op)
    return True


def _replaces(index: Index, new: ManifestNote, held_ms: int, held_raw: bytes | None, is_own_word: bool) -> bool:
    """Between two manifests of one publisher the larger wins, as long as a segment that it lists is held. Otherwise the later
    one wins, or the one that the publisher sends with a segment, since its clock may have been wrong.
    """
    offered, held = parse_stored(new.raw), parse_stored(held_raw)
    if offered is not None and held is not None and offered.dag_bytes != held.dag_bytes:
        is_larger = offered.dag_bytes > held.dag_bytes
        holds = (hold for segment in named_segments(held) for hold in index.holds_of(segment))
        if is_larger or any(released_ms is None for _, _, released_ms in holds):
            return is_larger
    return new.created_ms > held_ms or is_own_word


def draft_manifest(index: Index, manifest: ManifestNote, rank: Rank, capacity_bytes: int, read_back: ReadBack) -> Draft[bool]:
    """Draft a manifest that arrives without a segment. The result says whether it is held afterwards.

    Raises:
        LimitError: the quota for such manifests is used up.
    """
    draft: Draft[bool] = Draft(False)
    draft.result = manifest_ops(index, manifest, draft, rank, read_back)
    if draft.operations and manifest_index.rank_of(index.db, manifest.cid, manifest.publisher) < Rank.STORED:
        _check_manifest_room(index, manifest, rank, capacity_bytes)
    return draft


def _check_manifest_room(index: Index, manifest: ManifestNote, rank: Rank, capacity_bytes: int) -> None:
    """Enforce the quotas for manifests without a segment, so that those sent with one always fit.

    Raises:
        LimitError
    """
    is_owner = rank > Rank.ALONE
    shares = (
        (manifest.publisher, OWNER_SHARE_OF_CAPACITY if is_owner else STRANGER_SHARE_OF_CAPACITY, "of this publisher"),
        (b"", OWNERS_SHARE_OF_CAPACITY if is_owner else STRANGERS_SHARE_OF_CAPACITY, "of all publishers"),
    )
    for publisher, share, whose in shares:
        size_max = max(capacity_bytes // share, MANIFEST_ROOM_BYTES_MIN)
        room = manifest_index.room_of(index.db, publisher)
        if room.size + len(manifest.raw) + (room.manifests + 1) * MANIFEST_EXTRA_BYTES > size_max:
            raise LimitError(
                f"the quota for manifests {whose} without a segment on this node ({size_max} bytes) is full",
                hint="store the content with a segment of its own: dds put --dedup off",
            )


def check_inline(records: list[FragmentRecord], carried: list[Image]) -> None:
    """Check that every inline fragment matches one of the commit's records, including its size.

    Raises:
        InputError, IntegrityError, LimitError.
    """
    if sum(image.length for image in carried) > INLINE_IMAGES_BYTES_MAX:
        raise LimitError("too many inline bytes in one commit")
    for image in carried:
        sizes = {record.size for record in records if record.root == image.root}
        if not sizes:
            raise InputError(f"inline fragment {image.root.hex()[:16]} is not in the encoding record")
        if len(image.data) not in sizes:
            raise IntegrityError("a fragment's size does not match its record", expected=max(sizes), actual=len(image.data))
