"""Comparing two trees names exactly the files that differ, and reads little else."""

import asyncio

from hypothesis import given
from hypothesis import strategies as st

from dds.client.read.tree_changes import Change, Tree, tree_changes
from dds.content.block import Ref
from dds.content.builder import DirectoryBuilder, FileBuilder, PostOrder
from dds.content.hamt import ShardBuilder, hash_order
from dds.content.leaves import leaf_block
from dds.content.unixfs import Metadata
from dds.primitives.units import MIB

NAMES = st.sampled_from(["a", "b", "c", "é"])
TREES = st.dictionaries(
    NAMES, st.recursive(st.sampled_from([b"", b"x", b"yy"]), lambda below: st.dictionaries(NAMES, below), max_leaves=8)
)


def stored(tree, *, sharded=False, mtime_ns=None, read=None):
    """`tree`: bytes, or a dictionary of trees. `read` collects the blocks that are fetched."""
    blocks = {}
    out = PostOrder(lambda block, _: blocks.update({block.cid: block.data}))
    metadata = None if mtime_ns is None else Metadata(mtime_ns=mtime_ns)

    def build(node):
        if isinstance(node, bytes):
            file = FileBuilder(out, metadata)
            if node:
                file.take(leaf_block(node, metadata), len(node))
            return file.finish()
        if sharded and node:
            shards = ShardBuilder(out, names := hash_order(name.encode() for name in node))
            for name in names:
                shards.add(build(node[name.decode()]))
            return shards.finish()
        folder = DirectoryBuilder(out, [name.encode() for name in node], sharded=False)
        for name in folder.order:
            folder.add(name, build(node[name.decode()]))
        return folder.finish()

    async def fetch(refs):
        (read if read is not None else []).extend(refs)
        return [blocks[ref.cid] for ref in refs]

    root = build(tree)
    return Tree(Ref(root.cid, 0, root.tsize), fetch)


def changes(old, new, **options):
    async def collect():
        return [each async for each in tree_changes(old, new, **options)]

    return sorted(asyncio.run(collect()), key=lambda each: (each.path, each.change))


def files(tree, path=""):
    if isinstance(tree, bytes):
        return {path: tree}
    return {at: data for name, below in tree.items() for at, data in files(below, f"{path}/{name}".lstrip("/")).items()}


@given(TREES, TREES, st.booleans(), st.booleans(), st.sampled_from([None, 1]))
def test_the_changes_are_those_between_the_lists_of_files(old, new, was_sharded, is_sharded, mtime_ns):
    was, now = files(old), files(new)
    expected = [
        Change(path, "added" if path not in was else "removed" if path not in now else "changed", "file", *sizes)
        for path in sorted(was | now)
        if was.get(path) != now.get(path)
        for sizes in [[len(each[path]) if path in each else None for each in (now, was)]]
    ]
    found = changes(stored(old, sharded=was_sharded, mtime_ns=mtime_ns), stored(new, sharded=is_sharded, mtime_ns=mtime_ns))
    assert [each for each in found if each.kind != "directory"] == expected


def test_an_empty_directory_counts_only_when_it_comes_or_goes():
    found = changes(stored({"gone": {}, "filled": {}}), stored({"new": {}, "filled": {"a": b"x"}}))
    assert [(each.path, each.change) for each in found] == [("filled/a", "added"), ("gone", "removed"), ("new", "added")]


def test_a_new_date_is_not_new_content():
    for before in (None, 1):
        found = changes(
            stored({"a": b"x", "b": b"x", "c": b""}, mtime_ns=before), stored({"a": b"x", "b": b"y", "c": b""}, mtime_ns=2)
        )
        assert [each.change for each in found] == ["metadata", "changed", "metadata"]


def test_one_change_among_many_files_reads_only_the_blocks_above_it():
    photos, read = {str(number): b"%d" % number for number in range(5000)}, []
    old, new = ({"2026": photos, "2027": photos | more} for more in ({}, {"7": b"edited"}))
    found = changes(*(stored(each, sharded=True, mtime_ns=1, read=read) for each in (old, new)))
    assert found == [Change("2027/7", "changed", "file", 6, 1)]
    assert len(read) <= 10


def test_beyond_its_budget_it_reports_entries_as_unread():
    read = []
    new = stored({"photos": {str(number): b"%d" % number * 5000 for number in range(1000)}}, mtime_ns=1, read=read)
    found = changes(stored({}), new, read_bytes_max=MIB)
    assert len(found) == 1000 and len(read) < 300
    assert sum(each.kind == "unread" for each in found) == 1000 - (len(read) - 2)
