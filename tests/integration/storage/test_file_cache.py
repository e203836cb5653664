"""Unchanged files are not read again, and every changed one is."""

import mmap
import os
import random
import shutil
import sqlite3
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from dds import platforms
from dds.client.write.private import PrivateSource
from dds.content.block import UnreadBlock
from dds.platforms.mounts import FileSystem, file_system
from dds.primitives.errors import SourceChangedError
from dds.primitives.hashing import tagged_hash
from dds.primitives.units import MIB
from dds.storage.trees import file_cache
from dds.storage.trees.file_cache import SECOND_NS, UNUSED_DAYS_MAX, FileCache, Unread, is_settled
from dds.storage.trees.source import build_dag, compute_cid, measure_dag
from dds.storage.trees.source_types import SourceOptions
from tests.integration.client.test_private import KEYS, OPTIONS, encrypt
from tests.support.memory_disk import fast_directory

DAY_NS = 86_400 * SECOND_NS


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now_ns=time.time_ns() + DAY_NS, time_ns=lambda: clock.now_ns)
    monkeypatch.setattr(file_cache, "time", clock)
    return clock


@pytest.fixture
def site(tmp_path, clock):
    (tmp_path / "site/a").mkdir(parents=True)
    for name, size in {"index.html": 300, "empty": 0, "a/photo": MIB, "a/film": 9 * MIB + 5}.items():
        (tmp_path / "site" / name).write_bytes(random.Random(name).randbytes(size))
    return tmp_path / "site"


def build(source, chunker="fixed", **how):
    """The root, the blocks by position, and how many bytes were not read."""
    blocks = []
    with FileCache(source.with_name("cache"), **how) as cache:
        tree = build_dag(source, SourceOptions(chunker), lambda block, position: blocks.append((position, block)), cache)
    return tree.root.cid, blocks, sum(each.size_bytes for _, each in blocks if isinstance(each, UnreadBlock))


def overwrite(path):
    """Change a file, but not its size, inode or modification time."""
    before, data = path.stat(), path.read_bytes()[::-1]
    while path.stat().st_ctime_ns == before.st_ctime_ns:  # until the file system's clock has ticked
        path.write_bytes(data)
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


@pytest.mark.parametrize("chunker", ["fixed", "fastcdc"])
@pytest.mark.parametrize(("part", "size"), [("", 10 * MIB + 305), ("a/film", 9 * MIB + 5)])
def test_the_same_blocks_come_without_reading(site, chunker, part, size):
    build(site / part, "fixed" if chunker == "fastcdc" else "fastcdc")
    first, second = build(site / part, chunker), build(site / part, chunker)
    assert (first[2], second[2]) == (0, size)
    assert [(at, each.cid, each.data) for at, each in first[1]] == [(at, each.cid, each.data) for at, each in second[1]]
    with FileCache((site / part).with_name("cache")) as cache:
        assert measure_dag(site / part, SourceOptions(chunker), cache=cache) == measure_dag(site / part, SourceOptions(chunker))


@pytest.fixture
def site_in_memory(tmp_path, site):
    with fast_directory(tmp_path) as name:
        if file_system(Path(name)).kind != "tmpfs":
            pytest.skip("needs tmpfs")
        yield shutil.copytree(site, Path(name) / "site")


@pytest.mark.parametrize("where", ["site", "site_in_memory"])
def test_a_second_write_through_a_memory_map_is_seen(request, where, clock):
    site = request.getfixturevalue(where)
    with (site / "a/photo").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[:3] = b"one"
        clock.now_ns = time.time_ns() + 5 * SECOND_NS
        first = build(site)[0]
        (tick := site.with_name("tick")).touch()
        overwrite(tick)
        mapped[:3] = b"two"
        assert first != build(site)[0] == compute_cid(site, SourceOptions("fixed"))


@pytest.mark.parametrize("kind", ["apfs", "ntfs", "overlay", "tmpfs", "zfs"])
@pytest.mark.parametrize("trust_times", [False, True])
def test_where_mapped_writes_may_not_show_a_backup_reads_each_file_once(site, monkeypatch, kind, trust_times):
    monkeypatch.setattr(file_cache, "file_system", lambda path: FileSystem(kind, "/", ""))
    unread = [build(site, backup_ms=backup_ms, trust_times=trust_times)[2] for backup_ms in (1, 1, 2, 3, 0)]
    assert unread == [0, 10 * MIB + 305, 0, (10 * MIB + 305) * trust_times, 0]


def test_a_backup_finds_a_mapped_write_to_an_old_file_in_memory(site_in_memory):
    (folder := site_in_memory / "small").mkdir()
    for number in range(8):  # a run of files has a row of its own
        (folder / str(number)).write_bytes(b"old")
    for backup_ms in 1, 2, 2:
        before = build(site_in_memory, backup_ms=backup_ms, trust_times=True)[0]
    with (folder / "3").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[:] = mapped[:].upper()  # after a read, tmpfs does not notice the write
    assert before != build(site_in_memory, backup_ms=3)[0] == compute_cid(site_in_memory)


