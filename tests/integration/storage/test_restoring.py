"""Dates and modes come back, also through the file cache, and harm nothing that was there."""

import os
import stat
from dataclasses import replace

import pytest

from dds.content.block import Ref, UnreadBlock
from dds.content.events import Data
from dds.content.reader import Window, read_tree, run
from dds.primitives.units import MIB
from dds.storage.trees.file_cache import FileCache
from dds.storage.trees.sink import TreeWriter
from dds.storage.trees.source import build_dag, compute_cid
from dds.storage.trees.source_types import SourceOptions
from tests.integration.storage import test_file_cache
from tests.vectors.test_metadata_vectors import make_tree, stamp

clock = test_file_cache.clock
BOTH = SourceOptions(preserve_mode=True, preserve_mtime=True)


@pytest.fixture(autouse=True)
def no_umask():
    before = os.umask(0)
    yield
    os.umask(before)


def build(source, options=BOTH, cache=None):
    blocks = {}
    root = build_dag(source, options, lambda block, position: blocks.update({block.cid: block}), cache).root
    return Ref(root.cid, 0, root.tsize), blocks


def copy(source, target, **how):
    root, blocks = build(source)
    with TreeWriter(target, **how) as writer:
        for event in run(read_tree(root), lambda ref: blocks[ref.cid].data):
            writer.write(event)
        writer.commit()


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


def test_everything_comes_back_but_set_id_bits(tmp_path):
    tree = make_tree(tmp_path / "tree")
    stamp(tree, 0o2550)
    copy(tree, tmp_path / "out")
    (tree / "set-id").chmod(0o755)
    tree.chmod(0o550)
    assert compute_cid(tmp_path / "out", BOTH) == compute_cid(tree, BOTH)


@pytest.mark.parametrize("overwrite", [False, True])
def test_an_existing_directory_is_narrowed_only_by_force_and_the_destination_never(tmp_path, overwrite):
    out = tmp_path / "out"
    out.mkdir(0o700)
    (out / "sticky").mkdir(0o700)
    (out / "shared").mkdir()
    (out / "shared").chmod(0o1775)
    tree = make_tree(tmp_path / "tree")
    (tree / "shared").mkdir(0o757)
    copy(tree, out, overwrite=overwrite)
    assert mode(out / "shared") == (0o1755 if overwrite else 0o1775)
    assert (mode(out), mode(out / "sticky"), mode(out / "empty")) == (0o700, 0o700, 0o600)


@pytest.mark.parametrize("umask", [0o022, 0o077])
def test_the_umask_limits_only_the_write_bit_of_others(tmp_path, umask):
    expected = {0o755: 0o755, 0o664: 0o664, 0o600: 0o600, 0o444: 0o444, 0o666: 0o664}
    (tree := tmp_path / "tree").mkdir(0o777)
    for each in expected:
        (tree / oct(each)).touch(each)
    os.umask(umask)
    copy(tree, out := tmp_path / "out")
    assert {each: mode(out / oct(each)) for each in expected} == expected and mode(out) == 0o775


def test_the_file_cache_follows_options_modes_and_dates(tmp_path, clock):
    tree = make_tree(tmp_path / "tree")
    for number, options in enumerate((SourceOptions(), BOTH, BOTH, replace(BOTH, preserve_mode=False), SourceOptions())):
        stamp(tree / "set-id", 0o600 + number, number)
        expected = {cid: (each.data, each.size_bytes) for cid, each in build(tree, options)[1].items()}
        for _ in range(2):
            with FileCache(tmp_path / "cache") as cache:
                blocks = build(tree, options, cache)[1]
            assert {cid: (each.data, each.size_bytes) for cid, each in blocks.items()} == expected
        assert sum(each.size_bytes for each in blocks.values() if isinstance(each, UnreadBlock)) > 2 * MIB


def test_a_whole_window_of_wrapped_leaves_may_arrive_at_once(tmp_path):
    (tmp_path / "film").touch()
    os.truncate(tmp_path / "film", 36 * MIB)
    root, blocks = build(tmp_path / "film")
    assert all(each.reread() == each.data for each in blocks.values() if each.cid != root.cid)
    reader = read_tree(root, Window(40 * MIB))
    while requests := reader.requests():
        for request in requests:
            reader.receive(request, blocks[request.ref.cid].data)
    assert sum(len(event.data) for event in reader.events() if isinstance(event, Data)) == 36 * MIB
