"""The fragment store of a node: stage, commit, read, release (docs/spec/fragment-store.md, docs/why/fragment-store.md).

Guarantees: acknowledged writes are synced, with their directories, and survive a kill or power loss at any instant; commits are
atomic; no byte that fails its checksum is returned; used space is exactly committed + staged + trash + labelled overhead.

The caller decides who may upload and when to release, and validates encoding records and manifests. All methods block on the
disk and are thread-safe; concurrent writers share one journal sync. Periodic work (expiry, purge, compaction, scrub) is in
`maintenance` and runs in small steps.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from dds.primitives.cid import CID
from dds.primitives.errors import CorruptError, DiskFullError, InputError, IntegrityError, LimitError, StorageError
from dds.primitives.hashing import Buffer
from dds.primitives.ids import UPLOAD_ID_BYTES, FragmentRoot, PublisherID, SegmentID, SegmentRoot
from dds.primitives.units import KIB, MIB
from dds.protocol.erasure import HOUR_MS
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.fileops import FileOps, disk_errors, write_file_durably
from dds.storage.fragments.commit import CommitPlan, Committed, ManifestNote, Prepared, Wanted, check_inline, draft_manifest
from dds.storage.fragments.disk_meter import DiskMeter
from dds.storage.fragments.disk_space import DiskUse, room_bytes
from dds.storage.fragments.disks import MARKER, DiskMissingError, link_directories, lost_disks
from dds.storage.fragments.fragment_files import FragmentFiles
from dds.storage.fragments.guarded_ops import GuardedOps
from dds.storage.fragments.image import Image, ImageBuffer, build_image, build_sealed, layout_of
from dds.storage.fragments.index import OWN_FILE, FragmentPlace, Index, split_roots
from dds.storage.fragments.journal import Close, DropManifest, Hold, Op, Put, PutFile, Release, Reserve, Stage, Unstage
from dds.storage.fragments.journal_copy import JournalCopy
from dds.storage.fragments.manifest_index import Rank
from dds.storage.fragments.packs import PACK_BYTES, PackLog
from dds.storage.fragments.reader import FragmentReader, HoldKey
from dds.storage.fragments.recovery import Recovery, open_index, quarantine, remove_leftovers, replay, settle_tail
from dds.storage.fragments.store_home import StoreHome
from dds.storage.fragments.storetime import StoreTime
from dds.storage.fragments.writer import Draft, GroupWriter
from dds.wire.rooms import Room, room_terms
from dds.wire.segment import EncodingRecord

PACKED_BYTES_MAX = 128 * KIB  # smaller fragments go into packs, larger ones into files of their own
STAGED_TTL_MS = 24 * 3600 * 1000
TRASH_WINDOW_MS = 7 * 24 * 3600 * 1000
OWNER_BYTES_MAX = 64
STAGE_MANY_BYTES_MAX = 16 * MIB  # total of the small fragments in one request
_HEADROOM_BYTES = 64 * KIB  # journal and index space for one request, besides its blobs


@dataclass(frozen=True, slots=True)
class StoreConfig:
    capacity_bytes: int  # everything on disk together, overhead included
    staged_ttl_ms: int = STAGED_TTL_MS
    trash_window_ms: int = TRASH_WINDOW_MS
    packed_bytes_max: int = PACKED_BYTES_MAX
    pack_bytes: int = PACK_BYTES
    device_reserve_bytes: int = 16 * MIB  # left free on the device, so that freeing space always works


@dataclass(frozen=True, slots=True)
class Stats:
    """Sizes in bytes. used = committed + staged + trash + every overhead; capacity bounds used + rooms."""

    capacity_bytes: int
    committed_bytes: int
    staged_bytes: int
    trash_bytes: int
    table_bytes: int  # overhead: leaf hashes and checksums of fragments
    journal_bytes: int  # overhead: packs without the fragments in them
    condemned_bytes: int  # overhead: files that await unlinking
    index_bytes: int  # overhead
    other_bytes: int  # overhead: format, lock, quarantine, unlisted files
    committed_count: int
    staged_count: int
    trash_count: int
    hold_count: int
    room_bytes: int = 0  # reserved for heads and logs, which are stored elsewhere

    @property
    def overhead_bytes(self) -> int:
        return self.table_bytes + self.journal_bytes + self.condemned_bytes + self.index_bytes + self.other_bytes

    @property
    def used_bytes(self) -> int:
        return self.committed_bytes + self.staged_bytes + self.trash_bytes + self.overhead_bytes

    @property
    def free_bytes(self) -> int:
        return max(0, self.capacity_bytes - self.used_bytes - self.room_bytes)


class FragmentStore(FragmentReader):
    """One store directory, locked by this process until `close`. The reading methods are `FragmentReader`'s."""

    def __init__(
        self,
        path: Path,
        config: StoreConfig,
        *,
        clock: Callable[[], int] = wall_clock_ms,
        ops: FileOps | None = None,
    ) -> None:
        """Open the store, creating its directory if needed, and recover from any crash.

        `clock` gives milliseconds since the epoch; it may jump.

        Raises:
            ConfigError: in use by another process, owned by another user, open to others, or not a store.
            UnsupportedVersion: made by a newer release.
            StorageError: the disk failed.
        """
        self.config, self.ops = config, ops or FileOps()
        self.recovery = Recovery()
        self._reserve_lock = threading.Lock()
        self._reserved = 0
        self.compacting = threading.Lock()  # two steps at once could drop a pack that only one has finished
        self.keeping = threading.Lock()  # held while files of `unlisted` are examined
        self.spare_bytes = (0, 0)  # what the garbage collector would free for an upload: of the quota, and of the device
        self._has_failed = False  # a write has, and `check_writable` has not succeeded since
        with disk_errors(f"opening the store {path}"):
            self.home = StoreHome(path, self.ops)
            self.ops = GuardedOps(self.ops, self.home.is_in_place)
            try:
                self._open(clock)
            except BaseException:
                self.home.close()
                raise

    def _open(self, clock: Callable[[], int]) -> None:
        log = PackLog(self.ops, self.home.packs, self.home.salt, self.config.pack_bytes)
        files = FragmentFiles(self.ops, self.home.frags, self.home.disks)
        index = open_index(self.home, log, self.recovery)
        try:
            torn = replay(index, log, self.recovery)
            quarantine(self.home, self.ops, log, self.recovery)
            settle_tail(log, torn, self.recovery)
            for disk in self.home.mounted_disks():
                link_directories(self.home.path, disk)
            self.journal_copy = JournalCopy(self.home, log, self.ops)
            self.journal_copy.compare()
            self.unlisted = remove_leftovers(index, files, self.recovery)  # bytes by file, until unlisted.py has staged them
            if self.recovery.rebuilt_index and self.recovery.replayed_records:  # the date of the next rewrite is lost
                index.set("rewrite_by_ms", clock() + HOUR_MS)
            super().__init__(self.ops, Index(self.home.index, read_only=True), log, files)
            self.meter = DiskMeter(self.home, self)
            self.meter.refresh(index.get("wall_ms"))
        except BaseException:
            index.close()
            log.close()
            raise
        self.index = index
        self.writer = GroupWriter(index, log)
        self.time = StoreTime(clock, index.newest_ms(), index.get("wall_ms"))

    def close(self) -> None:
        """Record a clean shutdown in the journal, and unlock the directory. Idempotent."""
        if self.writer.closed:
            return
        try:
            with disk_errors("closing the store"):
                self.writer.submit(self._closing)
            self.journal_copy.step()
        except StorageError:
            pass  # nothing acknowledged depends on it
        finally:
            self.writer.shut()
            with self._read_lock:
                self._reader.close()
            self.index.close()
            self.log.close()
            self.home.close()

    def _closing(self, index: Index) -> Draft[None]:
        index.note_time(self.time)
        return Draft(None, [Close()])

    def __enter__(self) -> FragmentStore:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # Staging

    def stage(
        self, upload_id: bytes, owner: bytes, data: Buffer | ImageBuffer, *, root: FragmentRoot | None = None
    ) -> FragmentRoot:
        """Store a fragment durably under (upload, owner), and return its root. Idempotent.

        Raises:
            IntegrityError: the bytes do not match `root`; nothing is kept.
            DiskFullError: the quota or the device is full.
            StorageError
        """
        return self.stage_many(upload_id, owner, [data], roots=[root] if root else None)[0]

    def stage_many(
        self,
        upload_id: bytes,
        owner: bytes,
        items: Sequence[Buffer | ImageBuffer],
        *,
        roots: Sequence[FragmentRoot] | None = None,
    ) -> list[FragmentRoot]:
        """Stage several fragments, all or none, with one sync of the journal. Returns their roots in order.

        Raises:
            IntegrityError: the bytes do not match `roots`.
            DiskFullError, StorageError.
            LimitError: more than 16 MiB of small fragments together.
        """
        _check_upload(upload_id, owner)
        staged = [build_image(item) for item in items]
        if roots is not None and [image.root for image in staged] != list(roots):
            raise IntegrityError("a fragment does not match the root it was sent with")
        if sum(image.length for image in staged if not self._is_large(image)) > STAGE_MANY_BYTES_MAX:
            raise LimitError("too many bytes of small fragments in one request")
        with disk_errors("staging a fragment"), self._reserving(staged):
            while not self._stage_once(upload_id, owner, self._compare(staged)):
                continue  # the stored fragments changed meanwhile: compare again
        return [image.root for image in staged]

    def _stage_once(self, upload: bytes, owner: bytes, wanted: Wanted) -> bool:
        files = self._write_files(wanted.fresh)
        at_ms = self.time.now_ms()

        def prepare(index: Index) -> Draft[bool]:
            if not wanted.still_holds(index):
                return Draft(False)
            operations, blobs = _put_ops(wanted.fresh, files)
            known = set(index.staged(upload, owner))
            operations += [Stage(upload, owner, root, at_ms) for root in wanted.images if root not in known]
            return Draft(True, operations, blobs, self._directories(files))

        return self.submit_with_files(prepare, files)

    def _compare(self, incoming: list[Image]) -> Wanted:
        """Compare incoming fragments with the stored ones.

        A root does not bind the zero bytes that pad its last leaf, so fragments that differ in trailing zeros share one root.
        They are one fragment, kept at the longest length seen; each record's own size says how much of it is used.
        """
        images: dict[FragmentRoot, Image] = {}
        for image in sorted(incoming, key=lambda image: len(image.data)):
            images[image.root] = image
        present = set()
        for root, image in images.items():
            with self._read_lock:
                place = self._reader.place_of(root)
            if place is None:
                continue
            if self._is_stored(image, place):
                present.add(root)
            elif place.size > len(image.data):
                images[root] = build_image(bytes(image.data).ljust(place.size, b"\0"))
        return Wanted(images, frozenset(present))

    def _is_stored(self, image: Image, place: FragmentPlace) -> bool:
        """Return whether identical bytes can be read back. A damaged copy does not count, and is then replaced."""
        if place.size < len(image.data):
            return False
        try:
            self.check(image.root)  # its leaf hashes too, which no read touches
            held = bytes(self._read_at(image.root, place, 0, place.size, fresh=False))
            return held == bytes(image.data).ljust(place.size, b"\0")
        except CorruptError, DiskMissingError, OSError:
            return False

    def _is_large(self, image: Image) -> bool:
        return len(image.data) >= self.config.packed_bytes_max

    def _write_files(self, fresh: list[Image]) -> dict[FragmentRoot, int]:
        large = [image for image in fresh if self._is_large(image)]
        return dict(zip([image.root for image in large], self.files.write(large), strict=True))

    def _directories(self, files: dict[FragmentRoot, int]) -> set[Path]:
        return {self.files.directory_of(number) for number in files.values()}

    def submit_with_files(self, prepare: Callable[[Index], Draft[bool]], files: dict[FragmentRoot, int]) -> bool:
        """Submit a request, and remove the files that the journal does not name. If unsure, leave them until the next start."""
        try:
            outcome = self.writer.submit(prepare)
        except StorageError:
            raise
        except BaseException:
            self.files.discard(files.values())
            raise
        if not outcome:
            self.files.discard(files.values())
        return outcome

    def abort(self, upload_id: bytes, owner: bytes) -> int:
        """Forget what this owner staged under an upload; returns how many fragments."""
        _check_upload(upload_id, owner)

        def prepare(index: Index) -> Draft[int]:
            count = len(index.staged(upload_id, owner))
            return Draft(count, [Unstage(upload_id, owner)] if count else [])

        with disk_errors("discarding an upload"):
            return self.writer.submit(prepare)

    # Committing

    def commit(
        self,
        upload_id: bytes,
        owner: bytes,
        encoding: EncodingRecord,
        encoding_raw: bytes,
        index: int,
        inline: Sequence[Buffer] = (),
        manifest: ManifestNote | None = None,
        room: Room | None = None,
    ) -> Committed:
        """Make all fragments of `index` permanent, together with the encoding record and a manifest: atomically and durably.

        Each must be staged under (upload, owner), carried in `inline`, or be held for this segment already; a commit also
        restores from the trash. `encoding_raw` is `encoding` as signed, kept as it is. Idempotent. A `room` needs no fragments,
        and takes their bytes from the quota.

        Raises:
            InputError: the segment has no such index, or an inline fragment belongs to none of its records.
            NotFoundError: fragments are missing; field `missing` lists their roots in hex.
            IntegrityError: a fragment's size is not its record's.
            LimitError: more encodings of one segment, or inline bytes, than allowed.
            DiskFullError, StorageError.
        """
        _check_upload(upload_id, owner)
        records = [record for _, record in encoding.fragments_of(index)]
        if index < 0 or not records:
            raise InputError(f"segment {encoding.segment_id.hex()[:16]} has no fragment index {index}")
        carried = [build_image(item) for item in inline]
        check_inline(records if room is None else [], carried)
        extra = len(encoding_raw) + (len(manifest.raw) if manifest else 0)
        key = (encoding.segment_id, encoding.root(), index)
        size = sum(record.size for record in records)
        if room is not None and HoldKey(*key) not in self.holds([encoding.segment_id]):
            extra += size

        def prepare(rows: Index) -> Draft[Prepared | None]:
            if room is not None:
                self.home.allow_rooms()
            return plan.prepare(rows)

        with disk_errors("committing a segment"), self._reserving(carried, extra):
            while True:
                wanted, terms = self._compare(carried), room_terms(room)
                plan = CommitPlan(upload_id, owner, *key, records, wanted, encoding_raw, manifest, self.read_back, terms)
                if (done := self.writer.submit(prepare)) is not None:
                    break
        self.journal_copy.step()
        return Committed(size, sum(record.leaf_count for record in records), done.manifest_kept)

    def drop_filler(self, hold: HoldKey, room: Room, size: int) -> bool:
        """Turn a share of `size` bytes into a room and delete its fragments. Returns whether it had any."""

        def prepare(rows: Index) -> Draft[bool]:
            found = rows.hold_of(*hold)
            if found is None or not found[1]:
                return Draft(False)
            self.home.allow_rooms()
            return Draft(True, [Reserve(*hold, room_terms(room), size)])

        with disk_errors("freeing an anchor's filler"):
            return self.writer.submit(prepare)

    def release(self, segment_id: SegmentID, index: int, segment_root: SegmentRoot | None = None) -> int:
        """Move a share (of one encoding, or of all) to the trash, and return the number of holds. Idempotent.

        Within the configured trash window a commit restores it; afterwards `sweep` purges it.
        """

        def prepare(rows: Index) -> Draft[int]:
            found = [
                Release(segment_id, root, index, now_ms)
                for root, at, released in rows.holds_of(segment_id)
                if at == index and released is None and segment_root in (None, root)
            ]
            return Draft(len(found), list(found))

        now_ms = self.time.now_ms()
        with disk_errors("releasing a segment"):
            return self.writer.submit(prepare)

    def restore(self, hold: HoldKey) -> bool:
        """Restore a share from the trash, and return whether it was there."""

        def prepare(rows: Index) -> Draft[bool]:
            found = rows.hold_of(*hold)
            if found is None or found[2] is None:
                return Draft(False)
            return Draft(True, [Hold(*hold, found[1])])

        with disk_errors("restoring a segment"):
            return self.writer.submit(prepare)

    # Sealing

    def seal(self, root: FragmentRoot, holder: bytes) -> bool:
        """Replace a fragment's image with one sealed for `holder`; reads are unaffected. The old image is deleted once the new
        one is durable. Returns False if the fragment is missing, already sealed, or was moved or replaced meanwhile.

        Raises:
            NotFoundError, CorruptError, DiskFullError, StorageError: it stays as it was.
        """
        with disk_errors("sealing a fragment"), self._read_lock:
            old = self._reader.place_of(root)
        if old is None or old.length != layout_of(old.size).length:
            return False
        image = build_sealed(root, self.read(root, 0, old.size), holder)

        def prepare(index: Index) -> Draft[bool]:
            if index.place_of(root) != old:
                return Draft(False)
            self.home.allow_sealed()
            if files:
                return Draft(True, [PutFile(root, old.size, files[root], image.length)], [], self._directories(files))
            return Draft(True, [Put(root, old.size, 0, image.length)], [image.tables, image.data])

        with disk_errors("sealing a fragment"), self._reserving([image]):
            files = self._write_files([image])
            return self.submit_with_files(prepare, files)

    # Manifests

    def put_manifest(self, manifest: ManifestNote, rank: Rank = Rank.ALONE) -> bool:
        """Durably store a manifest that arrives without a segment. Returns False if the store has a better one from the same
        publisher, or enough from others.

        Raises:
            LimitError: the quota for such manifests is used up.
            DiskFullError, StorageError.
        """
        capacity_bytes = self.config.capacity_bytes
        with disk_errors("storing a manifest"), self._reserving([], len(manifest.raw)):
            is_kept = self.writer.submit(lambda index: draft_manifest(index, manifest, rank, capacity_bytes, self.read_back))
        self.journal_copy.step()
        return is_kept

    def drop_manifests(self, cid: CID, publisher: PublisherID | None = None) -> int:
        """Delete an object's manifests, of one publisher or of all, and return how many."""

        def prepare(index: Index) -> Draft[int]:
            rows = [row[0] for row in index.manifest_rows(cid) if publisher in (None, row[0])]
            return Draft(len(rows), [DropManifest(cid, row) for row in rows])

        with disk_errors("dropping a manifest"):
            return self.writer.submit(prepare)

    # Space

    def stats(self) -> Stats:
        """Return the space usage, exact to the byte. Writers are paused meanwhile."""
        with self.writer.quiet():
            totals, room_bytes = dict(self.index.totals), self.index.room_bytes
            packs = self.log.bytes_total
            index_bytes, other = self.home.index_bytes(), self.home.other_bytes()
        return Stats(
            self.config.capacity_bytes,
            totals["committed_bytes"],
            totals["staged_bytes"],
            totals["trash_bytes"],
            totals["table_bytes"],
            packs - totals["packed_bytes"],
            totals["doomed_bytes"],
            index_bytes,
            other + sum(self.unlisted.copy().values()),
            totals["committed_count"],
            totals["staged_count"],
            totals["trash_count"],
            totals["hold_count"],
            room_bytes,
        )

    def device_free_bytes(self) -> int:
        """The usable space on the store's disks. Every write needs some on the first. Raises OSError."""
        reserve = self.config.device_reserve_bytes
        first = self.ops.free_bytes(self.home.path) - reserve - self.meter.rewrite_bytes()
        if first <= 0 or not (self.home.disks or self.home.limits):
            return first
        return room_bytes(self.meter.disks(reserve))

    def disk_uses(self) -> list[DiskUse]:
        """Measure the mounted disks. Raises StorageError."""
        with disk_errors("measuring the disks"):
            self.meter.refresh(self.time.wall_ms, is_asked=True)
            return self.meter.disks(self.config.device_reserve_bytes)

    def check_writable(self) -> None:
        """Raise StorageError, with the field `disk`, if writes fail. It writes only after a failure, so idle disks sleep."""
        if self.writer.broken is not None:
            raise self.writer.broken
        for marker in (self.home.path / "FORMAT", *(disk / MARKER for disk in self.home.mounted_disks())):
            try:
                with disk_errors("writing"):
                    self.ops.close(self.ops.open(marker, write=True))
                    if self._has_failed:
                        write_file_durably(self.ops, marker.with_name("PROBE"), b"\n")
                        self.ops.unlink(marker.with_name("PROBE"))
            except StorageError as error:
                error.fields["disk"] = str(marker.parent)
                raise
        self._has_failed = False

    def shares_on_lost_disks(self) -> list[tuple[SegmentID, int]]:
        """The held shares that have a fragment on a disk that was given up."""
        if not lost_disks(self.home.path):
            return []
        found, after = [], 0
        query = "SELECT hid, segment, idx, roots FROM holds WHERE hid >= ? AND released_ms IS NULL ORDER BY hid LIMIT 256"
        while rows := self.query(query, (after,)):
            after = rows[-1][0] + 1
            found += [(SegmentID(row[1]), row[2]) for row in rows if any(map(self._lacks_file, split_roots(row[3])))]
        return found

    def _lacks_file(self, root: bytes) -> bool:
        with self._read_lock:
            place = self._reader.place_of(root)
        return place is not None and place.home == OWN_FILE and not self.files.path(place.place).exists()

    def _used_estimate(self) -> int:
        """Estimate `used` plus the rooms, without pausing writers."""
        t = self.index.totals
        own_files = t["committed_bytes"] + t["staged_bytes"] + t["trash_bytes"] + t["table_bytes"] - t["packed_bytes"]
        return own_files + t["doomed_bytes"] + self.log.bytes_total + self.home.index_bytes() + self.index.room_bytes

    def lacking_bytes(self, wanted: int) -> int:
        """How much must be freed before a write fits. `wanted` is the field of its DiskFullError. Raises OSError."""
        free = min(self.config.capacity_bytes - self._used_estimate(), self.device_free_bytes())
        return max(0, wanted + self._reserved - free)

    @contextmanager
    def _reserving(self, incoming: list[Image], extra: int = 0) -> Iterator[None]:
        """Reserve space under the quota before anything is written."""
        wanted = sum(image.length for image in incoming) + extra + _HEADROOM_BYTES
        room = self.device_free_bytes()
        with self._reserve_lock:
            used = self._used_estimate() + self._reserved
            if used + wanted > self.config.capacity_bytes:
                raise DiskFullError(
                    f"this node's quota of {self.config.capacity_bytes} bytes is full",
                    hint="raise the node's capacity",
                    used=used,
                    wanted=wanted,
                )
            if wanted + self._reserved > room:
                raise DiskFullError("the device is nearly full", hint="free some space on the device", free=room, wanted=wanted)
            self._reserved += wanted
        try:
            yield
        except OSError:
            self._has_failed = True
            raise
        finally:
            with self._reserve_lock:
                self._reserved -= wanted


def _put_ops(fresh: list[Image], files: dict[FragmentRoot, int]) -> tuple[list[Op], list[Buffer]]:
    draft: Draft[None] = Draft(None)
    draft.add_images([image for image in fresh if image.root not in files])
    named = (image for image in fresh if image.root in files)
    draft.operations += [PutFile(image.root, len(image.data), files[image.root], image.length) for image in named]
    return draft.operations, draft.blobs


def _check_upload(upload_id: bytes, owner: bytes) -> None:
    if len(upload_id) != UPLOAD_ID_BYTES or not 0 < len(owner) <= OWNER_BYTES_MAX:
        raise InputError(f"an upload ID must have {UPLOAD_ID_BYTES} bytes, and an owner 1 to {OWNER_BYTES_MAX}")
