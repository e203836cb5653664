"""A store's periodic work, in small steps that never block readers, and block writers for one step at most.

`sweep_step` expires staged fragments, purges the trash after its window and unlinks files; `compact_step` reclaims the space of
dead records; `scrub_step` rereads everything in turn and reports corruption. Their progress is kept in the index, so they
resume after a restart. The host decides when to call them.

Compaction takes the oldest pack only, writes the *current* state of every key that the pack mentions to the end of the journal,
and drops the pack. So a record that revokes another is never dropped before what it revokes (docs/spec/fragment-store.md).
Source: the cleaner of Rosenblum and Ousterhout's log-structured file system (1992), in its circular form.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Sequence
from dataclasses import dataclass
from pathlib import Path

from dds.primitives.errors import CorruptError, DiskFullError
from dds.primitives.ids import FragmentRoot, SegmentID, SegmentRoot
from dds.primitives.units import MIB
from dds.protocol.erasure import DAY_MS, REWRITE_MS
from dds.storage.disk.checksum import crc32
from dds.storage.disk.fileops import disk_errors
from dds.storage.fragments import image as images
from dds.storage.fragments.blanking import blank, spans_of
from dds.storage.fragments.disks import DiskMissingError
from dds.storage.fragments.fragment_files import FILES_PER_DIRECTORY
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.index import OWN_FILE, Blob, Index
from dds.storage.fragments.journal import (
    META_BYTES_MAX,
    UNLISTED,
    Encoding,
    Hold,
    Manifest,
    Op,
    Purge,
    Put,
    PutFile,
    Release,
    Reserve,
    Stage,
    Unstage,
    encode_ops,
)
from dds.storage.fragments.packs import Damage, Record, Torn
from dds.storage.fragments.reader import HoldKey
from dds.storage.fragments.recovery import Recovery, forget_files, quarantine
from dds.storage.fragments.writer import Draft

SWEEP_ITEMS = 64
COMPACT_BUDGET_BYTES = MIB
SCRUB_BUDGET_BYTES = 8 * MIB
SCRUB_ITEM_BYTES_MIN = 64 << 10  # the scrub's minimum charge per item: a lookup and a seek cost as much
QUARANTINE_MS = DAY_MS  # after a rewrite has begun, which may itself find damage
_COMPACT_META_BYTES = META_BYTES_MAX // 4  # a step ends here: a short release is rewritten as a hold with all its roots
_NEVER_MS = (1 << 63) - 1
_LIVE_RECORD_BYTES = 160  # approximate journal space of a live fragment or hold, besides its blobs


@dataclass(frozen=True, slots=True)
class Swept:
    expired: int  # staged fragments
    purged: int  # holds
    unlinked: int  # files
    more: bool  # another step would find work at once


@dataclass(frozen=True, slots=True)
class Problem:
    """A corrupt item. `users` lists the (segment, segment root, index) that use a fragment."""

    kind: str  # "fragment", "encoding", "manifest"
    key: bytes  # fragment root; segment id and root; CID and publisher
    why: str
    users: tuple[tuple[SegmentID, SegmentRoot, int], ...] = ()


def restart_trash_window(store: FragmentStore, holds: Sequence[HoldKey]) -> None:
    """Restart the trash window of shares that cannot be purged yet, so that they do not block the queue."""

    def prepare(index: Index) -> Draft[None]:
        found = [(hold, index.hold_of(*hold)) for hold in holds]
        return Draft(None, [Release(*hold, now_ms) for hold, row in found if row is not None and row[2] is not None])

    now_ms = store.time.now_ms()
    with disk_errors("maintaining the trash"):
        store.writer.submit(prepare)


def purge_now(store: FragmentStore, hold: HoldKey, rewrite_by_ms: int | None) -> bool:
    """Delete a share from the trash, and return whether it was there. The journal is rewritten by that wall-clock time."""

    def prepare(index: Index) -> Draft[bool]:
        if (row := index.hold_of(*hold)) is None or row[2] is None:
            return Draft(False)
        if rewrite_by_ms is not None:
            index.set("rewrite_by_ms", min(rewrite_by_ms, index.get("rewrite_by_ms", _NEVER_MS)))
        return Draft(True, [Purge(*hold)])

    with disk_errors("deleting a share"):
        return store.writer.submit(prepare)


def _key_of(op: Op) -> Hashable:
    """What the operation is about; None if compaction drops it."""
    match op:
        case Put() | PutFile():
            return Put, op.root
        case Stage():
            return Stage, op.upload, op.owner, op.root
        case Hold() | Release() | Reserve():
            return Hold, op.segment, op.segment_root, op.index
        case Encoding():
            return Encoding, op.segment, op.segment_root
        case Manifest():
            return Manifest, op.cid, op.publisher
        case _:
            return None


class Upkeep:
    """Not thread-safe."""

    scrub_rounds = 0  # rounds that `scrub_step` has finished

    def __init__(self, store: FragmentStore) -> None:
        self._store = store

    # Expiry

    def due(self, items: int = SWEEP_ITEMS) -> list[HoldKey]:
        """List what the next `sweep_step` would purge if approved."""
        store = self._store
        return store.trash_before(store.time.now_ms() - store.config.trash_window_ms, items)

    def sweep_step(self, items: int = SWEEP_ITEMS, approved: Collection[HoldKey] | None = None) -> Swept:
        """Expire, purge and unlink up to `items` each. If `approved` is given, purge only those shares.

        Raises:
            StorageError
        """
        store = self._store
        now_ms = store.time.now_ms()
        with disk_errors("sweeping the store"):
            until_ms = now_ms - store.config.trash_window_ms
            expired = store.writer.submit(lambda index: self._expire(index, now_ms, items))
            purged = store.writer.submit(lambda index: self._purge(index, until_ms, items, approved))
            unlinked = self._unlink(items)
        return Swept(expired, purged, unlinked, items in (expired, purged, unlinked))

    def _expire(self, index: Index, now_ms: int, items: int) -> Draft[int]:
        index.note_time(self._store.time)
        query = "SELECT upload, owner, root FROM staged WHERE at_ms <= ? AND (upload, owner) != (?, ?) ORDER BY at_ms LIMIT ?"
        rows = index.db.execute(query, (now_ms - self._store.config.staged_ttl_ms, *UNLISTED, items)).fetchall()
        by_upload: dict[tuple[bytes, bytes], list[bytes]] = {}
        for upload, owner, root in rows:
            by_upload.setdefault((upload, owner), []).append(root)
        return Draft(len(rows), [Unstage(*key, roots) for key, roots in by_upload.items()], noted=True)

    def _purge(self, index: Index, until_ms: int, items: int, approved: Collection[HoldKey] | None) -> Draft[int]:
        """Runs under the writer's lock, so a share that was just restored is kept."""
        query = "SELECT segment, segment_root, idx FROM holds WHERE released_ms <= ? ORDER BY released_ms LIMIT ?"
        rows = index.db.execute(query, (until_ms, items)).fetchall()
        purged = [Purge(*row) for row in rows if approved is None or row in approved]
        return Draft(len(purged), list(purged))

    def _unlink(self, items: int) -> int:
        """Unlink queued files, then dequeue them. A crash in between only repeats the unlink."""
        store = self._store

        def note(index: Index) -> Draft[None]:
            forget_files(index, [number for number in numbers if not store.files.is_away(number)])
            return Draft(None, noted=True)

        numbers: list[int] = []
        first = 0
        while len(numbers) < items and (
            rows := store.query("SELECT id FROM files WHERE doomed AND id >= ? ORDER BY id LIMIT 1", (first,))
        ):
            (number,) = rows[0]
            if store.files.is_away(number):  # its directory stays queued until the disk returns
                first = number + FILES_PER_DIRECTORY - number % FILES_PER_DIRECTORY
            else:
                numbers.append(number)
                first = number + 1
        if numbers:
            store.files.unlink(numbers)
            store.writer.submit(note)
        return len(numbers)

    # Compaction

    def compact_step(self, budget_bytes: int = COMPACT_BUDGET_BYTES) -> bool:
        """Compact about `budget_bytes` of the oldest pack. Returns False if there is nothing worth doing.

        Raises:
            StorageError
        """
        with disk_errors("compacting the store"), self._store.compacting:
            self._store.writer.submit(self._plan_rewrite)
            self._store.writer.submit(self._empty_quarantine)
            if not self.can_rewrite() and self._blank_pack():
                return True
            try:
                with disk_errors("compacting the store"):
                    at_work, at_end = self._store.writer.submit(lambda index: self._compact(index, budget_bytes))
            except DiskFullError:  # a user's disk quota does not show in the free space
                if self._blank_pack():
                    return True
                raise
            if at_end:
                self._drop_pack()
        return at_work

    def reclaim_step(self) -> bool:
        """Free some space of deleted shares. Returns False if there is none. Raises StorageError."""
        with disk_errors("sweeping the store"):
            return bool(self._unlink(SWEEP_ITEMS)) or self.compact_step()

    def can_rewrite(self) -> bool:
        """Whether the device has room to compact any pack. Raises StorageError."""
        with disk_errors("examining the disk"):
            return self._has_room_for(max(self._store.log.sizes.values()))

    def garbage_bytes(self) -> int:
        """Estimate the journal bytes that are no longer needed."""
        totals = self._store.index.totals
        named = totals["hold_count"] + totals["committed_count"] + totals["staged_count"] + totals["trash_count"]
        live = totals["packed_bytes"] + totals["blob_bytes"] + named * _LIVE_RECORD_BYTES
        return max(0, self._store.log.bytes_total - live)

    def _plan_rewrite(self, index: Index) -> Draft[None]:
        """Deleted fragments must not stay in a pack for ever, however little space they take."""
        log, now_ms = self._store.log, self._store.time.now_ms()
        is_promised = self._store.time.wall_ms >= index.get("rewrite_by_ms", _NEVER_MS)
        if (last_ms := index.get("rewrite_ms")) and now_ms < last_ms + REWRITE_MS and not is_promised:
            return Draft(None)
        index.set("rewrite_ms", now_ms)
        if last_ms or is_promised:
            index.set("rewrite_by_ms", _NEVER_MS)
            index.set("rewrite_through", log.current)
            index.set("blanked_through", 0)
            until_ms = self._store.time.wall_ms + QUARANTINE_MS
            index.set("quarantine_until_ms", min(until_ms, index.get("quarantine_until_ms", _NEVER_MS)))
            log.begin_new_next()
        return Draft(None, noted=True)

    def _empty_quarantine(self, index: Index) -> Draft[None]:
        """Damaged bytes may be erased ones, so they go with the packs that they came from."""
        store = self._store
        if store.time.wall_ms < index.get("quarantine_until_ms", _NEVER_MS):
            return Draft(None)
        for path in filter(Path.is_file, list(store.home.quarantine.iterdir())):
            store.ops.unlink(path)
        store.ops.sync_directory(store.home.quarantine)
        index.set("quarantine_until_ms", _NEVER_MS)
        return Draft(None, noted=True)

    def _blank_pack(self) -> bool:
        """Erase in place what a due rewrite would drop from one more pack. Returns False if none is left."""
        store = self._store
        with store.writer.quiet():
            last = min(store.index.get("rewrite_through"), store.log.current - 1)  # zeros in the newest look like a torn tail
            due = [pack for pack in store.log.numbers if store.index.get("blanked_through") < pack <= last]
        if not due:
            return False

        def note(index: Index) -> Draft[None]:
            index.set("blanked_through", due[0])
            return Draft(None, noted=True)

        store.journal_copy.step()
        spans = spans_of(store.log, due[0], self._is_deleted)
        blank(store.ops, store.log.path(due[0]), spans)
        store.journal_copy.blank(due[0], spans)
        store.writer.submit(note)
        return True

    def _is_deleted(self, op: Put | Manifest) -> bool:
        """If it is stored again meanwhile, it goes to the newest pack."""
        if isinstance(op, Put):
            return self._store.find(FragmentRoot(op.root)) is None
        return not self._store.query("SELECT 1 FROM manifests WHERE cid = ? AND publisher = ?", (op.cid, op.publisher))

    def _compact(self, index: Index, budget_bytes: int) -> Draft[tuple[bool, bool]]:
        """Rewrite the live entries in the next part of the pack. The result is (did work, reached the pack's end)."""
        log, pack, at = self._store.log, index.get("compact_pack"), index.get("compact_at")
        if pack not in log.sizes:
            is_due = log.numbers[0] <= index.get("rewrite_through") and self._has_room_for(log.sizes[log.numbers[0]])
            if len(log.sizes) < 2 or not (is_due or 2 * self.garbage_bytes() >= log.bytes_total):
                return Draft((False, False))
            pack, at = log.numbers[0], 0
        draft = Draft((True, False), noted=True)
        stop = at + budget_bytes
        rewritten = set[Hashable]()
        meta_bytes = 0
        for item in log.scan(pack, at, log.sizes[pack]):
            if isinstance(item, Damage):
                self._keep_damage(index, item)
            elif not isinstance(item, Torn):  # which here is the damaged head of an empty pack
                count = len(draft.operations)
                self._rewrite_live(index, item, draft, rewritten)
                meta_bytes += len(encode_ops(draft.operations[count:]))
            at = item.end
            if at >= stop or meta_bytes >= _COMPACT_META_BYTES:
                break
        else:
            at = log.sizes[pack]  # a pack without records must end too, or no later one is ever rewritten
        index.set("compact_pack", pack)
        index.set("compact_at", at)
        draft.result = (True, at >= log.sizes[pack])
        return draft

    def _has_room_for(self, size: int) -> bool:
        """Uploads leave that room and the reserve, of which the index and other files may have taken a part since."""
        store = self._store
        return store.ops.free_bytes(store.home.path) - store.config.device_reserve_bytes // 2 >= size

    def _keep_damage(self, index: Index, damage: Damage) -> None:
        found = Recovery(damage=[damage])
        quarantine(self._store.home, self._store.ops, self._store.log, found)
        index.set("damaged", 1)

    def _rewrite_live(self, index: Index, record: Record, draft: Draft[tuple[bool, bool]], rewritten: set[Hashable]) -> None:
        """Each key only once. A room has two operations, and would otherwise double them in every rewrite."""
        for op in record.operations:
            if (key := _key_of(op)) in rewritten:
                continue
            rewritten.add(key)
            if isinstance(op, Put | PutFile):
                self._rewrite_fragment(index, op.root, record.pack, draft)
            else:
                self._rewrite_references(index, op, record.pack, draft)

    def _rewrite_fragment(self, index: Index, root: bytes, pack: int, draft: Draft[tuple[bool, bool]]) -> None:
        place = index.place_of(root)
        if place is None or place.home not in (OWN_FILE, pack):
            return
        if place.home == OWN_FILE:
            draft.operations.append(PutFile(root, place.size, place.place, place.length))
        else:
            at = draft.add_blob(self._store.log.read(pack, place.length, place.place))
            draft.operations.append(Put(root, place.size, at, place.length))

    def _rewrite_references(self, index: Index, op: Op, pack: int, draft: Draft[tuple[bool, bool]]) -> None:
        match op:
            case Stage():
                at_ms = index.staged_at(op.upload, op.owner, op.root)
                if at_ms is not None:
                    draft.operations.append(Stage(op.upload, op.owner, op.root, at_ms))
            case Hold() | Release() | Reserve():
                hold = index.hold_of(op.segment, op.segment_root, op.index)
                if hold is not None:
                    key = (op.segment, op.segment_root, op.index)
                    draft.operations.append(Hold(*key, hold[1], released_ms=hold[2]))
                    if not hold[1] and (room := index.room_of(*key)) is not None:
                        draft.operations.append(room)
            case Encoding():
                blob = index.encoding_of(op.segment, op.segment_root)
                if blob is not None and blob.pack == pack:
                    at = draft.add_blob(self._store.log.read(pack, blob.length, blob.at))
                    draft.operations.append(Encoding(op.segment, op.segment_root, at, blob.length, blob.crc))
            case Manifest():
                for publisher, created_ms, blob in index.manifest_rows(op.cid):
                    if publisher == op.publisher and blob.pack == pack:
                        at = draft.add_blob(self._store.log.read(pack, blob.length, blob.at))
                        draft.operations.append(Manifest(op.cid, publisher, created_ms, at, blob.length, blob.crc))
            case _:
                pass

    def _drop_pack(self) -> None:
        def note(index: Index) -> Draft[None]:
            self._store.log.drop_oldest()
            index.set("compact_pack", 0)
            return Draft(None, noted=True)

        self._store.writer.submit(note)

    # Scrubbing

    def scrub_step(self, budget_bytes: int = SCRUB_BUDGET_BYTES, item_bytes_min: int = 0) -> list[Problem]:
        """Verify about `budget_bytes` more from the disk, wrapping around at the end, and return the problems found.

        A corrupt fragment is marked, so that it no longer counts as held when a segment is committed again.

        Raises:
            StorageError: a disk failure other than corruption.
        """
        problems: list[Problem] = []
        left, rounds = budget_bytes, 0
        with disk_errors("scrubbing the store"):
            with self._store.writer.quiet():
                cursor = self._store.index.get_bytes("scrub_cursor") or bytes(1)
            while left > 0 and rounds < len(_SCRUBBED):
                checked = self._scrub_next(cursor)
                if checked is None:
                    cursor, rounds = bytes([(cursor[0] + 1) % len(_SCRUBBED)]), rounds + 1
                    self.scrub_rounds += cursor[0] == 0
                    continue
                key, size, problem = checked
                cursor, left = cursor[:1] + key, left - max(size, item_bytes_min)
                problems += [problem] if problem else []
            self._store.writer.submit(lambda index: self._note_scrub(index, cursor, problems))
        return problems

    def scrub_position(self) -> float:
        """Estimate the round's progress from 0 to 1. Roots are spread evenly, and fragments are nearly all of the data."""
        with self._store.writer.quiet():
            cursor = self._store.index.get_bytes("scrub_cursor")
        if not cursor or cursor[0]:
            return 1.0 if cursor else 0.0
        return int.from_bytes(cursor[1:3].ljust(2, b"\0"), "big") / 65536

    def _note_scrub(self, index: Index, cursor: bytes, problems: list[Problem]) -> Draft[None]:
        index.set("scrub_cursor", cursor)
        for problem in problems:
            if problem.kind == "fragment":
                index.db.execute("UPDATE fragments SET bad = 1 WHERE root = ?", (problem.key,))
        return Draft(None, noted=True)

    def _scrub_next(self, cursor: bytes) -> tuple[bytes, int, Problem | None] | None:
        """Check the item after the cursor, and return (key, bytes read, problem); None at the end of its table."""
        kind, query, cuts = _SCRUBBED[cursor[0]]
        key_parts = [cursor[1 + start : 1 + stop] for start, stop in zip((0, *cuts), cuts, strict=False)]
        with self._store.writer.quiet():
            row = self._store.index.db.execute(query, key_parts).fetchone()
        if row is None:
            return None
        if kind == "fragment":
            return self._scrub_fragment(FragmentRoot(row[0]), row[1])
        key, blob = row[0] + row[1], Blob(*row[2:])
        try:
            raw = self._store.log.read(blob.pack, blob.length, blob.at)
        except FileNotFoundError:  # compaction moved it: it was read a moment ago
            return key, blob.length, None
        sound = len(raw) == blob.length and crc32(raw) == blob.crc
        return key, blob.length, None if sound else Problem(kind, key, "fails its checksum")

    def _scrub_fragment(self, root: FragmentRoot, size: int) -> tuple[bytes, int, Problem | None]:
        try:
            self._store.check(root)
        except DiskMissingError:
            return root, 0, None
        except CorruptError as error:
            return root, size, Problem("fragment", root, error.message, tuple(self._store.users(root)))
        return root, size + images.HEAD_BYTES, None


_SCRUBBED: tuple[tuple[str, str, tuple[int, ...]], ...] = (  # kind, next-item query, where the key's parts end
    ("fragment", "SELECT root, size FROM fragments WHERE root > ? ORDER BY root LIMIT 1", (32,)),
    (
        "encoding",
        "SELECT segment, segment_root, pack, at, length, crc FROM encodings "
        "WHERE (segment, segment_root) > (?, ?) ORDER BY 1, 2 LIMIT 1",
        (32, 64),
    ),
    (
        "manifest",
        "SELECT cid, publisher, pack, at, length, crc FROM manifests WHERE (cid, publisher) > (?, ?) ORDER BY 1, 2 LIMIT 1",
        (36, 68),
    ),
)
