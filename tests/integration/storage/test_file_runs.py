"""Runs of small files come from one row of the file cache, and hide no change."""

import os
import random
from dataclasses import replace

import pytest

from dds import platforms
from dds.client.write.private import PrivateSource
from dds.content import builder
from dds.content.block import UnreadBlock
from dds.content.hamt import name_hash
from dds.primitives.errors import SourceChangedError
from dds.primitives.units import MIB
from dds.storage.trees import file_cache, walk
from dds.storage.trees.file_cache import UNUSED_DAYS_MAX, FileCache, Unread
from dds.storage.trees.source import build_dag, compute_cid, measure_dag
from dds.storage.trees.source_types import SourceOptions
from tests.integration.client.test_private import KEYS, OPTIONS
from tests.integration.storage import test_file_cache
from tests.integration.storage.test_file_cache import DAY_NS, overwrite

clock = test_file_cache.clock

PLAIN = SourceOptions()
KEEPING = SourceOptions(preserve_mode=True, preserve_mtime=True)
FILES = 40


@pytest.fixture
def folder(tmp_path, clock):
    folder = tmp_path / "folder"
    (folder / "20-directory").mkdir(parents=True)
    for number in range(FILES):
        (folder / f"{number:02}").write_bytes(random.Random(number).randbytes(100 + 500 * number))
    return folder


@pytest.fixture
def mixed(folder):
    (folder / "05-empty").touch()
    (folder / "10-link").symlink_to("00")
    (folder / "15-large").write_bytes(random.Random(1).randbytes(MIB + 1))
    (folder / ("25-long" * 20)).write_bytes(b"long")
    (folder / "30").chmod(0o700)
    os.utime(folder / "31", ns=(0, -1))
    return folder


@pytest.fixture
def looked_up(monkeypatch):
    """The names of the files that were looked up one by one."""
    names, chunks_of = [], FileCache.chunks_of

    def spy(self, path, *rest):
        names.append(os.path.basename(path))
        return chunks_of(self, path, *rest)

    monkeypatch.setattr(FileCache, "chunks_of", spy)
    return names


def build(folder, options=PLAIN, **how):
    blocks = []
    with FileCache(folder.with_name("cache"), **how) as cache:
        return build_dag(folder, options, lambda block, position: blocks.append((position, block)), cache), blocks


def learn(folder, options=PLAIN):
    """The first reading records the files, and the second their runs."""
    build(folder, options)
    return build(folder, options)[0].root.cid


def read_files(blocks):
    return sum(not isinstance(block, UnreadBlock) for _, block in blocks) - 2  # two are directories


@pytest.mark.parametrize("options", [PLAIN, KEEPING, SourceOptions("fastcdc", preserve_mode=True)])
def test_runs_give_the_same_tree_blocks_and_sizes(mixed, monkeypatch, looked_up, options):
    learn(mixed, options)
    looked_up.clear()
    tree, blocks = build(mixed, options)
    assert len(looked_up) < 10
    measured = measure_dag(mixed, options)
    monkeypatch.setattr(walk, "RUN_FILES_MIN", 1000)
    expected, expected_blocks = build(mixed, options, reread=True)
    assert tree == expected and measured == measure_dag(mixed, options)
    assert [(at, each.cid, each.data) for at, each in blocks] == [(at, each.cid, each.data) for at, each in expected_blocks]


@pytest.mark.parametrize("options", [PLAIN, KEEPING])
def test_buckets_of_a_sharded_directory_give_the_same_blocks_after_changes(mixed, monkeypatch, options):
    monkeypatch.setattr(builder, "BASIC_DIRECTORY_BYTES_MAX", 500)
    crowded = [name for number in range(9000) if name_hash((name := f"f{number}").encode())[0] in (0, 1, 255)]
    for name in crowded[1:]:
        (mixed / name).write_text(name)
    for change in (lambda: overwrite(mixed / crowded[1]), (mixed / crowded[0]).touch, (mixed / crowded[2]).unlink):
        learn(mixed, options)
        change()
        expected = []
        tree = build_dag(mixed, options, lambda block, position, into=expected: into.append((position, block.cid, block.data)))
        for _ in range(2):
            found, blocks = build(mixed, options)
            assert found == tree and [(at, each.cid, each.data) for at, each in blocks] == expected
        unread = sum(isinstance(each, UnreadBlock) for _, each in blocks)
        assert unread > tree.files, "shards come from the cache too"
        assert measure_dag(mixed, options).root.tsize == tree.root.tsize


