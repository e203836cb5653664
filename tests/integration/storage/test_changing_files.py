"""A file that changes under a reading is read again or named, and the rest of its tree is stored as usual."""

import os
import shutil
from random import Random

import pytest

from dds import platforms
from dds.primitives.errors import SourceChangedError
from dds.primitives.units import MIB
from dds.storage.trees import walk
from dds.storage.trees.source import build_dag, compute_cid
from dds.storage.trees.source_types import SourceOptions

LIVE = SourceOptions(may_change=True)


def read(path, at_first_block=lambda: None):
    blocks = []

    def sink(block, position):
        blocks.append((position, block.cid))
        if len(blocks) == 1:
            at_first_block()

    return blocks, build_dag(path, LIVE, sink).not_kept.caveats


def rewriting(path, times):
    """A `pread` that rewrites the file after its first chunk, and keeps its size and date."""
    pread = platforms.pread
    before = path.stat()
    seeds = list(range(times))

    def read_and_rewrite(fd, size, offset):
        data = pread(fd, size, offset)
        if seeds and not offset and os.path.samestat(status := os.fstat(fd), before):
            new = Random(seeds.pop()).randbytes(before.st_size)
            while path.stat().st_ctime_ns == status.st_ctime_ns:
                path.write_bytes(new)
                os.utime(path, ns=(0, before.st_mtime_ns))
        return data

    return read_and_rewrite


@pytest.fixture
def database(tmp_path):
    (tmp_path / "database").write_bytes(bytes(2 * MIB))
    return tmp_path / "database"


def test_a_small_file_is_read_again_and_leaves_no_torn_block(database, monkeypatch):
    monkeypatch.setattr(platforms, "pread", rewriting(database, 2))
    blocks, caveats = read(database.parent)
    assert blocks == read(database.parent)[0] and not caveats.changed


@pytest.mark.parametrize("large_bytes_min", [MIB, 32 * MIB])
def test_a_torn_file_is_named_or_else_an_error(database, monkeypatch, large_bytes_min):
    monkeypatch.setattr(walk, "LARGE_FILE_BYTES_MIN", large_bytes_min)
    monkeypatch.setattr(platforms, "pread", rewriting(database, 99))
    assert read(database.parent)[1].changed == [b"database"]
    for path, options in (database, LIVE), (database.parent, SourceOptions()):
        with pytest.raises(SourceChangedError, match="database"):
            compute_cid(path, options)


def test_a_large_file_that_is_deleted_while_it_is_read_is_intact(database, monkeypatch):
    monkeypatch.setattr(walk, "LARGE_FILE_BYTES_MIN", MIB)
    before = read(database.parent)[0]
    blocks, caveats = read(database.parent, lambda: (os.utime(database, (5, 5)), database.unlink()))
    assert blocks == before and not caveats.changed and caveats.outdated.count == 1


@pytest.mark.parametrize("count", [30, 1500], ids=["basic", "sharded"])
def test_vanished_entries_leave_the_blocks_and_positions_of_a_tree_without_them(tmp_path, count):
    paths = [tmp_path / f"{number:0220}" for number in range(count)]
    for number, path in enumerate(paths):
        (path.mkdir, path.touch, lambda path=path: path.symlink_to("x"))[number % 3]()
    gone = paths[1::4]

    def remove():
        for path in gone:
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    blocks, caveats = read(tmp_path, remove)
    assert sorted(caveats.vanished) == [path.name.encode() for path in gone]
    assert blocks == read(tmp_path)[0]
