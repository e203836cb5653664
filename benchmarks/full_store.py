"""A store with the counts of a full disk, and the work that a node does on it. Used by large_node.py.

Journal, index and directories have their real sizes, and are written in bulk. Only the fragments that get read have an image;
the other files are links to a sparse one.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from hashlib import shake_128
from pathlib import Path
from typing import Final

from dds.node.audit.auditor import prove
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.units import MIB
from dds.proofs.audit import Asked
from dds.proofs.challenge import SegmentFacts, Target
from dds.storage.disk.checksum import crc32
from dds.storage.fragments.fragment_files import FILES_PER_DIRECTORY
from dds.storage.fragments.fragment_store import FragmentStore, StoreConfig
from dds.storage.fragments.image import HASH_BYTES, _laid_out, layout_of
from dds.storage.fragments.index import split_roots
from dds.storage.fragments.journal import Encoding, Hold, Op, PutFile
from dds.storage.fragments.reader import HoldKey
from dds.storage.fragments.upkeep import Upkeep, purge_now
from dds.wire.ledger import StripeRun
from dds.wire.segment import ENCODING_TAG, FRAGMENT_RECORD_BYTES, EncodingRecord, FragmentRecord, StripeShape, leaf_count_of
from dds.wire.signed import sign

STRIPES: Final = StripeRun(64, 10, 6, MIB)
FRAGMENTS: Final = 64  # of a share
WIDTH: Final = 16
CONFIG: Final = StoreConfig(1 << 43)
IMAGE_BYTES: Final = layout_of(MIB).length
SHARES_PER_WRITE: Final = 256
SCRUB_STEP_BYTES: Final = 4 * MIB
SHARES_PER_STEP: Final = 16  # of a compaction
INDEX_BYTES: Final = 10 + 53 * 640  # of a segment with blocks of 1 MiB

_DERIVED: Final = f"""
INSERT INTO fragments SELECT substr(roots, 32 * (id % {FRAGMENTS}) + 1, 32), {MIB}, 0, id, length, 0, 0
    FROM files CROSS JOIN holds ON hid = id / {FRAGMENTS} ORDER BY 1;