def swap(path):
    other = path.with_name("08")
    path.rename(spare := path.with_name("spare"))
    other.rename(path)
    spare.rename(other)


@pytest.mark.parametrize("options", [PLAIN, KEEPING])
@pytest.mark.parametrize(
    "change", [overwrite, os.unlink, swap, lambda path: path.rename(f"{path}a"), lambda path: path.write_bytes(b"")]
)
def test_a_change_within_a_run_is_seen_and_only_that_is_read(folder, options, change):
    before = learn(folder, options)
    change(folder / "07")
    tree, blocks = build(folder, options)
    assert tree.root.cid == compute_cid(folder, options) != before and read_files(blocks) <= 2


def test_a_run_follows_the_options(folder):
    for options in (PLAIN, KEEPING, SourceOptions(preserve_mode=True), SourceOptions(preserve_mtime=True)):
        assert learn(folder, options) == compute_cid(folder, options)


def test_a_run_is_not_recorded_with_a_file_that_could_change_within_the_same_tick(folder, clock):
    learn(folder)
    overwrite(folder / "07")
    clock.now_ns = (folder / "07").stat().st_ctime_ns
    learn(folder)
    assert read_files(build(folder)[1]) == 1


def test_a_run_is_not_trusted_on_a_file_system_that_hides_changes(folder, monkeypatch):
    learn(folder)
    found = file_cache.file_system(folder)
    monkeypatch.setattr(file_cache, "file_system", lambda path: found._replace(kind="exfat"))
    assert read_files(build(folder)[1]) == FILES


@pytest.mark.parametrize("remedy", ["reread", "needed", "needed while reading"])
def test_a_run_does_not_outlive_the_discovery_of_a_hidden_change(folder, monkeypatch, remedy):
    monkeypatch.setattr(platforms, "changed_ns", lambda fd, status: 1)  # as through a memory map
    build(folder) if remedy == "needed while reading" else learn(folder)
    overwrite(folder / "07")
    if remedy == "reread":
        build(folder, reread=True)
    else:
        with pytest.raises(SourceChangedError, match="07 changed"), FileCache(folder.with_name("cache")) as cache:
            build_dag(folder, PLAIN, lambda block, position: block.data, cache)
    assert build(folder)[0].root.cid == compute_cid(folder)


def test_the_rows_of_files_stay_while_only_their_run_is_used(folder, clock):
    learn(folder)
    for _ in range(3):
        clock.now_ns += (UNUSED_DAYS_MAX - 1) * DAY_NS
        assert not read_files(build(folder)[1])
    overwrite(folder / "07")
    assert read_files(build(folder)[1]) == 1


def test_the_files_of_a_run_count_as_unread_until_they_are_read(folder):
    learn(folder)
    unread = Unread()
    blocks = build(folder, unread=unread)[1]
    assert unread.files == FILES and blocks[0][1].data and unread.files == FILES - 1


async def test_runs_are_encrypted_like_single_files_and_only_for_their_key(mixed, tmp_path, looked_up):
    options, found = replace(OPTIONS, preserve_mode=True, preserve_mtime=True), []
    for reread in (True, False, False):
        looked_up.clear()
        source = PrivateSource(mixed, replace(options, reread=reread), KEYS, b"", lambda progress: None)
        async with source.prepared(tmp_path / "spool") as made:
            blocks = []
            made.blocks.replay(lambda block, position, into=blocks: into.append((block.cid, block.data)))
            found.append((made.packed_bytes, blocks))
    assert found[0] == found[1] == found[2] and len(looked_up) < 20
    async with PrivateSource(mixed, options, KEYS, b"", lambda progress: None).prepared(tmp_path / "spool") as made:
        overwrite(mixed / "07")
        learn(mixed, KEEPING)
        (tmp_path / "cache").replace(tmp_path / file_cache.CACHE_NAME)
        with pytest.raises(SourceChangedError):
            made.blocks.replay(lambda block, position: pytest.fail("a changed block was encrypted"))