def test_what_a_release_recorded_without_the_writeback_is_read_again(site, monkeypatch):
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(file_cache, "_digest", lambda *parts: tagged_hash(b"dds/file-cache-row/v1", b"".join(parts)))
        build(site)
    assert build(site)[2] == 0


def test_a_directory_whose_rows_do_not_fit_into_memory_is_not_read_either(site, monkeypatch):
    monkeypatch.setattr(file_cache, "DIRECTORY_ROWS_MAX", 1)
    assert [build(site)[2], build(site)[2]] == [0, 10 * MIB + 305]


def test_a_file_counts_as_unread_once_and_until_all_of_it_is_read(site):
    build(site)
    unread = Unread()
    build(site, unread=unread)
    blocks = [each for _, each in build(site, unread=unread)[1] if isinstance(each, UnreadBlock)]
    assert [each.data and unread.files for each in blocks] == [3] * 9 + [2, 1, 0]


def test_a_change_that_restores_the_date_is_seen(site):
    before = build(site)[0]
    overwrite(site / "a/photo")
    root, _, unread = build(site)
    assert root == compute_cid(site) != before and unread == 9 * MIB + 305


def test_a_file_that_could_change_within_the_same_tick_is_read_again(site, clock):
    clock.now_ns = (site / "index.html").stat().st_ctime_ns
    build(site)
    clock.now_ns += DAY_NS
    assert [build(site)[2], build(site)[2]] == [0, 10 * MIB + 305]


@pytest.mark.parametrize(
    ("ages_s", "settled"),
    [((0.5, 0.5), True), ((9.5, 0.01), False), ((2, 2), False), ((4, 4), True), ((-5, 9.5), False), ((18e8, 18e8), False)],
)
def test_times_that_are_young_coarse_in_the_future_or_made_up_prove_nothing(ages_s, settled):
    now_ns = 1_800_000_000 * SECOND_NS
    assert is_settled(tuple(now_ns - int(age * SECOND_NS) for age in ages_s), now_ns) == settled


@pytest.mark.parametrize("remedy", ["reread", "needed"])
def test_a_change_that_a_file_system_hides_never_gives_bytes_under_a_wrong_cid(site, monkeypatch, remedy):
    monkeypatch.setattr(platforms, "changed_ns", lambda fd, status: 1)  # as through a memory map
    build(site)
    overwrite(site / "a/photo")
    if remedy == "reread":
        assert build(site, reread=True)[0] == compute_cid(site)
    else:
        with pytest.raises(SourceChangedError, match="photo changed"):
            [each.data for _, each in build(site)[1]]
    assert build(site)[0] == compute_cid(site)


@pytest.mark.parametrize("damage", ["zeroblob(40)", "NULL", "7", "file", "directory"])
def test_a_damaged_cache_only_costs_a_reading(site, damage):
    root, cache = build(site)[0], site.with_name("cache")
    if damage == "file":
        cache.write_bytes(b"junk" * 9000)
    elif damage == "directory":
        cache.unlink()
        cache.mkdir()
    else:
        with closing(sqlite3.connect(cache)) as db, db:
            db.execute(f"UPDATE files SET chunks = {damage}")
    assert build(site)[::2] == (root, 0)


def test_only_unused_rows_expire(site, clock):
    build(site / "a/film"), build(site / "a/photo")
    for _ in range(2):
        clock.now_ns += (UNUSED_DAYS_MAX - 1) * DAY_NS
        assert build(site / "a/film")[2]
    assert not build(site / "a/photo")[2]


async def test_private_content_is_the_same_with_and_without_the_cache(site, tmp_path):
    chance, (_, stored, salt) = random.Random(1), await encrypt(site, tmp_path / "spool")
    (tmp_path / "other").mkdir()
    for name in ("0", "a/g", "index.html", "z"):
        (site / name).write_bytes(chance.randbytes(chance.choice((300, MIB - 28, 70_000))))
        blocks = {}
        async with PrivateSource(site, OPTIONS, KEYS, salt, lambda progress: None).prepared(tmp_path / "spool") as made:
            made.blocks.replay(lambda block, position, into=blocks: into.update({block.cid: block}))
        spooled = PrivateSource(site, replace(OPTIONS, ack="local", reread=True), KEYS, salt, lambda progress: None)
        async with spooled.prepared(tmp_path / "other/spool") as directory:
            assert {cid: each.data for cid, each in blocks.items()} == {
                b.cid: b.data for _, b in build(directory, "fastcdc")[1]
            }
        unread = {cid: each.size_bytes for cid, each in blocks.items() if isinstance(each, UnreadBlock)}
        assert unread.keys() <= stored.keys() and sum(unread.values()) > 5 * MIB
        stored |= blocks
    assert not (await encrypt(site, tmp_path / "spool", salt=KEYS.salt_for(b"other")))[1].keys() & stored.keys()