INSERT INTO refs SELECT root, place / {FRAGMENTS} FROM fragments
"""


def segments_of(shares: int) -> list[SegmentID]:
    return sorted(SegmentID(sha256(b"segment %d" % number)) for number in range(shares))


def fill(path: Path, segments: Sequence[SegmentID]) -> None:
    count = len(segments) * FRAGMENTS
    with FragmentStore(path, CONFIG) as store, store.writer.quiet():
        index = store.index
        index.db.execute("PRAGMA cache_size = -1000000")
        index.begin()
        for first in range(0, len(segments), SHARES_PER_WRITE):
            _write_shares(store, segments[first : first + SHARES_PER_WRITE], first)
        index.db.executemany(f"INSERT INTO files VALUES (?, {IMAGE_BYTES}, 0)", zip(range(count)))
        for statement in _DERIVED.split(";"):
            index.db.execute(statement)
        index.totals.update(committed_bytes=count * MIB, committed_count=count, table_bytes=count * (IMAGE_BYTES - MIB))
        index.totals.update(hold_count=len(segments), file_count=count)
        index.set("next_file", count)
        index.set_applied(store.log.current, store.log.end)
        index.commit()
        for first in range(0, count, FILES_PER_DIRECTORY):
            _link_files(store.files.path(first), range(first + 1, min(count, first + FILES_PER_DIRECTORY)))


def _write_shares(store: FragmentStore, segments: Sequence[SegmentID], first: int) -> None:
    log = store.log
    record = bytes(FRAGMENTS * WIDTH * FRAGMENT_RECORD_BYTES)
    crc = crc32(record)
    log.rotate_if_full()
    at = log.end
    framed = []
    for number, segment in enumerate(segments, first):
        roots = shake_128(segment).digest(FRAGMENTS * HASH_BYTES)
        files = enumerate(split_roots(roots), number * FRAGMENTS)
        operations: list[Op] = [PutFile(root, MIB, file, IMAGE_BYTES) for file, root in files]
        encoding = Encoding(segment, segment, 0, len(record), crc)
        framed.append(log.frame(at, [*operations, encoding, Hold(segment, segment, 0, roots)], [record]))
        at = framed[-1].end
        store.index.apply([encoding], log.current, framed[-1].body_at)
        store.index.db.execute("INSERT INTO holds VALUES (?1, ?2, ?2, 0, ?3, NULL)", (number, segment, roots))
    log.append(framed)


def _link_files(first: Path, others: range) -> None:
    first.parent.mkdir()
    _write_sparse(first, b"")
    directory = os.open(first.parent, os.O_RDONLY)
    name = first.name
    for number in others:
        os.link(name, f"{number:010d}.frag", src_dir_fd=directory, dst_dir_fd=directory)
    os.close(directory)


def _write_sparse(path: Path, tables: bytes) -> None:
    path.unlink(missing_ok=True)
    path.write_bytes(tables)
    os.truncate(path, IMAGE_BYTES)


# Each of these prepares some work on `count` items, and returns it.


def audit(store: FragmentStore, count: int) -> Callable[[], None]:
    """Prove a leaf of each of `count` further shares, whose encoding records are real."""
    facts: dict[bytes, SegmentFacts] = {}
    for number in range(count):
        segment = SegmentID(sha256(b"audited %d" % number))
        data = segment.ljust(MIB, b"x")
        root = store.stage(segment[:16], segment, data)
        row = tuple(FragmentRecord(root, MIB, index, leaf_count_of(MIB)) for index in range(WIDTH))
        shape = StripeShape(STRIPES.k, STRIPES.m, MIB, STRIPES.k * MIB)
        end = FRAGMENTS * shape.data_bytes
        record = EncodingRecord(segment, "standard", end - INDEX_BYTES, INDEX_BYTES, (shape,) * FRAGMENTS, (row,) * FRAGMENTS)
        store.commit(segment[:16], segment, record, sign(SigningKey(segment), ENCODING_TAG, "large", record.encode()), 0)
        facts[segment] = SegmentFacts(record.root(), (STRIPES,), 0)
    asked = Asked("large", 1, bytes(32), 0, bytes(32), tuple(Target(each, 0, 7, 7) for each in sorted(facts)), facts)

    def work() -> None:
        assert len(list(prove(store, asked))) == count

    return work


def scrub(store: FragmentStore, count: int) -> Callable[[], None]:
    """The first `count` fragments, in a node's steps."""
    leaves = bytes(HASH_BYTES * leaf_count_of(MIB))
    for root, file in store.query("SELECT root, place FROM fragments ORDER BY root LIMIT ?", (count,)):
        _write_sparse(store.files.path(file), _laid_out(root, MIB, leaves, bytes(MIB), b"").tables)

    def work() -> None:
        for _ in range(count * MIB // SCRUB_STEP_BYTES):
            assert not Upkeep(store).scrub_step(SCRUB_STEP_BYTES)
            store.stats()

    return work


def look_up(store: FragmentStore, count: int) -> Callable[[], None]:
    """What a repair's read and the sealer ask about a share."""
    rows = store.query("SELECT segment, substr(roots, 1, 32) FROM holds ORDER BY hid LIMIT ?", (count,))

    def work() -> None:
        for segment, root in rows:
            assert store.share_of(root) == (segment, FRAGMENTS * MIB) and len(store.unsealed(segment, segment)) == FRAGMENTS

    return work


def collect(store: FragmentStore, count: int) -> Callable[[], None]:
    """Measure, release and delete shares, as the garbage collector does."""
    holds = [
        HoldKey(*row) for row in store.query("SELECT segment, segment_root, idx FROM holds ORDER BY hid LIMIT ?", (count,))
    ]

    def work() -> None:
        for hold in holds:
            assert store.share_bytes([hold]) == FRAGMENTS * MIB and store.space_of(hold)[0] == FRAGMENTS * IMAGE_BYTES
            assert store.release(hold.segment, hold.place) and purge_now(store, hold, 0)
            assert Upkeep(store).sweep_step().unlinked == FRAGMENTS

    return work


def rewrite(store: FragmentStore, count: int) -> Callable[[], None]:
    """Compact the records of about `count` shares. `collect` has made that due."""

    def work() -> None:
        for _ in range(count // SHARES_PER_STEP):
            assert Upkeep(store).compact_step(SHARES_PER_STEP * share_bytes)

    share_bytes = store.log.bytes_total // store.stats().hold_count
    return work
